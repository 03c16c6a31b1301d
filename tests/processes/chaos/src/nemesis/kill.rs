//! Kills one server.

use super::FaultContext;
use crate::cluster::ProcessState;
use crate::error::Error;
use rustix::process::Signal;

pub(super) async fn run(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let target = context.choose(None)?;
    let pid = context.cluster.process(target)?.pid;
    context.begin(context.name(target));
    context.cluster.kill(target).await?;
    context.hold().await;
    context.cluster.start_at(target).await?;
    context.end();
    Ok(format!("process {pid} was killed"))
}

/// For testing the harness: the server aborts by itself just before it would have been killed.
pub(super) async fn after_its_own_end(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let target = context.choose(None)?;
    context.begin(context.name(target));
    context.cluster.process(target)?.signal(Signal::ABORT, ProcessState::Gone).await?;
    context.cluster.kill(target).await?;
    Ok("the crash was not noticed".to_owned())
}
