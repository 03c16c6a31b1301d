//! The history of a cluster, as operators read it.

use crate::support::{activate, change, cluster, configuration, ids, registration};
use types::{Duty, NodeId, Operation, PartitionId};
use viewcore::{ClusterState, Command, Heartbeat, History, Serving, Step};

fn lines(history: &History) -> Vec<String> {
    history.entries().map(|entry| format!("e{}–{} {entry}", entry.first.0, entry.last.0)).collect()
}

/// All partitions that `node` leads are served since `served_for_ms`.
fn serving(state: &ClusterState, node: u64, served_for_ms: u64) -> Heartbeat {
    let led = state.configurations().filter(|(_, configuration)| configuration.primary() == Some(NodeId(node)));
    let serving = led.map(|(partition, configuration)| Serving {
        partition,
        term: configuration.term,
        behind: Default::default(),
        ..Serving::default()
    });
    Heartbeat { serving: serving.collect(), served_for_ms, ..Heartbeat::default() }
}

fn fail_over(state: &mut ClusterState) {
    change(state, |change| {
        change.dead = ids([1]);
        change.placements = (0..4)
            .map(|partition| {
                (PartitionId(partition), ids([2 + u64::from(partition) % 2, 3 - u64::from(partition) % 2, 1]))
            })
            .collect();
    });
}

/// Guards against a takeover whose duration includes the time until the next heartbeat, and against a partition that is
/// reported missing although its primary serves.
#[test]
fn a_takeover_lasts_until_the_last_partition_is_served() {
    let (mut state, mut history) = (cluster(3), History::default());
    history.observe(0, state.view().unwrap());
    history.begin_leading();
    history.heard(50, &serving(&state, 1, 40));
    fail_over(&mut state);
    history.observe(10_000, state.view().unwrap());
    history.heard(10_080, &serving(&state, 2, 61));
    assert_eq!(lines(&history)[0], "e6–6 n1 died; n2 and n3 took over 4 partitions");
    history.heard(10_100, &serving(&state, 3, 88));
    assert_eq!(lines(&history)[0], "e6–6 n1 died; n2 and n3 took over 4 partitions in 19 ms");
    assert!(history.entries().next().unwrap().what.is_trouble());
}

/// Guards against a member that has just been elected and does not know what happened before.
#[test]
fn followers_know_the_history_too() {
    let (mut state, mut history) = (cluster(3), History::default());
    history.observe(0, state.view().unwrap());
    fail_over(&mut state);
    history.observe(10, state.view().unwrap());
    assert_eq!(lines(&history), ["e6–6 n1 died; n2 and n3 took over 4 partitions"]);
}

/// Guards against a rebalancing whose hundreds of epochs hide everything else.
#[test]
fn a_series_of_moves_is_one_entry() {
    let (mut state, mut history) = (cluster(3), History::default());
    let mut now_ms = 0;
    let mut seen = |state: &ClusterState, history: &mut History| {
        now_ms += 1_000;
        history.observe(now_ms, state.view().unwrap());
    };
    seen(&state, &mut history);
    state.apply(&Command::Register(registration(0, 1, 4))).unwrap();
    seen(&state, &mut history);
    let drain = Operation::SetDuty { node: NodeId(1), duty: Duty::Draining };
    state.apply(&Command::Operate(drain)).unwrap();
    seen(&state, &mut history);
    for partition in 0..4 {
        let fill = Step::Fill { joins: NodeId(4), leaves: Some(NodeId(1)) };
        change(&mut state, |change| change.steps = vec![(PartitionId(partition), fill)]);
        seen(&state, &mut history);
        change(&mut state, |change| change.steps = vec![(PartitionId(partition), Step::Members(ids([2, 3, 4])))]);
        seen(&state, &mut history);
        activate(&mut state, partition);
        seen(&state, &mut history);
    }
    assert_eq!(configuration(&state, 3).replicas, ids([2, 3, 4]));
    assert_eq!(lines(&history), ["e8–19 4 replicas moved to n4 in 11 s", "e7–7 n1 is being drained", "e6–6 n4 joined"]);
}
