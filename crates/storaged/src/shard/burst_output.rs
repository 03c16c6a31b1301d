//! Collects what a burst sends out: one submission to the write-ahead log, one batch per peer, one wake-up per client.

use crate::basics::node_metrics::BurstCounts;
use crate::messaging::outbox::client::ClientOutbox;
use crate::messaging::outbox::peer::PeerOutbox;
use crate::messaging::outbox::peer_batch::PeerBatch;
use crate::messaging::reply_to::ReplyTo;
use crate::messaging::reports::request_counts::Answered;
use crate::messaging::shard_inbox::{Completion, PersistedRecords};
use crate::store::disk::shared_log::{self, SharedLog};
use dispatcher::Response;
use replcore::{Message, PersistIndex, PersistRecord, TransactionMessage};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;
use types::{NodeId, PartitionId};
use wal::Records;

#[derive(Default)]
pub(crate) struct BurstOutput {
    log_records: Records,
    /// Describes `log_records` by partition, for [`Completion::Persisted`].
    persisted: Vec<PersistedRecords>,
    peers: BTreeMap<NodeId, PeerMessages>,
    clients_to_wake: Vec<Arc<ClientOutbox>>,
    /// Messages for primaries on this node, by shard.
    pub(super) for_shards: BTreeMap<usize, Vec<(PartitionId, TransactionMessage)>>,
    /// P109 (refills): the streams that wait for the messages of their turns.
    pub(super) rounds: Vec<oneshot::Sender<()>>,
    pub(super) answered: Vec<Answered>,
    /// Approximate bytes of the keys and values that the burst has taken in.
    pub(super) bytes: usize,
    /// The keys that it has counted at a glance.
    pub(super) counted: u64,
}

struct PeerMessages {
    outbox: Arc<PeerOutbox>,
    messages: PeerBatch,
}

impl BurstOutput {
    /// Replaces the peers that can be written to. Messages collected for a peer that stays are kept.
    pub(crate) fn set_peers(&mut self, outboxes: impl IntoIterator<Item = Arc<PeerOutbox>>) {
        let mut before = std::mem::take(&mut self.peers);
        for outbox in outboxes {
            let messages = before.remove(&outbox.peer()).map_or_else(PeerBatch::default, |peer| peer.messages);
            self.peers.insert(outbox.peer(), PeerMessages { outbox, messages });
        }
    }

    pub(crate) fn peer(&self, peer: NodeId) -> Option<&Arc<PeerOutbox>> {
        self.peers.get(&peer).map(|peer| &peer.outbox)
    }

    pub(crate) fn persist(&mut self, partition: PartitionId, index: PersistIndex, record: &PersistRecord) {
        shared_log::push_partition(&mut self.log_records, partition, record);
        let reset = matches!(record, PersistRecord::Reset(_));
        let highest = match record {
            PersistRecord::Append { entries, .. } => entries.last().map(|entry| entry.id.seq),
            _ => None,
        };
        match self.persisted.last_mut() {
            Some(last) if last.partition == partition && !reset => {
                last.through = index;
                last.highest = last.highest.max(highest);
            }
            _ => self.persisted.push(PersistedRecords { partition, through: index, highest, reset }),
        }
    }

    /// A message between replicas. Dropped if the view does not have the peer.
    pub(crate) fn send(&mut self, to: NodeId, partition: PartitionId, message: Message) {
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.messages.push(partition, message);
        }
    }

    /// A message for the primary of `partition`, which is on this peer. Dropped if the view does not have the peer.
    pub(crate) fn send_to_partition(&mut self, to: NodeId, partition: PartitionId, message: TransactionMessage) {
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.messages.push_for_primary(partition, message);
        }
    }

    pub(crate) fn answer(&mut self, reply_to: ReplyTo, response: Response) {
        self.clients_to_wake.extend(reply_to.send(response));
    }

    /// If the client waits for a receipt, it gets it after this burst, with or without answers.
    pub(crate) fn send_receipt(&mut self, client: Arc<ClientOutbox>) {
        if client.has_urgent_news() {
            self.clients_to_wake.push(client);
        }
    }

    /// Whether there are records for the log that are not submitted yet.
    pub(crate) fn has_records(&self) -> bool {
        !self.log_records.is_empty()
    }

    /// Sends everything out. If there are records, the shard gets one [`Completion::Persisted`] for them.
    pub(crate) fn send_out(&mut self, log: &dyn SharedLog, completions: &UnboundedSender<Completion>) -> BurstCounts {
        let mut counts = BurstCounts { log_records: 0, peer_messages: 0 };
        // Submit to the log first, because its sync takes longest.
        if self.has_records() {
            counts.log_records = self.log_records.len();
            // The next burst is likely of the same size.
            let next = Records::with_capacity(self.log_records.bytes());
            let log_records = std::mem::replace(&mut self.log_records, next);
            let next = Vec::with_capacity(self.persisted.len());
            let records = std::mem::replace(&mut self.persisted, next);
            let (completions, submitted) = (completions.clone(), Instant::now());
            let done = move |segment| {
                let took = submitted.elapsed();
                // The shard ends only when the node ends.
                let _ended = completions.send(Completion::Persisted { segment, records, took });
            };
            log.submit(log_records, Box::new(done));
        }
        counts.peer_messages = self.peers.values_mut().map(|peer| peer.messages.send(&peer.outbox)).sum();
        for sent in self.rounds.drain(..) {
            // The stream may have ended.
            let _ended = sent.send(());
        }
        for client in self.clients_to_wake.drain(..) {
            client.wake();
        }
        counts
    }
}
