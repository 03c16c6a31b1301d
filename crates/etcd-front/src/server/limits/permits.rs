//! What the clients of one namespace may take of a front. Each namespace has its own, so a flood stops no neighbour.

use crate::namespace::CALL_TIMEOUT;
use crate::refusal::Refusal;
use crate::storage::Name;
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

/// Calls and streams at a time.
const CALLS_MAX: usize = 16_384;
/// Calls whose sender is not known to be a user.
const ANONYMOUS_MAX: usize = 1024;
/// Reads of a range of keys, and watchers at a large revision. Each takes a thread, and its answer is not counted before it is complete.
const SCANS_MAX: usize = 8;
/// Writes that look at a range of keys. They wait for the writer, and must not hold up reads meanwhile.
const SCANNING_WRITES_MAX: usize = 64;
/// Each takes a thread, and keeps its state in memory.
const SNAPSHOTS_MAX: usize = 2;
/// What a request takes besides its bytes.
const REQUEST_OVERHEAD_BYTES: usize = 512;
/// Small answers never wait. Medium and large ones each have their own room, so that neither can hold up the other.
const SMALL_ANSWER_BYTES: usize = 8 << 10;
const MEDIUM_ANSWER_BYTES: usize = 1 << 20;
/// This much of each kind of memory never comes from the pool, so floods of others can't stop small calls.
const OWN_BYTES: usize = 32 << 10;
/// How often an answer that waits for room looks for clients that have stopped reading.
const PRESS_EVERY: Duration = Duration::from_millis(500);
const LOG_EVERY: Duration = Duration::from_secs(10);

/// A permit of the namespace, and one of the front's [`Pool`] if that is needed.
pub(crate) type Permit = (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>);

/// Permits of one limit, as one that can grow and shrink.
#[derive(Debug, Default)]
pub(crate) struct Room {
    own: Option<OwnedSemaphorePermit>,
    pooled: Option<OwnedSemaphorePermit>,
}

impl Room {
    pub(crate) fn extend(&mut self, permit: Option<Permit>) {
        let Some((own, pooled)) = permit else { return };
        for (held, added) in [(&mut self.own, Some(own)), (&mut self.pooled, pooled)] {
            match (held, added) {
                (Some(held), Some(added)) => held.merge(added),
                (held @ None, added) => *held = added,
                (Some(_), None) => {}
            }
        }
    }

    pub(crate) fn shrink_to(&mut self, count: usize) {
        for held in self.own.iter_mut().chain(&mut self.pooled) {
            drop(held.split(held.num_permits().saturating_sub(count)));
        }
    }
}

/// The memory for the traffic of all namespaces, in bytes.
#[derive(Debug)]
pub(crate) struct Pool {
    requests: Arc<Semaphore>,
    watchers: Arc<Semaphore>,
    medium_answers: Arc<Semaphore>,
    large_answers: Arc<Semaphore>,
}

impl Pool {
    pub(crate) fn new(traffic_bytes: usize) -> Pool {
        let fifths = |count: usize| Arc::new(Semaphore::new(traffic_bytes / 5 * count));
        Pool { requests: fifths(2), watchers: fifths(1), medium_answers: fifths(1), large_answers: fifths(1) }
    }
}

/// Logs that a limit is reached, but not for each client that meets it.
#[derive(Debug)]
pub(crate) struct LimitWarning {
    namespace: Name,
    what: &'static str,
    logged_at: Mutex<Option<Instant>>,
}

impl LimitWarning {
    pub(crate) fn new(namespace: &Name, what: &'static str) -> LimitWarning {
        LimitWarning { namespace: namespace.clone(), what, logged_at: Mutex::new(None) }
    }

    pub(crate) fn raise(&self) {
        let mut logged_at = self.logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            *logged_at = Some(Instant::now());
            tracing::warn!(namespace = %self.namespace, "has reached its limit of {}", self.what);
        }
    }
}

#[derive(Debug)]
struct Limit {
    free: Arc<Semaphore>,
    count: usize,
    pool: Option<Arc<Semaphore>>,
    warning: LimitWarning,
}

impl Limit {
    /// The pool, if the namespace has taken more than [`OWN_BYTES`]. Call it after taking from the namespace's own limit.
    fn pool(&self) -> Option<&Arc<Semaphore>> {
        self.pool.as_ref().filter(|_| self.count - self.free.available_permits() > OWN_BYTES)
    }

    fn take(&self, count: usize) -> Result<Permit, Refusal> {
        let take = |free: &Arc<Semaphore>| free.clone().try_acquire_many_owned(u32::try_from(count).ok()?).ok();
        let own = take(&self.free);
        let permit = match self.pool() {
            Some(pool) => own.zip(take(pool)).map(|(own, pooled)| (own, Some(pooled))),
            None => own.map(|own| (own, None)),
        };
        permit.ok_or(Refusal::TooManyRequests).inspect_err(|_| self.warning.raise())
    }

    async fn wait_for(&self, count: u32) -> Option<Permit> {
        let own = self.free.clone().acquire_many_owned(count).await.ok()?;
        let Some(pool) = self.pool().cloned() else { return Some((own, None)) };
        Some((own, pool.acquire_many_owned(count).await.ok()))
    }
}

#[derive(Debug)]
pub(crate) struct Limits {
    calls: Limit,
    anonymous: Limit,
    scans: Limit,
    snapshots: Limit,
    scanning_writes: Limit,
    request_bytes: Limit,
    watcher_bytes: Limit,
    medium_answer_bytes: Limit,
    large_answer_bytes: Limit,
    /// No answer counts for more, so one client can't take all the room.
    counted_answer_bytes: usize,
    pub(crate) waiting_writes: LimitWarning,
    pub(crate) connections: LimitWarning,
    pub(crate) rates: LimitWarning,
    /// Notified repeatedly while an answer waits for room.
    pub(crate) pressure: Notify,
}

impl Limits {
    /// Requests get two fifths of `traffic_bytes`. Watchers and the two kinds of answers get one each.
    pub(crate) fn new(namespace: &Name, traffic_bytes: usize, pool: &Pool) -> Limits {
        let fifth = traffic_bytes / 5;
        let limit = |count, what| Limit {
            free: Arc::new(Semaphore::new(count)),
            count,
            pool: None,
            warning: LimitWarning::new(namespace, what),
        };
        let pooled = |pool: &Arc<Semaphore>, bytes, what| Limit { pool: Some(pool.clone()), ..limit(bytes, what) };
        Limits {
            calls: limit(CALLS_MAX, "calls and streams"),
            anonymous: limit(ANONYMOUS_MAX, "calls without a known user"),
            scans: limit(SCANS_MAX, "reads of ranges"),
            snapshots: limit(SNAPSHOTS_MAX, "snapshots"),
            scanning_writes: limit(SCANNING_WRITES_MAX, "writes with ranges"),
            request_bytes: pooled(&pool.requests, 2 * fifth, "memory for requests"),
            watcher_bytes: pooled(&pool.watchers, fifth, "memory for watchers"),
            medium_answer_bytes: pooled(&pool.medium_answers, fifth, "memory for unsent answers"),
            large_answer_bytes: pooled(&pool.large_answers, fifth, "memory for large unsent answers"),
            counted_answer_bytes: fifth / 4,
            waiting_writes: LimitWarning::new(namespace, "writes that wait"),
            connections: LimitWarning::new(namespace, "connections; raise --memory, or the limit of open files"),
            rates: LimitWarning::new(namespace, "requests or bytes per second"),
            pressure: Notify::new(),
        }
    }

    pub(crate) fn call(&self) -> Result<Permit, Refusal> {
        self.calls.take(1)
    }

    pub(crate) fn snapshot(&self) -> Result<Permit, Refusal> {
        self.snapshots.take(1)
    }

    pub(crate) fn anonymous(&self) -> Result<Permit, Refusal> {
        self.anonymous.take(1)
    }

    /// An error would end a watcher's stream, so this waits without a timeout.
    pub(crate) async fn wait_for_scan(&self) -> Option<Permit> {
        self.scans.wait_for(1).await
    }

    pub(crate) async fn scan(&self, scans: bool, writes: bool) -> Result<Option<Permit>, Refusal> {
        if !scans {
            return Ok(None);
        }
        let limit = if writes { &self.scanning_writes } else { &self.scans };
        let waited = timeout(CALL_TIMEOUT, limit.wait_for(1)).await;
        match waited {
            Ok(permit) => Ok(permit),
            // One last attempt, which logs the limit if it fails.
            Err(_) => limit.take(1).map(Some),
        }
    }

    pub(crate) fn request(&self, bytes: usize) -> Result<Permit, Refusal> {
        self.request_bytes.take(bytes + REQUEST_OVERHEAD_BYTES)
    }

    pub(crate) fn watchers(&self, bytes: usize) -> Result<Permit, Refusal> {
        self.watcher_bytes.take(bytes)
    }

    /// Waits until other answers have been sent, or their connections closed.
    pub(crate) async fn answer(&self, bytes: usize) -> Option<Permit> {
        let limit = match bytes {
            ..=SMALL_ANSWER_BYTES => return None,
            _ if bytes <= MEDIUM_ANSWER_BYTES => &self.medium_answer_bytes,
            _ => &self.large_answer_bytes,
        };
        let mut room = pin!(limit.wait_for(bytes.min(self.counted_answer_bytes) as u32));
        loop {
            if let Ok(room) = timeout(PRESS_EVERY, &mut room).await {
                return room;
            }
            limit.warning.raise();
            self.pressure.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a stream whose cancelled watchers keep their memory.
    #[test]
    fn a_room_gives_back_what_it_no_longer_needs() {
        let limits = Limits::new(&"a".parse().unwrap(), 5 << 20, &Pool::new(5 << 20));
        let mut room = Room::default();
        (0..64).for_each(|_| room.extend(Some(limits.watchers(16 << 10).unwrap())));
        assert!(limits.watchers(1).is_err());
        room.shrink_to(256 << 10);
        assert!(limits.watchers(768 << 10).is_ok() && limits.watchers((768 << 10) + 1).is_err());
    }

    /// Guards against a few floods that have all requests of a quiet namespace refused.
    #[test]
    fn a_small_request_needs_no_room_in_the_pool() {
        let pool = Pool::new(20 << 20);
        let [flooded, quiet] = ["a", "b"].map(|name| Limits::new(&name.parse().unwrap(), 40 << 20, &pool));
        let _flood: Vec<Permit> = std::iter::from_fn(|| flooded.request(0).ok()).collect();
        assert!(quiet.request(10 << 10).is_ok() && quiet.request(100 << 10).is_err());
    }
}
