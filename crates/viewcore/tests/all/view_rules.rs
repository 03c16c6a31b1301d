//! Rules that every change of the view keeps, whoever asks for it.

use crate::support::{activate, cluster_of, configuration, ids, try_change};
use std::collections::BTreeSet;
use types::limits::REPLICATION_MAX;
use types::{ClusterId, Duty, NodeId, Operation, PartitionCount, PartitionId};
use viewcore::cluster_state::NODES_MAX;
use viewcore::plan::MoveQueue;
use viewcore::plan::PartitionIndex;
use viewcore::plan::replica_moves::next_steps;
use viewcore::{Bootstrap, ClusterState, Command, Done, Heartbeats, Refusal, Step};

const PARTITION: PartitionId = PartitionId(0);

/// A cluster with one partition on nodes 1, 2 and 3.
fn cluster(nodes: u64) -> ClusterState {
    cluster_of(1, nodes)
}

fn step(state: &mut ClusterState, step: Step) -> Result<(), Refusal> {
    try_change(state, |change| change.steps = vec![(PARTITION, step)])
}

/// Node 4 has replaced node 3, and the new members are not activated yet.
fn with_new_members() -> ClusterState {
    let mut state = cluster(5);
    step(&mut state, Step::Fill { joins: NodeId(4), leaves: Some(NodeId(3)) }).unwrap();
    step(&mut state, Step::Members(ids([1, 2, 4]))).unwrap();
    state
}

fn planned_steps(state: &ClusterState) -> Vec<(PartitionId, Step)> {
    let nodes = BTreeSet::new();
    let (index, heartbeats) = (PartitionIndex::of(state), Heartbeats::default());
    let planned = next_steps(state, &index, &heartbeats, &nodes, &nodes, &mut MoveQueue::default());
    planned.map(|change| change.steps).unwrap_or_default()
}

/// P18 (terms and members). Guards against new members that count as activated at once, so that a takeover asks none of
/// the prior ones.
#[test]
fn new_members_have_to_be_activated() {
    assert_eq!(configuration(&with_new_members(), PARTITION.0).prior, ids([1, 2, 3]));
}

/// P18 (terms and members). Guards against replacing members that are not activated by arbitrary others: two majorities
/// might have no node in common.
#[test]
fn members_that_are_not_activated_can_only_be_replaced_by_the_prior_ones() {
    let mut state = with_new_members();
    let refused = step(&mut state, Step::Members(ids([1, 4])));
    assert!(matches!(refused, Err(Refusal::BadPlan(_))), "{refused:?}");
    step(&mut state, Step::Members(ids([1, 2, 3]))).unwrap();
    assert!(configuration(&state, PARTITION.0).is_activated());
}

/// P19 (failover). Guards against new members that can't be activated and stay nevertheless, and against giving
/// up new members that can be activated.
#[test]
fn the_prior_members_return_if_the_new_ones_lose_their_majority() {
    let next = |dead: Vec<NodeId>| {
        let mut state = with_new_members();
        try_change(&mut state, |change| change.dead = dead).unwrap();
        planned_steps(&state)
    };
    assert_eq!(next(ids([4])), [], "nodes 1 and 2 are a majority of the new members too");
    assert_eq!(next(ids([2, 4])), [(PARTITION, Step::Members(ids([1, 3, 2])))]);
    assert_eq!(next(ids([1, 2, 4])), [], "neither the new nor the prior members have a majority");
}

/// P21 (replacing a member). Guards against a learner that becomes a member before it has all data.
#[test]
fn a_learner_stays_a_learner_until_it_is_full() {
    let mut state = cluster(4);
    step(&mut state, Step::Fill { joins: NodeId(4), leaves: Some(NodeId(3)) }).unwrap();
    assert_eq!(planned_steps(&state), []);
}

/// P3 (damage). Guards against a delayed report about a replica that has been replaced and filled again since. A
/// healthy replica would count as damaged forever.
#[test]
fn a_damage_report_from_an_earlier_term_is_refused() {
    let mut state = cluster(4);
    let before = configuration(&state, PARTITION.0).term;
    try_change(&mut state, |change| change.placements = vec![(PARTITION, ids([3, 1, 2]))]).unwrap();
    let late = state.apply(&Command::NoteDamage { node: NodeId(2), partition: PARTITION, term: before });
    assert!(matches!(late, Err(Refusal::StaleTerm { .. })), "{late:?}");
    assert!(state.is_usable(PARTITION, NodeId(2)));
}

/// P3 (damage). Guards against forgetting the damage at the next change: the replica would vote with an empty log.
#[test]
fn a_damaged_replica_stays_out_of_service_until_it_is_replaced() {
    let mut state = cluster(4);
    let term = configuration(&state, PARTITION.0).term;
    state.apply(&Command::NoteDamage { node: NodeId(2), partition: PARTITION, term }).unwrap();
    try_change(&mut state, |change| change.placements = vec![(PARTITION, ids([3, 1, 2]))]).unwrap();
    assert!(!state.is_usable(PARTITION, NodeId(2)));
}

/// Guards against draining a node whose replicas no other node can take over.
#[test]
fn a_node_can_only_be_drained_if_the_others_can_replace_it() {
    let mut state = cluster(3);
    let drain = Command::Operate(Operation::SetDuty { node: NodeId(3), duty: Duty::Draining });
    let refused = state.apply(&drain);
    assert!(matches!(refused, Err(Refusal::Operation(_))), "{refused:?}");
    assert_eq!(state.node(NodeId(3)).unwrap().duty, Duty::Active);
    cluster(4).apply(&drain).unwrap();
}

/// Guards against a recovery that gives up acknowledged writes although a majority still has them.
#[test]
fn a_partition_with_a_majority_cannot_be_recovered() {
    let mut state = cluster(3);
    try_change(&mut state, |change| change.dead = ids([3])).unwrap();
    let recover = |state: &mut ClusterState| {
        let (planned_on, survivors) = (state.epoch(), vec![(PARTITION, ids([1]))]);
        state.apply(&Command::Operate(Operation::Recover { planned_on, survivors }))
    };
    let refused = recover(&mut state);
    assert!(matches!(refused, Err(Refusal::Operation(_))), "{refused:?}");
    try_change(&mut state, |change| change.dead = ids([2])).unwrap();
    recover(&mut state).unwrap();
    assert_eq!(configuration(&state, PARTITION.0).replicas, ids([1]));
}

/// Guards against a cluster with settings that it can never serve with, against limits that are off by one, and against
/// creating the cluster a second time.
#[test]
fn a_cluster_is_created_once_and_within_limits() {
    let bootstrap = |cluster: u64, replication: u8, expected_nodes: usize| {
        let (partition_count, expected_nodes) = (PartitionCount::new(8).unwrap(), expected_nodes as u32);
        let bootstrap = Bootstrap { cluster: ClusterId(cluster.into()), partition_count, replication, expected_nodes };
        Command::Bootstrap(bootstrap)
    };
    for (cluster, replication, expected_nodes) in
        [(0, 3, 3), (7, 0, 3), (7, REPLICATION_MAX + 1, 3), (7, 3, 0), (7, 3, NODES_MAX + 1)]
    {
        let refused = ClusterState::default().apply(&bootstrap(cluster, replication, expected_nodes));
        assert!(
            matches!(refused, Err(Refusal::Settings(_))),
            "{cluster}, {replication}, {expected_nodes}: {refused:?}"
        );
    }
    ClusterState::default().apply(&bootstrap(7, 1, 1)).unwrap();
    ClusterState::default().apply(&bootstrap(7, REPLICATION_MAX, NODES_MAX)).unwrap();
    let repeated = cluster(3).apply(&bootstrap(8, 5, 9)).unwrap();
    assert_eq!(repeated, Done::Bootstrapped(ClusterId(7)), "the existing cluster stays");
}

/// Guards against a change that begins two terms of one partition at once, and against refusing a change because
/// another partition in it moves.
#[test]
fn a_change_can_reorder_one_partition_and_move_another() {
    let mut state = cluster_of(2, 4);
    let fill = Step::Fill { joins: NodeId(4), leaves: Some(NodeId(3)) };
    let placed = (PARTITION, ids([2, 1, 3]));
    let refused = try_change(&mut state, |change| {
        (change.placements, change.steps) = (vec![placed.clone()], vec![(PARTITION, fill.clone())]);
    });
    assert!(matches!(refused, Err(Refusal::BadPlan(_))), "{refused:?}");
    try_change(&mut state, |change| {
        (change.placements, change.steps) = (vec![placed], vec![(PartitionId(1), fill)]);
    })
    .unwrap();
    assert_eq!(configuration(&state, 0).primary(), Some(NodeId(2)));
    assert_eq!(configuration(&state, 1).learner, Some(NodeId(4)));
}

/// Guards against more replicas than the rest of the code can count, and against a limit that is off by one.
#[test]
fn a_partition_has_at_most_the_maximum_number_of_replicas() {
    let most = u64::from(REPLICATION_MAX);
    let mut state = cluster(most + 1);
    for joins in 4..=most + 1 {
        step(&mut state, Step::Fill { joins: NodeId(joins), leaves: None }).unwrap();
        let grown = step(&mut state, Step::Members((1..=joins).map(NodeId).collect()));
        if joins > most {
            assert!(matches!(grown, Err(Refusal::BadPlan(_))), "{joins} replicas: {grown:?}");
            break;
        }
        grown.unwrap();
        activate(&mut state, PARTITION.0);
    }
    assert_eq!(configuration(&state, PARTITION.0).replicas.len(), usize::from(REPLICATION_MAX));
}

/// Guards against removing a node that still serves, and against refusing to remove a dead or empty one.
#[test]
fn a_node_that_serves_has_to_be_drained_before_it_is_removed() {
    let set_duty = |state: &mut ClusterState, node: u64, duty: Duty| {
        state.apply(&Command::Operate(Operation::SetDuty { node: NodeId(node), duty })).map(drop)
    };
    let mut state = cluster(5);
    // Node 1 holds the partition, node 4 holds nothing.
    let refused = set_duty(&mut state, 1, Duty::Removed);
    assert!(refused.as_ref().is_err_and(|why| why.to_string().contains("drain it first")), "{refused:?}");
    for allowed in [Duty::Cordoned, Duty::Draining, Duty::Active] {
        set_duty(&mut state, 1, allowed).unwrap();
        assert_eq!(state.node(NodeId(1)).unwrap().duty, allowed);
    }
    set_duty(&mut state, 4, Duty::Removed).unwrap();
    try_change(&mut state, |change| change.dead = ids([1])).unwrap();
    // Three replicas need three other nodes, but with node 5 cordoned there are only two.
    set_duty(&mut state, 5, Duty::Cordoned).unwrap();
    set_duty(&mut state, 1, Duty::Removed).unwrap_err();
    set_duty(&mut state, 5, Duty::Active).unwrap();
    set_duty(&mut state, 1, Duty::Removed).unwrap();
    // A node that stays, or that holds nothing, needs no replacement.
    set_duty(&mut cluster(3), 1, Duty::Cordoned).unwrap();
    let mut state = cluster(4);
    try_change(&mut state, |change| change.dead = ids([2])).unwrap();
    set_duty(&mut state, 4, Duty::Removed).unwrap();
}
