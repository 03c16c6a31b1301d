//! Names the largest and the busiest partitions that this node serves, for `dhtctl top` and the web console.

use crate::routing::admission::AcceptedNode;
use crate::routing::heavy_keys::HeavyKeys;
use bytes::Bytes;
use daemon::gate::Principal;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use types::PartitionId;
use types::access::Action;
use wire::v1;

/// The length of each list.
const PARTITIONS_MAX: usize = 5;

/// The answer for `principal`. It names only keys that the principal may read.
pub(crate) async fn of(
    node: &AcceptedNode,
    heavy_keys: &HeavyKeys,
    principal: &mut Principal,
) -> v1::TopPartitionsReply {
    let (view, serving) = (node.view.borrow().clone(), node.reports.serving.partitions());
    // Of several generations of a partition, the newest comes last and stays.
    let stored: BTreeMap<_, _> =
        node.engine.statistics().keyspaces.into_iter().map(|it| (it.0.partition, it)).collect();
    let rates = node.traffic.rates(node.clock.now());

    let served =
        stored.values().filter(|(keyspace, size)| serving.contains(&keyspace.partition) && size.user_bytes > 0);
    let largest = greatest(served.copied(), |(_, size)| size.user_bytes);
    let served = rates.iter().filter(|(partition, _)| serving.contains(partition));
    let busiest = greatest(served, |(_, rates)| rates.reads + rates.writes);

    // A key with most of a partition's bytes doubles its size. So a cluster with even partitions is never searched.
    let replicas = view.configurations.iter().filter(|it| it.names(node.identity.node)).count().max(1) as u64;
    let mean_bytes = stored.values().map(|(_, size)| size.user_bytes).sum::<u64>() / replicas;
    let outliers = largest.partition_point(|(_, size)| size.user_bytes > mean_bytes + mean_bytes / 2);
    let heavy_keys = heavy_keys.of(&node.engine, view.partition_count, &largest[..outliers]).await;

    let mut row = |partition: PartitionId, key: Option<&Bytes>| {
        let size = stored.get(&partition).map(|(_, size)| *size).unwrap_or_default();
        let (reads, writes) = rates.get(&partition).map_or((0, 0), |rates| (rates.reads, rates.writes));
        let shown = key.filter(|key| principal.may_see(&Action::Read(key)));
        let tag = shown.and_then(|key| view.partition_count.tag_of_prefix(key));
        v1::TopPartition {
            partition: partition.0,
            keys: size.user_records,
            bytes: size.user_bytes,
            reads,
            writes,
            key: shown.cloned().unwrap_or_default(),
            tag: tag.map(Bytes::copy_from_slice).unwrap_or_default(),
            key_is_hidden: key.is_some() && shown.is_none(),
        }
    };
    v1::TopPartitionsReply {
        largest: largest.iter().map(|(it, _)| row(it.partition, heavy_keys.get(&it.partition))).collect(),
        busiest: busiest.iter().map(|(partition, rates)| row(**partition, rates.hot_key.as_ref())).collect(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    }
}

/// The first few items by `figure`, in descending order.
fn greatest<T>(items: impl Iterator<Item = T>, figure: impl Fn(&T) -> u64) -> Vec<T> {
    let mut items = Vec::from_iter(items);
    items.sort_by_key(|item| Reverse(figure(item)));
    items.truncate(PARTITIONS_MAX);
    items
}
