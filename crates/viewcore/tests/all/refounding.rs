//! P33 (a new group): what the summaries of stopped nodes lead to.

use crate::support::{activate, cluster_of, configuration, ids, registration};
use std::sync::Arc;
use types::{ClusterId, DirectoryKey, EntryId, Epoch, FencingToken, Incarnation, NodeId, PartitionId, Seq, Term, View};
use viewcore::{Command, NodeSummary, Refounding, ReplicaSummary};

const NOW_MS: u64 = 1_800_000_000_000;
const PARTITION: PartitionId = PartitionId(0);

/// One partition on nodes 1, 2 and 3 of four.
fn settled() -> View {
    let mut state = cluster_of(1, 4);
    activate(&mut state, 0);
    View::clone(state.view().unwrap())
}

/// The next view: node 4 takes the place of node 3, which is not activated yet.
fn moving() -> View {
    let mut view = settled();
    view.epoch.0 += 1;
    let term = Term(view.epoch.0);
    let configuration = Arc::make_mut(view.configurations.get_mut(0).unwrap());
    (configuration.term, configuration.replicas, configuration.prior) = (term, ids([1, 2, 4]), ids([1, 2, 3]));
    view
}

/// `log` is the view whose term the node's log ends with.
fn summary(node: u64, view: &View, log: &View) -> NodeSummary {
    let last = EntryId { term: log.configurations[0].term, seq: Seq(log.epoch.0) };
    NodeSummary {
        node: NodeId(node),
        incarnation: Incarnation(1),
        key: DirectoryKey::default(),
        view: view.clone(),
        users: types::access::Users::default(),
        version_offset: 0,
        tokens_retired: FencingToken(0),
        replicas: [(PARTITION, ReplicaSummary { last, ..ReplicaSummary::default() })].into(),
    }
}

fn refound(summaries: &[NodeSummary]) -> Refounding {
    Refounding::new(summaries, NOW_MS).unwrap()
}

#[test]
fn the_newest_view_counts_although_one_node_has_it() {
    let (old, new) = (settled(), moving());
    let found = refound(&[1, 2, 3, 4].map(|node| summary(node, if node == 3 { &new } else { &old }, &old)));
    let continued = configuration(&found.state, 0);
    assert_eq!((&continued.replicas, &continued.prior), (&ids([1, 2, 4]), &ids([1, 2, 3])));
    assert_eq!((found.found, found.missing, found.at_risk), (new.epoch, vec![], vec![]));
}

/// Nodes 1 and 4 may have committed writes alone. A takeover that asks only 2 and 3, the prior majority, would lose them.
#[test]
fn an_activation_that_is_in_no_view_is_found_in_the_logs() {
    let (old, new) = (settled(), moving());
    let summaries = [summary(1, &new, &new), summary(2, &new, &old), summary(3, &new, &old), summary(4, &new, &new)];
    let found = refound(&summaries);
    assert!(configuration(&found.state, 0).is_activated() && found.at_risk.is_empty());
    let without_4 = refound(&summaries[..3]);
    assert_eq!((without_4.missing, without_4.at_risk), (ids([4]), vec![PARTITION]));
}

#[test]
fn epochs_terms_and_node_ids_jump_ahead() {
    let view = settled();
    let mut state = refound(&[1, 2, 3, 4].map(|node| summary(node, &view, &view))).state;
    assert!(state.epoch() > Epoch(1_000_000) && configuration(&state, 0).term == Term(state.epoch().0));
    state.apply(&Command::Register(registration(0, 1, 99))).unwrap();
    assert!(state.view().unwrap().nodes.keys().any(|node| node.0 > 1_000));
}

#[test]
fn a_partition_without_a_majority_is_at_risk() {
    let view = settled();
    let at_risk = |nodes: [u64; 2]| refound(&nodes.map(|node| summary(node, &view, &view))).at_risk;
    assert_eq!((at_risk([1, 3]), at_risk([1, 4])), (vec![], vec![PARTITION]));
}

#[test]
fn summaries_that_do_not_fit_together_are_refused() {
    let view = settled();
    let first = summary(1, &view, &view);
    let foreign = summary(2, &View { cluster: ClusterId(77), ..view.clone() }, &view);
    let stale = NodeSummary { incarnation: Incarnation(0), ..summary(2, &view, &view) };
    for (second, why) in [(first.clone(), "twice"), (foreign, "belongs to cluster"), (stale, "stale copy")] {
        let refusal = Refounding::new(&[first.clone(), second], NOW_MS).unwrap_err();
        assert!(refusal.contains(why), "{refusal}");
    }
}
