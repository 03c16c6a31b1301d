//! Slows a namespace down: to the rates that the operator has set, and to its fair share of the front.

use crate::refusal::Refusal;
use crate::storage::Settings;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

/// What a namespace may use at once after a pause.
const BURST: Duration = Duration::from_secs(1);
/// A call that would have to wait longer is refused.
const DELAY_MAX: Duration = Duration::from_secs(3);
/// So a burst is soon forgotten.
const DEBT_MAX: Duration = Duration::from_secs(10);
/// While several namespaces are busy, each has this many reads and as many writes under way. So it gets the same share whatever the
/// number of its clients, and the queues that a quiet one meets stay short.
const SHARED_CALLS_MAX: usize = 64;
/// Calls that take longer wait for the store or for a long write, and take no processor meanwhile.
const PERMIT_WAIT_MAX: Duration = Duration::from_secs(1);
/// A namespace is alone if no other has had a call for this long.
const ALONE_AFTER_MS: u64 = 2_000;

/// Whether a front's calls come from several namespaces.
#[derive(Debug)]
pub(crate) struct Company {
    began: Instant,
    last_namespace: AtomicU64,
    shared_until_ms: AtomicU64,
}

impl Company {
    pub(crate) fn new() -> Company {
        Company { began: Instant::now(), last_namespace: AtomicU64::new(0), shared_until_ms: AtomicU64::new(0) }
    }

    fn is_shared(&self, namespace: u64) -> bool {
        let now_ms = self.began.elapsed().as_millis() as u64;
        if ![0, namespace].contains(&self.last_namespace.swap(namespace, Relaxed)) {
            self.shared_until_ms.store(now_ms + ALONE_AFTER_MS, Relaxed);
        }
        now_ms < self.shared_until_ms.load(Relaxed)
    }
}

/// What happens to a use beyond the rates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Excess {
    /// It is refused rather than delayed for long.
    Refused,
    /// Later uses wait for it.
    Owed,
    /// It can't wait, so there may be any amount of it. It delays other calls a little, but never has them refused.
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
        if std::mem::replace(&mut self.per_second, per_second) != per_second {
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
    company: Arc<Company>,
    /// Tells it from the others.
    id: u64,
    /// For reads and for writes.
    under_way: [Semaphore; 2],
}

impl Throttle {
    pub(crate) fn new(company: Arc<Company>, id: u64) -> Throttle {
        let accounts = Mutex::new([Account { per_second: 0, paid_at: Instant::now() }; 2]);
        Throttle { accounts, company, id, under_way: [(); 2].map(|()| Semaphore::new(SHARED_CALLS_MAX)) }
    }

    /// Charges requests and bytes, and returns how long they must wait.
    pub(crate) fn charge(
        &self,
        settings: &Settings,
        [requests, bytes]: [usize; 2],
        excess: Excess,
    ) -> Result<Duration, Refusal> {
        if settings.requests_per_second == 0 && settings.bytes_per_second == 0 {
            return Ok(Duration::ZERO);
        }
        let ([of_requests, of_bytes], now) =
            (&mut *self.accounts.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        let for_requests = Some(of_requests.delay(settings.requests_per_second, now)).filter(|_| requests > 0);
        let delay = of_bytes.delay(settings.bytes_per_second, now).max(for_requests.unwrap_or_default());
        if excess == Excess::Refused && delay > DELAY_MAX {
            return Err(Refusal::TooManyRequests);
        }
        let debt_max = if excess == Excess::Forgiven { 2 * BURST } else { DEBT_MAX };
        of_requests.charge(requests, now, debt_max);
        of_bytes.charge(bytes, now, debt_max);
        Ok(delay)
    }

    /// Keep the permit while the call is under way.
    pub(crate) async fn share(&self, writes: bool) -> Option<SemaphorePermit<'_>> {
        if !self.company.is_shared(self.id) {
            return None;
        }
        timeout(PERMIT_WAIT_MAX, self.under_way[usize::from(writes)].acquire()).await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a flood that gets more than its rate, and against refused calls that count.
    #[tokio::test(start_paused = true)]
    async fn calls_beyond_the_rate_wait_and_are_then_refused() {
        let throttle = Throttle::new(Arc::new(Company::new()), 1);
        let settings = Settings { requests_per_second: 10, ..Settings::default() };
        let flood = |settings| {
            (0..1000).filter_map(|_| throttle.charge(settings, [1, 9], Excess::Refused).ok()).collect::<Vec<_>>()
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
        let throttle = Throttle::new(Arc::new(Company::new()), 1);
        let settings = Settings { requests_per_second: 10, bytes_per_second: 1000, ..Settings::default() };
        let call = || throttle.charge(&settings, [1, 9], Excess::Refused);
        (0..10_000).for_each(|_| drop(throttle.charge(&settings, [1, 9], Excess::Forgiven)));
        assert_eq!(call(), Ok(BURST));
        drop(throttle.charge(&settings, [0, 1 << 30], Excess::Owed));
        assert_eq!(call(), Err(Refusal::TooManyRequests));
        tokio::time::advance(DEBT_MAX).await;
        assert_eq!(call(), Ok(Duration::ZERO));
    }

    /// Guards against a namespace that is slowed down although it is alone, and against one that isn't although it has company.
    #[tokio::test(start_paused = true)]
    async fn a_busy_namespace_waits_only_beside_others() {
        let company = Arc::new(Company::new());
        let [busy, quiet] = [1, 2].map(|id| Throttle::new(company.clone(), id));
        let flood = async || {
            let (began, mut permits) = (Instant::now(), Vec::new());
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
