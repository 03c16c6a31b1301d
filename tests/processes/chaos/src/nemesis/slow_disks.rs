//! P55 (slow disks): all disks are slow, or one stalls again and again.

use super::{FaultContext, promise};
use crate::cluster::ServerRole;
use crate::error::Error;
use faults::Fault;
use std::time::Duration;
use tokio::time::sleep;

const DELAY: (Duration, Duration) = (Duration::from_millis(200), Duration::from_millis(400));
const SLOW_FOR: Duration = Duration::from_secs(8);
/// Balancing may still be under way, with one change in two seconds.
const VIEW_CHANGES_MAX: u64 = 8;
const STALL: (Duration, Duration) = (Duration::from_millis(2_500), Duration::from_secs(6));
/// Long enough for the node to be back.
const CALM: Duration = Duration::from_secs(4);

pub(super) async fn all_slow(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let nodes = context.cluster.running(Some(ServerRole::Storaged));
    let delay_ms = context.random.between(DELAY.0, DELAY.1).as_millis() as i64;
    let landed = |context: &FaultContext<'_>| -> u64 {
        nodes.iter().map(|node| context.cluster.slot(*node).control.landed(Fault::FsyncDelayMs)).sum()
    };
    let (before, epoch) = (landed(context), context.cluster.leaders().status().await?.epoch);
    context.begin(context.cluster.names(&nodes));
    for node in &nodes {
        context.cluster.inject(*node, &[(Fault::FsyncDelayMs, delay_ms)])?;
    }
    sleep(SLOW_FOR).await;
    let status = context.cluster.leaders().status().await?;
    let changes = status.epoch.0 - epoch.0;
    if changes > VIEW_CHANGES_MAX {
        return Err(Error::Cluster(format!("with {delay_ms} ms for each fsync, the view has changed {changes} times")));
    }
    let checked = promise::take_at_its_word(context, status.verdict, &[]).await?;
    context.cluster.clear_faults()?;
    context.end();
    match landed(context) - before {
        0 => Err(Error::NotLanded("no fsync was delayed".to_owned())),
        count => Ok(format!("{count} fsyncs were delayed by {delay_ms} ms; {changes} view changes; {checked}")),
    }
}

pub(super) async fn stalls(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let target = context.choose(Some(ServerRole::Storaged))?;
    let (name, control) = (context.name(target), context.cluster.slot(target).control.clone());
    context.begin(&name);
    for _ in 0..3 {
        let before = control.landed(Fault::DiskHangs);
        context.cluster.inject(target, &[(Fault::DiskHangs, 1)])?;
        sleep(context.random.between(STALL.0, STALL.1)).await;
        context.cluster.clear_faults()?;
        if control.landed(Fault::DiskHangs) == before {
            return Err(Error::NotLanded("no write has hung".to_owned()));
        }
        sleep(CALM).await;
    }
    let verdict = context.cluster.leaders().status().await?.verdict;
    if verdict.level == "fine" {
        return Err(Error::Cluster(format!("status is all right after three stalls of {name}")));
    }
    let checked = promise::take_at_its_word(context, verdict, &[target]).await?;
    context.end();
    Ok(checked)
}
