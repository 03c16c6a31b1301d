//! P94 (no orphans): a cluster that has settled keeps only what its live keys need, whatever its history was.
//!
//! | A replica keeps | Only |
//! | --- | --- |
//! | the record of a lifetime, and its timer | for the current version of a key |
//! | records of fencing tokens | [`FENCE_RECORDS_MAX`] |
//! | records of requests | while it remembers a request. Those of a snapshot go with the next entry. |
//! | the record of boot IDs | one |
//! | records of transactions, changes in memory, ticks, snapshots of readers | none |

use crate::disk::{Disk, PartitionData};
use crate::node::Node;
use bytes::Bytes;
use replcore::Replica;
use types::{Expiry, RecordKey, RecordKind, Seq, View};

/// One for the clients' lock, and the statement about ended grants.
const FENCE_RECORDS_MAX: usize = 2;

/// Names the first thing that remains without need.
pub(crate) fn check(nodes: &[Node], disks: &[Disk], view: &View) -> Result<(), String> {
    for (node, disk) in nodes.iter().zip(disks) {
        let id = disk.id.unwrap_or_default();
        for partition in view.partition_count.ids() {
            if let (Some(replica), Some(kept)) = (node.replica(partition), disk.live_now(partition)) {
                check_replica(replica, kept).map_err(|what| format!("at {id}, {what} of {partition}"))?;
            }
        }
        for (partition, key, version) in node.timers() {
            if !disk.live_now(partition).is_some_and(|kept| is_current(kept, key, version)) {
                return Err(format!("at {id}, the timer of {key:?} with the old version {version}"));
            }
        }
    }
    Ok(())
}

fn is_current(kept: &PartitionData, key: &Bytes, version: Seq) -> bool {
    kept.records.get(&RecordKey::user(key.clone())).is_some_and(|record| record.seq == version)
}

fn check_replica(replica: &Replica, kept: &PartitionData) -> Result<(), String> {
    if replica.needs_tick() || replica.unapplied_bytes() > 0 {
        return Err("unfinished work".into());
    }
    if let Some((id, _)) = replica.range_snapshots().next() {
        return Err(format!("the snapshot {id}"));
    }
    let is_as_copied = replica.applied().seq <= replica.meta().settled;
    let count = |kind| kept.records.keys().filter(|key| key.kind == kind).count();
    for (key, record) in &kept.records {
        let is_needed = match key.kind {
            RecordKind::User => true,
            RecordKind::Expiry => Expiry::decode(&record.value).is_ok_and(|it| is_current(kept, &key.name, it.version)),
            RecordKind::Fence => count(key.kind) <= FENCE_RECORDS_MAX,
            RecordKind::Requests => key.name.is_empty() || replica.oldest_request().is_some() || is_as_copied,
            RecordKind::Boot => key.name.is_empty(),
            RecordKind::Prepared | RecordKind::Decision => false,
        };
        if !is_needed {
            return Err(format!("the record {key:?}"));
        }
    }
    Ok(())
}
