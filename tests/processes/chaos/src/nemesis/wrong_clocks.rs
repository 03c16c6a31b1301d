//! Sets the wall clocks of servers hours or days ahead or behind. One wrong clock must harm nothing. When all were wrong,
//! the cluster must recover once they are right again. The workload `ttls` checks when keys end.

use super::FaultContext;
use crate::cluster::ServerRole;
use crate::error::Error;
use crate::recovery_probe::key_per_partition;
use crate::workload::connect_redis;
use check::ttls::AllClocksWrong;
use client::Connector;
use faults::Fault;
use futures::future::try_join_all;
use std::time::{Duration, Instant};

const HOUR_MS: i64 = 3_600_000;
const HOURS_MAX: usize = 72;
/// How long the servers may take to notice that all clocks are right again.
const NOTICED_WITHIN: Duration = Duration::from_secs(3);
/// How long a node may refuse writes. That includes a restart on a busy machine.
const REFUSES_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The clock of one server jumps while it runs, or is wrong when it starts.
pub(super) async fn one(context: &mut FaultContext<'_>, role: ServerRole) -> Result<String, Error> {
    // A primary can do the most harm.
    let candidates = match role {
        ServerRole::Storaged => context.cluster.leading().await?,
        ServerRole::Viewleader => context.cluster.running(Some(role)),
    };
    let target = context.random.choose(&candidates).copied();
    let target = target.ok_or_else(|| Error::NotLanded("no storage node is a primary".to_owned()))?;
    let (hours, at_start) = (hours(context), context.random.percent(50));
    let wrong = [(Fault::ClockMs, hours * HOUR_MS)];
    let before = readings(context, &[target]);
    context.begin(format!("{} {hours:+} h{}", context.name(target), if at_start { " at its start" } else { "" }));
    if at_start {
        context.cluster.kill(target).await?;
        context.cluster.start_with(target, &wrong).await?;
    } else {
        context.cluster.inject(target, &wrong)?;
    }
    context.hold().await;
    await_writes(context, "while one clock is wrong").await?;
    context.cluster.clear_faults()?;
    finish(context, &[target], before).await
}

/// All clocks jump together.
pub(super) async fn all(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let (targets, hours) = (context.cluster.running(None), hours(context));
    let before = readings(context, &targets);
    context.begin(format!("all {hours:+} h"));
    let began_us = context.load.now_us();
    targets.iter().try_for_each(|target| context.cluster.inject(*target, &[(Fault::ClockMs, hours * HOUR_MS)]))?;
    context.hold().await;
    context.cluster.clear_faults()?;
    let during = began_us..context.load.now_us() + NOTICED_WITHIN.as_micros() as u64;
    context.load.all_clocks_wrong().push(AllClocksWrong { during, ahead: hours > 0 });
    finish(context, &targets, before).await
}

fn hours(context: &mut FaultContext<'_>) -> i64 {
    let hours = 1 + context.random.below(HOURS_MAX) as i64;
    if context.random.percent(50) { hours } else { -hours }
}

fn readings(context: &FaultContext<'_>, targets: &[usize]) -> u64 {
    targets.iter().map(|target| context.cluster.slot(*target).control.landed(Fault::ClockMs)).sum()
}

async fn finish(context: &mut FaultContext<'_>, targets: &[usize], readings_before: u64) -> Result<String, Error> {
    context.end();
    await_writes(context, "after the clocks were corrected").await?;
    match readings(context, targets) - readings_before {
        0 => Err(Error::NotLanded("no server read its wrong clock".to_owned())),
        count => Ok(format!("the wrong time was read {count} times")),
    }
}

/// Waits until each storage node takes Redis writes for all partitions. The node stamps these requests by its own clock,
/// while the client library brings its own stamps.
async fn await_writes(context: &FaultContext<'_>, when: &str) -> Result<(), Error> {
    let leaders = context.cluster.leaders();
    let began = Instant::now();
    for node in context.cluster.running(Some(ServerRole::Storaged)) {
        let host = context.cluster.slot(node).http.ip().to_string();
        let write = || async {
            // Until the servers have noticed the right time, they may refuse this client's certificate.
            let (view, connector) = (leaders.view().await.map_err(|error| error.to_string())?, leaders.connector());
            // P92 (pipelines): on one connection, each write would wait for the one before, and all would share one timeout.
            try_join_all(key_per_partition(&view, "clock-").into_iter().map(|key| set(&connector, &host, key))).await
        };
        while let Err(why) = write().await {
            context.cluster.check_processes()?;
            if began.elapsed() > REFUSES_MAX {
                return Err(Error::Cluster(format!(
                    "{} keeps refusing Redis writes {when}: {why}",
                    context.name(node)
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn set(connector: &Connector, host: &str, key: String) -> Result<(), String> {
    let mut connection = connect_redis(connector, host).await.ok_or("no connection")?;
    let mut write = redis::cmd("SET");
    write.arg(key).arg("probe").arg("EX").arg(60).exec_async(&mut connection).await.map_err(|error| error.to_string())
}
