//! The replicated state: the view, and the data needed to change it safely. Only [`ClusterState::apply`] changes it.

use crate::security::Security;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::access::Users;
use types::placement::GroupSize;
use types::{BootNonce, ClusterId, Configuration, DirectoryKey, Epoch, NodeId, NodeInfo, PartitionId, View};

/// The most storage nodes that a cluster may have. It bounds the size of the view.
pub const NODES_MAX: usize = 4096;

/// The most recoveries that are remembered.
pub const RECOVERIES_MAX: usize = 64;

/// The view, and the data needed to change it safely. Its encoding is part of a [`Snapshot`](crate::Snapshot).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ClusterState {
    /// `None` until the cluster is created. Shared, so that publishing it costs nothing.
    pub(crate) view: Option<Arc<View>>,
    pub(crate) expected_nodes: u32,
    /// The highest node ID that was ever issued. IDs are never reused.
    pub(crate) nodes_minted: u64,
    /// The boot nonce of each node's latest start. P20 (node registration).
    pub(crate) nonces: BTreeMap<NodeId, BootNonce>,
    /// Damaged replicas, with the epoch that their nodes were told. P3 (damage).
    pub(crate) out_of_service: BTreeMap<(PartitionId, NodeId), Epoch>,
    /// Why the group has stopped all changes, if it has. P20 (node registration).
    pub(crate) halted: Option<String>,
    /// Partitions with a learner, and the replica that it will replace.
    pub(crate) moves: BTreeMap<PartitionId, MoveUnderway>,
    pub(crate) policy: Policy,
    /// Weights set by operators. They override the nodes' own settings.
    pub(crate) weights: BTreeMap<NodeId, u32>,
    /// The newest [`RECOVERIES_MAX`] recoveries.
    pub(crate) recoveries: Vec<Recovery>,
    /// The key of each node's data directory. P20 (node registration).
    pub directory_keys: BTreeMap<NodeId, DirectoryKey>,
    /// The certificate authorities, join tokens and revocations.
    pub security: Security,
    /// The users and their permissions.
    pub users: Arc<Users>,
    /// P34 (versions after a restore): the offset that storage nodes add to the seqs that clients see.
    pub version_offset: u64,
    /// P65 (groups): the group size that an operator has set.
    pub chosen_group_size: Option<GroupSize>,
    /// Whether a command has set the replication at protocol level 0.8 or later.
    pub is_replication_chosen: bool,
}

/// Viewleaders that were restored from a backup have lost fewer epochs than this. A node that claims to have seen more
/// has a damaged data directory.
pub(crate) const EPOCHS_LOST_MAX: u64 = 10_000_000;

/// A replica that is moving: the partition's learner, and the replica that it will replace.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MoveUnderway {
    /// The learner, which is being filled.
    pub joins: NodeId,
    /// The replica that leaves when the learner has caught up; `None` if the partition has too few replicas.
    pub leaves: Option<NodeId>,
    /// The epoch at which the move started.
    pub begun: Epoch,
}

/// Operators' settings for moving replicas.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Policy {
    /// No new moves start.
    pub paused: bool,
    /// How long a node must be dead before its replicas are rebuilt on other nodes; `None` leaves this to the leader's
    /// `--replace-after`.
    pub replace_after_ms: Option<u64>,
    /// The number of moves that a node takes part in at the same time.
    pub moves_per_node: u32,
}

impl Default for Policy {
    fn default() -> Self {
        Policy { paused: false, replace_after_ms: None, moves_per_node: 4 }
    }
}

/// A record of partitions that an operator let continue without their majority.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Recovery {
    /// The epoch that began with the recovery.
    pub epoch: Epoch,
    /// Each partition with its replicas before and after.
    pub partitions: Vec<(PartitionId, Vec<NodeId>, Vec<NodeId>)>,
}

impl ClusterState {
    /// The view; `None` until the cluster is created.
    pub fn view(&self) -> Option<&Arc<View>> {
        self.view.as_ref()
    }

    /// The cluster's ID; [`ClusterId::NONE`] until the cluster is created.
    pub fn cluster(&self) -> ClusterId {
        self.view.as_ref().map_or(ClusterId::NONE, |view| view.cluster)
    }

    /// The view's epoch; 0 until the cluster is created.
    pub fn epoch(&self) -> Epoch {
        self.view.as_ref().map_or(Epoch(0), |view| view.epoch)
    }

    /// The number of storage nodes that must be alive before the first partition map is planned.
    pub fn expected_nodes(&self) -> u32 {
        self.expected_nodes
    }

    /// Why the group has stopped all changes, if it has: one line for an operator.
    pub fn halted(&self) -> Option<&str> {
        self.halted.as_deref()
    }

    /// Every damaged replica, with the epoch that its node was told. P3 (damage).
    pub fn out_of_service(&self) -> impl Iterator<Item = (PartitionId, NodeId, Epoch)> + '_ {
        self.out_of_service.iter().map(|((partition, node), epoch)| (*partition, *node, *epoch))
    }

    /// Every node, in the order of their IDs.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeInfo> {
        self.view.iter().flat_map(|view| view.nodes.values())
    }

    /// A node; `None` if it never registered or was removed.
    pub fn node(&self, node: NodeId) -> Option<&NodeInfo> {
        self.view.as_ref()?.nodes.get(&node)
    }

    /// Every partition's configuration, in order; empty before the first map.
    pub fn configurations(&self) -> impl Iterator<Item = (PartitionId, &Arc<Configuration>)> {
        self.view.iter().flat_map(|view| view.partition_count.ids().zip(&view.configurations))
    }

    /// Whether the view says that the node is alive.
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.node(node).is_some_and(|node| node.alive)
    }

    /// The state as if these nodes were dead, to find out what the other nodes can still serve.
    #[must_use]
    pub fn without(&self, nodes: impl IntoIterator<Item = NodeId>) -> ClusterState {
        let mut state = self.clone();
        for node in nodes {
            if let Some(info) = state.view.as_mut().and_then(|view| Arc::make_mut(view).nodes.get_mut(&node)) {
                info.alive = false;
            }
        }
        state
    }

    /// Partitions with a learner.
    pub fn moves(&self) -> &BTreeMap<PartitionId, MoveUnderway> {
        &self.moves
    }

    /// Operators' settings for moving replicas.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// P65 (groups): the group size in effect. Until an operator sets one, the cluster's ID tells the default.
    pub fn group_size(&self) -> GroupSize {
        let default = if self.cluster().has_groups_by_default() { GroupSize::Auto } else { GroupSize::Unlimited };
        self.chosen_group_size.unwrap_or(default)
    }

    /// The latest recoveries, the oldest first.
    pub fn recoveries(&self) -> &[Recovery] {
        &self.recoveries
    }

    /// P42 (one history): a value that changes whenever partitions may have lost writes: after a recovery, after a jump of the epochs,
    /// or when a node starts on a stale copy. It includes a count of stale copies, so it need not be the epoch of any such event.
    pub fn recovered_at(&self) -> Epoch {
        let jumped_at = self.epoch().0 / EPOCHS_LOST_MAX * EPOCHS_LOST_MAX;
        let recovered_at = self.recoveries.last().map_or(jumped_at, |last| last.epoch.0.max(jumped_at));
        let nodes = self.view.iter().flat_map(|view| view.nodes.values());
        Epoch(nodes.fold(recovered_at, |sum, node| sum.wrapping_add(node.incarnation.stale_copies())))
    }

    /// Whether the node's replica of this partition can vote: the node is alive, and the replica is not damaged.
    pub fn is_usable(&self, partition: PartitionId, node: NodeId) -> bool {
        self.is_alive(node) && !self.out_of_service.contains_key(&(partition, node))
    }

    /// Whether a majority of `members` can vote on the partition.
    pub fn has_majority(&self, partition: PartitionId, members: &[NodeId]) -> bool {
        has_majority(members, |node| self.is_usable(partition, node))
    }

    /// Whether enough replicas can vote for the partition to have a serving primary.
    pub fn can_serve(&self, partition: PartitionId, configuration: &Configuration) -> bool {
        can_serve(configuration, |node| self.is_usable(partition, node))
    }
}

/// P14 (sealing a majority): until the new members are activated, a takeover also needs a majority of the prior ones.
pub(crate) fn can_serve(configuration: &Configuration, is_usable: impl Fn(NodeId) -> bool) -> bool {
    has_majority(&configuration.replicas, &is_usable)
        && (configuration.is_activated() || has_majority(&configuration.prior, &is_usable))
}

pub(crate) fn has_majority(members: &[NodeId], is_usable: impl Fn(NodeId) -> bool) -> bool {
    members.iter().filter(|node| is_usable(**node)).count() >= Configuration::majority_of(members)
}
