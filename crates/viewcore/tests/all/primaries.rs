//! Which primaries are replaced, and which keep their partitions.

use crate::support::{activate, all_serve, change, cluster, configuration, ids, report_serving};
use std::collections::{BTreeMap, BTreeSet};
use types::{NodeId, PartitionId};
use viewcore::heartbeats::NodeReport;
use viewcore::plan::{PartitionIndex, StuckReport, balance_primaries, replace_stuck};
use viewcore::{ClusterState, Command, Heartbeat, Heartbeats, Step};

/// Which partitions get another primary to balance the load, and which one.
fn balanced(state: &ClusterState, heartbeats: &Heartbeats, avoid: &[u64], moves_max: usize) -> Vec<(u32, u64)> {
    let avoid = avoid.iter().copied().map(NodeId).collect();
    let change = balance_primaries(state, heartbeats, &avoid, &BTreeSet::new(), moves_max);
    let placements = change.map(|change| change.placements).unwrap_or_default();
    placements.into_iter().map(|(partition, order)| (partition.0, order[0].0)).collect()
}

/// Node 4 replaces node 3 in the partition. The new members are not activated yet.
fn replace_3_by_4(state: &mut ClusterState, partition: u32) {
    let fill = Step::Fill { joins: NodeId(4), leaves: Some(NodeId(3)) };
    change(state, |change| change.steps = vec![(PartitionId(partition), fill)]);
    change(state, |change| change.steps = vec![(PartitionId(partition), Step::Members(ids([1, 2, 4])))]);
}

/// P19 (failover). Guards against balancing that interrupts a partition for nothing or makes it worse: if the
/// partition does not serve, its members are new, the primary is damaged, or the new primary is behind.
#[test]
fn balancing_moves_only_partitions_that_serve() {
    // Node 1 leads all four partitions.
    let state = cluster(3);
    let all = all_serve(&state);
    let moved = balanced(&state, &all, &[], 10);
    assert_eq!(moved.len(), 2, "{moved:?}");
    assert_eq!(moved.iter().map(|(_, to)| *to).collect::<BTreeSet<_>>(), BTreeSet::from([2, 3]));
    assert_eq!(balanced(&state, &all, &[], 1), moved[..1]);
    assert_eq!(balanced(&state, &Heartbeats::default(), &[], 10), [], "no partition serves");

    let mut only_one_serves = Heartbeats::default();
    report_serving(&mut only_one_serves, &state, 3, &[]);
    let moved = balanced(&state, &only_one_serves, &[], 10);
    assert!(matches!(moved[..], [(3, _)]), "{moved:?}");
    assert!(balanced(&state, &all, &[3], 10).iter().all(|(_, to)| *to == 2), "node 3 is avoided");
    let mut behind = Heartbeats::default();
    (0..4).for_each(|partition| report_serving(&mut behind, &state, partition, &[2]));
    assert!(balanced(&state, &behind, &[], 10).iter().all(|(_, to)| *to == 3), "node 2 is behind");

    // Three partitions have new members that are not activated yet.
    let mut state = cluster(4);
    (0..3).for_each(|partition| replace_3_by_4(&mut state, partition));
    let moved = balanced(&state, &all_serve(&state), &[], 10);
    assert!(matches!(moved[..], [(3, _)]), "{moved:?}");

    // The primary's replicas of three partitions are damaged. A failover replaces it there.
    let mut state = cluster(3);
    for partition in 0..3 {
        let term = configuration(&state, partition).term;
        let damage = Command::NoteDamage { node: NodeId(1), partition: PartitionId(partition), term };
        state.apply(&damage).unwrap();
    }
    let moved = balanced(&state, &all_serve(&state), &[], 10);
    assert!(matches!(moved[..], [(3, _)]), "{moved:?}");
}

/// Guards against primaries that move back and forth under load, because a different follower is behind each time.
#[test]
fn followers_that_are_behind_do_not_change_a_balanced_cluster() {
    let mut state = cluster(3);
    for (partition, to) in balanced(&state, &all_serve(&state), &[], 10) {
        let order = ids([to, 1, if to == 2 { 3 } else { 2 }]);
        change(&mut state, |change| change.placements = vec![(PartitionId(partition), order)]);
    }
    assert_eq!(balanced(&state, &all_serve(&state), &[], 10), [], "the load is even");
    for behind in 1..=3 {
        for affected in 0u32..16 {
            let mut heartbeats = all_serve(&state);
            for partition in (0..4).filter(|partition| affected >> partition & 1 == 1) {
                report_serving(&mut heartbeats, &state, partition, &[behind]);
            }
            assert_eq!(balanced(&state, &heartbeats, &[], 10), [], "node {behind} is behind in {affected:b}");
        }
    }
}

/// P19 (failover). Guards against a takeover that needs entries which only a prior member has, and that
/// passes from one new member to the next forever.
#[test]
fn the_prior_members_return_if_only_they_have_the_missing_entries() {
    let mut state = cluster(5);
    replace_3_by_4(&mut state, 0);
    let replaced = |state: &ClusterState, unreachable: &[u64], holder: Option<u64>| {
        let unreachable = unreachable.iter().copied().map(NodeId).collect();
        let report = StuckReport { unreachable, holder: holder.map(NodeId) };
        let stuck = BTreeMap::from([(PartitionId(0), &report)]);
        let change =
            replace_stuck(state, &PartitionIndex::of(state), &stuck, &BTreeSet::new(), &BTreeSet::new(), |_| true);
        let change = change.expect("the stuck primary is replaced");
        let orders: Vec<Vec<NodeId>> = change.placements.into_iter().map(|(_, order)| order).collect();
        let members = change.steps.into_iter().map(|(_, step)| step).collect::<Vec<_>>();
        (orders, members)
    };
    let (orders, members) = replaced(&state, &[], Some(3));
    let [Step::Members(previous)] = &members[..] else { panic!("{members:?}") };
    assert_eq!((orders.len(), previous[0]), (0, NodeId(3)), "the node that has the entries becomes the primary");
    assert_eq!(previous.iter().copied().collect::<BTreeSet<_>>(), ids([1, 2, 3]).into_iter().collect());
    assert_eq!(replaced(&state, &[], Some(4)).0[0][0], NodeId(4), "a present member has the entries");
    assert_eq!(replaced(&state, &[4], None).0[0][0], NodeId(2), "node 4 can't be reached");
    // Once the new members are activated, the prior ones don't return.
    activate(&mut state, 0);
    let (orders, members) = replaced(&state, &[], Some(3));
    assert_eq!((orders.len(), members), (1, vec![]));
}

/// Guards against a preferred node that gets a partition for which it is behind, and against other partitions that move because
/// it leads so many.
#[test]
fn a_preferred_node_gets_the_partitions_that_it_stores() {
    let mut state = cluster(4);
    let orders = [[1, 2, 4], [2, 1, 4], [1, 2, 3], [4, 2, 3]];
    change(&mut state, |change| {
        change.steps = [0, 1, 3]
            .map(|partition| {
                let leaves = if partition == 3 { 1 } else { 3 };
                (PartitionId(partition), Step::Fill { joins: NodeId(4), leaves: Some(NodeId(leaves)) })
            })
            .into();
    });
    for partition in [0, 1, 3] {
        let mut members = orders[partition as usize];
        members.sort_unstable();
        change(&mut state, |change| change.steps = vec![(PartitionId(partition), Step::Members(ids(members)))]);
        activate(&mut state, partition);
    }
    change(&mut state, |change| {
        change.placements = [1, 3].map(|at| (PartitionId(at), ids(orders[at as usize]))).into();
    });
    let mut heartbeats = all_serve(&state);
    prefer(&mut heartbeats, 3);
    assert_eq!(balanced(&state, &heartbeats, &[], 10), [(2, 3), (3, 3)]);
    report_serving(&mut heartbeats, &state, 2, &[3]);
    assert_eq!(balanced(&state, &heartbeats, &[], 10), [(3, 3)]);
}

/// Guards against a takeover that interrupts a change of members, only because a node is preferred.
#[test]
fn a_preferred_node_waits_until_new_members_are_activated() {
    let mut state = cluster(4);
    let fill = Step::Fill { joins: NodeId(4), leaves: Some(NodeId(3)) };
    for step in [fill, Step::Members(ids([1, 2, 4]))] {
        change(&mut state, |change| change.steps = vec![(PartitionId(0), step)]);
    }
    let moved = |state: &ClusterState| {
        let mut heartbeats = all_serve(state);
        prefer(&mut heartbeats, 4);
        balanced(state, &heartbeats, &[], 10).contains(&(0, 4))
    };
    assert!(!moved(&state));
    activate(&mut state, 0);
    assert!(moved(&state));
}

fn prefer(heartbeats: &mut Heartbeats, node: u64) {
    let report = NodeReport { is_preferred: true, ..NodeReport::default() };
    heartbeats.add(NodeId(node), Heartbeat { report, ..Heartbeat::default() });
}
