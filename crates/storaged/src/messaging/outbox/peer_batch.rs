//! The messages that one shard collects for one peer during a burst.

use crate::messaging::codec::{replication, transactions};
use crate::messaging::outbox::peer::PeerOutbox;
use replcore::{Message, TransactionMessage};
use types::PartitionId;
use wire::v1;

#[derive(Debug, Default)]
pub(crate) struct PeerBatch(Vec<v1::PeerMessage>);

impl PeerBatch {
    /// A message between replicas.
    pub(crate) fn push(&mut self, partition: PartitionId, message: Message) {
        self.0.push(replication::to_wire(partition, message));
    }

    /// A message for the primary of `partition`.
    pub(crate) fn push_for_primary(&mut self, partition: PartitionId, message: TransactionMessage) {
        self.0.push(transactions::to_wire(partition, message));
    }

    /// Moves the messages to the peer's outbox, and returns how many there were.
    pub(crate) fn send(&mut self, outbox: &PeerOutbox) -> usize {
        let count = self.0.len();
        if count > 0 {
            outbox.send(&mut self.0);
        }
        count
    }
}
