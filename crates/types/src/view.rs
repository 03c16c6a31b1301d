//! The view: the nodes of the cluster, and the configuration of each partition.

use crate::ids::{ClusterId, Epoch, Incarnation, NodeId, PartitionId, Term};
use crate::position::PartitionCount;
use crate::protocol_level::ProtocolLevel;
use crate::shared_list::SharedList;
use crate::shared_map::SharedMap;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// A name under `.invalid` never belongs to a machine.
const UNKNOWN_ADDRESS: &str = ".moved.invalid:1";

/// P39 (an address is no identity): what stands for the address of a server that may have moved, until it tells its new one.
pub fn unknown_address(server: &str) -> String {
    format!("{server}{UNKNOWN_ADDRESS}")
}

/// Whether this is an [`unknown_address`].
pub fn is_unknown_address(address: &str) -> bool {
    address.ends_with(UNKNOWN_ADDRESS)
}

/// The nodes that store a partition.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Configuration {
    /// The epoch at which the replicas or the primary last changed.
    pub term: Term,
    /// The primary, followed by the other replicas in order of preference. Never empty, without duplicates.
    pub replicas: Vec<NodeId>,
    /// A node that is being filled. It receives every entry but has no vote.
    pub learner: Option<NodeId>,
    /// The members of the last activated configuration while this one, with other members, is not activated yet.
    /// Otherwise empty.
    pub prior: Vec<NodeId>,
}

impl Configuration {
    /// The node that serves the partition in this term.
    pub fn primary(&self) -> Option<NodeId> {
        self.replicas.first().copied()
    }

    /// How many of `members` form a majority.
    pub fn majority_of(members: &[NodeId]) -> usize {
        members.len() / 2 + 1
    }

    /// Whether `node` stores the partition as a replica, learner or prior member.
    pub fn names(&self, node: NodeId) -> bool {
        self.votes(node) || self.learner == Some(node)
    }

    /// Whether `node` votes in takeovers of this term. Replicas and prior members do.
    pub fn votes(&self, node: NodeId) -> bool {
        self.replicas.contains(&node) || self.prior.contains(&node)
    }

    /// Whether this configuration commits entries on its own, without prior members.
    pub fn is_activated(&self) -> bool {
        self.prior.is_empty()
    }
}

/// What an operator wants a node to do. The numbers are sent in messages: never reuse one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Duty {
    /// Store its share of the data.
    #[default]
    Active,
    /// Keep its replicas, but receive no new ones.
    Cordoned,
    /// Hand over all replicas. A node without replicas can be stopped and removed.
    Draining,
    /// The node is gone for good. Its replicas are rebuilt on other nodes, then the node is forgotten.
    Removed,
}

impl Duty {
    /// The number sent in messages.
    pub fn number(self) -> u32 {
        self as u32
    }

    /// The duty with this number, if there is one.
    pub fn from_number(number: u32) -> Option<Duty> {
        [Duty::Active, Duty::Cordoned, Duty::Draining, Duty::Removed].into_iter().find(|duty| duty.number() == number)
    }

    /// Whether the node should end up without replicas.
    pub fn leaves(self) -> bool {
        matches!(self, Duty::Draining | Duty::Removed)
    }
}

/// A storage node as the viewleader group knows it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeInfo {
    /// Assigned when the node first registered.
    pub id: NodeId,
    /// The address of the node's gRPC services, `host:port`.
    pub address: String,
    /// The address of the node's HTTP gateway, `host:port`; empty if it has none.
    pub http_address: String,
    /// The node's failure domain. The replicas of a partition are placed in distinct zones if possible.
    pub zone: String,
    /// The node's share of the data relative to other nodes. The usual weight is 100.
    pub weight: u32,
    /// The latest start of the node that the group has accepted.
    pub incarnation: Incarnation,
    /// The epoch at which that incarnation was accepted. P11 (one content per term and seq): it only takes over in
    /// later terms.
    pub accepted_at: Epoch,
    /// Whether the group considers the node alive.
    pub alive: bool,
    /// What an operator wants the node to do.
    pub duty: Duty,
}

/// The state of the cluster at one epoch. Only the viewleader group changes it.
///
/// A view and its successors share most of their memory. So copying, changing and comparing them costs little, however
/// many partitions there are.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct View {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// The version of this view.
    pub epoch: Epoch,
    /// The number of partitions, fixed when the cluster was created.
    pub partition_count: PartitionCount,
    /// How many replicas each partition should have.
    pub replication: u8,
    /// All registered nodes.
    pub nodes: SharedMap<NodeId, NodeInfo>,
    /// The configuration of each partition, indexed by its ID. Empty until enough nodes have registered.
    pub configurations: SharedList<Arc<Configuration>>,
    /// How fast each node may send data to fill other nodes, in bytes per second. 0 means unlimited.
    pub fill_bytes_per_second: u64,
    /// P83 (protocol level): what all servers understand. It never falls. A viewleader's snapshot tells it by its format.
    #[serde(skip)]
    pub level: ProtocolLevel,
}

/// The changes between two epochs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ViewDelta {
    /// The cluster of both views; [`ClusterId::NONE`] in deltas that early releases have stored in a node's log.
    pub cluster: ClusterId,
    /// The epoch of the view that the delta applies to.
    pub from: Epoch,
    /// The epoch of the view that results.
    pub to: Epoch,
    /// New and changed nodes.
    pub nodes: Vec<NodeInfo>,
    /// Nodes that were removed.
    pub removed: Vec<NodeId>,
    /// Changed configurations, in ascending order of partitions.
    pub configurations: Vec<(PartitionId, Arc<Configuration>)>,
    /// The value in the newer view.
    pub replication: u8,
    /// The value in the newer view.
    pub fill_bytes_per_second: u64,
    /// The value in the newer view.
    #[serde(skip)]
    pub level: ProtocolLevel,
}

/// A partition that has another configuration than in an older view.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConfigurationChange<'a> {
    /// The partition.
    pub partition: PartitionId,
    /// `None` if the older view has no partition map.
    pub before: Option<&'a Arc<Configuration>>,
    /// The newer configuration.
    pub now: &'a Arc<Configuration>,
}

/// A delta does not fit the view. The receiver should request the whole view.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ViewError {
    /// The delta is for a view of another cluster.
    #[error("the delta is for cluster {0}")]
    OtherCluster(ClusterId),
    /// The delta starts at an epoch after the view's.
    #[error("the delta starts at {from}, but the view is at {at}")]
    Gap {
        /// The epoch at which the delta starts.
        from: Epoch,
        /// The epoch of the view.
        at: Epoch,
    },
    /// The delta contains a partition that the view does not have.
    #[error("the delta changes {0}, which the view does not have")]
    NoSuchPartition(PartitionId),
}

/// Default for [`View::fill_bytes_per_second`]. At this rate, clients on the same machines hardly notice the transfer,
/// while nine nodes together still rebuild a tenth node at 70 MiB/s.
pub const FILL_BYTES_PER_SECOND_DEFAULT: u64 = 8 << 20;

impl View {
    /// A cluster without nodes and without a partition map, at epoch 0.
    pub fn new(cluster: ClusterId, partition_count: PartitionCount, replication: u8) -> View {
        View {
            cluster,
            epoch: Epoch(0),
            partition_count,
            replication,
            nodes: SharedMap::default(),
            configurations: SharedList::default(),
            fill_bytes_per_second: FILL_BYTES_PER_SECOND_DEFAULT,
            level: ProtocolLevel::V0_7,
        }
    }

    /// Whether partitions have been assigned to nodes.
    pub fn has_map(&self) -> bool {
        !self.configurations.is_empty()
    }

    /// The configuration of a partition, or `None` before the first map.
    pub fn configuration(&self, partition: PartitionId) -> Option<&Arc<Configuration>> {
        self.configurations.get(partition.0 as usize)
    }

    /// The primary of a partition.
    pub fn primary(&self, partition: PartitionId) -> Option<&NodeInfo> {
        self.nodes.get(&self.configuration(partition)?.primary()?)
    }

    /// The partition that `key` belongs to.
    pub fn partition_of(&self, key: &[u8]) -> PartitionId {
        self.partition_count.partition_of(key)
    }

    /// Equal for views in which all partitions have the same terms and replicas. It is sent in receipts: never change it.
    pub fn map_digest(&self) -> u64 {
        let mut hash = Sha256::new();
        for configuration in &self.configurations {
            hash.update(configuration.term.0.to_be_bytes());
            hash.update((configuration.replicas.len() as u64).to_be_bytes());
            configuration.replicas.iter().for_each(|node| hash.update(node.0.to_be_bytes()));
        }
        let hash = hash.finalize();
        u64::from_be_bytes(std::array::from_fn(|index| hash[index]))
    }

    /// Applies a delta. A delta that ends at or before this view's epoch changes nothing.
    ///
    /// # Errors
    /// [`ViewError`]; the view is then unchanged.
    pub fn apply(&mut self, delta: &ViewDelta) -> Result<(), ViewError> {
        if delta.cluster != self.cluster && delta.cluster != ClusterId::NONE {
            return Err(ViewError::OtherCluster(delta.cluster));
        }
        if delta.to <= self.epoch {
            return Ok(());
        }
        if delta.from != self.epoch {
            return Err(ViewError::Gap { from: delta.from, at: self.epoch });
        }
        // The first delta with a map contains all partitions. Later deltas cannot add any.
        let known = if self.has_map() { self.configurations.len() } else { delta.configurations.len() };
        if let Some((partition, _)) = delta.configurations.iter().find(|(p, _)| p.0 as usize >= known) {
            return Err(ViewError::NoSuchPartition(*partition));
        }
        if !self.has_map() {
            self.configurations = std::iter::repeat_with(Default::default).take(known).collect();
        }
        for (partition, configuration) in &delta.configurations {
            if let Some(present) = self.configurations.get_mut(partition.0 as usize) {
                *present = configuration.clone();
            }
        }
        for node in &delta.nodes {
            self.nodes.insert(node.id, node.clone());
        }
        for node in &delta.removed {
            self.nodes.remove(node);
        }
        self.replication = delta.replication;
        self.fill_bytes_per_second = delta.fill_bytes_per_second;
        self.level = delta.level;
        self.epoch = delta.to;
        Ok(())
    }

    /// The partitions whose configuration is not the one in `older`, with the older and the present one. If both views
    /// descend from one, this takes time only for what has changed.
    pub fn changes_since<'a>(&'a self, older: &'a View) -> impl Iterator<Item = ConfigurationChange<'a>> {
        self.configurations.changes_since(&older.configurations).map(|(place, before, now)| ConfigurationChange {
            partition: PartitionId(place as u32),
            before,
            now,
        })
    }

    /// Whether a delta can turn `older` into this view.
    pub fn succeeds(&self, older: &View) -> bool {
        (self.cluster, self.partition_count) == (older.cluster, older.partition_count)
            && self.epoch > older.epoch
            && (self.has_map() || !older.has_map())
    }

    /// The delta that turns `older` into this view.
    pub fn delta_from(&self, older: &View) -> ViewDelta {
        ViewDelta {
            cluster: self.cluster,
            from: older.epoch,
            to: self.epoch,
            nodes: self.nodes.changes_since(&older.nodes).cloned().collect(),
            removed: self.nodes.removed_since(&older.nodes).copied().collect(),
            configurations: self.changes_since(older).map(|change| (change.partition, change.now.clone())).collect(),
            replication: self.replication,
            fill_bytes_per_second: self.fill_bytes_per_second,
            level: self.level,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(epoch: u64, nodes: &[u64], primaries: &[u64]) -> View {
        let mut view = View::new(ClusterId(7), PartitionCount::new(4).unwrap(), 3);
        view.epoch = Epoch(epoch);
        view.fill_bytes_per_second = epoch;
        view.level = if epoch < 9 { ProtocolLevel::V0_7 } else { ProtocolLevel::V0_8 };
        for id in nodes {
            let node = NodeInfo {
                id: NodeId(*id),
                address: format!("h:{id}"),
                http_address: String::new(),
                zone: String::new(),
                weight: 100,
                incarnation: Incarnation(1),
                accepted_at: Epoch(1),
                alive: true,
                duty: Duty::Active,
            };
            view.nodes.insert(node.id, node);
        }
        view.configurations = primaries
            .iter()
            .map(|p| Arc::new(Configuration { term: Term(epoch), replicas: vec![NodeId(*p)], ..Default::default() }))
            .collect();
        view
    }

    /// Guards against a delta that omits a change: applied to the older view, it must result in the newer one.
    #[test]
    fn a_delta_turns_the_older_view_into_the_newer_one() {
        let views = [view(0, &[], &[]), view(3, &[1, 2], &[1, 2, 1, 2]), view(9, &[2, 3], &[3, 2, 3, 2])];
        for older in &views {
            for newer in views.iter().filter(|v| v.epoch >= older.epoch) {
                let mut moved = older.clone();
                moved.apply(&newer.delta_from(older)).unwrap();
                assert_eq!(&moved, newer);
            }
        }
    }

    /// Guards against applying a delta to a view that it was not made for.
    #[test]
    fn a_delta_with_a_gap_is_rejected_and_an_old_one_ignored() {
        let (first, second, third) = (view(1, &[1], &[1; 4]), view(2, &[1], &[1; 4]), view(3, &[1], &[1; 4]));
        let mut at_first = first.clone();
        assert_eq!(at_first.apply(&third.delta_from(&second)), Err(ViewError::Gap { from: Epoch(2), at: Epoch(1) }));
        assert_eq!(at_first, first);
        let mut at_third = third.clone();
        at_third.apply(&second.delta_from(&first)).unwrap();
        assert_eq!(at_third, third);
        let elsewhere = View { cluster: ClusterId(8), ..second };
        assert_eq!(at_first.apply(&elsewhere.delta_from(&first)), Err(ViewError::OtherCluster(ClusterId(8))));
    }
}
