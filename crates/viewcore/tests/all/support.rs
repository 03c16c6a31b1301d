//! Clusters to test with, and the commands that make them.

use std::collections::BTreeSet;
use types::{BootNonce, ClusterId, Configuration, Epoch, Incarnation, NodeId, PartitionCount, PartitionId, Term};
use viewcore::{
    Bootstrap, Cause, Change, ClusterState, Command, Heartbeat, Heartbeats, Refusal, Registration, Serving,
};

pub const CLUSTER: ClusterId = ClusterId(7);

pub fn ids<const N: usize>(numbers: [u64; N]) -> Vec<NodeId> {
    numbers.into_iter().map(NodeId).collect()
}

/// A cluster with this many nodes and four partitions, each on nodes 1, 2 and 3, which node 1 leads.
pub fn cluster(nodes: u64) -> ClusterState {
    cluster_of(4, nodes)
}

pub fn cluster_of(partitions: u32, nodes: u64) -> ClusterState {
    let mut state = ClusterState::default();
    state.apply(&bootstrap(partitions, 3, 3)).unwrap();
    for nonce in 1..=nodes {
        state.apply(&Command::Register(registration(0, 1, nonce))).unwrap();
    }
    change(&mut state, |change| {
        change.placements = (0..partitions).map(|partition| (PartitionId(partition), ids([1, 2, 3]))).collect();
    });
    state
}

pub fn bootstrap(partitions: u32, replication: u8, expected_nodes: u32) -> Command {
    let partition_count = PartitionCount::new(partitions).unwrap();
    Command::Bootstrap(Bootstrap { cluster: CLUSTER, partition_count, replication, expected_nodes })
}

/// The registration of a node; node 0 asks for a new ID.
pub fn registration(node: u64, incarnation: u64, nonce: u64) -> Registration {
    Registration {
        cluster: if node == 0 { ClusterId::NONE } else { CLUSTER },
        node: (node != 0).then_some(NodeId(node)),
        incarnation: Incarnation(incarnation),
        nonce: BootNonce(nonce),
        address: format!("host:{}", nonce % 60_000 + 1),
        http_address: String::new(),
        zone: String::new(),
        weight: 100,
        highest_epoch: Epoch(0),
        highest_promised: Term(0),
    }
}

pub fn change(state: &mut ClusterState, edit: impl FnOnce(&mut Change)) {
    try_change(state, edit).unwrap();
}

pub fn try_change(state: &mut ClusterState, edit: impl FnOnce(&mut Change)) -> Result<(), Refusal> {
    let mut change = Change::new(state.epoch(), Cause::Rebalance);
    edit(&mut change);
    state.apply(&Command::Change(change)).map(drop)
}

/// Activates the partition's present configuration.
pub fn activate(state: &mut ClusterState, partition: u32) {
    let term = configuration(state, partition).term;
    state.apply(&Command::Activate(vec![(PartitionId(partition), term)])).unwrap();
}

pub fn configuration(state: &ClusterState, partition: u32) -> &Configuration {
    state.view().unwrap().configuration(PartitionId(partition)).unwrap()
}

/// Adds a report of the partition's primary that it serves, and which followers are behind.
pub fn report_serving(heartbeats: &mut Heartbeats, state: &ClusterState, partition: u32, behind: &[u64]) {
    let configuration = configuration(state, partition);
    let behind: BTreeSet<NodeId> = behind.iter().copied().map(NodeId).collect();
    let serving = Serving { partition: PartitionId(partition), term: configuration.term, behind, ..Serving::default() };
    heartbeats.add(configuration.primary().unwrap(), Heartbeat { serving: vec![serving], ..Heartbeat::default() });
}

/// Every primary serves, and no follower is behind.
pub fn all_serve(state: &ClusterState) -> Heartbeats {
    let mut heartbeats = Heartbeats::default();
    for (partition, _) in state.configurations() {
        report_serving(&mut heartbeats, state, partition.0, &[]);
    }
    heartbeats
}
