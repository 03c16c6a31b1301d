//! Counts keys, with every write that was acknowledged before somebody asked.
//!
//! Two things make that more than a look at the engine's counters. The engine gets committed changes late, so they are
//! handed over first. And only a partition's primary knows at once what was acknowledged, so a node asks the primaries of
//! the partitions that it does not serve itself.

use crate::control::storage_report::stored_sizes;
use crate::mail::portion::Portion;
use crate::mail::request_counts::RequestCounts;
use crate::routing::admission::AcceptedNode;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::{NodeId, PartitionId};
use wire::connection;
use wire::v1;
use wire::v1::kv_client::KvClient;

type Sizes = BTreeMap<PartitionId, v1::PartitionSize>;

/// How long to wait for an engine that has much to do. After that the counts are those of a moment ago.
const APPLY_MAX: Duration = Duration::from_secs(1);
/// How long another node may take. It waits for its own engine.
const ANSWER_MAX: Duration = Duration::from_millis(1500);
/// A node is busy if it answers so many writes within this time.
const BUSY_WRITES: u64 = 25;
const BUSY_TIME: Duration = Duration::from_millis(25);

/// Sizes of the partitions that this node serves as primary.
pub(crate) async fn served(node: &AcceptedNode) -> Sizes {
    let applied = tokio::time::timeout(APPLY_MAX, node.shards.apply_committed(Portion::All)).await;
    if applied.is_err() {
        tracing::debug!("the engine is busy: keys are counted without the newest writes");
    }
    applied_and_served(node)
}

/// As [`served`], but a busy node does not hand its changes over early. An operator who watches a cluster asks every second,
/// and the engine would have to write much more.
pub(crate) async fn served_unless_busy(node: &AcceptedNode) -> Sizes {
    if is_busy(&node.reports.requests).await { applied_and_served(node) } else { served(node).await }
}

/// Only writes after the question count. So a client that has finished writing gets exact counts.
async fn is_busy(requests: &RequestCounts) -> bool {
    let before = requests.all_writes();
    tokio::time::sleep(BUSY_TIME).await;
    requests.all_writes() - before >= BUSY_WRITES
}

fn applied_and_served(node: &AcceptedNode) -> Sizes {
    let mut stored = stored_sizes(node.engine.as_ref());
    let serving = node.peers.reports.serving_partitions();
    let size = |partition: PartitionId| {
        let empty = v1::PartitionSize { partition: partition.0, ..Default::default() };
        (partition, stored.remove(&partition).unwrap_or(empty))
    };
    serving.into_iter().map(size).collect()
}

/// Sizes of these partitions, as their primaries count them. Where a primary does not answer, this node's own replica counts.
pub(crate) async fn of(node: &AcceptedNode, partitions: &BTreeSet<PartitionId>) -> Sizes {
    let view = node.view.borrow().clone();
    let primary = |partition: &PartitionId| view.configuration(*partition)?.primary();
    let primaries: BTreeSet<NodeId> = partitions.iter().filter_map(primary).collect();
    let others = primaries.iter().filter(|primary| **primary != node.identity.node);
    let others = others.filter_map(|primary| view.nodes.get(primary)).map(|other| ask(node, &other.address));
    let (own, others) = tokio::join!(served(node), join_all(others));
    let stored = stored_sizes(node.engine.as_ref());
    let counted = stored.into_iter().chain(others.into_iter().flatten()).chain(own);
    counted.filter(|(partition, _)| partitions.contains(partition)).collect()
}

async fn ask(node: &AcceptedNode, address: &str) -> Sizes {
    let asking = async {
        let endpoint = connection::endpoint(address)?;
        let channel = node.peers.connector.connect(&endpoint).await.map_err(|error| connection::root_cause(&error))?;
        let reply = KvClient::new(channel).sizes(v1::SizesRequest::default()).await;
        Ok::<_, String>(reply.map_err(|status| connection::status_text(&status))?.into_inner().sizes)
    };
    let sizes = match tokio::time::timeout(ANSWER_MAX, asking).await {
        Ok(Ok(sizes)) => sizes,
        Ok(Err(why)) => {
            tracing::debug!(address, why, "a node does not count its keys");
            Vec::new()
        }
        Err(_) => Vec::new(),
    };
    sizes.into_iter().map(|size| (PartitionId(size.partition), size)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mail::request_counts::Answered;
    use wire::requests::ClientOperation;

    /// Guards against old counts after an import has ended, and against `dhtctl top` slowing down a busy node.
    #[tokio::test(start_paused = true)]
    async fn only_writes_that_go_on_make_a_node_busy() {
        let requests = RequestCounts::default();
        let answer = |changes| {
            let mut answered = Answered::begin(&ClientOperation::Get("key".into()), PartitionId(0));
            answered.changes = changes;
            requests.count(&mut vec![answered; 100]);
        };
        answer(true);
        assert!(!is_busy(&requests).await);
        for changes in [false, true] {
            let (is_busy, ()) = tokio::join!(biased; is_busy(&requests), async { answer(changes) });
            assert_eq!(is_busy, changes);
        }
    }
}
