//! P91 (hosts): when hosts count as zones, and what operators are told about them. `layout.rs` has the planner's random histories.

use crate::support::{bootstrap, change, ids, registration};
use types::health::Severity;
use types::placement::{GroupSize, MayFail};
use types::{Duty, NodeId, Operation, ProtocolLevel};
use viewcore::heartbeats::{NodeReport, PartitionSize};
use viewcore::plan::{self, MoveQueue};
use viewcore::verdict::{Facts, Level, Survey, Viewleader, alarms, host_may_fail, may_fail};
use viewcore::{ClusterState, Command, Event, Heartbeat, Leader, LeaderSettings, Registration, Serving, verdict};

/// Each letter is a node on the host of that name.
fn cluster(hosts: &str, zone: &str, level: ProtocolLevel) -> ClusterState {
    let mut state = ClusterState::default();
    state.apply(&bootstrap(64, 3, 3)).unwrap();
    state.apply(&Command::SetGroupSize(GroupSize::Auto)).unwrap();
    for (host, nonce) in hosts.chars().zip(1..) {
        let (address, zone) = (format!("{host}:{nonce}"), zone.to_owned());
        state.apply(&Command::Register(Registration { address, zone, ..registration(0, 1, nonce) })).unwrap();
    }
    if level == ProtocolLevel::V0_8 {
        upgrade(&mut state);
    }
    let map = plan::first_map(&state, &mut MoveQueue::default()).unwrap();
    state.apply(&Command::Change(map)).unwrap();
    state
}

fn upgrade(state: &mut ClusterState) {
    state.apply(&Command::RaiseLevel { planned_on: state.epoch(), level: ProtocolLevel::V0_8 }).unwrap();
}

/// A leader that has heard all living nodes, and has planned. Each node has this much room.
fn leader(state: &ClusterState, room_bytes: u64) -> Leader {
    let Command::Bootstrap(bootstrap) = bootstrap(64, 3, 3) else { unreachable!() };
    let mut leader = Leader::new(LeaderSettings { node_timeout_ms: 60_000, replace_after_ms: 60_000, bootstrap }, 0);
    for node in state.nodes().filter(|info| info.alive).map(|info| info.id) {
        let led = || state.configurations().filter(|(_, it)| it.primary() == Some(node));
        let heartbeat = Heartbeat {
            serving: led().map(|(partition, it)| Serving { partition, term: it.term, ..Serving::default() }).collect(),
            sizes: led().map(|(partition, _)| (partition, PartitionSize { keys: 0, bytes: 1_000 })).collect(),
            report: NodeReport { room_bytes: Some(room_bytes), ..NodeReport::default() },
            ..Heartbeat::default()
        };
        leader.step(200, Event::Heartbeat(node, heartbeat), state);
    }
    leader.step(250, Event::Tick, state);
    leader
}

const ROOMY: u64 = 1 << 30;

/// `viewleaders` has a letter for the host of each.
fn facts(state: &ClusterState, room_bytes: u64, viewleaders: &str) -> Facts {
    let viewleader =
        |(host, id)| Viewleader { id, address: format!("{host}:39000"), is_reachable: true, ..Viewleader::default() };
    let mut facts = Survey::new(state, &leader(state, room_bytes), 250).facts;
    facts.viewleaders = viewleaders.chars().zip(1..).map(viewleader).collect();
    facts.troubles = alarms(&facts);
    facts
}

fn has_notice(facts: &Facts, words: &str) -> bool {
    facts.troubles.iter().any(|it| it.severity == Severity::Notice && it.what.contains(words))
}

/// Guards against a host that holds a majority, and against scripts that take a host for a zone.
#[test]
fn any_host_of_a_new_cluster_may_fail() {
    for hosts in ["aabbcc", "abcabc", "aabc", "aaabbbcccdddeeefffggghhhiiijjj"] {
        let state = cluster(hosts, "", ProtocolLevel::V0_8);
        for (_, configuration) in state.configurations() {
            let mut of_replicas =
                Vec::from_iter(configuration.replicas.iter().map(|it| hosts.as_bytes()[it.0 as usize - 1]));
            of_replicas.sort_unstable();
            assert!(of_replicas.windows(2).all(|pair| pair[0] != pair[1]), "{hosts}: {configuration:?}");
        }
        let facts = facts(&state, ROOMY, "abc");
        assert_eq!((host_may_fail(&facts), may_fail(&facts)), (true, MayFail::Node), "{hosts}");
        assert!(verdict(&facts).afterwards.starts_with("Any one host may fail without harm."), "{hosts}");
    }
    let state = cluster("aabbcc", "", ProtocolLevel::V0_8);
    for (viewleaders, why) in [("a", "too few of them"), ("aab", "too many are on a")] {
        let facts = facts(&state, ROOMY, viewleaders);
        assert!(!host_may_fail(&facts) && has_notice(&facts, why) && !verdict(&facts).claims.has_spare_host);
    }
}

/// Guards against moves that a leader of 0.7 would undo, and against a cluster that is all right before they are done.
#[test]
fn replicas_move_apart_when_the_level_has_risen() {
    let mut state = cluster("aabbcc", "", ProtocolLevel::V0_7);
    let before = facts(&state, ROOMY, "abc");
    assert_eq!(leader(&state, ROOMY).moves(250, &state).planned, []);
    assert!(verdict(&before).level == Level::Fine && !host_may_fail(&before) && has_notice(&before, "protocol level"));

    upgrade(&mut state);
    let outlook = leader(&state, ROOMY).moves(250, &state).outlook;
    assert!(outlook.now.exposed_partitions > 0 && outlook.then.exposed_partitions == 0, "{outlook:?}");
    assert_eq!(verdict(&facts(&state, ROOMY, "abc")).sentence, "No host may fail yet.");

    // The disks are more than four fifths full.
    let full = facts(&state, 5_000, "abc");
    assert_eq!(leader(&state, 5_000).moves(250, &state).planned, []);
    assert!(verdict(&full).level == Level::Fine && !host_may_fail(&full) && has_notice(&full, "lack room"), "{full:?}");
}

/// Guards against an upgrade that moves data for nothing, and against hosts that overrule an operator's zones.
#[test]
fn other_clusters_stay_as_they_are() {
    let thirty = "abcdefghijklmnopqrstuvwxyz0123";
    for (hosts, zone, may_fail) in
        [("aaaaaa", "", false), ("abcde", "", true), (thirty, "", true), ("aabbcc", "z", false)]
    {
        let mut state = cluster(hosts, zone, ProtocolLevel::V0_7);
        let new = cluster(hosts, zone, ProtocolLevel::V0_8);
        assert!(state.configurations().zip(new.configurations()).all(|(a, b)| a.1.replicas == b.1.replicas), "{hosts}");
        upgrade(&mut state);
        assert_eq!(leader(&state, ROOMY).moves(250, &state).planned, [], "{hosts}");
        let facts = facts(&state, ROOMY, "abc");
        assert_eq!((verdict(&facts).level, host_may_fail(&facts)), (Level::Fine, may_fail), "{hosts}");
    }
}

#[test]
fn too_few_hosts_are_a_notice() {
    for (hosts, words) in [("aaa", "on 1 host, too few"), ("aabb", "on 2 hosts, too few")] {
        let facts = facts(&cluster(hosts, "", ProtocolLevel::V0_8), ROOMY, "abc");
        assert!(
            verdict(&facts).level == Level::Fine && !host_may_fail(&facts) && has_notice(&facts, words),
            "{facts:?}"
        );
    }
    let mut trial = facts(&cluster("aaa", "", ProtocolLevel::V0_8), ROOMY, "a");
    trial.nodes.iter_mut().for_each(|node| node.address = format!("127.0.0.1:{}", node.id.0));
    assert_eq!(alarms(&trial), []);
}

/// Guards against a drain that silently costs a host, and against a promise that forgets a dead node.
#[test]
fn a_host_that_is_down_or_drained_is_missed() {
    let mut down = cluster("aabbcc", "", ProtocolLevel::V0_8);
    let mut drained = down.clone();
    change(&mut down, |change| change.dead = ids([5, 6]));
    let facts = facts(&down, ROOMY, "abc");
    assert!(!host_may_fail(&facts) && verdict(&facts).sentence.starts_with("Host c is down"), "{:?}", verdict(&facts));
    for (node, suffice) in [(5, true), (6, false)] {
        drained.apply(&Command::Operate(Operation::SetDuty { node: NodeId(node), duty: Duty::Draining })).unwrap();
        let outlook = leader(&drained, ROOMY).moves(250, &drained).outlook;
        assert_eq!((outlook.hosts_suffice, outlook.zones_suffice), (suffice, false));
    }
}
