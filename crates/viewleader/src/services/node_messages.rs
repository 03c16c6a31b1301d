//! What storage nodes send, checked against the limits and translated.

use std::collections::BTreeSet;
use types::limits::REPLICATION_MAX;
use types::{BootNonce, Epoch, Incarnation, NodeId, PartitionCount, PartitionId, Term};
use viewcore::cluster_state::NODES_MAX as CLUSTER_NODES_MAX;
use viewcore::heartbeats::{NodeReport, PartitionSize, Stored};
use viewcore::traffic::NodeTraffic;
use viewcore::{Heartbeat, Hindrance, Registration, Serving, Symptoms};
use wire::convert::{Malformed, cluster_from_wire};
use wire::v1;

/// The most slow transactions that one node may report, and the length of the line about each.
const SLOW_TRANSACTIONS_MAX: usize = 8;
const SLOW_TRANSACTION_BYTES_MAX: usize = 8 << 10;
/// The most silent nodes in one report. A node watches fewer.
const SILENT_PEERS_MAX: usize = 16;
/// The most different latencies in one report.
const LATENCIES_MAX: usize = 1024;
/// The most nodes that are involved in one partition: its replicas, the prior members, and a learner.
const NODES_MAX: usize = 2 * REPLICATION_MAX as usize + 1;

pub(super) fn registration(register: v1::Register) -> Result<Registration, Malformed> {
    Ok(Registration {
        cluster: cluster_from_wire(&register.cluster)?,
        node: (register.node != 0).then_some(NodeId(register.node)),
        incarnation: Incarnation(register.incarnation),
        nonce: BootNonce(register.boot_nonce),
        address: register.address,
        http_address: register.http_address,
        zone: register.zone,
        weight: register.weight,
        highest_epoch: Epoch(register.highest_epoch),
        highest_promised: Term(register.highest_promised),
    })
}

/// The partition with this number.
pub(super) fn existing(partition: u32, count: PartitionCount) -> Result<PartitionId, Malformed> {
    let count = count.get();
    if partition >= count {
        return Err(Malformed(format!("there is no partition {partition}, only {count} partitions")));
    }
    Ok(PartitionId(partition))
}

/// Nodes that store a partition. The leader remembers them for each partition, so they must be few.
pub(super) fn nodes(nodes: Vec<u64>) -> Result<BTreeSet<NodeId>, Malformed> {
    if nodes.len() > NODES_MAX {
        return Err(Malformed(format!("{} nodes for one partition, which has at most {NODES_MAX}", nodes.len())));
    }
    Ok(nodes.into_iter().map(NodeId).collect())
}

pub(super) fn heartbeat(heartbeat: v1::Heartbeat, count: PartitionCount) -> Result<Heartbeat, Malformed> {
    let serving = heartbeat.serving.into_iter().map(|serving| {
        let hindrance = match serving.hindrance() {
            v1::Hindrance::None => None,
            v1::Hindrance::Silent => Some(Hindrance::Silent),
            v1::Hindrance::Outrun => Some(Hindrance::Outrun),
        };
        let filled = (serving.filled != 0).then_some(NodeId(serving.filled));
        let (partition, behind) = (existing(serving.partition, count)?, nodes(serving.behind)?);
        Ok(Serving { partition, term: Term(serving.term), behind, filled, is_blocked: serving.blocked, hindrance })
    });
    let sizes = heartbeat
        .sizes
        .into_iter()
        .map(|size| Ok((existing(size.partition, count)?, PartitionSize { keys: size.keys, bytes: size.bytes })));
    let report = NodeReport {
        epoch: Epoch(heartbeat.epoch),
        filled_bytes: heartbeat.filled_bytes,
        surplus: heartbeat.surplus,
        surplus_at: Epoch(heartbeat.surplus_at),
        verified_at_ms: heartbeat.verified_at_ms,
        is_in_doubt: heartbeat.starting,
        low_space: heartbeat.low_space,
        room_bytes: heartbeat.room_bytes,
        reusable_bytes: heartbeat.reusable_bytes,
        stored: heartbeat
            .estimated_bytes
            .map(|estimated_bytes| Stored { estimated_bytes, data_bytes: heartbeat.data_bytes }),
        is_preferred: heartbeat.preferred_primary,
        wants_compaction: heartbeat.wants_compaction,
        is_compacting: heartbeat.compacting,
    };
    let slow_transactions = heartbeat
        .doubts
        .into_iter()
        .take(SLOW_TRANSACTIONS_MAX)
        .filter(|line| line.len() <= SLOW_TRANSACTION_BYTES_MAX)
        .collect();
    Ok(Heartbeat {
        report,
        serving: serving.collect::<Result<_, Malformed>>()?,
        sizes: sizes.collect::<Result<_, Malformed>>()?,
        slow_transactions,
        symptoms: Symptoms {
            troubles: wire::health::troubles_from_wire(heartbeat.troubles),
            unreachable_peers: heartbeat.unreachable_peers.into_iter().take(CLUSTER_NODES_MAX).map(NodeId).collect(),
            stuck_followers: heartbeat.stuck_followers.into_iter().take(CLUSTER_NODES_MAX).map(NodeId).collect(),
            write_ms: heartbeat.write_ms,
            is_damaged: heartbeat.damaged,
            round_trips_us: heartbeat
                .round_trips
                .iter()
                .take(CLUSTER_NODES_MAX)
                .map(|it| (NodeId(it.to), it.us))
                .collect(),
        },
        served_for_ms: heartbeat.served_for_ms.into(),
        unanswered_ms: heartbeat.unanswered_ms.into(),
        traffic: heartbeat.traffic.map(traffic),
        silent_peers: heartbeat.silent_peers.into_iter().take(SILENT_PEERS_MAX).map(NodeId).collect(),
    })
}

/// Traffic is only shown to operators, so surplus or unmatched latencies are dropped instead of refused.
fn traffic(traffic: v1::Traffic) -> NodeTraffic {
    let v1::Traffic { reads, writes, latencies_us, counts } = traffic;
    NodeTraffic { reads, writes, latencies_us: latencies_us.into_iter().zip(counts).take(LATENCIES_MAX).collect() }
}
