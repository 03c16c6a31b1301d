//! A view prepared for routing: each node with its stream.

use crate::transport::distance::is_much_nearer;
use crate::transport::node_stream::{NodeStream, PendingReceipt};
use crate::transport::node_streams::NodeStreams;
use crate::transport::receipts::Prefer;
use rustc_hash::{FxHashMap, FxHashSet};
use std::sync::Arc;
use tokio::time::Instant;
use types::receipt::confirming_follower;
use types::{Configuration, ConfigurationChange, NodeId, PartitionId, Term, View};
use wire::requests::ClientOperation;

/// The routes of one view. They never change; a new view gets new routes.
#[derive(Debug)]
pub(crate) struct Routes {
    pub(crate) view: Arc<View>,
    map_digest: u64,
    streams: FxHashMap<NodeId, Arc<NodeStream>>,
}

/// What a read tells its primary, and the receipts that have to bear that out.
#[derive(Debug)]
pub(crate) struct Vouchers {
    pub(crate) term: Term,
    /// 0 unless the read concerns several partitions.
    pub(crate) map_digest: u64,
    first: PendingReceipt,
    more: Vec<PendingReceipt>,
}

impl Vouchers {
    pub(crate) async fn confirms(&self) -> bool {
        for receipt in std::iter::once(&self.first).chain(&self.more) {
            if !receipt.confirms().await {
                return false;
            }
        }
        true
    }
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

    /// The follower that saves a round trip: it is much nearer than the primary, and the two are a majority.
    pub(crate) fn near_follower(&self, partition: PartitionId, now: Instant) -> Option<(NodeId, &Arc<NodeStream>)> {
        let (_, primary) = self.primary(partition).filter(|(_, stream)| stream.is_distant())?;
        let replicas = &self.view.configuration(partition)?.replicas;
        let primary = primary.distance(now).filter(|_| Configuration::majority_of(replicas) == 2)?;
        let alive = replicas[1..].iter().filter(|node| self.view.nodes.get(node).is_some_and(|it| it.alive));
        let measured = alive.filter_map(|node| Some((self.streams.get(node)?.distance(now)?, *node)));
        let (_, nearest) = measured.min().filter(|(follower, _)| is_much_nearer(*follower, primary))?;
        Some((nearest, self.streams.get(&nearest)?))
    }

    /// P17 (confirmed reads): lets followers vouch for a read, unless that would not pay. It counts only with all their receipts.
    pub(crate) fn ask_for_receipts(
        &self,
        partition: PartitionId,
        read: &ClientOperation,
        now: Instant,
    ) -> Option<Vouchers> {
        let (_, primary) = self.primary(partition)?;
        let configuration = self.view.configuration(partition)?;
        let ask = |node, prefer| self.streams.get(&node)?.ask_for_receipt(node, self.map_digest, prefer, now);
        let of_one = |receipt| Vouchers { term: configuration.term, map_digest: 0, first: receipt, more: Vec::new() };
        let Some((near, _)) = self.near_follower(partition, now) else {
            // Without a distance, only gets are frequent enough to gain.
            let prefer = matches!(read, ClientOperation::Get(_)).then(|| primary.preference())??;
            return ask(confirming_follower(configuration)?, prefer).map(of_one);
        };
        let others = match read {
            // P96 (snapshots of ranges): its pages need no confirmation.
            ClientOperation::ReadRange(read) if read.query.snapshot.is_some() && read.query.is_for_page() => {
                return None;
            }
            _ => read.partitions_of_range().get(1..).unwrap_or_default(),
        };
        if others.is_empty() {
            return ask(near, Prefer::Latency).map(of_one);
        }
        // Most partitions of a node have the same few followers.
        let mut followers = vec![near];
        for (other, _) in others {
            let replicas = &self.view.configuration(*other)?.replicas;
            let is_covered = replicas.iter().skip(1).any(|node| followers.contains(node));
            if !is_covered || Configuration::majority_of(replicas) != 2 {
                followers.push(self.near_follower(*other, now)?.0);
            }
        }
        let more = followers[1..].iter().map(|node| ask(*node, Prefer::Latency)).collect::<Option<_>>()?;
        Some(Vouchers { map_digest: self.map_digest, more, ..of_one(ask(near, Prefer::Latency)?) })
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
