//! The process between `dhtctl lock` and its job. It ends only after the job and its children, with the job's exit code.

use super::orders::{self, Orders};
use super::processes::{self, Processes};
use clap::Parser;
use client::BootInstant;
use daemon::{Exit, Failure};
use futures::FutureExt;
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// The guard's first argument. It is also the name of its process, so that `killall dhtctl` spares it.
pub(crate) const COMMAND: &str = "lock-guard";

/// Runs the command of `dhtctl lock`. Only `dhtctl` itself starts this.
#[derive(Debug, Parser)]
struct Flags {
    /// The pipe from the holder.
    orders: PathBuf,
    /// The longest time between SIGTERM and SIGKILL.
    grace_ms: u64,
    /// How long before the lock's end SIGTERM is sent.
    notice_ms: u64,
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// The first argument is [`COMMAND`].
pub(crate) fn main(arguments: Vec<OsString>) -> ExitCode {
    daemon::main_on("dhtctl", Some(1), guard(Flags::parse_from(arguments)))
}

/// The error of a holder whose lock is lost.
pub(crate) fn lock_lost(name: &str) -> Failure {
    Failure::unavailable(format!(
        "{name} is lost: its lease could not be renewed in time, or the lock was taken away; see dhtctl status"
    ))
}

async fn guard(flags: Flags) -> Result<Exit, Failure> {
    let Some((program, arguments)) = flags.command.split_first() else { return Err(Failure::bug("no command")) };
    let cannot_run =
        |error: io::Error| Failure::usage(format!("can't run {}: {error}; the lock was released", program.display()));
    let lost = || lock_lost(&std::env::var("DHT_LOCK_NAME").unwrap_or_default());
    // Only Linux has this file. It would call the process `exe`.
    let _elsewhere = std::fs::write("/proc/self/comm", COMMAND);
    processes::adopt_orphans().map_err(cannot_run)?;
    let mut orders = orders::follow(&flags.orders).map_err(cannot_run)?;
    let mut child_ended = signal(SignalKind::child()).map_err(cannot_run)?;
    if orders.borrow().safe_until <= BootInstant::now() {
        return Err(lost());
    }
    let mut job = Processes::start(program, arguments).map_err(cannot_run)?;
    let mut signalled = std::pin::pin!(signalled().fuse());
    let mut is_lost = false;
    while !job.has_ended() {
        let Orders { safe_until, stop } = *orders.borrow_and_update();
        let notice_at = safe_until.checked_sub(Duration::from_millis(flags.notice_ms)).unwrap_or_else(BootInstant::now);
        is_lost = notice_at <= BootInstant::now();
        if is_lost || stop {
            break;
        }
        tokio::select! {
            _ = child_ended.recv() => {}
            _ = orders.changed() => {}
            () = notice_at.reached() => {}
            Ok(()) = &mut signalled => break,
        }
    }
    let status = job.end(Duration::from_millis(flags.grace_ms), || orders.borrow().safe_until.instant()).await;
    status.filter(|_| !is_lost).map(processes::exit_code).ok_or_else(lost)
}

/// Resolves on a signal that would end the guard. The job has started by now, so it still ignores what `nohup` has ignored.
async fn signalled() -> io::Result<()> {
    let (mut hangup, mut quit) = (signal(SignalKind::hangup())?, signal(SignalKind::quit())?);
    tokio::select! {
        _ = hangup.recv() => Ok(()),
        _ = quit.recv() => Ok(()),
        requested = daemon::shutdown::requested(false) => requested.map(drop),
    }
}
