//! `lock NAME -- COMMAND…` and `elect NAME VALUE [-- COMMAND…]`: run a command only while a lock is held.
//!
//! [`job`] makes sure that the command has ended before the lock is free.

use crate::commands::coordination::locks::{WaitFlags, acquire, wait_for_lock};
use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::connection::held_locks::{self, HeldLocks};
use crate::job::{self, guard::lock_lost};
use crate::terminal::output::{self, Format, duration};
use crate::terminal::waiting;
use bytes::Bytes;
use clap::Args;
use client::{Coordination, HeldLock, Lease, LockRequest, LockStatus};
use daemon::{Exit, Failure};
use serde_json::json;
use std::ffi::OsString;
use std::hash::{BuildHasher, RandomState};
use std::os::unix::ffi::OsStringExt;
use std::time::{Duration, Instant};
use types::LeaseId;

/// The pause after the lock could not be observed.
const OBSERVE_PAUSE: Duration = Duration::from_millis(500);

/// Flags that `lock` and `elect` share.
#[derive(Clone, Debug, Args)]
pub(crate) struct HoldFlags {
    /// How soon other clients get the lock if this machine fails.
    #[arg(long, value_name = "TIME", value_parser = daemon::settings::duration, default_value = "10s")]
    ttl: Duration,
    /// How long the command may take to end after SIGTERM, before it is killed. It is killed earlier if the lock ends.
    #[arg(long, value_name = "TIME", value_parser = daemon::settings::duration, default_value = "2s")]
    grace: Duration,
    /// The name of the holder. [default: the name of this machine, with the process ID]
    #[arg(long, value_name = "CLIENT")]
    client: Option<String>,
    #[command(flatten)]
    wait: WaitFlags,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "The exit code is that of the command. If the lock is lost, the command is ended, and the exit code is 3."
)]
pub(crate) struct LockFlags {
    /// The lock's name, up to 255 bytes.
    name: String,
    #[command(flatten)]
    hold: HoldFlags,
    /// The command to run. DHT_LOCK_NAME and DHT_LOCK_TOKEN are set in its environment, and its dhtctl commands for keys write
    /// with the lock's fence.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "dhtctl observe NAME shows the winner and its value.")]
pub(crate) struct ElectFlags {
    /// The name of the election, up to 255 bytes. It is also the name of a lock.
    name: String,
    /// What observers see if this candidate wins, for example its address; up to 1 KiB.
    value: OsString,
    #[command(flatten)]
    hold: HoldFlags,
    /// The command to run once elected. Without it, stay elected until stopped.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub(crate) async fn lock(globals: &GlobalFlags, flags: LockFlags) -> Result<Exit, Failure> {
    hold(globals, &flags.name, Bytes::new(), flags.hold, flags.command).await
}

pub(crate) async fn elect(globals: &GlobalFlags, flags: ElectFlags) -> Result<Exit, Failure> {
    hold(globals, &flags.name, Bytes::from(flags.value.into_vec()), flags.hold, flags.command).await
}

async fn hold(
    globals: &GlobalFlags,
    name: &str,
    value: Bytes,
    flags: HoldFlags,
    command: Vec<OsString>,
) -> Result<Exit, Failure> {
    let mut locks = HeldLocks::inherited()?;
    let coordination = globals.coordination(&flags.cluster)?;
    let fenced_cluster = match command.is_empty() || globals.no_fence {
        true => None,
        false => Some(globals.connect(&flags.cluster).await?.view().cluster),
    };
    let client = flags.client.clone().unwrap_or_else(unique_name);
    let mut request = LockRequest { client, ends_with_lease: true, value, wait: flags.wait.longest() };
    let (lease, held) = coordination.grant_and_try_lock(name, flags.ttl, &request).await.map_err(to_failure)?;
    let acquiring = async {
        if let Some(held) = held {
            return Ok(held);
        }
        if flags.client.is_some() && !command.is_empty() {
            let began = Instant::now();
            wait_for_namesake(&coordination, name, &request.client, lease.id(), request.wait).await?;
            request.wait = request.wait.map(|wait| wait.saturating_sub(began.elapsed()));
        }
        acquire(&coordination, name, &lease, request).await
    };
    let outcome = match acquiring.await {
        Ok(held) if command.is_empty() => stay_elected(globals.output, &coordination, &held, &lease).await,
        Ok(held) => {
            waiting::end();
            if let Some(cluster) = fenced_cluster {
                locks.add(cluster, name, held.token);
            }
            let fences = (held_locks::VARIABLE, locks.text());
            job::run(&command, (&held, &lease), fences, flags.grace, taken(&coordination, &held)).await
        }
        Err(failure) => Err(failure),
    };
    if let Some(until) = lease.valid_until().filter(|_| lease.is_held()) {
        // Otherwise the next client would have to wait for the lease to end.
        if let Ok(Err(error)) = tokio::time::timeout_at(until, lease.revoke()).await {
            output::note(&format!(
                "could not release {name}, so it is released after {}: {error}",
                duration(flags.ttl)
            ));
        }
    }
    outcome
}

async fn stay_elected(
    format: Format,
    coordination: &Coordination,
    held: &HeldLock,
    lease: &Lease,
) -> Result<Exit, Failure> {
    let HeldLock { name, client, token } = held;
    match format {
        Format::Table => output::text(&format!("{client} won {name}; fencing token {}", token.0))?,
        Format::Json => output::line(&json!({ "name": name, "client": client, "token": token.0 }).to_string())?,
        Format::Raw => output::line(&token.0.to_string())?,
    }
    tokio::select! {
        () = lease.lost() => Err(lock_lost(name)),
        () = taken(coordination, held) => Err(lock_lost(name)),
        _ = daemon::shutdown::requested(false) => Ok(Exit::Done),
    }
}

/// Resolves when the lock has been taken from its holder, for example with `lock_release` or `lease revoke`.
async fn taken(coordination: &Coordination, held: &HeldLock) {
    let is_other = |holder: Option<&LockStatus>| holder.is_none_or(|holder| holder.token != held.token);
    while wait_for_holder(coordination, &held.name, is_other).await.is_err() {
        tokio::time::sleep(OBSERVE_PAUSE).await;
    }
}

/// Waits while an earlier run under the same name holds the lock. Asking for it would take it from that run's command.
async fn wait_for_namesake(
    coordination: &Coordination,
    name: &str,
    client: &str,
    own: LeaseId,
    longest: Option<Duration>,
) -> Result<(), Failure> {
    let is_other = |holder: Option<&LockStatus>| {
        holder.is_none_or(|lock| lock.client != client || lock.lease.is_none_or(|it| it == own))
    };
    if is_other(coordination.lock_status(name).await.map_err(to_failure)?.as_ref()) {
        return Ok(());
    }
    let freed = tokio::time::timeout(longest.unwrap_or(Duration::MAX), wait_for_holder(coordination, name, is_other));
    let held = |_| Err(client::Error::Held { holder: client.to_owned() });
    wait_for_lock(name, async { freed.await.unwrap_or_else(held) }).await
}

async fn wait_for_holder(
    coordination: &Coordination,
    name: &str,
    is_wanted: impl Fn(Option<&LockStatus>) -> bool,
) -> Result<(), client::Error> {
    let mut observer = coordination.observe(name).await?;
    while !is_wanted(observer.next().await?.as_ref()) {}
    Ok(())
}

/// Before protocol level 0.8, two runs with one name would count as one client. Containers may share a host name and a process ID.
fn unique_name() -> String {
    format!("{}/{}/{:08x}", hostname(), std::process::id(), RandomState::new().hash_one(()) >> 32)
}

fn hostname() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    if name.is_empty() { "client".to_owned() } else { name }
}
