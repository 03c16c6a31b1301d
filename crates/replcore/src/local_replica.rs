//! What a replica keeps whatever its role: its membership, its promise, its data, and its outbox.
//!
//! The roles (`takeover.rs`, `primary/`) work with it, and add only what they need for their own term.

use crate::early_messages::EarlyMessages;
use crate::effect::Effect;
use crate::outbox::Outbox;
use crate::partition_data::PartitionData;
use crate::remembered_requests::RememberedRequests;
use crate::settings::Settings;
use crate::transaction_message::{TransactionBody, TransactionMessage};
use crate::wal_record::{Membership, PersistRecord, ReplicaMeta};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{
    AttemptId, BootId, Configuration, EntryId, Epoch, Generation, NodeId, PartitionId, ProtocolLevel, Seq, Term,
};

/// A node's replica of a partition, without its role.
#[derive(Clone, Hash, Debug)]
pub(crate) struct LocalReplica {
    pub(crate) node_id: NodeId,
    pub(crate) partition: PartitionId,
    pub(crate) settings: Settings,
    pub(crate) membership: Membership,
    /// The latest term that this replica has promised to obey. It never falls.
    pub(crate) promised: Term,
    /// The newest view: its epoch, and what it says about this partition.
    pub(crate) view_epoch: Epoch,
    pub(crate) configuration: Option<Arc<Configuration>>,
    pub(crate) data: PartitionData,
    pub(crate) outbox: Outbox,
    pub(crate) early_messages: EarlyMessages,
    /// Peers to which there is no stream.
    pub(crate) peers_down: Vec<NodeId>,
    /// The highest generation ever begun on this node.
    pub(crate) highest_generation: Generation,
    /// Generations that the driver was told to delete.
    pub(crate) deleted_generations: BTreeSet<Generation>,
    /// How many snapshots this node has begun to send since its start.
    pub(crate) snapshots_begun: u64,
    /// The boot ID of this start, if the protocol level allows to record it.
    pub(crate) own_boot: Option<BootId>,
    /// P83 (protocol level): the level of the node's view.
    pub(crate) level: ProtocolLevel,
}

impl LocalReplica {
    /// What the replica keeps on disk besides its log and its state.
    pub(crate) fn meta(&self) -> ReplicaMeta {
        ReplicaMeta {
            generation: self.data.generation,
            membership: self.membership,
            promised: self.promised,
            committed: self.data.committed,
            trim: self.data.log.trim(),
            highest_generation: self.highest_generation,
            settled: self.data.settled,
        }
    }

    pub(crate) fn persist_meta(&mut self) {
        let meta = self.meta();
        self.outbox.persist(PersistRecord::Meta(meta));
    }

    /// Whether there is a stream to this peer.
    pub(crate) fn is_up(&self, peer: NodeId) -> bool {
        !self.peers_down.contains(&peer)
    }

    /// Sends a message about a transaction to the primary of another partition.
    pub(crate) fn send_to_partition(&mut self, partition: PartitionId, attempt: AttemptId, body: TransactionBody) {
        let message = TransactionMessage { attempt, from: self.partition, body };
        self.outbox.push(Effect::SendToPartition { partition, message });
    }

    /// Removes all log entries from `from` on.
    pub(crate) fn truncate(&mut self, from: Seq) {
        self.data.truncate(from);
        self.outbox.truncate_log(from.before());
    }

    /// A number for a generation that begins now.
    pub(crate) fn new_generation(&mut self) -> Generation {
        self.highest_generation = Generation(self.highest_generation.0 + 1);
        self.highest_generation
    }

    /// P4 (removed replicas): has a generation's data deleted, once it is on disk that the generation is over.
    pub(crate) fn delete_generation(&mut self, generation: Generation) {
        if generation > Generation(0) && self.deleted_generations.insert(generation) {
            self.outbox.push_when_persisted(Effect::DeleteData { generation });
        }
    }

    /// Replaces the data by an empty generation. The promise stays.
    pub(crate) fn reset(&mut self, membership: Membership, generation: Generation) {
        self.membership = membership;
        self.data = PartitionData::new(generation, EntryId::ZERO, Seq(0), RememberedRequests::default());
        self.outbox.truncate_log(Seq(0));
        self.outbox.drop_messages();
        let meta = self.meta();
        self.outbox.persist(PersistRecord::Reset(meta));
    }
}
