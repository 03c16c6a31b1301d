//! A viewleader loses its data directory, including its votes. It can therefore only return as a new member.

use super::FaultContext;
use crate::cluster::ServerRole;
use crate::error::Error;
use std::time::{Duration, Instant};

const ADMITTED_WITHIN: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn wiped(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let target = context.choose(Some(ServerRole::Viewleader))?;
    let old = await_member_id(context, target, None).await?;
    context.begin(context.name(target));
    context.cluster.kill(target).await?;
    let new = replace(context, target, old).await?;
    context.end();
    Ok(format!("member {old} returned as {new}"))
}

/// Deletes the files of a member that has ended, and lets a new member join at the same address.
pub(super) async fn replace(context: &mut FaultContext<'_>, target: usize, old: u64) -> Result<u64, Error> {
    context.cluster.remove_directory(target)?;
    context.cluster.join_existing_group(target);
    context.cluster.start_at(target).await?;
    await_member_id(context, target, Some(old)).await
}

/// Waits until the server in this slot is a voting member other than `old`, and `old` is no longer a member.
pub(super) async fn await_member_id(context: &FaultContext<'_>, target: usize, old: Option<u64>) -> Result<u64, Error> {
    let address = context.cluster.slot(target).address();
    let began = Instant::now();
    loop {
        if let Ok(status) = context.cluster.leaders().status().await {
            let votes = |role: &str| role == "leader" || role == "follower";
            let is_forgotten = status.members.iter().all(|member| Some(member.id) != old);
            let here = status.members.iter().find(|member| member.address == address && votes(&member.role));
            if let Some(member) = here.filter(|_| is_forgotten) {
                return Ok(member.id);
            }
        }
        if began.elapsed() > ADMITTED_WITHIN {
            return Err(Error::Cluster(format!("{} does not become a voting member", context.name(target))));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
