//! What operators are told about moves: how far they are, when all of them are done, and what blocks one.

use crate::support::{activate, change, cluster, configuration, ids, report_serving};
use std::collections::BTreeSet;
use types::rebalance::Moves;
use types::{NodeId, PartitionId};
use viewcore::heartbeats::{NodeReport, PartitionSize};
use viewcore::plan::Forecast;
use viewcore::{ClusterState, Command, Heartbeat, Heartbeats, Step, rebalance_progress};

fn moves(state: &ClusterState, heartbeats: &Heartbeats) -> Moves {
    rebalance_progress::moves(
        state,
        heartbeats,
        &Forecast::new(state, heartbeats, &BTreeSet::new(), Default::default()),
    )
}

/// P21 (replacing a member). Guards against reporting "complete" while a partition still moves, new members are not
/// activated, or old data is not deleted yet; and while a node has not checked this since the last change.
#[test]
fn a_rebalancing_is_complete_only_when_everything_is_done() {
    let mut state = cluster(4);
    let mut heartbeats = Heartbeats::default();
    let check = |heartbeats: &mut Heartbeats, state: &ClusterState, surplus_on_3: u32| {
        for node in ids([1, 2, 3, 4]) {
            let surplus = if node == NodeId(3) { surplus_on_3 } else { 0 };
            let report = NodeReport { surplus, surplus_at: state.epoch(), ..NodeReport::default() };
            heartbeats.add(node, Heartbeat { report, ..Heartbeat::default() });
        }
    };
    let move_one = |state: &mut ClusterState, partition: u32, leaves: u64, members: [u64; 3]| {
        let fill = Step::Fill { joins: NodeId(4), leaves: Some(NodeId(leaves)) };
        change(state, |change| change.steps = vec![(PartitionId(partition), fill)]);
        change(state, |change| change.steps = vec![(PartitionId(partition), Step::Members(ids(members)))]);
        activate(state, partition);
    };
    let surplus = |moves: &Moves| moves.nodes.iter().map(|node| node.surplus).collect::<Vec<_>>();

    // The share of the new node is three of the four partitions.
    move_one(&mut state, 0, 3, [1, 2, 4]);
    move_one(&mut state, 1, 2, [1, 3, 4]);
    check(&mut heartbeats, &state, 0);
    let before = moves(&state, &heartbeats);
    assert!(!before.complete && !before.planned.is_empty(), "{before:?}");
    move_one(&mut state, 2, 1, [2, 3, 4]);
    let unchecked = moves(&state, &heartbeats);
    assert_eq!((surplus(&unchecked), unchecked.complete), (vec![None; 4], false));
    check(&mut heartbeats, &state, 1);
    let leftover = moves(&state, &heartbeats);
    assert_eq!((surplus(&leftover), leftover.complete), (vec![Some(0), Some(0), Some(1), Some(0)], false));
    check(&mut heartbeats, &state, 0);
    let after = moves(&state, &heartbeats);
    assert!(after.complete, "{after:?}");
    assert_eq!((after.tolerates_now, after.tolerates_then), (1, 1));

    // Another partition moves: it is filled, then it gets new members.
    let partition = PartitionId(3);
    let fill = Step::Fill { joins: NodeId(4), leaves: Some(NodeId(2)) };
    change(&mut state, |change| change.steps = vec![(partition, fill)]);
    check(&mut heartbeats, &state, 0);
    let primary = configuration(&state, 3).primary().unwrap();
    let report = NodeReport { surplus_at: state.epoch(), ..NodeReport::default() };
    let sizes = vec![(partition, PartitionSize { keys: 5, bytes: 70 })];
    heartbeats.add(primary, Heartbeat { report, sizes, ..Heartbeat::default() });
    let filling = moves(&state, &heartbeats);
    let [moving] = &filling.underway[..] else { panic!("{:?}", filling.underway) };
    assert_eq!((moving.partition, moving.joins, moving.leaves), (partition, Some(NodeId(4)), Some(NodeId(2))));
    assert_eq!((moving.filling, moving.keys, moving.bytes, moving.primary), (true, 5, 70, Some(primary)));
    change(&mut state, |change| change.steps = vec![(partition, Step::Members(ids([1, 3, 4])))]);
    check(&mut heartbeats, &state, 0);
    let joined = moves(&state, &heartbeats);
    let [moving] = &joined.underway[..] else { panic!("{:?}", joined.underway) };
    assert_eq!((moving.joins, moving.leaves, moving.filling), (Some(NodeId(4)), Some(NodeId(2)), false));
    assert!(!joined.complete, "the new members are not activated yet");
}

/// Guards against a blocked move without an explanation or with a wrong one, and against complaints about a move that
/// makes progress.
#[test]
fn a_blocked_move_says_why() {
    let partition = PartitionId(0);
    let mut state = cluster(4);
    let mut heartbeats = Heartbeats::default();
    let blocked = |state: &ClusterState, heartbeats: &Heartbeats| {
        let underway = moves(state, heartbeats).underway;
        underway.into_iter().find(|moving| moving.partition == partition).unwrap().blocked
    };
    let fill = Step::Fill { joins: NodeId(4), leaves: Some(NodeId(3)) };
    change(&mut state, |change| change.steps = vec![(partition, fill)]);
    let primary = configuration(&state, 0).primary().unwrap();
    let why = blocked(&state, &heartbeats).unwrap();
    assert_eq!(why, format!("{primary} does not serve p0 yet: see dhtctl status"));

    report_serving(&mut heartbeats, &state, 0, &[]);
    assert_eq!(blocked(&state, &heartbeats), None, "the learner is being filled");

    let dead = |state: &mut ClusterState, nodes: Vec<NodeId>| change(state, |change| change.dead = nodes);
    let mut without_learner = state.clone();
    dead(&mut without_learner, ids([4]));
    let why = blocked(&without_learner, &heartbeats).unwrap();
    assert_eq!(why, "n4, which p0 is being copied to, is dead: start it again, or wait");

    let mut damaged = state.clone();
    let term = configuration(&state, 0).term;
    damaged.apply(&Command::NoteDamage { node: primary, partition, term }).unwrap();
    let why = blocked(&damaged, &heartbeats).unwrap();
    assert_eq!(why, format!("p0 is waiting for a new primary, because {primary} is dead or damaged"));

    let mut stranded = state.clone();
    dead(&mut stranded, ids([2, 3]));
    let why = blocked(&stranded, &heartbeats).unwrap();
    assert!(why.starts_with("p0 has no majority without n2, n3: ") && why.contains("dhtctl recover"), "{why}");

    // Until the new members are activated, a majority of the prior ones is needed too.
    change(&mut state, |change| change.steps = vec![(partition, Step::Members(ids([1, 2, 4])))]);
    assert_eq!(blocked(&state, &heartbeats), None, "the new members are being activated");
    dead(&mut state, ids([2, 3]));
    let why = blocked(&state, &heartbeats).unwrap();
    assert!(why.starts_with("p0 has no majority without n2, n3: "), "{why}");
}
