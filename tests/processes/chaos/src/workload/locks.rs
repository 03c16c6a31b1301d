//! Clients hold locks and write keys with the fencing tokens of these locks. A write with an older token must never
//! follow one with a newer token.
//!
//! Some clients pause until their lease has expired and then keep writing, which the fencing tokens must prevent. The
//! other clients check their lease before each write. While it is valid, no other client may be granted the lock.

use super::contract::{never_read_back, read_all};
use super::request_outcome::RequestOutcome;
use super::timed_request::{TimedRequest, in_line, timed};
use super::{Workload, WorkloadClient};
use crate::error::Error;
use crate::waits::Needs;
use bytes::Bytes;
use check::locks::{Action, Operation};
use check::report::WorkloadResult;
use client::{Client, HeldLock, Lease, LockRequest, PutOutcome};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use types::limits::LEASE_TTL_MIN;
use types::{Condition, Fence};

pub(super) const LOCKS: usize = 3;
/// Keys per lock. Versions order the writes of one key, so each key is checked separately.
pub(super) const KEYS: usize = 2;
/// How long to queue for a lock.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The maximum number of writes while holding a lock.
const WRITES_MAX: usize = 12;
/// Percentage of lock holders that pause for too long. Only every second client does, so that some load always remains.
const SLEEPERS_PERCENT: u64 = 50;
/// Longer than the lease's TTL.
const SLEEP: (Duration, Duration) = (Duration::from_millis(1_100), Duration::from_millis(2_500));

pub(super) struct LocksWorkload {
    prefix: String,
    history: Mutex<Vec<LockRecord>>,
    was_read_back: AtomicBool,
}

/// An operation on a lock. `operation.lock` is the name of the lock.
#[derive(Clone, Debug)]
struct LockRecord {
    operation: Operation,
    /// For a write, the key and, if it succeeded, the version.
    write: Option<(Bytes, Option<u64>)>,
}

pub(super) fn make(prefix: &str) -> Arc<dyn Workload> {
    Arc::new(LocksWorkload::new(prefix))
}

impl Workload for LocksWorkload {
    fn client(self: Arc<Self>, mut worker: WorkloadClient) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            for turn in 0u64.. {
                if !worker.next().await {
                    break;
                }
                // A repeated name would count as the same holder.
                let holder = format!("{}-{turn}", worker.number);
                self.hold(&mut worker, &holder).await;
            }
        })
    }

    fn read_back<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            for lock in (0..LOCKS).map(|lock| self.lock(lock)) {
                let keys: Vec<String> = (0..KEYS).map(|key| guarded(&lock, key)).collect();
                let found = read_all(client, keys.clone()).await?;
                for (key, found) in keys.into_iter().zip(found) {
                    if let Some(found) = found {
                        self.found(&lock, key.into(), &found);
                    }
                }
            }
            self.was_read_back.store(true, Ordering::Relaxed);
            Ok(())
        })
    }

    fn verdict(&self, name: &str) -> WorkloadResult {
        let history = self.history.lock();
        if !self.was_read_back.load(Ordering::Relaxed) {
            return never_read_back(name, history.len());
        }
        let mut anomalies = check::locks::check(&as_heard(&history));
        anomalies.extend(check::locks::check(&as_ordered(&history)));
        let asked = history.iter().filter(|entry| !matches!(entry.operation.action, Action::Hold(_))).count();
        WorkloadResult::judged(name, asked as u64, &anomalies)
    }

    fn effects(&self) -> usize {
        let history = self.history.lock();
        history.iter().filter(|entry| matches!(entry.write, Some((_, Some(_))))).count()
    }
}

impl LocksWorkload {
    pub(super) fn new(prefix: &str) -> LocksWorkload {
        LocksWorkload { prefix: prefix.to_owned(), history: Mutex::default(), was_read_back: AtomicBool::new(false) }
    }

    pub(super) fn lock(&self, which: usize) -> String {
        format!("{}lock-{which}", self.prefix)
    }

    /// Acquires a lock, writes with its token and releases it. Some clients pause for too long in between.
    async fn hold(&self, worker: &mut WorkloadClient, holder: &str) {
        let lock = self.lock(worker.random.below(LOCKS));
        let granted = timed(worker, Needs::viewleaders(), worker.coordination.grant(LEASE_TTL_MIN)).await;
        let RequestOutcome::Done(lease) = granted.outcome else { return };
        let claimed =
            LockRequest { client: holder.to_owned(), ends_with_lease: true, value: Bytes::new(), wait: Some(WAIT_MAX) };
        let claimed = in_line(worker, worker.coordination.lock(&lock, &lease, claimed)).await;
        let token = match &claimed.outcome {
            RequestOutcome::Done(guard) => Some(guard.token.0),
            RequestOutcome::NotDone | RequestOutcome::Unknown => None,
        };
        self.record(worker, &lock, &claimed, Action::Acquire(token), claimed.outcome.checked(), None);
        let lease = match claimed.outcome {
            RequestOutcome::Done(guard) => Box::pin(self.write_and_release(worker, &guard, lease)).await,
            RequestOutcome::NotDone | RequestOutcome::Unknown => Some(lease),
        };
        if let Some(lease) = lease {
            timed(worker, Needs::viewleaders(), lease.revoke()).await;
        }
    }

    /// Returns the lease, unless the client paused until it had expired.
    async fn write_and_release(&self, worker: &mut WorkloadClient, guard: &HeldLock, lease: Lease) -> Option<Lease> {
        let mut lease = Some(lease);
        let writes = 1 + worker.random.below(WRITES_MAX);
        let oversleeps = worker.number % 2 == 1 && worker.random.percent(SLEEPERS_PERCENT);
        let sleeps_before = oversleeps.then_some(writes / 2);
        for turn in 0..writes {
            if sleeps_before == Some(turn)
                && let Some(mut lease) = lease.take()
            {
                // Like a stopped process: the lease is neither renewed nor revoked.
                lease.detach();
                drop(lease);
                tokio::time::sleep(worker.random.between(SLEEP.0, SLEEP.1)).await;
            }
            if let Some(lease) = &lease {
                self.look(worker, guard, lease);
            }
            let key = worker.random.below(KEYS);
            if !Box::pin(self.write(worker, guard, key)).await || !worker.next().await {
                break;
            }
        }
        if let Some(lease) = &lease {
            self.look(worker, guard, lease);
        }
        let released =
            timed(worker, Needs::viewleaders(), worker.coordination.release(&guard.name, &guard.client, guard.token))
                .await;
        let action = Action::Release(guard.token.0);
        self.record(worker, &guard.name, &released, action, released.outcome.checked(), None);
        lease
    }

    /// Records that the lease is valid now, if it is.
    fn look(&self, worker: &WorkloadClient, guard: &HeldLock, lease: &Lease) {
        // The time is taken first, because a lease that is valid afterwards was also valid then.
        let now = worker.load.now_us();
        if lease.is_held() {
            let looked = TimedRequest { called_us: now, answered_us: now, outcome: RequestOutcome::Done(()) };
            self.record(worker, &guard.name, &looked, Action::Hold(guard.token.0), check::Outcome::Done, None);
        }
    }

    /// Returns false once the grant has ended.
    async fn write(&self, worker: &WorkloadClient, guard: &HeldLock, key: usize) -> bool {
        let key = guarded(&guard.name, key);
        let token = guard.token;
        let fence = Fence::new(guard.name.clone(), token);
        let put = Box::pin(worker.client.put_fenced(key.clone(), token.0.to_string(), Condition::None, Some(fence)));
        let needs = Needs { viewleaders: true, ..worker.needs(&[&key]) };
        let written = timed(worker, needs, async {
            match put.await {
                Ok(PutOutcome::Done(written)) => Ok(Some(written.version.0)),
                // The write had no condition, so a failed condition means that nothing was written. The final check
                // would reveal the opposite.
                Ok(PutOutcome::ConditionFailed(_)) | Err(client::Error::Fenced { .. }) => Ok(None),
                Err(error) => Err(error),
            }
        })
        .await;
        let (outcome, version) = match written.outcome {
            RequestOutcome::Done(Some(version)) => (check::Outcome::Done, Some(version)),
            RequestOutcome::Done(None) | RequestOutcome::NotDone => (check::Outcome::NotDone, None),
            RequestOutcome::Unknown => (check::Outcome::Unknown, None),
        };
        let write = Some((key.into(), version));
        self.record(worker, &guard.name, &written, Action::Write(token.0), outcome, write);
        !matches!(written.outcome, RequestOutcome::Done(None))
    }

    pub(super) fn record<T>(
        &self,
        worker: &WorkloadClient,
        lock: &str,
        timed: &TimedRequest<T>,
        action: Action,
        outcome: check::Outcome,
        write: Option<(Bytes, Option<u64>)>,
    ) {
        let (client, lock) = (worker.number, lock.to_owned().into());
        let (called_at, answered_at) = (timed.called_us, timed.answered_at());
        let operation = Operation { client, lock, called_at, answered_at, action, outcome };
        self.history.lock().push(LockRecord { operation, write });
    }

    /// Records the final value of a key as the last write with its token.
    fn found(&self, lock: &str, key: Bytes, found: &client::Found) {
        let mut history = self.history.lock();
        // Any other value counts as token 0, which is never granted.
        let token = std::str::from_utf8(&found.value).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
        let of_token = history.iter().find(|entry| entry.operation.action == Action::Acquire(Some(token)));
        let client = of_token.map_or(u64::MAX, |entry| entry.operation.client);
        let latest = |entry: &LockRecord| entry.operation.answered_at.unwrap_or(entry.operation.called_at);
        let called_at = history.iter().map(latest).max().unwrap_or(0) + 1;
        let operation = Operation {
            client,
            lock: lock.to_owned().into(),
            called_at,
            answered_at: Some(called_at + 1),
            action: Action::Write(token),
            outcome: check::Outcome::Done,
        };
        history.push(LockRecord { operation, write: Some((key, Some(found.version.0))) });
    }
}

/// The name of one of the keys that a lock protects.
pub(super) fn guarded(lock: &str, key: usize) -> String {
    format!("{lock}-key-{key}")
}

/// For each key, the writes in the order that the clients observed, with all grants of the lock.
fn as_heard(history: &[LockRecord]) -> Vec<Operation> {
    let mut heard = Vec::new();
    for LockRecord { operation, write } in history {
        match write {
            Some((key, _)) => heard.push(Operation { lock: key.clone(), ..operation.clone() }),
            None => {
                let lock = String::from_utf8_lossy(&operation.lock);
                let keys = (0..KEYS).map(|key| Bytes::from(guarded(&lock, key)));
                heard.extend(keys.map(|lock| Operation { lock, ..operation.clone() }));
            }
        }
    }
    heard
}

/// For each key, the successful writes in the order of their versions. This also orders overlapping writes.
fn as_ordered(history: &[LockRecord]) -> Vec<Operation> {
    let ordered = |entry: &LockRecord| {
        let (key, version) = entry.write.clone()?;
        let called_at = 2 * version?;
        Some(Operation { lock: key, called_at, answered_at: Some(called_at + 1), ..entry.operation.clone() })
    };
    history.iter().filter_map(ordered).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use check::report::Verdict;
    use types::Seq;

    fn locks() -> LocksWorkload {
        LocksWorkload { prefix: String::new(), history: Mutex::default(), was_read_back: AtomicBool::new(true) }
    }

    fn entry(client: u64, called_at: u64, answered_at: u64, action: Action, version: Option<u64>) -> LockRecord {
        let (lock, answered_at, outcome) = (Bytes::from("lock-0"), Some(answered_at), check::Outcome::Done);
        let key = || (Bytes::from(guarded("lock-0", 0)), version);
        let write = matches!(action, Action::Write(_)).then(key);
        LockRecord { operation: Operation { client, lock, called_at, answered_at, action, outcome }, write }
    }

    /// The last write of the first holder overlaps with that of the second holder.
    fn overlapping(last_version: u64) -> Vec<LockRecord> {
        vec![
            entry(1, 0, 1, Action::Acquire(Some(4)), None),
            entry(1, 2, 3, Action::Write(4), Some(10)),
            entry(2, 4, 5, Action::Acquire(Some(5)), None),
            entry(2, 6, 20, Action::Write(5), Some(12)),
            entry(1, 7, 19, Action::Write(4), Some(last_version)),
        ]
    }

    /// Guards against missing a write with an old token because it overlapped with a newer one.
    #[test]
    fn overlapping_writes_are_judged_by_their_versions() {
        let locks = locks();
        *locks.history.lock() = overlapping(11);
        assert_eq!(locks.verdict("locks").verdict, Verdict::Held);
        *locks.history.lock() = overlapping(13);
        assert_eq!(locks.verdict("locks").verdict, Verdict::Violated);
    }

    /// Guards against missing a write with an old token that had no answer but determined the final value.
    #[test]
    fn the_final_value_must_come_from_the_newest_holder() {
        let found = |token: &'static str, version| client::Found { value: token.into(), version: Seq(version) };
        for (token, version, verdict) in [("5", 12, Verdict::Held), ("4", 13, Verdict::Violated)] {
            let locks = locks();
            *locks.history.lock() = overlapping(11);
            locks.found("lock-0", guarded("lock-0", 0).into(), &found(token, version));
            assert_eq!(locks.verdict("locks").verdict, verdict, "{token}");
        }
        let unread = LocksWorkload { was_read_back: AtomicBool::new(false), ..locks() };
        assert_eq!(unread.verdict("locks").verdict, Verdict::Undecided);
    }
}
