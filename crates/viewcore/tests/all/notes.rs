//! P62 (lasting knowledge): what a leader leaves for the next one.

use crate::support::cluster;
use types::health::Program;
use types::{ClusterId, NodeId, PartitionCount, StartedBy};
use viewcore::notes::{Moment, Notes};
use viewcore::tasks::{Programs, Roster};
use viewcore::{Bootstrap, ClusterState, Event, Leader, LeaderSettings};

const HOUR_MS: u64 = 3_600_000;
/// When n3 died, by the clocks of the first leader.
const DEATH: Moment = Moment { steady_ms: 50 * HOUR_MS, agreed_ms: 1_000 * HOUR_MS };

fn leader(now_ms: u64) -> Leader {
    let partition_count = PartitionCount::new(8).unwrap();
    let bootstrap = Bootstrap { cluster: ClusterId(1), partition_count, replication: 3, expected_nodes: 3 };
    Leader::new(LeaderSettings { node_timeout_ms: 1_000, replace_after_ms: 60_000, bootstrap }, now_ms)
}

fn notes_of_a_death(state: &ClusterState) -> Notes {
    let mut first = leader(DEATH.steady_ms);
    first.step(DEATH.steady_ms, Event::Tick, state);
    Notes { written: DEATH, nodes: first.notes(state), ..Notes::default() }
}

/// Guards against a node that is never replaced because the leader changes often, and against a wall clock that puts a death into
/// the future.
#[test]
fn a_death_keeps_its_time_under_another_clock() {
    let state = cluster(3).without([NodeId(3)]);
    let dead_for_ms = |agreed_ms, state: &ClusterState| {
        let now = Moment { steady_ms: 7 * HOUR_MS, agreed_ms };
        let mut next = leader(now.steady_ms);
        next.recall(&notes_of_a_death(&cluster(3).without([NodeId(3)])), now);
        next.step(now.steady_ms, Event::Tick, state);
        (next.dead_for_ms(NodeId(3), now.steady_ms + 10), next.gone(now.steady_ms, state).len())
    };
    assert_eq!(dead_for_ms(DEATH.agreed_ms + 70_000, &state), (Some(70_010), 1));
    assert_eq!(dead_for_ms(DEATH.agreed_ms + HOUR_MS, &state), (Some(10), 0), "the whole cluster was stopped");
    assert_eq!(dead_for_ms(DEATH.agreed_ms - HOUR_MS, &state), (Some(10), 0), "the wall clock was set back");
    assert_eq!(dead_for_ms(DEATH.agreed_ms + 70_000, &cluster(3)), (None, 0), "the node has returned");
}

/// Guards against a file that is written all the time, and against times that a jump of the wall clock has made wrong.
#[test]
fn notes_are_written_again_only_for_news() {
    let stored = notes_of_a_death(&cluster(3).without([NodeId(3)]));
    let later = |passed_ms: u64, jump_ms: u64| {
        let agreed_ms = DEATH.agreed_ms + passed_ms + jump_ms;
        Notes { written: Moment { steady_ms: DEATH.steady_ms + passed_ms, agreed_ms }, ..stored.clone() }
    };
    assert!(!later(30_000, 500).differ_from(&stored));
    assert!(later(30_000, HOUR_MS).differ_from(&stored));
    assert!(later(60_000, 0).differ_from(&stored), "the next leader must see that the node was watched");
    assert!(Notes { nodes: Vec::new(), ..later(0, 0) }.differ_from(&stored));
    let mut started = later(0, 0);
    started.starts.nodes.insert(NodeId(1), (StartedBy::Systemd, Vec::new()));
    assert!(started.differ_from(&stored));
}

/// Guards against a front that dies together with the leader, and is never missed.
#[test]
fn the_next_leader_misses_a_front_that_it_has_never_heard() {
    let front =
        |id: u64| Program { id, kind: Program::FRONT.into(), address: format!("host{id}:1"), ..Program::default() };
    let (mut first, mut next, mut roster) = (Programs::default(), Programs::default(), Roster::default());
    for id in [1, 2] {
        first.report(front(id), &mut roster, DEATH.steady_ms, DEATH.agreed_ms);
    }
    let now = Moment { steady_ms: HOUR_MS, agreed_ms: DEATH.agreed_ms + 20_000 };
    next.recall(&Notes { written: DEATH, fronts: first.notes(DEATH.steady_ms), ..Notes::default() }, now);
    assert!(next.dead_fronts(now.steady_ms + 5_000).is_empty(), "both may still be looking for the leader");
    next.report(front(2), &mut roster, now.steady_ms + 5_000, now.agreed_ms + 5_000);
    assert_eq!(next.dead_fronts(now.steady_ms + 9_000), ["host1:1"]);
}

/// Guards against notes that other members drop, or that `status` lists as a task.
#[test]
fn the_roster_carries_the_newest_notes() {
    let (mut own, mut other) = (Roster::default(), Roster::default());
    own.set_notes("old".into(), DEATH.agreed_ms);
    other.merge(&own, DEATH.agreed_ms);
    other.set_notes("new".into(), DEATH.agreed_ms - HOUR_MS);
    own.merge(&other, DEATH.agreed_ms);
    assert_eq!(own.notes(), "new");
    assert!(Programs::default().tasks(&own, (0, DEATH.agreed_ms), true).is_empty());
}

/// Guards against a front that is missed for an hour because the leader has changed just after another one took its place.
#[test]
fn a_front_is_replaced_whenever_the_leaders_change() {
    let at = |second: u64| Moment { steady_ms: HOUR_MS + second * 1_000, agreed_ms: HOUR_MS + second * 1_000 };
    for (first, second, is_replaced) in (1..25).flat_map(|a| (a..25).flat_map(move |b| [(a, b, true), (a, b, false)])) {
        let (mut programs, mut roster) = (Programs::default(), Roster::default());
        for now in 0..40 {
            if [first, second].contains(&now) {
                let notes = Notes { written: at(now), fronts: programs.notes(at(now).steady_ms), ..Notes::default() };
                programs = Programs::default();
                programs.recall(&notes, at(now));
            }
            // Front 1 runs all the time. Front 3 takes the place of front 2, at another address.
            let running = [(1, true), (2, now < 5), (3, is_replaced && now > 6)].into_iter().filter(|(_, runs)| *runs);
            for (id, _) in running {
                let front =
                    Program { id, kind: Program::FRONT.into(), address: format!("f{id}:1"), ..Program::default() };
                programs.report(front, &mut roster, at(now).steady_ms, at(now).agreed_ms);
            }
        }
        let dead = programs.dead_fronts(at(40).steady_ms);
        assert_eq!(
            dead,
            if is_replaced { vec![] } else { vec!["f2:1".to_owned()] },
            "changes at {first} s and {second} s"
        );
    }
}
