//! Keeps new data away from disks that are nearly full. [`disk_space`](crate::store::disk_space) explains the policy.

use super::hosted_replica::HostedReplica;
use super::withheld_data::{without_chunk, without_entries};
use crate::store::disk_space::{DiskSpace, Room, policy};
use replcore::Message;
use tokio::sync::watch;
use types::{ErrorCode, NodeId, PartitionId, View};
use wire::requests::ClientOperation;

pub(super) struct DiskRoom {
    own: NodeId,
    updates: watch::Receiver<DiskSpace>,
    space: DiskSpace,
}

impl DiskRoom {
    pub(super) fn new(own: NodeId, updates: watch::Receiver<DiskSpace>) -> DiskRoom {
        let space = updates.borrow().clone();
        DiskRoom { own, updates, space }
    }

    /// Waits until the disk space changes, and updates the shard's copy of it.
    pub(super) async fn changed(&mut self) -> Result<(), watch::error::RecvError> {
        self.updates.changed().await?;
        self.space = self.updates.borrow().clone();
        Ok(())
    }

    /// Updates the shard's copy of the disk space. This is cheap if nothing has changed.
    pub(super) fn refresh(&mut self) {
        if self.updates.has_changed().unwrap_or(false) {
            self.space = self.updates.borrow_and_update().clone();
        }
    }

    /// How much space is left on this node's own disk.
    pub(super) fn here(&self) -> Room {
        self.space.here
    }

    /// Whether the log's volume is full, but the store has space on a volume of its own.
    pub(super) fn is_only_log_full(&self) -> bool {
        self.space.is_only_log_full && !self.space.is_lost
    }

    /// Whether the data directory was deleted, moved or unmounted.
    pub(super) fn is_lost(&self) -> bool {
        self.space.is_lost
    }

    fn has_room(&self, view: &View, node: NodeId) -> bool {
        let is_alive = node == self.own || view.nodes.get(&node).is_some_and(|info| info.alive);
        is_alive && !self.space.is_low(node, self.own)
    }

    /// The error for this request, if it must be refused for lack of disk space.
    pub(super) fn refusal(
        &self,
        view: &View,
        hosted: &HostedReplica,
        operation: &ClientOperation,
    ) -> Option<ErrorCode> {
        // P28 (request IDs): a retry may have been done already, and then it must get that answer. A replica that does not
        // serve yet can't know.
        let is_done = || match operation {
            ClientOperation::Mutate(_, id, _) | ClientOperation::Transact(.., id, _) => hosted.replica.remembers(*id),
            _ => false,
        };
        if self.space.is_plentiful() || !operation.changes() || hosted.serving.is_none() || is_done() {
            return None;
        }
        if self.space.here == Room::NoneLeft {
            // A node that has lost its directory is sick, and another node takes over.
            return Some(if self.space.is_lost { ErrorCode::Unavailable } else { ErrorCode::DiskFull });
        }
        let partitions = policy::stores_values_in(operation, view).into_iter();
        let mut refusals = partitions.filter_map(|partition| {
            policy::refusal(&view.configuration(partition)?.replicas, |node| self.has_room(view, node))
        });
        let first = refusals.next()?;
        Some(if refusals.any(|code| code == ErrorCode::DiskFull) { ErrorCode::DiskFull } else { first })
    }

    /// Filters an outgoing message. A peer whose disk is nearly full gets no data if the partition can commit without that peer.
    pub(super) fn to_send(&self, view: &View, partition: PartitionId, to: NodeId, message: Message) -> Option<Message> {
        if self.space.low_elsewhere.contains(&to)
            && let Some(configuration) = view.configuration(partition)
            && policy::majority_has_room(&configuration.replicas, |node| self.has_room(view, node))
        {
            return without_chunk(without_entries(message));
        }
        Some(message)
    }

    /// Filters an incoming message: removes the data for which this node has no disk space.
    pub(super) fn to_take(&self, message: Message) -> Option<Message> {
        match self.space.here {
            Room::Enough => Some(message),
            Room::Low => without_chunk(message),
            Room::NoneLeft => without_chunk(without_entries(message)),
        }
    }
}
