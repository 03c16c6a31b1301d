//! What operators and storage nodes can ask for, and where the limits are.

use crate::support::{activate, change, cluster, configuration, ids, registration};
use std::collections::BTreeSet;
use types::access::UserChange;
use types::limits::REPLICATION_MAX;
use types::{Configure, Duty, Epoch, NodeId, Operation, PartitionId, Term};
use viewcore::cluster_state::RECOVERIES_MAX;
use viewcore::partition_health::{Load, loads};
use viewcore::plan::PartitionIndex;
use viewcore::plan::replica_moves::next_steps;
use viewcore::plan::{Forecast, MoveQueue};
use viewcore::{
    ClusterState, Command, Done, Heartbeat, Heartbeats, Refusal, Registration, Serving, Step, rebalance_progress,
};

fn operate(state: &mut ClusterState, operation: Operation) -> Result<(), String> {
    match state.apply(&Command::Operate(operation)) {
        Ok(_) => Ok(()),
        Err(Refusal::Operation(why)) => Err(why),
        Err(other) => panic!("{other:?}"),
    }
}

/// Guards against weights that overflow the planner's sums, and against a new epoch when nothing has changed.
#[test]
fn weights_have_limits() {
    let mut state = cluster(3);
    let set_weight =
        |state: &mut ClusterState, node, weight| operate(state, Operation::SetWeight { node: NodeId(node), weight });
    for weight in [1, 1_000_000, 250] {
        set_weight(&mut state, 2, weight).unwrap();
        assert_eq!(state.node(NodeId(2)).unwrap().weight, weight);
    }
    let epoch = state.epoch();
    for (node, weight) in [(2, 0), (2, 1_000_001), (2, u32::MAX), (9, 100)] {
        set_weight(&mut state, node, weight).unwrap_err();
    }
    set_weight(&mut state, 2, 250).unwrap();
    assert_eq!((state.epoch(), state.node(NodeId(2)).unwrap().weight), (epoch, 250));
}

/// Guards against a restarted node that overrides what an operator has set.
#[test]
fn an_operators_settings_survive_a_restart_of_the_node() {
    let mut state = cluster(4);
    operate(&mut state, Operation::SetWeight { node: NodeId(2), weight: 250 }).unwrap();
    operate(&mut state, Operation::SetDuty { node: NodeId(2), duty: Duty::Cordoned }).unwrap();
    for (node, weight, duty) in [(2, 250, Duty::Cordoned), (3, 70, Duty::Active)] {
        let restarted = registration(node, 2, 90 + node);
        let address = format!("host{node}:2");
        let restarted = Registration { address: address.clone(), zone: "b".into(), weight: 70, ..restarted };
        state.apply(&Command::Register(restarted)).unwrap();
        let info = state.node(NodeId(node)).unwrap();
        assert_eq!((info.weight, info.duty), (weight, duty));
        assert_eq!((&info.address, &info.zone[..]), (&address, "b"));
    }
}

/// Guards against promising that the cluster survives more failures than it does.
#[test]
fn the_number_of_tolerated_failures_is_right() {
    for (nodes, replication, tolerated) in [(5, 1, 0), (5, 2, 0), (5, 3, 1), (5, 4, 1), (5, 5, 2), (9, 9, 4)] {
        let mut state = cluster(nodes);
        let configure = Configure { replication: Some(replication), ..Configure::default() };
        operate(&mut state, Operation::Configure(configure)).unwrap();
        let shown = |state: &ClusterState| {
            let moves = rebalance_progress::moves(state, &Heartbeats::default(), &Forecast::default());
            (moves.tolerates_now, moves.tolerates_then)
        };
        assert_eq!(shown(&state), (1, tolerated), "{replication} replicas on {nodes} nodes");
        change(&mut state, |change| change.dead = ids([3]));
        let then = (u32::from(replication).min(nodes as u32 - 1)).saturating_sub(1) / 2;
        assert_eq!(shown(&state), (0, then), "{replication} replicas on {nodes} nodes, one of them dead");
    }
}

/// Guards against settings that no cluster can follow, or that prevent it from healing.
#[test]
fn settings_have_limits() {
    let mut state = cluster(4);
    let configure = |state: &mut ClusterState, configure| operate(state, Operation::Configure(configure));
    let replication = |replication| Configure { replication: Some(replication), ..Configure::default() };
    let after = |replace_after_ms| Configure { replace_after_ms: Some(replace_after_ms), ..Configure::default() };
    let moves = |moves_per_node| Configure { moves_per_node: Some(moves_per_node), ..Configure::default() };
    for bad in
        [replication(0), replication(5), replication(REPLICATION_MAX + 1), after(0), after(999), moves(0), moves(257)]
    {
        let before = state.clone();
        configure(&mut state, bad).expect_err(&format!("{bad:?}"));
        assert_eq!(state, before, "{bad:?}");
    }
    for good in [replication(1), replication(4), after(1_000), moves(1), moves(256)] {
        configure(&mut state, good).unwrap_or_else(|why| panic!("{good:?}: {why}"));
    }
    let policy = state.policy();
    assert_eq!((policy.replace_after_ms, policy.moves_per_node), (Some(1_000), 256));
    assert_eq!(state.view().unwrap().replication, 4);
    let mut large = cluster(12);
    configure(&mut large, replication(REPLICATION_MAX)).unwrap();
    configure(&mut large, replication(REPLICATION_MAX + 1)).unwrap_err();
    // Only settings that the view contains begin a new epoch.
    let epoch = state.epoch();
    configure(&mut state, moves(3)).unwrap();
    configure(&mut state, replication(4)).unwrap();
    assert_eq!(state.epoch(), epoch);
    configure(&mut state, Configure { fill_bytes_per_second: Some(5), ..Configure::default() }).unwrap();
    assert_eq!((state.epoch(), state.view().unwrap().fill_bytes_per_second), (epoch.next(), 5));
}

/// P16 (starting a term). Guards against one outdated activation that spoils the others in the same command, or counts
/// because of them.
#[test]
fn each_activation_counts_only_for_its_current_term() {
    let mut state = cluster(4);
    for partition in [0, 1] {
        let partition = PartitionId(partition);
        change(&mut state, |change| {
            change.steps = vec![(partition, Step::Fill { joins: NodeId(4), leaves: Some(NodeId(3)) })];
        });
        change(&mut state, |change| change.steps = vec![(partition, Step::Members(ids([1, 2, 4])))]);
    }
    let term = |state: &ClusterState, partition| configuration(state, partition).term;
    let activations = vec![
        (PartitionId(0), Term(term(&state, 0).0 - 1)),
        (PartitionId(1), term(&state, 1)),
        (PartitionId(2), term(&state, 2)),
        (PartitionId(9), term(&state, 2)),
    ];
    let epoch = state.epoch();
    // The second time, the answer is the same and nothing changes.
    for _ in 0..2 {
        let outcome = state.apply(&Command::Activate(activations.clone())).unwrap();
        assert_eq!(outcome, Done::Activated(vec![false, true, true, false]));
        let activated: Vec<bool> = (0..3).map(|partition| configuration(&state, partition).is_activated()).collect();
        assert_eq!((activated, state.epoch()), (vec![false, true, true], epoch.next()));
    }
}

/// Guards against a recovery that affects partitions it does not name, or uses nodes that can't serve.
#[test]
fn a_recovery_affects_only_the_partitions_that_it_names() {
    let mut state = cluster(5);
    change(&mut state, |change| {
        change.steps = [0, 1]
            .map(|partition| (PartitionId(partition), Step::Fill { joins: NodeId(4), leaves: Some(NodeId(3)) }))
            .to_vec();
    });
    change(&mut state, |change| change.dead = ids([2, 3]));
    let recover = |state: &mut ClusterState, survivors: Vec<(u32, Vec<NodeId>)>| {
        let survivors = survivors.into_iter().map(|(partition, nodes)| (PartitionId(partition), nodes)).collect();
        let planned_on = state.epoch();
        state.apply(&Command::Operate(Operation::Recover { planned_on, survivors })).map(drop)
    };
    let before = state.clone();
    for bad in [
        vec![],
        vec![(0, vec![])],
        vec![(0, ids([1, 1]))],
        vec![(0, ids([1, 2]))],
        vec![(1, ids([1])), (0, ids([1]))],
        vec![(0, ids([1])), (0, ids([1]))],
        vec![(9, ids([1]))],
        vec![(0, ids([1])), (1, ids([3]))],
    ] {
        recover(&mut state, bad.clone()).expect_err(&format!("{bad:?}"));
        assert_eq!(state, before, "{bad:?}");
    }
    let planned_on = Epoch(state.epoch().0 - 1);
    let late = Operation::Recover { planned_on, survivors: vec![(PartitionId(0), ids([1]))] };
    assert!(matches!(state.apply(&Command::Operate(late)), Err(Refusal::StalePlan { .. })));

    recover(&mut state, vec![(0, ids([1])), (2, ids([1]))]).unwrap();
    for (partition, replicas) in [(0, ids([1])), (1, ids([1, 2, 3])), (2, ids([1])), (3, ids([1, 2, 3]))] {
        assert_eq!(configuration(&state, partition).replicas, replicas, "p{partition}");
    }
    assert_eq!(configuration(&state, 0).learner, None);
    assert_eq!(configuration(&state, 1).learner, Some(NodeId(4)));
    assert_eq!(state.moves().keys().copied().collect::<Vec<_>>(), [PartitionId(1)], "the other move continues");
    assert_eq!(configuration(&state, 0).term, Term::begun_at(state.epoch()));
    let record = state.recoveries().last().unwrap();
    assert_eq!(record.epoch, state.epoch());
    let wanted = [0, 2].map(|partition| (PartitionId(partition), ids([1, 2, 3]), ids([1])));
    assert_eq!(record.partitions, wanted);
}

/// Guards against a record of recoveries that grows forever, or that drops the newest ones.
#[test]
fn the_newest_recoveries_are_remembered() {
    let mut state = cluster(3);
    change(&mut state, |change| change.dead = ids([2, 3]));
    let mut epochs = Vec::new();
    for round in 0..RECOVERIES_MAX + 3 {
        let planned_on = state.epoch();
        let survivors = vec![(PartitionId(0), ids([1]))];
        state.apply(&Command::Operate(Operation::Recover { planned_on, survivors })).unwrap();
        epochs.push(state.epoch());
        assert_eq!(state.recoveries().len(), (round + 1).min(RECOVERIES_MAX));
        // The partition gets a second replica, and loses its majority again.
        change(&mut state, |change| change.alive = ids([2, 3]));
        change(&mut state, |change| {
            change.steps = vec![(PartitionId(0), Step::Fill { joins: NodeId(2), leaves: None })];
        });
        change(&mut state, |change| change.steps = vec![(PartitionId(0), Step::Members(ids([1, 2])))]);
        activate(&mut state, 0);
        change(&mut state, |change| change.dead = ids([2, 3]));
    }
    let remembered: Vec<Epoch> = state.recoveries().iter().map(|recovery| recovery.epoch).collect();
    assert_eq!(remembered, epochs[3..]);
}

/// Guards against wrong numbers of replicas and primaries in the status.
#[test]
fn the_load_of_each_node_is_right() {
    let mut state = cluster(4);
    let shown = |state: &ClusterState| {
        let loads = loads(state);
        [1, 2, 3, 4].map(|node| {
            let Load { replicas, primaries } = loads.get(&NodeId(node)).copied().unwrap_or_default();
            (replicas, primaries)
        })
    };
    assert_eq!(shown(&state), [(4, 4), (4, 0), (4, 0), (0, 0)]);
    change(&mut state, |change| change.placements = vec![(PartitionId(3), ids([3, 1, 2]))]);
    assert_eq!(shown(&state), [(4, 3), (4, 0), (4, 1), (0, 0)]);
}

/// Guards against believing what a primary reported in an earlier term or session.
#[test]
fn only_the_last_report_about_serving_counts() {
    let (partition, node) = (PartitionId(0), NodeId(1));
    let mut heartbeats = Heartbeats::default();
    let serving = |term| {
        let (behind, filled) = (BTreeSet::from([NodeId(2)]), Some(NodeId(4)));
        let serving = vec![Serving { partition, term: Term(term), behind, filled, ..Serving::default() }];
        Heartbeat { serving, ..Heartbeat::default() }
    };
    heartbeats.add(node, serving(5));
    assert_eq!(heartbeats.behind(partition, node, Term(5)), Some(&BTreeSet::from([NodeId(2)])));
    assert_eq!(heartbeats.filled(partition, node, Term(5)), Some(NodeId(4)));
    for (other, term) in [(node, 4), (node, 6), (NodeId(2), 5)] {
        let (behind, filled) =
            (heartbeats.behind(partition, other, Term(term)), heartbeats.filled(partition, other, Term(term)));
        assert_eq!((behind, filled), (None, None));
    }
    heartbeats.forget_serving(NodeId(2));
    assert!(heartbeats.behind(partition, node, Term(5)).is_some());
    heartbeats.add(node, serving(0));
    assert_eq!(heartbeats.behind(partition, node, Term(5)), None);
    heartbeats.add(node, serving(6));
    heartbeats.forget_serving(node);
    assert_eq!(heartbeats.behind(partition, node, Term(6)), None);
}

/// P3 (damage). Guards against a damaged learner that stays, and against one that also ends other moves.
#[test]
fn a_damaged_learner_is_dropped() {
    let mut state = cluster(5);
    change(&mut state, |change| {
        change.steps = vec![
            (PartitionId(0), Step::Fill { joins: NodeId(4), leaves: Some(NodeId(3)) }),
            (PartitionId(1), Step::Fill { joins: NodeId(4), leaves: Some(NodeId(3)) }),
            (PartitionId(2), Step::Fill { joins: NodeId(5), leaves: Some(NodeId(3)) }),
        ];
    });
    let term = configuration(&state, 0).term;
    let damage = |node, partition| Command::NoteDamage { node: NodeId(node), partition: PartitionId(partition), term };
    let epoch = state.epoch();
    assert_eq!(state.apply(&damage(4, 0)).unwrap(), Done::DamageNoted(epoch));
    assert_eq!(state.epoch(), epoch.next(), "the view that ends the damage comes after the noted epoch");
    assert_eq!(state.moves().keys().copied().collect::<Vec<_>>(), [PartitionId(1), PartitionId(2)]);
    let learners: Vec<_> = (0..3).map(|partition| configuration(&state, partition).learner).collect();
    assert_eq!(learners, [None, Some(NodeId(4)), Some(NodeId(5))]);
    // Node 4 has nothing to do with partition 2.
    state.apply(&damage(4, 2)).unwrap();
    assert_eq!(state.moves().keys().copied().collect::<Vec<_>>(), [PartitionId(1), PartitionId(2)]);
    assert_eq!(configuration(&state, 2).learner, Some(NodeId(5)));
    assert!(matches!(state.apply(&damage(9, 0)), Err(Refusal::UnknownNode(_))));
    assert!(matches!(state.apply(&damage(4, 9)), Err(Refusal::NoSuchPartition(_))));
}

/// P20 (node registration). Guards against accepting an old copy of a data directory.
#[test]
fn a_lower_start_count_is_refused() {
    let mut state = cluster(3);
    let mut register = |incarnation, nonce| state.apply(&Command::Register(registration(2, incarnation, nonce)));
    let registered = register(5, 50).unwrap();
    assert_eq!(register(5, 50), Ok(registered), "a retry gets the same answer");
    for (incarnation, nonce) in [(4, 50), (4, 51), (5, 51), (1, 2)] {
        let refused = register(incarnation, nonce);
        assert!(matches!(refused, Err(Refusal::StaleDirectory { .. })), "{incarnation} {nonce}: {refused:?}");
    }
}

/// Guards against removed nodes that stay in the view forever, and against deleting nodes that may return or still hold
/// replicas.
#[test]
fn nodes_that_are_gone_for_good_are_deleted_from_the_view() {
    let mut state = cluster(7);
    let set_duty = |state: &mut ClusterState, node, duty| {
        operate(state, Operation::SetDuty { node: NodeId(node), duty }).unwrap();
    };
    change(&mut state, |change| change.dead = ids([3, 5, 6]));
    set_duty(&mut state, 5, Duty::Draining);
    set_duty(&mut state, 7, Duty::Draining);
    let forgotten = |state: &ClusterState| {
        let nodes = BTreeSet::new();
        let (index, heartbeats) = (PartitionIndex::of(state), Heartbeats::default());
        let planned = next_steps(state, &index, &heartbeats, &nodes, &nodes, &mut MoveQueue::default());
        planned.map(|change| change.forgotten).unwrap_or_default()
    };
    assert_eq!(forgotten(&state), ids([5]), "node 6 may return, node 7 is alive");
    set_duty(&mut state, 6, Duty::Removed);
    set_duty(&mut state, 3, Duty::Removed);
    assert_eq!(forgotten(&state), ids([5, 6]), "node 3 still holds replicas");
    change(&mut state, |change| change.forgotten = ids([5, 6]));
    assert_eq!(state.nodes().map(|info| info.id.0).collect::<Vec<_>>(), [1, 2, 3, 4, 7]);
}

/// Guards against storage nodes that can't tell which users are the newest, and against a group that lets everyone in after it
/// has lost changes.
#[test]
fn users_belong_to_an_epoch() {
    let mut state = cluster(3);
    let add = |name: &str| {
        let permissions = "operate".parse().unwrap();
        Operation::ChangeUser(UserChange::Add { name: name.into(), permissions, token: None })
    };
    let before = state.epoch();
    operate(&mut state, add("ann")).unwrap();
    assert_eq!((state.epoch(), state.users.changed_at()), (before.next(), before.next()));
    operate(&mut state, add("ann")).unwrap();
    assert_eq!(state.epoch(), before.next(), "a repeated order begins an epoch");
    let last = Operation::ChangeUser(UserChange::Remove { name: "ann".into() });
    assert!(operate(&mut state, last).unwrap_err().contains("dhtctl user allow"));
    state.apply(&Command::Halt("changes are lost".into())).unwrap_err();
    operate(&mut state, Operation::ContinueAfterLoss).unwrap();
    assert_eq!((state.users.changed_at(), state.users.is_open()), (state.epoch(), false));
}
