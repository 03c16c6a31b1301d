//! Counts the keys that each storage node holds, by asking the primaries of all partitions.
//!
//! Heartbeats report sizes once a second. That is too late for somebody who writes five keys and then asks for the
//! status. For the web console it is early enough. So it is while many writes arrive: the count is then out of date at once.

use crate::Network;
use crate::leader_task::LeaderMemory;
use futures::future::join_all;
use std::collections::BTreeMap;
use tokio::time::timeout;
use types::{ClusterId, NodeId, NodeInfo, PartitionId};
use viewcore::ClusterState;
use viewcore::heartbeats::PartitionSize;
use wire::strangers::for_cluster;
use wire::timing::SIZES_ANSWER_MAX;
use wire::v1;
use wire::v1::kv_client::KvClient;

/// The sum of the partitions that each node has a replica of. Where a primary does not answer, its last heartbeat
/// counts.
pub(super) async fn by_node(
    network: &dyn Network,
    state: &ClusterState,
    memory: &LeaderMemory,
) -> BTreeMap<NodeId, PartitionSize> {
    let sick = memory.leader.sicknesses().grave(memory.now_ms);
    let answers = join_all(
        state
            .nodes()
            .filter(|node| node.alive && !sick.contains(&node.id))
            .map(|node| ask(network, state.cluster(), node)),
    )
    .await;
    sum(state, memory, &answers.into_iter().flatten().flatten().collect())
}

/// The same without asking: as primaries last reported.
pub(super) fn reported(state: &ClusterState, memory: &LeaderMemory) -> BTreeMap<NodeId, PartitionSize> {
    sum(state, memory, &BTreeMap::new())
}

fn sum(
    state: &ClusterState,
    memory: &LeaderMemory,
    sizes: &BTreeMap<PartitionId, PartitionSize>,
) -> BTreeMap<NodeId, PartitionSize> {
    let mut stored: BTreeMap<NodeId, PartitionSize> = BTreeMap::new();
    for (partition, configuration) in state.configurations() {
        let size = sizes.get(&partition).copied().unwrap_or_else(|| memory.leader.heartbeats().size(partition));
        for node in &configuration.replicas {
            let sum = stored.entry(*node).or_default();
            sum.keys += size.keys;
            sum.bytes += size.bytes;
        }
    }
    stored
}

/// Sizes of the partitions that the node serves. `None` if it does not answer.
async fn ask(network: &dyn Network, cluster: ClusterId, node: &NodeInfo) -> Option<Vec<(PartitionId, PartitionSize)>> {
    let mut client = KvClient::new(network.node_channel(&node.address).ok()?);
    let request = for_cluster(cluster, tonic::Request::new(v1::SizesRequest { spares_busy_node: true }));
    let reply = timeout(SIZES_ANSWER_MAX, client.sizes(request)).await.ok()?.ok()?;
    let size =
        |size: v1::PartitionSize| (PartitionId(size.partition), PartitionSize { keys: size.keys, bytes: size.bytes });
    Some(reply.into_inner().sizes.into_iter().map(size).collect())
}
