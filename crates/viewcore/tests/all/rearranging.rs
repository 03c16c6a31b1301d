//! The leader's part in placing replicas: orders for several nodes, groups, and moves that become wrong while they run.

use crate::support::{all_serve, change, ids, registration};
use std::collections::BTreeSet;
use types::health::Severity;
use types::placement::{GroupSize, MayFail};
use types::{ClusterId, Duty, NodeId, PartitionCount};
use viewcore::heartbeats::{NodeReport, PartitionSize, Stored};
use viewcore::notes::{Moment, Notes};
use viewcore::plan::replica_moves::next_steps;
use viewcore::plan::{self, Forecast, MoveQueue, PartitionIndex};
use viewcore::verdict::{Facts, Survey, alarms};
use viewcore::{
    Bootstrap, ClusterState, Command, Event, Heartbeat, Heartbeats, Leader, LeaderSettings, Registration, Serving, Step,
};

fn bootstrap(cluster: ClusterId) -> Bootstrap {
    Bootstrap { cluster, partition_count: PartitionCount::new(16).unwrap(), replication: 3, expected_nodes: 3 }
}

/// Node `n` is in zone `n % 3`.
fn in_zones(cluster: ClusterId, nodes: u64) -> ClusterState {
    let mut state = ClusterState::default();
    state.apply(&Command::Bootstrap(bootstrap(cluster))).unwrap();
    (1..=nodes).for_each(|node| join(&mut state, node));
    let map = plan::first_map(&state, &mut MoveQueue::default()).unwrap();
    state.apply(&Command::Change(map)).unwrap();
    state
}

fn join(state: &mut ClusterState, node: u64) {
    state
        .apply(&Command::Register(Registration { zone: format!("z{}", node % 3), ..registration(0, 1, node) }))
        .unwrap();
}

fn leader(state: &ClusterState) -> Leader {
    Leader::new(
        LeaderSettings { node_timeout_ms: 60_000, replace_after_ms: 60_000, bootstrap: bootstrap(state.cluster()) },
        0,
    )
}

/// Plans, applies and returns the next steps.
fn advance(state: &mut ClusterState, heartbeats: &Heartbeats, gone: &[NodeId], queue: &mut MoveQueue) -> Vec<Step> {
    let gone = BTreeSet::from_iter(gone.iter().copied());
    let Some(planned) = next_steps(state, &PartitionIndex::of(state), heartbeats, &gone, &BTreeSet::new(), queue)
    else {
        return Vec::new();
    };
    state.apply(&Command::Change(planned.clone())).unwrap();
    planned.steps.into_iter().map(|(_, step)| step).collect()
}

/// P64 (zones). Guards against a repair that is completed in another zone although its own has returned.
#[test]
fn a_repair_is_given_up_when_its_zone_returns() {
    let (mut state, queue) = (in_zones(ClusterId(7), 5), &mut MoveQueue::default());
    let heartbeats = all_serve(&state);
    change(&mut state, |change| change.dead = ids([3]));
    assert_eq!(advance(&mut state, &heartbeats, &[], queue), []);
    let repairs = advance(&mut state, &heartbeats, &ids([3]), queue).len();
    assert!(repairs > 0 && state.moves().len() == repairs);
    change(&mut state, |change| change.alive = ids([3]));
    assert_eq!(advance(&mut state, &heartbeats, &[], queue), vec![Step::GiveUp; repairs]);
}

/// What a leader knows when every node has reported, and every primary serves.
fn facts(state: &ClusterState) -> Facts {
    let mut leader = leader(state);
    for node in state.nodes().map(|info| info.id) {
        let led = state.configurations().filter(|(_, it)| it.primary() == Some(node));
        let serving = led.map(|(partition, it)| Serving { partition, term: it.term, ..Serving::default() }).collect();
        leader.step(0, Event::Heartbeat(node, Heartbeat { serving, ..Heartbeat::default() }), state);
    }
    Survey::new(state, &leader, 0).facts
}

fn with_zones(zones: &[&str]) -> ClusterState {
    let mut state = ClusterState::default();
    state.apply(&Command::Bootstrap(bootstrap(ClusterId(7)))).unwrap();
    for (zone, nonce) in zones.iter().zip(1..) {
        let registration = Registration { zone: (*zone).to_owned(), ..registration(0, 1, nonce) };
        state.apply(&Command::Register(registration)).unwrap();
    }
    let map = plan::first_map(&state, &mut MoveQueue::default()).unwrap();
    state.apply(&Command::Change(map)).unwrap();
    state
}

/// P64 (zones). Guards against a promise that takes the lack of a zone for one more zone.
#[test]
fn a_node_without_a_zone_may_be_in_any() {
    let notices = |state: &ClusterState| {
        let about_zones = alarms(&facts(state)).into_iter().filter(|it| it.what.contains(" no zone"));
        Vec::from_iter(about_zones.inspect(|it| assert_eq!(it.severity, Severity::Notice)).map(|it| it.what))
    };
    for (zones, may_fail, suffice, named) in [
        (&["a", "b", "c"][..], MayFail::Zone, true, None),
        (&["", "", ""], MayFail::Node, false, None),
        (&["a", "b", "c", ""], MayFail::Node, true, Some("n4 has no zone")),
        (&["a", "", "b", ""], MayFail::Node, false, Some("n2 and n4 have no zone")),
    ] {
        let state = with_zones(zones);
        let (safety, outlook, notices) =
            (facts(&state).zones, leader(&state).moves(0, &state).outlook, notices(&state));
        assert_eq!((safety.may_fail, safety.suffice, outlook.zones_suffice), (may_fail, suffice, suffice), "{zones:?}");
        assert_eq!(notices.first().and_then(|line| line.split(',').next()), named);
        assert!(notices.iter().all(|line| outlook.concessions.contains(line)), "{outlook:?}");
    }
}

/// P64 (zones). Guards against an upgrade that moves data, and against a node that counts although it has left.
#[test]
fn a_node_without_a_zone_keeps_its_share_and_counts_until_it_is_empty() {
    let (unknown, fourth) = (with_zones(&["a", "b", "c", ""]), with_zones(&["a", "b", "c", "d"]));
    assert!(unknown.configurations().eq(fourth.configurations()));
    assert_eq!(leader(&unknown).moves(0, &unknown).planned, []);

    let drain = Command::Operate(types::Operation::SetDuty { node: NodeId(4), duty: Duty::Draining });
    let (mut holding, mut empty) = (unknown, with_zones(&["a", "b", "c"]));
    empty.apply(&Command::Register(registration(0, 1, 4))).unwrap();
    assert_eq!(facts(&empty).zones.may_fail, MayFail::Node, "it is about to get replicas");
    for (state, may_fail, is_empty) in [(&mut holding, MayFail::Node, false), (&mut empty, MayFail::Zone, true)] {
        state.apply(&drain).unwrap();
        let facts = facts(state);
        assert_eq!((facts.zones.may_fail, facts.nodes[3].is_empty), (may_fail, is_empty));
    }
}

/// P66 (room). Guards against a move that was planned before the disk filled up.
#[test]
fn a_planned_move_begins_only_if_it_still_fits() {
    let (mut state, queue) = (in_zones(ClusterId(7), 3), &mut MoveQueue::default());
    let mut heartbeats = all_serve(&state);
    let sizes =
        state.configurations().map(|(partition, _)| (partition, PartitionSize { keys: 0, bytes: 1_000 })).collect();
    heartbeats.add(NodeId(1), Heartbeat { sizes, ..Heartbeat::default() });
    join(&mut state, 4);
    let tell = |heartbeats: &mut Heartbeats, room_bytes| {
        let report = NodeReport { room_bytes: Some(room_bytes), ..NodeReport::default() };
        heartbeats.add(NodeId(4), Heartbeat { report, ..Heartbeat::default() });
    };
    tell(&mut heartbeats, 100_000);
    assert_eq!(advance(&mut state, &heartbeats, &[], queue).len(), 4);
    let more = types::Configure { moves_per_node: Some(16), ..types::Configure::default() };
    state.apply(&Command::Operate(types::Operation::Configure(more))).unwrap();
    // 6,000 bytes are on their way, and 20,000 are headroom.
    tell(&mut heartbeats, 28_000);
    assert_eq!(advance(&mut state, &heartbeats, &[], queue).len(), 1);
}

/// P66 (room). Guards against plans that go by the estimate, overlook space that will be reused, or change while a node deletes.
#[test]
fn plans_count_real_bytes() {
    let mut state = in_zones(ClusterId(7), 3);
    join(&mut state, 4);
    // Each partition is estimated at 1,500 bytes. The new node's share is eight of them.
    let planned = |data_bytes: Option<u64>, room_bytes, reusable_bytes, surplus_bytes| {
        let mut heartbeats = all_serve(&state);
        let sizes = state.configurations().map(|(id, _)| (id, PartitionSize { keys: 0, bytes: 1_000 })).collect();
        let stored = data_bytes.map(|data_bytes| Stored { estimated_bytes: 24_000, data_bytes });
        let report = NodeReport { stored, ..NodeReport::default() };
        heartbeats.add(NodeId(1), Heartbeat { report, sizes, ..Heartbeat::default() });
        let stored = data_bytes.map(|_| Stored { estimated_bytes: surplus_bytes / 2 * 3, data_bytes: surplus_bytes });
        let report = NodeReport { room_bytes: Some(room_bytes), reusable_bytes, stored, ..NodeReport::default() };
        heartbeats.add(NodeId(4), Heartbeat { report, ..Heartbeat::default() });
        Forecast::new(&state, &heartbeats, &BTreeSet::new(), Default::default()).moves.len()
    };
    assert_eq!(planned(None, 8_000, 0, 0), 4, "the nodes have not measured their data yet");
    assert_eq!(planned(Some(16_000), 8_000, 0, 0), 6);
    assert_eq!(planned(Some(16_000), 2_000, 6_000, 0), 6);
    assert_eq!(planned(Some(16_000), 2_000, 0, 6_000), 6);
}

/// P65 (groups). Guards against an upgrade that moves data, and against a new leader that forms other groups.
#[test]
fn only_new_clusters_have_groups_and_leaders_pass_them_on() {
    let mut old = in_zones(ClusterId(7), 12);
    assert_eq!((old.group_size(), leader(&old).moves(0, &old).planned.len()), (GroupSize::Unlimited, 0));
    old.apply(&Command::SetGroupSize(GroupSize::Nodes(3))).unwrap_err();
    old.apply(&Command::SetGroupSize(GroupSize::Auto)).unwrap();
    let moves = leader(&old).moves(0, &old);
    let outlook = &moves.outlook;
    assert!(!moves.planned.is_empty() && outlook.then.peers_max == 4 && outlook.now.peers_max > 4, "{outlook:?}");

    let new = in_zones(ClusterId::drawn(7), 18);
    let (mut first, mut next) = (leader(&new), leader(&new));
    first.step(200, Event::Tick, &new);
    assert!(first.groups().is_empty(), "it plans before it knows the disks");
    for node in (1..=18).map(NodeId) {
        first.step(200, Event::Heartbeat(node, Heartbeat::default()), &new);
    }
    first.step(250, Event::Tick, &new);
    next.recall(&Notes { nodes: first.notes(&new), ..Notes::default() }, Moment::default());
    assert_eq!((first.groups().values().max(), first.groups()), (Some(&3), next.groups()));
}

/// Guards against replicas that move to a node which leaves with the same order, and against a drain that can't end.
#[test]
fn several_nodes_leave_with_one_plan() {
    let before = in_zones(ClusterId(7), 9);
    let after = |before: &ClusterState, nodes: &[NodeId], duty| {
        let mut state = before.clone();
        for command in before.commands_for_duty(nodes, duty) {
            state.apply(&command).unwrap();
            assert!(leader(&state).moves(0, &state).planned.iter().all(|it| !nodes.contains(&it.joins.unwrap())));
        }
        state
    };
    let drained = after(&before, &ids([3, 6]), Duty::Draining);
    assert_eq!(leader(&before).objection(0, &before, &drained), None);
    let cordoned = after(&before, &ids([9]), Duty::Cordoned);
    let objection = leader(&before).objection(0, &cordoned, &after(&cordoned, &ids([3, 6]), Duty::Draining));
    assert!(objection.is_some_and(|why| why.contains("must stay in zone z0")));
}
