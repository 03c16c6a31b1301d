//! Disks that are slow or full, or whose fsyncs fail.

use super::FaultContext;
use crate::cluster::ServerRole;
use crate::error::Error;
use client::{Coordination, Leaders};
use faults::Fault;
use std::time::Duration;
use types::limits::LEASE_TTL_MIN;

const DELAY: (Duration, Duration) = (Duration::from_millis(30), Duration::from_millis(300));
/// A server that does not exit within this time has hung, because it writes all the time.
const ENDS_WITHIN: Duration = Duration::from_secs(20);
/// Viewleaders get something to write at this interval.
const WRITE_EVERY: Duration = Duration::from_millis(50);
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Delays every fsync of one server.
pub(super) async fn slow(context: &mut FaultContext<'_>, role: ServerRole) -> Result<String, Error> {
    let target = context.choose(Some(role))?;
    let delay = context.random.between(DELAY.0, DELAY.1);
    let control = context.cluster.slot(target).control.clone();
    let before = control.landed(Fault::FsyncDelayMs);
    let mut writing = std::pin::pin!(keep_writing(role, context.cluster.leaders().clone()));
    context.begin(context.name(target));
    context.cluster.inject(target, &[(Fault::FsyncDelayMs, delay.as_millis() as i64)])?;
    tokio::select! {
        refused = &mut writing => return Err(refused),
        () = context.hold() => {}
    }
    context.cluster.clear_faults()?;
    context.end();
    match control.landed(Fault::FsyncDelayMs) - before {
        0 => Err(Error::NotLanded("no fsync was delayed".to_owned())),
        count => Ok(format!("{count} fsyncs were delayed by {} ms", delay.as_millis())),
    }
}

/// Makes fsyncs or writes fail. P2 (durable before answered): the server must exit, because it no longer knows what is
/// on disk.
pub(super) async fn fails(context: &mut FaultContext<'_>, role: ServerRole, fault: Fault) -> Result<String, Error> {
    let target = context.choose(Some(role))?;
    let control = context.cluster.slot(target).control.clone();
    let before = control.landed(fault);
    let mut writing = std::pin::pin!(keep_writing(role, context.cluster.leaders().clone()));
    context.begin(context.name(target));
    context.cluster.expect_down(&[target], true);
    context.cluster.inject(target, &[(fault, 1)])?;
    let how = tokio::select! {
        refused = &mut writing => return Err(refused),
        how = context.cluster.await_end(target, ENDS_WITHIN) => how?,
    };
    context.hold().await;
    let count = control.landed(fault) - before;
    context.cluster.start_at(target).await?;
    context.end();
    match count {
        0 => Err(Error::NotLanded(format!("the process {how} although nothing had failed"))),
        count => Ok(format!("failed calls: {count}; the process {how}")),
    }
}

/// Makes viewleaders write. Storage nodes already have the clients' writes. Only returns if this fails.
pub(super) async fn keep_writing(role: ServerRole, leaders: Leaders) -> Error {
    if role == ServerRole::Storaged {
        return std::future::pending().await;
    }
    let coordination = match Coordination::through(leaders, ANSWER_MAX) {
        Ok(coordination) => coordination,
        Err(error) => return error.into(),
    };
    loop {
        // Nobody uses the lease, so it expires by itself. The outcome does not matter.
        let _granted = coordination.grant_without_renewal(LEASE_TTL_MIN).await;
        tokio::time::sleep(WRITE_EVERY).await;
    }
}
