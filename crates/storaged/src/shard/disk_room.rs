//! Keeps data away from disks with little room. [`disk_space`](crate::store::disk_space) explains what goes on and why.

use super::worker::Shard;
use crate::shard::withheld_data::{without_chunk, without_entries};
use crate::store::disk_space::{Room, policy};
use replcore::Message;
use types::{ErrorCode, NodeId, PartitionId};
use wire::requests::ClientOperation;

impl Shard {
    /// Learns what is new about free space, which costs nothing if there is no news.
    pub(super) fn look_at_disk_space(&mut self) {
        if self.context.disk_space.has_changed().unwrap_or(false) {
            self.disk_space = self.context.disk_space.borrow_and_update().clone();
        }
    }

    fn has_room(&self, node: NodeId) -> bool {
        let own = self.context.identity.node;
        let is_alive = node == own || self.context.view.nodes.get(&node).is_some_and(|info| info.alive);
        is_alive && !self.disk_space.is_low(node, own)
    }

    /// Why there is no room for this request, if there is none.
    pub(super) fn refusal_for_space(&self, slot: usize, operation: &ClientOperation) -> Option<ErrorCode> {
        if self.disk_space.is_plentiful() || !operation.changes() {
            return None;
        }
        let hosted = self.replicas.get(slot)?.as_deref().filter(|hosted| hosted.serving.is_some())?;
        // P28 (request IDs): a retry may have been done already, and then it must get that answer. A replica that does not
        // serve yet can't know.
        let is_done = match operation {
            ClientOperation::Mutate(_, id, _) | ClientOperation::Transact(_, id, _) => hosted.replica.remembers(*id),
            _ => false,
        };
        if is_done {
            return None;
        }
        if self.disk_space.here == Room::NoneLeft {
            return Some(ErrorCode::DiskFull);
        }
        let view = &self.context.view;
        let partitions = policy::stores_values_in(operation, view).into_iter();
        let mut refusals = partitions.filter_map(|partition| {
            policy::refusal(&view.configuration(partition)?.replicas, |node| self.has_room(node))
        });
        let first = refusals.next()?;
        Some(if refusals.any(|code| code == ErrorCode::DiskFull) { ErrorCode::DiskFull } else { first })
    }

    /// Whether the engine gets committed changes now.
    pub(super) fn is_hand_over_due(&self) -> bool {
        match self.disk_space.here {
            Room::Enough => self.backlog.is_due(self.now, self.durable_submissions),
            // At once: what waits here can't be measured, and even deletes make the engine's file longer at first.
            Room::Low => self.backlog.is_ready() || self.backlog.is_due(self.now, self.durable_submissions),
            Room::NoneLeft => false,
        }
    }

    /// What a peer gets of a message. A node with little room gets no data that the partition can commit without it.
    pub(super) fn to_send(&self, partition: PartitionId, to: NodeId, message: Message) -> Option<Message> {
        if self.disk_space.low_elsewhere.contains(&to)
            && let Some(configuration) = self.context.view.configuration(partition)
            && policy::majority_has_room(&configuration.replicas, |node| self.has_room(node))
        {
            return without_chunk(without_entries(message));
        }
        Some(message)
    }

    /// What this node takes of a peer's message.
    pub(super) fn to_take(&self, message: Message) -> Option<Message> {
        match self.disk_space.here {
            Room::Enough => Some(message),
            Room::Low => without_chunk(message),
            Room::NoneLeft => without_chunk(without_entries(message)),
        }
    }
}
