//! P65 (groups): gives each partition its *home*, the group that should hold all its replicas.
//!
//! Pairs of a partition and a group are ranked by the replicas that are there already, and taken in that order while the group has
//! room. A step towards the home only raises the rank of the pair that was taken. So planning again finds the same homes.

use super::problem::Problem;
use std::cmp::Reverse;
use types::Duty;

/// `group_of` is indexed by place. `room` is the number of partitions that each group gets.
pub(super) fn assign(problem: &Problem, group_of: &[Option<usize>], mut room: Vec<usize>) -> Vec<usize> {
    let mut pairs = Vec::new();
    for (partition, members) in problem.members.iter().enumerate() {
        for group in members.iter().filter_map(|place| group_of[*place]) {
            let inside = || members.iter().filter(|place| group_of[**place] == Some(group));
            // Replicas on cordoned nodes can't follow the partition to another group.
            let cordoned = inside().filter(|place| problem.sites[**place].duty == Duty::Cordoned).count();
            pairs.push((Reverse((cordoned, inside().count())), partition, group));
        }
    }
    pairs.sort_unstable();
    let mut homes = vec![None; problem.members.len()];
    for (_, partition, group) in pairs {
        if homes[partition].is_none() && room[group] > 0 {
            homes[partition] = Some(group);
            room[group] -= 1;
        }
    }
    let mut left = room.into_iter().enumerate().flat_map(|(group, room)| std::iter::repeat_n(group, room));
    homes.into_iter().map(|home| home.or_else(|| left.next()).unwrap_or(0)).collect()
}
