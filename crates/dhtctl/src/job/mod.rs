//! The job of `dhtctl lock`: a command that has ended, with all its children, before its lock is free.
//!
//! ```text
//! dhtctl lock ──orders──► guard ──► job ──► its children
//! ```
//!
//! `dhtctl lock` is the *holder*: it renews the lease. A second process, the [`guard`], runs the job. The holder tells it until
//! when the lock is safe ([`orders`]). The guard ends the job in time, also if the holder is killed or suspended. If the guard is
//! killed instead, the holder ends the job.
//!
//! # What is left out
//!
//! Only a fencing token helps if the whole machine is paused, if holder and guard are killed together, or if the job has passed
//! its work on to a daemon.

pub(crate) mod guard;
mod orders;
mod processes;

use client::{HeldLock, Lease};
use daemon::{Exit, Failure};
use orders::Order;
use processes::Processes;
use rustix::io::{FdFlags, fcntl_setfd};
use std::ffi::OsString;
use std::io::{self, PipeReader};
use std::os::fd::AsRawFd;
use std::pin::pin;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::time::Instant;

/// Runs `command` while the lock is held, and returns its exit code. `taken` resolves if the lock is taken away. The
/// command gets `fences` as a variable, by its name and value.
pub(crate) async fn run(
    command: &[OsString],
    (held, lease): (&HeldLock, &Lease),
    fences: (&str, String),
    grace: Duration,
    taken: impl Future<Output = ()>,
) -> Result<Exit, Failure> {
    let failed = |error: io::Error| {
        let name = &held.name;
        Failure::unavailable(format!("can't guard the command of {name}: {error}; check /proc and the process limits"))
    };
    processes::adopt_orphans().map_err(failed)?;
    let (reader, mut orders) = io::pipe().map_err(failed)?;
    let mut until = lease.valid_until();
    Order::SafeUntil(until).send(&mut orders);
    let mut guard = start_guard(command, held, fences, &reader, (grace, notice(grace, lease.ttl()))).map_err(failed)?;
    drop(reader);
    let (mut stop, mut taken) = (pin!(daemon::shutdown::requested(false)), pin!(taken));
    let mut is_stopping = false;
    let status = loop {
        tokio::select! {
            status = guard.wait() => break status.map_err(failed)?,
            _ = &mut stop, if !is_stopping => {
                is_stopping = true;
                Order::Stop.send(&mut orders);
                continue;
            }
            () = lease.changed(until), if until.is_some() => until = lease.valid_until(),
            () = &mut taken, if until.is_some() => until = None,
        }
        Order::SafeUntil(until).send(&mut orders);
    };
    if status.code().is_some() {
        return Ok(processes::exit_code(status));
    }
    Processes::orphans().end(grace, || until.and(lease.valid_until()).unwrap_or_else(Instant::now)).await;
    let name = &held.name;
    Err(Failure::unavailable(format!("the command of {name} was ended, because its guard got {status}; run it again")))
}

/// How long before the end of its lease a job gets SIGTERM: its grace period, if that leaves time for a renewal.
fn notice(grace: Duration, ttl: Duration) -> Duration {
    grace.min((ttl / 2).saturating_sub(Duration::from_millis(500)).max(ttl / 4))
}

fn start_guard(
    command: &[OsString],
    held: &HeldLock,
    fences: (&str, String),
    orders: &PipeReader,
    (grace, notice): (Duration, Duration),
) -> io::Result<Child> {
    // This also works after an upgrade has replaced the program's file.
    let program = if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { std::env::current_exe()? };
    let mut guard = Command::new(program);
    guard.arg0(guard::COMMAND).arg(guard::COMMAND).arg(format!("/dev/fd/{}", orders.as_raw_fd()));
    guard.args([grace, notice].map(|time| (time.as_millis() as u64).to_string())).arg("--").args(command);
    guard.env("DHT_LOCK_NAME", &held.name).env("DHT_LOCK_TOKEN", held.token.0.to_string());
    guard.env(fences.0, fences.1);
    if !processes::share_terminal() {
        // A signal to the holder's process group must not reach the guard.
        guard.process_group(0);
    }
    fcntl_setfd(orders, FdFlags::empty())?;
    guard.spawn()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a grace period that ends healthy jobs, because SIGTERM is due before their lease can be renewed.
    #[test]
    fn a_short_ttl_shortens_the_grace_period() {
        let notice_ms = |ttl_s| notice(Duration::from_secs(2), Duration::from_secs(ttl_s)).as_millis();
        assert_eq!([1, 2, 3, 5, 10, 60].map(notice_ms), [250, 500, 1000, 2000, 2000, 2000]);
    }
}
