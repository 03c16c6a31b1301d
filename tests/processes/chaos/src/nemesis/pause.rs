//! Stops a process and continues it later (SIGSTOP, SIGCONT), like a garbage collector, a debugger or a swapping host
//! would. The process keeps its connections and does not know that time has passed.

use super::FaultContext;
use crate::cluster::{ProcessState, ServerRole};
use crate::error::Error;
use rustix::process::Signal;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(super) enum Length {
    Short,
    Long,
}

/// Too short for other servers to consider it dead.
const SHORT: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(1_000));
/// Longer than all timeouts between servers, the longest of which is 3 s.
const LONG: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(7));

pub(super) async fn run(context: &mut FaultContext<'_>, length: Length) -> Result<String, Error> {
    let (least, most) = match length {
        Length::Short => SHORT,
        Length::Long => LONG,
    };
    let time = context.random.between(least, most);
    let target = context.choose(None)?;
    context.begin(context.name(target));
    context.cluster.pause(target).await?;
    tokio::time::sleep(time).await;
    let process = context.cluster.process(target)?;
    if process.state() != ProcessState::Stopped {
        return Err(Error::NotLanded(format!("process {} did not stay stopped", process.pid)));
    }
    context.cluster.resume(target).await?;
    context.end();
    Ok(format!("stopped for {} ms", time.as_millis()))
}

/// For testing the harness: all storage nodes stand still twice. The first pause is noted as usual. The second one is
/// not, so it looks like a wait for which the cluster is to blame.
pub(super) async fn hidden(context: &mut FaultContext<'_>) -> Result<String, Error> {
    const TIME: Duration = Duration::from_millis(3_600);
    let nodes = context.cluster.running(Some(ServerRole::Storaged));
    context.begin(context.cluster.names(&nodes));
    for node in &nodes {
        context.cluster.pause(*node).await?;
    }
    tokio::time::sleep(TIME).await;
    for node in &nodes {
        context.cluster.resume(*node).await?;
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    context.cluster.await_healthy().await?;
    for node in &nodes {
        context.cluster.process(*node)?.signal(Signal::STOP, ProcessState::Stopped).await?;
    }
    tokio::time::sleep(TIME).await;
    for node in &nodes {
        context.cluster.resume(*node).await?;
    }
    context.end();
    Ok("stopped twice".to_owned())
}
