//! Finds the largest and the busiest partitions of a cluster, by asking all storage nodes.

use crate::transport::leaders::Leaders;
use crate::transport::ways::{Line, endpoint};
use bytes::Bytes;
use futures::future::join_all;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tonic::transport::Channel;
use types::access::Sender;
use types::{ClusterId, NodeId, NodeInfo, PartitionId};
use wire::foreign_servers::for_cluster;
use wire::sender::signed;
use wire::v1;
use wire::v1::kv_client::KvClient;

/// The length of each list.
const PARTITIONS_MAX: usize = 5;
/// How long a near node may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Asks the storage nodes for their largest and busiest partitions. Its connections stay open until the last clone is dropped.
#[derive(Clone, Debug)]
pub struct PartitionSurvey {
    leaders: Leaders,
    sender: Sender,
    /// By address.
    channels: Arc<Mutex<BTreeMap<String, Channel>>>,
}

/// The result of a [`PartitionSurvey`]. Each list has a few partitions at most, and none that is empty or idle.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct TopPartitions {
    /// In descending order of bytes.
    pub largest: Vec<TopPartition>,
    /// In descending order of reads and writes together.
    pub busiest: Vec<TopPartition>,
    /// The version of each node that has answered, such as `0.7.0`.
    pub versions: BTreeMap<NodeId, String>,
    /// The living nodes whose partitions are missing, because they did not answer.
    pub unanswered: Vec<NodeId>,
}

/// A partition in one of the lists of [`TopPartitions`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct TopPartition {
    /// Its number.
    pub partition: PartitionId,
    /// The node that serves it.
    pub primary: NodeId,
    /// Its keys. The writes of the last seconds may be missing.
    pub keys: u64,
    /// The bytes of these keys and their values.
    pub bytes: u64,
    /// Reads per second, over the last few seconds.
    pub reads: u64,
    /// Writes per second. A transaction counts for the partition of its first key.
    pub writes: u64,
    /// The key that accounts for most of the bytes or requests, depending on the list. `None` if the node knows of none.
    pub key: Option<Bytes>,
    /// The hash tag of `key`, if it has one. Then all keys with this tag count together, and `key` is only an example.
    pub tag: Option<Bytes>,
    /// There is such a key, but the caller may not read it.
    pub key_is_hidden: bool,
}

impl Leaders {
    /// Prepares questions for the largest and the busiest partitions. Does not connect yet.
    pub fn partition_survey(&self) -> PartitionSurvey {
        PartitionSurvey { leaders: self.clone(), sender: self.sender().clone(), channels: Arc::default() }
    }
}

impl PartitionSurvey {
    /// Asks with another user's permissions, over the same connections.
    #[must_use]
    pub fn on_behalf_of(&self, sender: Sender) -> PartitionSurvey {
        PartitionSurvey { sender, ..self.clone() }
    }

    /// Asks those of the cluster's nodes that are alive, and waits about two seconds at most. Any user may do that.
    pub async fn ask<'a>(&self, cluster: ClusterId, nodes: impl IntoIterator<Item = &'a NodeInfo>) -> TopPartitions {
        let alive: Vec<&NodeInfo> = nodes.into_iter().filter(|node| node.alive).collect();
        let (channels, wait_max) = (self.channels_to(&alive), self.leaders.ways().stretch(ANSWER_MAX));
        let ask = async |node: &NodeInfo| {
            let mut client = KvClient::new(channels.get(&node.address)?.clone());
            let request = for_cluster(cluster, signed(&self.sender, v1::TopPartitionsRequest {}));
            Some(tokio::time::timeout(wait_max, client.top_partitions(request)).await.ok()?.ok()?.into_inner())
        };
        let mut questions = Vec::new();
        for node in &alive {
            questions.push(ask(node));
        }
        let replies = join_all(questions).await;
        TopPartitions::merge(alive.iter().map(|node| node.id).zip(replies))
    }

    /// Also closes the connections to all other nodes.
    fn channels_to(&self, nodes: &[&NodeInfo]) -> BTreeMap<String, Channel> {
        let mut open = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        let connect = |address: &str| {
            Some(self.leaders.ways().connector(&Line::default()).connect_lazy(&endpoint(address).ok()?))
        };
        let channel =
            |address: &String| Some((address.clone(), open.get(address).cloned().or_else(|| connect(address))?));
        *open = nodes.iter().map(|node| &node.address).filter_map(channel).collect();
        open.clone()
    }
}

impl TopPartitions {
    fn merge(replies: impl Iterator<Item = (NodeId, Option<v1::TopPartitionsReply>)>) -> TopPartitions {
        let mut top = TopPartitions::default();
        for (node, reply) in replies {
            let Some(reply) = reply else {
                top.unanswered.push(node);
                continue;
            };
            top.largest.extend(reply.largest.into_iter().map(|row| TopPartition::from_wire(node, row)));
            top.busiest.extend(reply.busiest.into_iter().map(|row| TopPartition::from_wire(node, row)));
            top.versions.insert(node, reply.version);
        }
        keep_greatest(&mut top.largest, |row| row.bytes);
        keep_greatest(&mut top.busiest, |row| row.reads.saturating_add(row.writes));
        top
    }
}

fn keep_greatest(rows: &mut Vec<TopPartition>, figure: fn(&TopPartition) -> u64) {
    rows.sort_by_key(|row| (Reverse(figure(row)), row.partition));
    // During a failover, two nodes may report the same partition.
    let mut seen = BTreeSet::new();
    rows.retain(|row| seen.insert(row.partition));
    rows.truncate(PARTITIONS_MAX);
}

impl TopPartition {
    fn from_wire(primary: NodeId, row: v1::TopPartition) -> TopPartition {
        let v1::TopPartition { partition, keys, bytes, reads, writes, key, tag, key_is_hidden } = row;
        let [key, tag] = [key, tag].map(|name| (!name.is_empty()).then_some(name));
        TopPartition { partition: PartitionId(partition), primary, keys, bytes, reads, writes, key, tag, key_is_hidden }
    }

    /// The key for people, without control characters. A key with a hash tag ends after the tag, as in `cart:{ann}…`.
    pub fn label(&self) -> String {
        let Some(key) = &self.key else {
            return if self.key_is_hidden { "(a key that you may not read)" } else { "–" }.to_owned();
        };
        let opening = key.iter().position(|byte| *byte == b'{');
        let end = opening.zip(self.tag.as_ref()).map_or(key.len(), |(opening, tag)| opening + tag.len() + 2);
        let (shown, rest) = key.split_at(end.min(key.len()));
        let text = match std::str::from_utf8(shown) {
            Ok(text) if !text.contains(char::is_control) => text.to_owned(),
            _ => shown.escape_ascii().to_string(),
        };
        if rest.is_empty() { text } else { text + "…" }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against lists that show only the first node, or a partition twice, and against a silent node that goes unnoticed.
    #[test]
    fn the_answers_of_all_nodes_are_merged() {
        let reply = |partitions: &[u32]| {
            let row = |&partition: &u32| v1::TopPartition {
                partition,
                bytes: partition.into(),
                writes: 100 - u64::from(partition),
                ..Default::default()
            };
            let rows = Vec::from_iter(partitions.iter().map(row));
            Some(v1::TopPartitionsReply { largest: rows.clone(), busiest: rows, version: "0.7.0".into() })
        };
        let replies = [reply(&[1, 3, 5, 7]), None, reply(&[2, 4, 6, 7])];
        let top = TopPartitions::merge((1..).map(NodeId).zip(replies));
        let places = |rows: &[TopPartition]| Vec::from_iter(rows.iter().map(|row| (row.partition.0, row.primary.0)));
        assert_eq!(places(&top.largest), [(7, 1), (6, 3), (5, 1), (4, 3), (3, 1)]);
        assert_eq!(places(&top.busiest), [(1, 1), (2, 3), (3, 1), (4, 3), (5, 1)]);
        assert_eq!((top.unanswered, top.versions.len()), (vec![NodeId(2)], 2));
    }

    /// Guards against a key that controls the terminal, and against an example that looks like the culprit.
    #[test]
    fn labels_are_harmless_and_end_after_the_tag() {
        let label = |key: &'static [u8], tag: &'static str| {
            let row = v1::TopPartition { key: key.into(), tag: tag.into(), ..Default::default() };
            TopPartition::from_wire(NodeId(1), row).label()
        };
        assert_eq!(label(b"cart:{ann}/17", "ann"), "cart:{ann}…");
        assert_eq!(label(b"{ann}", "ann"), "{ann}");
        assert_eq!(label("grüße/{}/x".as_bytes(), ""), "grüße/{}/x");
        assert_eq!(label(b"a\x1b[2J\n", ""), r"a\x1b[2J\n");
        assert_eq!(label(b"\xff", ""), r"\xff");
        assert_eq!(label(b"", ""), "–");
    }
}
