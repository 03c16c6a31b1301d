//! The death of one node among 300. `cargo run --release -p sim -- large` shows how long the viewleaders need for it.

use sim::large_cluster::LargeCluster;
use std::time::Duration;
use types::NodeId;

const NODES: u32 = 300;
const PARTITIONS: u32 = 16_384;
/// One change for the failover, and a few that balance the primaries.
const VIEWS_MAX: usize = 6;
/// Messages per partition that gets another primary: the new one seals a majority, and commits the term's first entry.
const MESSAGES_MAX: usize = 16;

/// Guards against a death that costs every node of a large cluster work for every partition, or for every other node.
#[test]
fn a_death_in_a_large_cluster_costs_the_others_little() {
    let mut cluster = LargeCluster::new(NODES, PARTITIONS, || Duration::ZERO);
    assert_eq!(cluster.not_serving(), 0);
    cluster.kill(NodeId(7));
    cluster.run_for(10_000);
    assert_eq!(cluster.not_serving(), 0);
    let led = (PARTITIONS / NODES) as usize;
    for (node, costs) in cluster.node_costs() {
        assert!(costs.views <= VIEWS_MAX && costs.configurations <= 4 * led && costs.reports <= 1, "{node}: {costs:?}");
        assert!(costs.messages <= MESSAGES_MAX * costs.concerned, "{node}: {costs:?}");
    }
    let commands = cluster.viewleader_costs().commands;
    assert!(commands <= VIEWS_MAX, "the viewleaders committed {commands} commands");
}
