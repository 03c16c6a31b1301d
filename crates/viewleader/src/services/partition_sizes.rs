//! Counts the keys that each storage node holds, by asking the primaries of all partitions.
//!
//! Heartbeats report sizes once a second. That is too late for a user who writes five keys and then asks for the status. It is
//! good enough for the web console. It is also good enough while many writes arrive, because any count is then out of date at
//! once.

use crate::Network;
use crate::leader_task::LeaderMemory;
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::timeout;
use tonic::transport::Channel;
use types::{ClusterId, Incarnation, NodeId, PartitionId};
use viewcore::ClusterState;
use viewcore::heartbeats::PartitionSize;
use wire::foreign_servers::for_cluster;
use wire::timing::SIZES_ANSWER_MAX;
use wire::v1;
use wire::v1::kv_client::KvClient;

/// One process of a storage node: its address and incarnation.
type Process = (String, Incarnation);

/// Connections that stay open between calls. With a handshake for each node, a script that polls the status would overload the leader.
#[derive(Clone, Default)]
pub(super) struct NodeChannels(Arc<Mutex<BTreeMap<Process, Channel>>>);

impl NodeChannels {
    /// Returns a channel to each of these processes, and closes the connections to all others.
    fn only_to(&self, network: &dyn Network, processes: impl Iterator<Item = Process>) -> Vec<Channel> {
        let mut open = self.0.lock();
        let mut before = std::mem::take(&mut *open);
        for process in processes {
            if let Some(channel) = before.remove(&process).or_else(|| network.node_channel(&process.0).ok()) {
                open.insert(process, channel);
            }
        }
        open.values().cloned().collect()
    }
}

/// The sum of the partitions that each node has a replica of. Where a primary does not answer, its last heartbeat
/// counts.
pub(super) async fn by_node(
    network: &dyn Network,
    channels: &NodeChannels,
    state: &ClusterState,
    memory: &LeaderMemory,
) -> BTreeMap<NodeId, PartitionSize> {
    let sick = memory.leader.sicknesses().grave(memory.now_ms);
    let working = state.nodes().filter(|node| node.alive && !sick.contains(&node.id));
    let channels = channels.only_to(network, working.map(|node| (node.address.clone(), node.incarnation)));
    let answers = join_all(channels.into_iter().map(|channel| ask(channel, state.cluster()))).await;
    sum(state, memory, &answers.into_iter().flatten().flatten().collect())
}

/// Like [`by_node`], but uses the sizes from the last heartbeats instead of asking the primaries.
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
async fn ask(channel: Channel, cluster: ClusterId) -> Option<Vec<(PartitionId, PartitionSize)>> {
    let mut client = KvClient::new(channel);
    let request = for_cluster(cluster, tonic::Request::new(v1::SizesRequest { spares_busy_node: true }));
    let reply = timeout(SIZES_ANSWER_MAX, client.sizes(request)).await.ok()?.ok()?;
    let size =
        |size: v1::PartitionSize| (PartitionId(size.partition), PartitionSize { keys: size.keys, bytes: size.bytes });
    Some(reply.into_inner().sizes.into_iter().map(size).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HostNetwork;

    /// Notes the address of each new channel.
    #[derive(Default)]
    struct Recorder(Mutex<Vec<String>>);

    impl Network for Recorder {
        fn channel(&self, address: &str) -> Result<Channel, String> {
            self.0.lock().push(address.to_owned());
            HostNetwork::default().channel(address)
        }
    }

    /// Guards against a handshake for each status, and against a connection to a process that has ended.
    #[tokio::test]
    async fn each_process_is_connected_once() {
        let (network, channels) = (Recorder::default(), NodeChannels::default());
        let opened_for = |processes: &[(u16, u64)]| {
            let process = |&(port, start): &(u16, u64)| (format!("127.0.0.1:{port}"), Incarnation(start));
            assert_eq!(channels.only_to(&network, processes.iter().map(process)).len(), processes.len());
            std::mem::take(&mut *network.0.lock())
        };
        assert_eq!(opened_for(&[(1, 1), (2, 1)]), ["127.0.0.1:1", "127.0.0.1:2"]);
        assert_eq!(opened_for(&[(1, 1), (2, 2)]), ["127.0.0.1:2"]);
        assert_eq!(opened_for(&[(2, 2)]), [""; 0]);
    }
}
