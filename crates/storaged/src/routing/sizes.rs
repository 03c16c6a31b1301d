//! Counts keys, including every write that was acknowledged before the count was requested.
//!
//! Reading the engine's counters is not enough. A write may be acknowledged before its primaries have committed it, and the
//! engine gets committed changes late, so the count waits for both. Only a partition's primary knows what was acknowledged, so
//! a node asks the primaries of the partitions that it does not serve itself.

use crate::control::storage_report::stored_sizes;
use crate::messaging::apply_scope::ApplyScope;
use crate::messaging::client_request::ClientRequest;
use crate::messaging::reports::request_counts::RequestCounts;
use crate::messaging::shard_inbox::ShardInput;
use crate::routing::admission::AcceptedNode;
use dispatcher::{Answer, Database, KeyCount, ResponseSlot};
use futures::future::join_all;
use futures::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;
use types::{KeyRange, NodeId, Page, PartitionId, RangePurpose, RangeQuery, namespaces};
use wire::ranges::RangeRead;
use wire::requests::ClientOperation;
use wire::timing::SIZES_WAIT_MAX;
use wire::v1::kv_client::KvClient;
use wire::{connection, v1};

/// How long an exact count may take.
const COUNT_MAX: Duration = Duration::from_secs(4);
const POLL_EVERY: Duration = Duration::from_millis(5);
/// How many partitions are counted concurrently. On a busy node, each of them mostly waits for its followers.
const PARTITIONS_AT_ONCE: usize = 128;
/// A node is busy if it answers this many writes within `BUSY_TIME`.
const BUSY_WRITES: u64 = 25;
const BUSY_TIME: Duration = Duration::from_millis(25);

/// Sizes of the partitions that this node serves as primary. A busy node leaves its newest writes out: an operator who watches
/// a cluster asks every second, and applying them that often would make the engine write much more.
pub(crate) async fn recent(node: &AcceptedNode) -> v1::SizesReply {
    if !is_busy(&node.reports.requests).await {
        let _perhaps_late = timeout(SIZES_WAIT_MAX, apply_acknowledged(node)).await;
    }
    v1::SizesReply { sizes: stored(node, node.reports.serving.partitions()), databases: Vec::new() }
}

/// As [`recent`], with every acknowledged write. Leaves out the partitions for which that fails.
pub(crate) async fn exact(node: &AcceptedNode) -> v1::SizesReply {
    let mut reply = v1::SizesReply::default();
    let counting = async {
        let serving = node.reports.serving.partitions();
        apply_acknowledged(node).await?;
        let count = |size: v1::PartitionSize| async move { Some((by_database(node, size.partition).await?, size)) };
        let mut counts = stream::iter(stored(node, serving)).map(count).buffer_unordered(PARTITIONS_AT_ONCE);
        while let Some(counted) = counts.next().await {
            let Some((keys, size)) = counted else { continue };
            reply.databases.extend((!keys.is_empty()).then_some(v1::DatabaseSizes { partition: size.partition, keys }));
            reply.sizes.push(size);
        }
        Some(())
    };
    let _perhaps_late = timeout(COUNT_MAX, counting).await;
    reply
}

/// Only writes that are answered after this call begins count. So a client that has finished writing gets exact counts.
async fn is_busy(requests: &RequestCounts) -> bool {
    let before = requests.all_writes();
    tokio::time::sleep(BUSY_TIME).await;
    requests.all_writes() - before >= BUSY_WRITES
}

/// Waits until the engine has every acknowledged write. `None` if the node ends.
async fn apply_acknowledged(node: &AcceptedNode) -> Option<()> {
    let unsettled = || async { Some(BTreeSet::from_iter(node.shards.ask_all(ShardInput::Unsettled).await?.concat())) };
    let awaited = unsettled().await?;
    while !unsettled().await?.is_disjoint(&awaited) {
        tokio::time::sleep(POLL_EVERY).await;
    }
    node.shards.apply_committed(ApplyScope::All).await.map(drop)
}

fn stored(node: &AcceptedNode, partitions: impl IntoIterator<Item = PartitionId>) -> Vec<v1::PartitionSize> {
    let mut stored = stored_sizes(node.engine.as_ref());
    let empty = |partition: PartitionId| v1::PartitionSize { partition: partition.0, ..Default::default() };
    partitions.into_iter().map(|partition| stored.remove(&partition).unwrap_or_else(|| empty(partition))).collect()
}

/// The number of keys in each Redis database, without hidden ones. Empty if all keys are in database 0. `None` if
/// a read fails, as it does when this node is no longer the primary.
async fn by_database(node: &AcceptedNode, partition: u32) -> Option<Vec<u64>> {
    let partition = PartitionId(partition);
    let has_none = async |prefix: &'static [u8]| {
        let page = page_of(node, partition, names_in(KeyRange::of_prefix(prefix.into()))).await?;
        Some(page.items.is_empty() && page.resume.is_none())
    };
    // Lists hide this key, but the engine counts it.
    let authority = ClientOperation::Get(namespaces::AUTHORITY.into());
    let is_its_home = authority.partition(node.view.borrow().partition_count) == partition;
    let has_authority = is_its_home && !matches!(request(node, partition, authority).await?, Answer::NotFound);
    let (no_database, no_namespace, no_record) = tokio::join!(
        has_none(Database::RESERVED_PREFIX.as_bytes()),
        has_none(namespaces::ROOT.as_bytes()),
        has_none(types::idempotency::ROOT),
    );
    if !has_authority && no_database? && no_namespace? && no_record? {
        return Some(Vec::new());
    }
    let mut counts = vec![0; Database::COUNT];
    let mut next = Some(names_in(KeyRange { hides_namespaces: true, hides_records: true, ..KeyRange::default() }));
    while let Some(query) = next {
        let page = page_of(node, partition, query.clone()).await?;
        page.items.iter().for_each(|item| counts[Database::split(&item.name).0.number()] += 1);
        next = page.resume.map(|resume| query.continued(&resume));
    }
    Some(counts)
}

fn names_in(range: KeyRange) -> RangeQuery {
    RangeQuery::new(range, RangePurpose::Count)
}

async fn page_of(node: &AcceptedNode, partition: PartitionId, query: RangeQuery) -> Option<Page> {
    let read = ClientOperation::ReadRange(Box::new(RangeRead::of_partition(partition, query)));
    if let Answer::Page(page) = request(node, partition, read).await? { Some(page) } else { None }
}

/// Sends a request straight to a local replica, so a page to count keeps its keys. It needs no permission check, because the answer
/// stays in the node.
async fn request(node: &AcceptedNode, partition: PartitionId, operation: ClientOperation) -> Option<Answer> {
    let deadline = node.clock.now().after_ms(COUNT_MAX.as_millis() as u64);
    let request = ClientRequest::new(partition, operation, deadline);
    let (slot, response) = ResponseSlot::new(false);
    node.shards.of(partition).send(ShardInput::OwnRequest(slot, request)).await;
    response.await.0.result.ok()
}

/// Counts the keys of these partitions at their primaries. If a primary gives no count, this node's own replica is counted instead.
pub(crate) async fn of(node: &AcceptedNode, partitions: &BTreeSet<PartitionId>) -> KeyCount {
    let view = node.view.borrow().clone();
    let primary = |partition: &PartitionId| view.configuration(*partition)?.primary();
    let primaries: BTreeSet<NodeId> = partitions.iter().filter_map(primary).collect();
    let others = primaries.iter().filter(|primary| **primary != node.identity.node);
    let others = others.filter_map(|primary| view.nodes.get(primary));
    let (own, others) =
        tokio::join!(exact(node), join_all(others.map(|it| timeout(COUNT_MAX, ask(node, &it.address)))));
    let mut counted = BTreeMap::new();
    for reply in others.into_iter().filter_map(|reply| reply.ok()?).chain([own]) {
        counted.extend(reply.sizes.into_iter().map(|size| (size.partition, vec![size.keys])));
        counted.extend(reply.databases.into_iter().map(|sizes| (sizes.partition, sizes.keys)));
    }
    let is_exact = partitions.iter().all(|partition| counted.contains_key(&partition.0));
    let mut by_database = [0; Database::COUNT];
    for replica in stored(node, partitions.iter().copied()) {
        let keys = counted.remove(&replica.partition).unwrap_or_else(|| vec![replica.keys]);
        by_database.iter_mut().zip(keys).for_each(|(sum, keys)| *sum += keys);
    }
    KeyCount { by_database, is_exact }
}

async fn ask(node: &AcceptedNode, address: &str) -> Option<v1::SizesReply> {
    let asking = async {
        let endpoint = connection::endpoint(address)?;
        let channel = node.peers.connector.connect(&endpoint).await.map_err(|error| connection::root_cause(&error))?;
        let reply = KvClient::new(channel).sizes(v1::SizesRequest::default()).await;
        Ok::<_, String>(reply.map_err(|status| connection::status_text(&status))?.into_inner())
    };
    asking.await.inspect_err(|why| tracing::debug!(address, why, "a node does not count its keys")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messaging::reports::request_counts::Answered;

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
