//! Kills all viewleaders. Clients should not notice, because the storage nodes are healthy.

use super::FaultContext;
use crate::cluster::ServerRole;
use crate::error::Error;

pub(super) async fn run(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let targets = context.cluster.running(Some(ServerRole::Viewleader));
    context.begin("all viewleaders");
    for target in &targets {
        context.cluster.kill(*target).await?;
    }
    context.hold().await;
    for target in &targets {
        context.cluster.start_at(*target).await?;
    }
    context.end();
    Ok(format!("{} viewleaders were killed at once", targets.len()))
}
