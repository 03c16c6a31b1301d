//! A view prepared for routing: each node with its stream.

use crate::transport::node_stream::{NodeStream, PendingReceipt};
use crate::transport::node_streams::NodeStreams;
use crate::transport::receipts::Prefer;
use rustc_hash::{FxHashMap, FxHashSet};
use std::sync::Arc;
use tokio::time::Instant;
use types::receipt::confirming_follower;
use types::{ConfigurationChange, NodeId, PartitionId, Term, View};

/// The routes of one view. They never change; a new view gets new routes.
#[derive(Debug)]
pub(crate) struct Routes {
    pub(crate) view: Arc<View>,
    map_digest: u64,
    streams: FxHashMap<NodeId, Arc<NodeStream>>,
}

impl Routes {
    pub(crate) fn new(view: Arc<View>, nodes: &NodeStreams) -> Routes {
        let streams = view.nodes.values().map(|node| (node.id, nodes.stream(&node.address))).collect();
        Routes { map_digest: view.map_digest(), view, streams }
    }

    /// The partition's primary; `None` if the view does not know it.
    pub(crate) fn primary(&self, partition: PartitionId) -> Option<(NodeId, &Arc<NodeStream>)> {
        let primary = self.view.configuration(partition)?.primary()?;
        Some((primary, self.streams.get(&primary)?))
    }

    pub(crate) fn stream(&self, node: NodeId) -> Option<&Arc<NodeStream>> {
        self.streams.get(&node)
    }

    /// P17 (confirmed reads): asks a follower for a receipt that will vouch for the partition's term, if one is enough.
    pub(crate) fn ask_for_receipt(
        &self,
        partition: PartitionId,
        prefer: Prefer,
        now: Instant,
    ) -> Option<(Term, PendingReceipt)> {
        let configuration = self.view.configuration(partition)?;
        let follower = confirming_follower(configuration)?;
        Some((
            configuration.term,
            self.streams.get(&follower)?.ask_for_receipt(follower, self.map_digest, prefer, now)?,
        ))
    }

    /// A live node other than `primary`, which will forward the request. Each `attempt` gets another node.
    pub(crate) fn detour(&self, primary: NodeId, attempt: u64) -> Option<(NodeId, &Arc<NodeStream>)> {
        let others: Vec<NodeId> =
            self.view.nodes.values().filter(|node| node.alive && node.id != primary).map(|node| node.id).collect();
        let node = *others.get((attempt % others.len().max(1) as u64) as usize)?;
        Some((node, self.streams.get(&node)?))
    }

    /// Fails requests that wait for nodes that were primary in the view before this one and no longer are.
    pub(crate) fn fail_moved_since(&self, previous: &Routes) {
        let has_moved = |change: &ConfigurationChange<'_>| {
            change.before.is_some_and(|before| before.primary() != change.now.primary())
        };
        let changes = self.view.changes_since(&previous.view).filter(has_moved);
        let moved: FxHashSet<PartitionId> = changes.map(|change| change.partition).collect();
        if !moved.is_empty() {
            for stream in previous.streams.values() {
                stream.fail_moved(self.view.epoch, |partition| moved.contains(&partition));
            }
        }
    }
}
