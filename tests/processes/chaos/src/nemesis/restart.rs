//! Restarts servers the way an operator would.

use super::FaultContext;
use crate::cluster::ServerRole;
use crate::error::Error;

pub(super) async fn one(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let target = context.choose(None)?;
    context.begin(context.name(target));
    let pid = restart(context, target).await?;
    context.end();
    Ok(format!("process {pid} shut down cleanly"))
}

/// Restarts all servers in turn, viewleaders last, and waits for the cluster to recover after each.
pub(super) async fn rolling(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let mut targets = context.cluster.running(Some(ServerRole::Storaged));
    targets.extend(context.cluster.running(Some(ServerRole::Viewleader)));
    context.begin("all in turn");
    for target in &targets {
        restart(context, *target).await?;
        context.cluster.await_healthy().await?;
    }
    context.end();
    Ok(format!("{} processes shut down cleanly", targets.len()))
}

async fn restart(context: &mut FaultContext<'_>, target: usize) -> Result<u32, Error> {
    let pid = context.cluster.process(target)?.pid;
    context.cluster.terminate(target).await?;
    context.cluster.start_at(target).await?;
    Ok(pid)
}
