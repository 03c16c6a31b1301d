//! `lock NAME -- COMMAND…` and `elect NAME VALUE [-- COMMAND…]`: run a command only while a lock is held.
//!
//! The command ends when the lock's lease is lost, by this machine's clock, which is a little before the viewleaders
//! end it. It gets SIGTERM first and SIGKILL later. Without a terminal it runs in its own process group, so that its
//! children end with it. If `dhtctl` itself is suspended or killed, nothing ends the command. The fencing token in
//! `DHT_LOCK_TOKEN` protects against that.

use crate::client_errors::to_failure;
use crate::commands::locks::{WaitFlags, acquire};
use crate::global_flags::{ClusterFlags, GlobalFlags};
use crate::output::{self, Format, duration};
use crate::waiting;
use bytes::Bytes;
use clap::Args;
use client::{HeldLock, Lease, LockRequest};
use daemon::{Exit, Failure};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::json;
use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;
use tokio::process::{Child, Command};

/// Flags that `lock` and `elect` share.
#[derive(Clone, Debug, Args)]
pub(crate) struct HoldFlags {
    /// How soon other clients get the lock if this machine fails.
    #[arg(long, value_name = "TIME", value_parser = daemon::settings::duration, default_value = "10s")]
    ttl: Duration,
    /// How long the command may take to end after SIGTERM, before it is killed.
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
    /// The command to run. DHT_LOCK_NAME and DHT_LOCK_TOKEN are set in its environment.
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
    let coordination = globals.coordination(&flags.cluster)?;
    let lease = coordination.grant(flags.ttl).await.map_err(to_failure)?;
    // The lease makes the name unique, so that two runs never count as one client.
    let client =
        flags.client.clone().unwrap_or_else(|| format!("{}/{}/{}", hostname(), std::process::id(), lease.id()));
    let request = LockRequest { client, ends_with_lease: true, value, wait: flags.wait.longest() };
    let outcome = match acquire(&coordination, name, &lease, request).await {
        Ok(held) => match command.split_first() {
            Some((program, arguments)) => run(program, arguments, &held, &lease, flags.grace).await,
            None => stay_elected(globals.output, &held, &lease).await,
        },
        Err(failure) => Err(failure),
    };
    if lease.is_held() {
        // Otherwise the next client would have to wait for the lease to end.
        if let Err(error) = lease.revoke().await {
            output::note(&format!(
                "could not release {name}, so it is released after {}: {error}",
                duration(flags.ttl)
            ));
        }
    }
    outcome
}

async fn stay_elected(format: Format, held: &HeldLock, lease: &Lease) -> Result<Exit, Failure> {
    let HeldLock { name, client, token } = held;
    match format {
        Format::Table => output::text(&format!("{client} won {name}; fencing token {}", token.0))?,
        Format::Json => output::line(&json!({ "name": name, "client": client, "token": token.0 }).to_string())?,
        Format::Raw => output::line(&token.0.to_string())?,
    }
    tokio::select! {
        () = lease.lost() => Err(lock_lost(name)),
        _ = daemon::shutdown::requested(false) => Ok(Exit::Done),
    }
}

async fn run(
    program: &OsString,
    arguments: &[OsString],
    held: &HeldLock,
    lease: &Lease,
    grace: Duration,
) -> Result<Exit, Failure> {
    waiting::end();
    // With a terminal, the command must stay in the foreground process group to read input.
    let own_group = !std::io::stdin().is_terminal();
    let mut command = Command::new(program);
    command.args(arguments).env("DHT_LOCK_NAME", &held.name).env("DHT_LOCK_TOKEN", held.token.0.to_string());
    if own_group {
        command.process_group(0);
    }
    let cannot_run = |error: std::io::Error| {
        Failure::usage(format!("can't run {}: {error}; the lock was released", program.display()))
    };
    let mut child = command.kill_on_drop(true).spawn().map_err(cannot_run)?;
    let stopped = tokio::select! {
        ended = child.wait() => return Ok(exit_code(ended.map_err(cannot_run)?)),
        () = lease.lost() => Err(lock_lost(&held.name)),
        _ = daemon::shutdown::requested(false) => Ok(()),
    };
    let status = end(&mut child, own_group, grace).await.map_err(cannot_run)?;
    stopped.map(|()| exit_code(status))
}

/// Sends SIGTERM, and SIGKILL after the grace period.
async fn end(child: &mut Child, own_group: bool, grace: Duration) -> std::io::Result<ExitStatus> {
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
    // Sending fails if the process has already ended.
    let send = |signal| match pid {
        Some(pid) if own_group => drop(kill_process_group(pid, signal)),
        Some(pid) => drop(kill_process(pid, signal)),
        None => {}
    };
    send(Signal::TERM);
    let ended = tokio::time::timeout(grace, child.wait()).await;
    // Its children may still be running.
    send(Signal::KILL);
    match ended {
        Ok(status) => status,
        Err(_) => child.wait().await,
    }
}

/// The command's exit code. As in shells, it is 128 plus the signal's number if a signal ended the command.
fn exit_code(status: ExitStatus) -> Exit {
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default());
    Exit::Other(u8::try_from(code).unwrap_or(u8::MAX))
}

fn lock_lost(name: &str) -> Failure {
    Failure::unavailable(format!("{name} is lost: its lease could not be renewed in time; see dhtctl status"))
}

fn hostname() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    if name.is_empty() { "client".to_owned() } else { name }
}
