//! Slows a namespace down: to the rates that the operator has set, and to its fair share of the front.

use crate::refusal::Refusal;
use crate::storage::Settings;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

/// What a namespace may use at once after a pause.
const BURST: Duration = Duration::from_secs(1);
/// A call that would have to wait longer is refused.
const DELAY_MAX: Duration = Duration::from_secs(3);
/// Debt is capped, so that a burst doesn't block a namespace for long.
const DEBT_MAX: Duration = Duration::from_secs(10);
/// While several namespaces are busy, each has at most this many reads and as many writes in flight. So each gets the
/// same share however many clients it has, and a quiet namespace meets short queues.
const SHARED_CALLS_MAX: usize = 64;
/// After this long, a call goes on without a permit. The calls in flight are then waiting for the store or for a long
/// write, and use no CPU.
const PERMIT_WAIT_MAX: Duration = Duration::from_secs(1);
/// A namespace is alone if no other has had a call for this long.
const ALONE_AFTER_MS: u64 = 2_000;

/// Whether a front's calls come from several namespaces.
#[derive(Debug)]
pub(crate) struct Contention {
    began: Instant,
    last_namespace: AtomicU64,
    shared_until_ms: AtomicU64,
}

impl Contention {
    pub(crate) fn new() -> Contention {
        Contention { began: Instant::now(), last_namespace: AtomicU64::new(0), shared_until_ms: AtomicU64::new(0) }
    }

    fn is_shared(&self, namespace: u64) -> bool {
        let now_ms = self.began.elapsed().as_millis() as u64;
        let previous = self.last_namespace.swap(namespace, Relaxed);
        if previous != 0 && previous != namespace {
            self.shared_until_ms.store(now_ms + ALONE_AFTER_MS, Relaxed);
        }
        now_ms < self.shared_until_ms.load(Relaxed)
    }
}

/// What happens to a use beyond the rates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Excess {
    /// The call is delayed, or refused if the delay would be long.
    Refused,
    /// It is never refused, and later calls wait until it is paid for.
    Owed,
    /// For renewals, which can't wait and so have no limit. They delay other calls a little, but never get them refused.
    Forgiven,
}

/// One rate, and when all that was used of it is paid for.
#[derive(Clone, Copy, Debug)]
struct Account {
    per_second: u64,
    paid_at: Instant,
}

impl Account {
    /// A new rate cancels the debts.
    fn delay(&mut self, per_second: u64, now: Instant) -> Duration {
        if self.per_second != per_second {
            self.per_second = per_second;
            self.paid_at = now;
        }
        self.paid_at.saturating_duration_since(now + BURST)
    }

    fn charge(&mut self, amount: usize, now: Instant, debt_max: Duration) {
        if self.per_second > 0 {
            let paid_at = self.paid_at.max(now) + Duration::from_secs_f64(amount as f64 / self.per_second as f64);
            self.paid_at = paid_at.min(now + debt_max).max(self.paid_at);
        }
    }
}

#[derive(Debug)]
pub(crate) struct Throttle {
    /// For requests and for bytes.
    accounts: Mutex<[Account; 2]>,
    contention: Arc<Contention>,
    /// Tells this namespace from the others.
    id: u64,
    reads_in_flight: Semaphore,
    writes_in_flight: Semaphore,
}

impl Throttle {
    pub(crate) fn new(contention: Arc<Contention>, id: u64) -> Throttle {
        let accounts = Mutex::new([Account { per_second: 0, paid_at: Instant::now() }; 2]);
        Throttle {
            accounts,
            contention,
            id,
            reads_in_flight: Semaphore::new(SHARED_CALLS_MAX),
            writes_in_flight: Semaphore::new(SHARED_CALLS_MAX),
        }
    }

    /// Charges requests and bytes, and returns how long they must wait.
    pub(crate) fn charge(
        &self,
        settings: &Settings,
        requests: usize,
        bytes: usize,
        excess: Excess,
    ) -> Result<Duration, Refusal> {
        if settings.requests_per_second == 0 && settings.bytes_per_second == 0 {
            return Ok(Duration::ZERO);
        }
        let mut accounts = self.accounts.lock();
        let [of_requests, of_bytes] = &mut *accounts;
        let now = Instant::now();
        let for_requests = of_requests.delay(settings.requests_per_second, now);
        let for_bytes = of_bytes.delay(settings.bytes_per_second, now);
        let delay = if requests > 0 { for_bytes.max(for_requests) } else { for_bytes };
        if excess == Excess::Refused && delay > DELAY_MAX {
            return Err(Refusal::TooManyRequests);
        }
        let debt_max = if excess == Excess::Forgiven { 2 * BURST } else { DEBT_MAX };
        of_requests.charge(requests, now, debt_max);
        of_bytes.charge(bytes, now, debt_max);
        Ok(delay)
    }

    /// Keep the permit while the call is in flight.
    pub(crate) async fn share(&self, writes: bool) -> Option<SemaphorePermit<'_>> {
        if !self.contention.is_shared(self.id) {
            return None;
        }
        let in_flight = if writes { &self.writes_in_flight } else { &self.reads_in_flight };
        timeout(PERMIT_WAIT_MAX, in_flight.acquire()).await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a flood that gets more than its rate, and against refused calls that count.
    #[tokio::test(start_paused = true)]
    async fn calls_beyond_the_rate_wait_and_are_then_refused() {
        let throttle = Throttle::new(Arc::new(Contention::new()), 1);
        let settings = Settings { requests_per_second: 10, ..Settings::default() };
        let flood = |settings| {
            (0..1000).filter_map(|_| throttle.charge(settings, 1, 9, Excess::Refused).ok()).collect::<Vec<_>>()
        };
        let delays = flood(&settings);
        assert_eq!((delays.len(), delays[10], delays[40]), (41, Duration::ZERO, DELAY_MAX));
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(flood(&settings).len(), 20);
        let by_bytes = Settings { bytes_per_second: 900, ..Settings::default() };
        assert_eq!(flood(&by_bytes).len(), 401);
    }

    /// Guards against renewals or large answers that keep a namespace shut long after they have ended.
    #[tokio::test(start_paused = true)]
    async fn a_burst_is_soon_forgotten() {
        let throttle = Throttle::new(Arc::new(Contention::new()), 1);
        let settings = Settings { requests_per_second: 10, bytes_per_second: 1000, ..Settings::default() };
        let call = || throttle.charge(&settings, 1, 9, Excess::Refused);
        (0..10_000).for_each(|_| drop(throttle.charge(&settings, 1, 9, Excess::Forgiven)));
        assert_eq!(call(), Ok(BURST));
        drop(throttle.charge(&settings, 0, 1 << 30, Excess::Owed));
        assert_eq!(call(), Err(Refusal::TooManyRequests));
        tokio::time::advance(DEBT_MAX).await;
        assert_eq!(call(), Ok(Duration::ZERO));
    }

    /// Guards against slowing down a namespace that is alone, and against not slowing down one that has busy neighbours.
    #[tokio::test(start_paused = true)]
    async fn a_busy_namespace_waits_only_beside_others() {
        let contention = Arc::new(Contention::new());
        let [busy, quiet] = [1, 2].map(|id| Throttle::new(contention.clone(), id));
        let flood = async || {
            let began = Instant::now();
            let mut permits = Vec::new();
            for _ in 0..=SHARED_CALLS_MAX {
                permits.push(busy.share(true).await);
            }
            began.elapsed()
        };
        assert_eq!(flood().await, Duration::ZERO);
        assert!(quiet.share(true).await.is_some());
        assert_eq!(flood().await, PERMIT_WAIT_MAX);
    }
}
