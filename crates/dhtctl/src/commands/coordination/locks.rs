//! `lock_get`, `lock_release`, `locks` and `observe`: locks that are kept after the command ends, and who holds them.

use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, Format, counted, duration, print};
use clap::Args;
use client::{Coordination, HeldLock, Lease, LockRequest, LockStatus};
use daemon::{Exit, Failure};
use serde_json::{Value, json};
use std::time::Duration;

/// A client that disappears while it waits loses its place in the queue after this time.
const WAITING_TTL: Duration = Duration::from_secs(10);

/// How long to wait for a lock.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct WaitFlags {
    /// Give up if another client holds the lock for longer than this. Without it, wait as long as it takes.
    #[arg(long, value_name = "TIME", value_parser = daemon::settings::duration, conflicts_with = "try_once")]
    wait: Option<Duration>,
    /// Give up at once if another client holds the lock.
    #[arg(long = "try")]
    try_once: bool,
}

impl WaitFlags {
    pub(crate) fn longest(self) -> Option<Duration> {
        if self.try_once { Some(Duration::ZERO) } else { self.wait }
    }
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Prints the fencing token. Pass it to setr, delr or txn, and they fail once this grant has ended."
)]
pub(crate) struct LockGetFlags {
    /// The lock's name, up to 255 bytes.
    name: String,
    /// The name of the holder. Without --ttl, a holder that asks again gets the same token. With --ttl, it is only a label.
    client: String,
    /// Release the lock after this time, unless its lease is renewed. Without it, the lock is held until lock_release.
    #[arg(long, value_name = "TIME", value_parser = daemon::settings::duration)]
    ttl: Option<Duration>,
    #[command(flatten)]
    wait: WaitFlags,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct LockReleaseFlags {
    /// The lock's name.
    name: String,
    /// The name of the holder.
    client: String,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ObserveFlags {
    /// The name of the lock or election.
    name: String,
    /// Print the current holder and exit. The exit code is 1 if there is none.
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn lock_get(globals: &GlobalFlags, flags: LockGetFlags) -> Result<Exit, Failure> {
    let coordination = globals.coordination(&flags.cluster)?;
    let request = LockRequest {
        client: flags.client,
        ends_with_lease: flags.ttl.is_some(),
        value: Default::default(),
        wait: flags.wait.longest(),
    };
    let ttl = flags.ttl.unwrap_or(WAITING_TTL);
    let (mut lease, at_once) = coordination.grant_and_try_lock(&flags.name, ttl, &request).await.map_err(to_failure)?;
    let has_waited = at_once.is_none();
    let acquired = match at_once {
        Some(held) => Ok(held),
        None => acquire(&coordination, &flags.name, &lease, request).await,
    };
    let held = match acquired {
        Ok(held) => held,
        Err(failure) => {
            revoke(lease).await;
            return Err(failure);
        }
    };
    let id = lease.id();
    if flags.ttl.is_some() {
        if has_waited {
            // The TTL counts from when the lock is held.
            coordination.keep_alive(id).await.map_err(to_failure)?;
        }
        lease.detach();
    } else {
        revoke(lease).await;
    }
    let HeldLock { name, client, token } = held;
    let lease = flags.ttl.map(|ttl| (id, ttl));
    print(
        globals.output,
        || {
            let until = match lease {
                Some((lease, ttl)) => format!("for {}, or longer if lease {lease} is renewed", duration(ttl)),
                None => "until lock_release".to_owned(),
            };
            format!("{client} holds {name} {until}; fencing token {}", token.0)
        },
        || {
            json!({
                "name": name, "client": client, "token": token.0,
                "lease": lease.map(|(lease, _)| lease.0), "ttl_ms": lease.map(|(_, ttl)| ttl.as_millis() as u64),
            })
        },
        || vec![token.0.to_string()],
    )
}

/// Acquires a lock. Fails with [`Exit::NotFound`] if another client keeps it, or if the user stops waiting.
pub(crate) async fn acquire(
    coordination: &Coordination,
    name: &str,
    lease: &Lease,
    request: LockRequest,
) -> Result<HeldLock, Failure> {
    wait_for_lock(name, coordination.lock(name, lease, request)).await
}

/// Waits for `answer`, and fails like [`acquire`].
pub(crate) async fn wait_for_lock<T>(
    name: &str,
    answer: impl Future<Output = Result<T, client::Error>>,
) -> Result<T, Failure> {
    let answer = tokio::select! {
        answer = answer => answer,
        // The caller revokes the lease, which removes the client from the queue.
        _ = daemon::shutdown::requested(false) => {
            return Err(Failure::new(Exit::NotFound, format!("stopped while waiting for {name}; it was not acquired")));
        }
    };
    answer.map_err(|error| match error {
        client::Error::Held { holder } => {
            Failure::new(Exit::NotFound, format!("not acquired: {name} is held by {holder}; wait longer, or try again"))
        }
        other => to_failure(other),
    })
}

async fn revoke(lease: Lease) {
    let ttl = duration(lease.ttl());
    if let Err(error) = lease.revoke().await {
        output::note(&format!("could not revoke the lease, so it ends after {ttl}: {error}"));
    }
}

pub(crate) async fn lock_release(globals: &GlobalFlags, flags: LockReleaseFlags) -> Result<Exit, Failure> {
    let coordination = globals.coordination(&flags.cluster)?;
    let (name, client) = (flags.name, flags.client);
    let not_held = || Failure::new(Exit::NotFound, format!("not found: {name} is not held"));
    let lock = coordination.lock_status(&name).await.map_err(to_failure)?.ok_or_else(not_held)?;
    // The token prevents that a delayed request releases a later grant of the lock.
    let released = coordination.release(&name, &client, lock.token).await.map_err(|error| match error {
        client::Error::Held { holder } => {
            Failure::new(Exit::Denied, format!("denied: {name} is held by {holder}, not by {client}"))
        }
        other => to_failure(other),
    })?;
    if !released {
        return Err(not_held());
    }
    print(
        globals.output,
        || format!("released {name}"),
        || json!({ "name": name, "client": client, "released": true, "token": lock.token.0 }),
        || vec![lock.token.0.to_string()],
    )
}

pub(crate) async fn locks(globals: &GlobalFlags, flags: &ClusterFlags) -> Result<Exit, Failure> {
    let locks = globals.coordination(flags)?.locks().await.map_err(to_failure)?;
    print(
        globals.output,
        || locks_text(&locks),
        || locks.iter().map(lock_json).collect(),
        || locks.iter().map(|lock| lock.name.clone()).collect(),
    )
}

pub(crate) async fn observe(globals: &GlobalFlags, flags: &ObserveFlags) -> Result<Exit, Failure> {
    let coordination = globals.coordination(&flags.cluster)?;
    let mut observer = coordination.observe(&flags.name).await.map_err(to_failure)?;
    if flags.once {
        let first = tokio::time::timeout(globals.timeout, observer.next()).await;
        let holder = first.map_err(|_| Failure::unavailable("the viewleaders did not answer in time"))?;
        let holder = holder.map_err(to_failure)?;
        print_holder(globals.output, &flags.name, holder.as_ref())?;
        return Ok(if holder.is_some() { Exit::Done } else { Exit::NotFound });
    }
    loop {
        tokio::select! {
            holder = observer.next() => {
                let holder = holder.map_err(to_failure)?;
                print_holder(globals.output, &flags.name, holder.as_ref())?;
            }
            _ = daemon::shutdown::requested(false) => return Ok(Exit::Done),
        }
    }
}

/// Prints one line, also as JSON, so that a program can read line by line.
fn print_holder(format: Format, name: &str, holder: Option<&LockStatus>) -> Result<(), Failure> {
    match (format, holder) {
        (Format::Json, Some(lock)) => output::line(&output::json_line(&lock_json(lock))),
        (Format::Json, None) => output::line(&json!({ "name": name, "client": null }).to_string()),
        (Format::Raw, Some(lock)) => {
            output::write(&lock.value)?;
            output::write(b"\n")
        }
        (Format::Raw, None) => output::write(b"\n"),
        (Format::Table, Some(lock)) => output::text(&holder_text(lock)),
        (Format::Table, None) => output::text(&format!("{name}: not held")),
    }
}

fn holder_text(lock: &LockStatus) -> String {
    let value =
        if lock.value.is_empty() { String::new() } else { format!(", value {}", output::text_bytes(&lock.value)) };
    format!("{}: {}, token {}{value}", lock.name, lock.client, lock.token.0)
}

fn locks_text(locks: &[LockStatus]) -> String {
    let row = |lock: &LockStatus| {
        let lease = lock.lease.map_or("–".to_owned(), |lease| lease.to_string());
        let value = if lock.value.is_empty() { "–".to_owned() } else { output::text_bytes(&lock.value) };
        let waiting = lock.waiting_count.to_string();
        vec![lock.name.clone(), lock.client.clone(), lock.token.0.to_string(), lease, waiting, value]
    };
    let rows: Vec<_> = locks.iter().map(row).collect();
    let count = format!("{} held", counted(locks.len(), "lock"));
    let header = ["lock", "holder", "token", "lease", "waiting", "value"];
    if rows.is_empty() { count } else { format!("{}\n\n{count}", output::table(&header, &rows)) }
}

fn lock_json(lock: &LockStatus) -> Value {
    json!({
        "name": lock.name, "client": lock.client, "token": lock.token.0, "lease": lock.lease.map(|lease| lease.0),
        "value": output::json_bytes(&lock.value), "waiting": lock.waiting, "waiting_count": lock.waiting_count,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{FencingToken, LeaseId};

    #[test]
    fn the_list_shows_holders_and_how_many_wait() {
        let lock = |name: &str, lease: Option<u64>, value: &'static [u8]| LockStatus {
            name: name.to_owned(),
            client: "worker-1".to_owned(),
            token: FencingToken(7),
            lease: lease.map(LeaseId),
            value: value.into(),
            waiting: vec!["worker-2".to_owned()],
            waiting_count: 1,
        };
        assert_eq!(
            locks_text(&[lock("jobs", Some(3), b""), lock("leader", None, b"host:1")]),
            "  lock    holder    token  lease  waiting  value\n  jobs    worker-1      7  l3           1  –\n  \
             leader  worker-1      7  –            1  host:1\n\n2 locks held"
        );
        assert_eq!(holder_text(&lock("leader", None, b"host:1")), "leader: worker-1, token 7, value host:1");
    }
}
