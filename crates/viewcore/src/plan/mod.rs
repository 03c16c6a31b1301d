//! Planning: from the replicated state to the next [`Change`](crate::Change). Pure and deterministic. Only the leader
//! plans.
//!
//! - [`first_map`]: places all partitions once enough nodes are there.
//! - [`failover()`] and [`replace_stuck`]: give partitions another primary when theirs died or makes no progress.
//! - [`replica_moves`]: moves replicas when nodes join, leave or change their weight.
//! - [`balance_primaries`]: lets every node lead its share of the partitions, or preferred nodes all of theirs.
//!
//! [`placement`] decides which node holds which replica, [`weighted_shares`] how many each node should hold.
//! [`PartitionIndex`] finds the few partitions that need a look.
//!
//! Every planner returns `None` if nothing has to change.

pub mod failover;
mod partition_index;
pub mod placement;
pub mod primary_balance;
mod primary_choice;
pub mod replica_moves;
pub mod weighted_shares;

pub use failover::{Findings, StuckReport, failover, replace_stuck};
pub use partition_index::PartitionIndex;
pub use primary_balance::balance_primaries;

use crate::cluster_state::ClusterState;
use crate::command::{Cause, Change};
use placement::Holder;
use std::collections::BTreeMap;
use types::{Duty, NodeId};

/// Places all partitions, once as many nodes as expected are alive. If there are fewer nodes than replicas, every node
/// gets a replica of every partition.
///
/// Each node gets its weighted share of replicas and of primaries, rounded up or down. The replicas of a partition are
/// in different zones if there are enough zones. The other replicas of one node's partitions are spread over many
/// nodes, so that many nodes help when it is lost.
pub fn first_map(state: &ClusterState) -> Option<Change> {
    let view = state.view().filter(|view| !view.has_map())?;
    let alive: Vec<_> = view.nodes.values().filter(|node| node.alive && node.duty == Duty::Active).collect();
    if alive.is_empty() || alive.len() < state.expected_nodes() as usize {
        return None;
    }
    let mut zones = BTreeMap::new();
    let holders: Vec<Holder> = alive
        .iter()
        .map(|node| {
            let number = zones.len();
            let zone = *zones.entry(&node.zone).or_insert(number);
            Holder { zone, weight: node.weight, receives: true, leaves: false }
        })
        .collect();
    let placed = placement::place_all(&holders, view.partition_count.get(), usize::from(view.replication));
    let first = primary_balance::first_choice(&placed, holders.len());
    let primaries = primary_balance::balanced(&placed, holders.len(), &first, |_| false);
    let orders = primary_balance::spread_seconds(placed, &primaries, holders.len());
    let placements = view
        .partition_count
        .ids()
        .zip(orders)
        .map(|(partition, order)| (partition, order.into_iter().map(|place| alive[place].id).collect::<Vec<NodeId>>()))
        .collect();
    Some(Change { placements, ..Change::new(view.epoch, Cause::FirstMap) })
}
