//! Keeps data away from disks with little room. [`disk_space`](crate::store::disk_space) explains what goes on and why.

use super::hosted_replica::HostedReplica;
use super::withheld_data::{without_chunk, without_entries};
use crate::store::disk_space::{DiskSpace, Room, policy};
use replcore::Message;
use tokio::sync::watch;
use types::{ErrorCode, NodeId, PartitionId, View};
use wire::requests::ClientOperation;

pub(super) struct DiskRoom {
    own: NodeId,
    news: watch::Receiver<DiskSpace>,
    space: DiskSpace,
}

impl DiskRoom {
    pub(super) fn new(own: NodeId, news: watch::Receiver<DiskSpace>) -> DiskRoom {
        let space = news.borrow().clone();
        DiskRoom { own, news, space }
    }

    /// Waits for news, and takes them.
    pub(super) async fn changed(&mut self) -> Result<(), watch::error::RecvError> {
        self.news.changed().await?;
        self.space = self.news.borrow().clone();
        Ok(())
    }

    /// Takes the news, which costs nothing if there are none.
    pub(super) fn look(&mut self) {
        if self.news.has_changed().unwrap_or(false) {
            self.space = self.news.borrow_and_update().clone();
        }
    }

    /// On this node's own disk.
    pub(super) fn here(&self) -> Room {
        self.space.here
    }

    /// Whether no room is left for the log, but the store has some on a volume of its own.
    pub(super) fn is_only_log_full(&self) -> bool {
        self.space.is_only_log_full && !self.space.is_lost
    }

    pub(super) fn is_lost(&self) -> bool {
        self.space.is_lost
    }

    fn has_room(&self, view: &View, node: NodeId) -> bool {
        let is_alive = node == self.own || view.nodes.get(&node).is_some_and(|info| info.alive);
        is_alive && !self.space.is_low(node, self.own)
    }

    /// Why there is no room for this request, if there is none.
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
            // Another node takes over from a sick one.
            return Some(if self.space.is_lost { ErrorCode::Unavailable } else { ErrorCode::DiskFull });
        }
        let partitions = policy::stores_values_in(operation, view).into_iter();
        let mut refusals = partitions.filter_map(|partition| {
            policy::refusal(&view.configuration(partition)?.replicas, |node| self.has_room(view, node))
        });
        let first = refusals.next()?;
        Some(if refusals.any(|code| code == ErrorCode::DiskFull) { ErrorCode::DiskFull } else { first })
    }

    /// What a peer gets of a message. A node with little room gets no data that the partition can commit without it.
    pub(super) fn to_send(&self, view: &View, partition: PartitionId, to: NodeId, message: Message) -> Option<Message> {
        if self.space.low_elsewhere.contains(&to)
            && let Some(configuration) = view.configuration(partition)
            && policy::majority_has_room(&configuration.replicas, |node| self.has_room(view, node))
        {
            return without_chunk(without_entries(message));
        }
        Some(message)
    }

    /// What this node takes of a peer's message.
    pub(super) fn to_take(&self, message: Message) -> Option<Message> {
        match self.space.here {
            Room::Enough => Some(message),
            Room::Low => without_chunk(message),
            Room::NoneLeft => without_chunk(without_entries(message)),
        }
    }
}
