//! Passes messages between this shard's replicas and their peers, and between the primaries of partitions.

pub(super) mod state;

use super::worker::Shard;
use crate::messaging::shard_inbox::Completion;
use crate::shard::withheld_data::without_entries;
use replcore::{Body, CountAnswer, Early, Event, Message, PromiseCount, TransactionMessage, Verdict, check_message};
use tokio::sync::oneshot;
use types::{NodeId, PartitionId};

impl Shard {
    pub(super) fn on_message(&mut self, from: NodeId, partition: PartitionId, message: Message) {
        if partition.0 >= self.context.view.partition_count.get() {
            tracing::warn!(%from, %partition, "dropped a message for a partition that the cluster does not have");
            return;
        }
        if let Body::PromisesCounted { round, promises } = message.body {
            return self.on_promises_counted(from, round, promises);
        }
        let view = &self.context.view;
        let configuration = view.configuration(partition).map(AsRef::as_ref);
        match check_message(from, &message, view.epoch, configuration) {
            Verdict::Accept => {}
            Verdict::TooEarly => return self.context.reports.hurry.notify_one(),
            Verdict::Impossible => {
                metrics::counter!("storaged_impossible_messages_total").increment(1);
                tracing::warn!(%from, %partition, term = %message.term, kind = message.body.name(), "dropped a message that no correct node sends");
                return;
            }
        }
        self.output.bytes += match &message.body {
            Body::Append { entries, .. } | Body::Fetched { entries, .. } => {
                entries.iter().map(|entry| entry.payload.len()).sum::<usize>()
            }
            Body::Chunk(chunk) => chunk.bytes(),
            _ => 0,
        };
        // A follower that is short of memory drops new entries. The primary may have a faster engine or more memory, and not slow
        // down by itself.
        let backlog = self.checkpoints.backlog();
        let is_full = backlog.is_overloaded() || (backlog.is_large() && self.context.memory.is_overdrawn());
        let message = if is_full { without_entries(message) } else { message };
        let Some(message) = self.disk.to_take(message) else { return };
        self.peers.rounds.on_receive(from, partition, &message);
        let slot = self.slot_of(partition);
        // P4 (removed replicas): a replica that no view names answers that it is no member.
        if self.replicas.get(slot).is_none() && !self.create(slot, partition) {
            return;
        }
        let append =
            if let Body::Append { committed, .. } = message.body { Some((message.term, committed)) } else { None };
        self.step(slot, Event::Message { from, message });
        if let Some(((term, committed), hosted)) = append.zip(self.replicas.get(slot)) {
            self.catch_up.on_entries(slot, &hosted.replica, term, committed);
        }
    }

    /// A replica sends a message to a peer.
    pub(super) fn send(&mut self, to: NodeId, partition: PartitionId, mut message: Message) {
        if let Body::Early { content, .. } = &mut message.body
            && let Early::Answer(_, answer) = &mut **content
        {
            self.context.session_state.version_offset().show(answer);
        }
        let message = self.peers.rounds.on_send(to, partition, message, self.context.promises.get());
        if let Some(message) = message.and_then(|message| self.disk.to_send(&self.context.view, partition, to, message))
        {
            self.output.send(to, partition, message);
        }
    }

    /// P109 (refills): gives this shard's partitions their turns.
    pub(super) fn take_turns(&mut self, to: NodeId, turns: &[(PartitionId, usize)], sent: oneshot::Sender<()>) {
        for &(partition, bytes) in turns {
            if self.context.shards.index_of(partition) == self.context.index {
                self.step(self.slot_of(partition), Event::Turn { to, bytes });
            }
        }
        self.output.rounds.push(sent);
    }

    /// P17 (confirmed reads): asks each peer once for all reads of this burst.
    pub(super) fn ask_for_confirmations(&mut self) {
        // The question names a partition of this shard, so that the answer comes back to this shard.
        let own_partition = self.partition_at(0);
        for (peer, question) in self.peers.rounds.begin() {
            self.output.send(peer, own_partition, question);
        }
    }

    /// P17 (confirmed reads): a peer's count confirms the reads of many partitions.
    fn on_promises_counted(&mut self, from: NodeId, round: u64, promises: PromiseCount) {
        self.confirm_glances(from, round, promises);
        let CountAnswer { confirmed, unconfirmed } = self.peers.rounds.on_counted(from, round, promises);
        for (partition, message) in confirmed {
            self.step(self.slot_of(partition), Event::Message { from, message });
        }
        for (partition, message) in unconfirmed {
            self.output.send(from, partition, message);
        }
    }

    pub(super) fn on_transaction_messages(&mut self, messages: Vec<(PartitionId, TransactionMessage)>) {
        self.metrics.messages_received(messages.len());
        for (partition, message) in messages {
            self.step(self.slot_of(partition), Event::FromPartition { message });
        }
    }

    /// Sends a message to the partition's primary, as the newest view names it.
    pub(super) fn send_to_partition(&mut self, partition: PartitionId, message: TransactionMessage) {
        let primary = self.context.view.configuration(partition).and_then(|configuration| configuration.primary());
        match primary {
            Some(node) if node == self.context.identity.node => {
                self.output
                    .for_shards
                    .entry(self.context.shards.index_of(partition))
                    .or_default()
                    .push((partition, message));
            }
            Some(node) => self.output.send_to_partition(node, partition, message),
            // There is no partition map yet. The sender repeats the message.
            None => {}
        }
    }

    /// Hands out the messages that this burst collected for partitions of this node.
    pub(super) fn send_transaction_messages(&mut self) {
        for (index, messages) in std::mem::take(&mut self.output.for_shards) {
            if index == self.context.index {
                // This shard holds the receiver.
                let _sent = self.completions.send(Completion::TransactionMessages(messages));
            } else {
                self.context.shards.at(index).offer(messages);
            }
        }
    }

    /// Notifies the replicas that a peer has become reachable or unreachable, or may have missed messages.
    pub(super) fn on_peer_stream_changed(&mut self, peer: NodeId) {
        self.output.set_peers(self.context.peers.all());
        let period = self.output.peer(peer).and_then(|outbox| outbox.delivery_period());
        let event = match (self.peers.periods.insert(peer, period), period) {
            (Some(known), now) if known == now => return,
            (_, Some(_)) => Event::PeerUp { peer },
            (_, None) => Event::PeerDown { peer },
        };
        self.peers.rounds.on_stream_changed(peer);
        for slot in self.replicas.slots() {
            self.step(slot, event.clone());
        }
        self.give_up_glances(true);
    }
}
