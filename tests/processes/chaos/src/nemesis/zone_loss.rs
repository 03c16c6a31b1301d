//! Whole zones die while groups merge and split: a node is drained, and then used again.

use super::{FaultContext, node_wipe, promise};
use crate::cluster::ServerRole;
use crate::error::Error;
use client::{MayFail, Operation};
use std::time::{Duration, Instant};
use types::{Duty, NodeId};

/// No zone may fail while a node counts as crashing. After three kills, it does for up to two minutes.
const REGROUPS_WITHIN: Duration = Duration::from_secs(150);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) async fn run(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let slot = context.choose(Some(ServerRole::Storaged))?;
    let node = node_wipe::await_node_id(context, slot, None).await?;
    context.begin(format!("zones, while {} leaves", context.name(slot)));
    let merged = lose_a_zone(context, node, Duty::Draining).await?;
    context.cluster.await_healthy().await?;
    let split = lose_a_zone(context, node, Duty::Active).await?;
    context.end();
    Ok(format!("{merged} as groups merged, {split} as they split"))
}

/// Kills a zone once the new duty has changed the groups, and `status` allows it. All keys must stay writable.
async fn lose_a_zone(context: &mut FaultContext<'_>, node: NodeId, duty: Duty) -> Result<String, Error> {
    // An empty node that leaves is forgotten when it dies.
    let mut zones = Vec::from_iter(0..context.cluster.shape.zones);
    let own = context.cluster.leaders().view().await?.nodes.get(&node).map(|info| info.zone.clone());
    zones.retain(|zone| duty == Duty::Active || Some(format!("z{zone}")) != own);
    let zone = context.random.choose(&zones).copied().unwrap_or_default();
    // Otherwise the moves may be over before a zone may fail.
    await_zone_safety(context, None).await?;
    node_wipe::operate(context, &Operation::SetDuty { node, duty }).await?;
    let groups_then = u32::from(context.cluster.shape.nodes / 6) - u32::from(duty == Duty::Draining);
    await_zone_safety(context, Some(groups_then)).await?;
    let moves = context.cluster.leaders().moves(None).await?;
    let moving = moves.underway.len() + moves.planned.len();
    let mut servers = context.cluster.running(None);
    servers.retain(|index| context.cluster.zone(*index) == Some(zone));
    promise::stop_and_write(context, &servers, "any one zone may fail").await?;
    Ok(format!("z{zone} died with {moving} moves left"))
}

/// Waits until `status` allows a zone to fail, and shows this many groups.
async fn await_zone_safety(context: &FaultContext<'_>, groups: Option<u32>) -> Result<(), Error> {
    let began = Instant::now();
    let mut last = None;
    while began.elapsed() < REGROUPS_WITHIN {
        context.cluster.check_processes()?;
        if let Ok(status) = context.cluster.leaders().status().await {
            let groups_now = status.nodes.iter().filter_map(|node| node.group).max().unwrap_or(1);
            if groups.is_none_or(|groups| groups == groups_now) && status.may_fail == Some(MayFail::Zone) {
                return Ok(());
            }
            last = Some((groups_now, status.verdict));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(Error::Cluster(format!("status allows no zone to fail, or the groups are not {groups:?}; it says {last:?}")))
}
