//! Planning: from the replicated state to the next [`Change`](crate::Change). Pure and deterministic. Only the leader
//! plans.
//!
//! - [`first_map`]: places all partitions once enough nodes are there.
//! - [`failover()`] and [`replace_stuck`]: give partitions another primary when theirs died or makes no progress.
//! - [`replica_moves`]: moves replicas when nodes join, leave or change their weight.
//! - [`balance_primaries`]: lets every node lead its share of the partitions, or preferred nodes all of theirs.
//!
//! [`layout`] decides which node holds which replica, by means of [`placement`] and [`weighted_shares`]. The [`MoveQueue`] keeps
//! its next moves, and a [`Forecast`] shows all of them to operators.
//! [`PartitionIndex`] finds the few partitions that may need a change.
//!
//! Every planner returns `None` if nothing has to change.

pub mod failover;
mod forecast;
pub mod layout;
mod move_queue;
mod partition_index;
pub mod placement;
pub mod primary_balance;
mod primary_choice;
pub mod replica_moves;
mod space;
pub mod weighted_shares;

pub use failover::{Findings, StuckReport, failover, replace_stuck};
pub use forecast::{Forecast, PlannedMove};
pub use move_queue::MoveQueue;
pub use partition_index::PartitionIndex;
pub use primary_balance::balance_primaries;

use crate::cluster_state::ClusterState;
use crate::command::{Cause, Change};
use crate::heartbeats::Heartbeats;
use std::collections::BTreeSet;
use types::NodeId;

/// Places all partitions, once as many nodes as expected are alive. If there are fewer nodes than replicas, every node
/// gets a replica of every partition.
///
/// Each node gets its weighted share of replicas and of primaries, rounded up or down. The replicas of a partition are
/// in different zones if there are enough zones. The other replicas of one node's partitions are spread over its
/// whole group, so that many nodes help when it is lost. `queue` keeps the groups.
pub fn first_map(state: &ClusterState, queue: &mut MoveQueue) -> Option<Change> {
    let view = state.view().filter(|view| !view.has_map())?;
    let mut problem = forecast::problem(state, &Heartbeats::default(), &BTreeSet::new());
    problem.sites.retain(layout::Site::receives);
    let (nodes, partitions) = (problem.sites.len(), view.partition_count.get() as usize);
    if nodes == 0 || nodes < state.expected_nodes() as usize {
        return None;
    }
    (problem.members, problem.bytes) = (vec![Vec::new(); partitions], vec![0; partitions]);
    let placed = layout::place_all(&problem, &mut queue.groups);
    let first = primary_balance::first_choice(&placed, nodes);
    let primaries = primary_balance::balanced(&placed, nodes, &first, |_| false);
    let orders = primary_balance::spread_seconds(placed, &primaries, nodes);
    let placements = view
        .partition_count
        .ids()
        .zip(orders)
        .map(|(partition, order)| {
            (partition, order.into_iter().map(|place| problem.sites[place].id).collect::<Vec<NodeId>>())
        })
        .collect();
    Some(Change { placements, ..Change::new(view.epoch, Cause::FirstMap) })
}
