//! Kills all servers at once. Unlike in a power cut, their unsynced writes survive.

use super::FaultContext;
use crate::error::Error;

pub(super) async fn run(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let targets = context.cluster.running(None);
    context.begin("all");
    context.cluster.expect_down(&targets, true);
    for target in &targets {
        context.cluster.kill(*target).await?;
    }
    context.hold().await;
    for target in &targets {
        context.cluster.start_at(*target).await?;
    }
    context.end();
    Ok(format!("{} processes were killed at once", targets.len()))
}
