//! The clock by which a holder counts its lease.
//!
//! P88 (sleep counts): [`Instant`] and all timers stand still while the machine sleeps, but the viewleaders count on. The wall clock
//! is no way out, because it may jump. So this clock is [`Instant`] plus the time that the machine has slept.

use rustix::time::{ClockId, clock_gettime};
use std::ops::Add;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// A wait ends at most this long after the machine has woken.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(250);

/// The greatest result of [`slept`] so far.
static SLEPT_MS: AtomicU64 = AtomicU64::new(0);

/// A time on a clock that never jumps, and goes on while the machine sleeps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BootInstant(Instant);

impl BootInstant {
    /// The present time.
    pub fn now() -> BootInstant {
        BootInstant(Instant::now() + slept())
    }

    /// The same time on the clock of timers. The result holds until the machine sleeps again.
    pub fn instant(self) -> Instant {
        self.0.checked_sub(slept()).unwrap_or_else(Instant::now)
    }

    /// An earlier time, or `None` if the clock has none so early.
    pub fn checked_sub(self, time: Duration) -> Option<BootInstant> {
        self.0.checked_sub(time).map(BootInstant)
    }

    /// Resolves at this time, or soon after the machine wakes if it has slept through it.
    pub async fn reached(self) {
        while BootInstant::now() < self {
            tokio::time::sleep_until(self.instant().min(Instant::now() + LOOK_EVERY)).await;
        }
    }
}

impl Add<Duration> for BootInstant {
    type Output = BootInstant;

    fn add(self, time: Duration) -> BootInstant {
        BootInstant(self.0 + time)
    }
}

/// How long the machine has slept since the first call.
pub(super) fn slept() -> Duration {
    // The steady clock is read first at the beginning and last at the end. So a delay between two readings never counts as sleep.
    static ORIGIN: LazyLock<(std::time::Instant, Duration)> =
        LazyLock::new(|| (std::time::Instant::now(), since_boot()));
    let (steady_origin, boot_origin) = *ORIGIN;
    let passed = since_boot().saturating_sub(boot_origin);
    let slept_ms = passed.saturating_sub(steady_origin.elapsed()).as_millis() as u64;
    Duration::from_millis(SLEPT_MS.fetch_max(slept_ms, Relaxed).max(slept_ms))
}

fn since_boot() -> Duration {
    #[cfg(target_os = "linux")]
    const CLOCK: ClockId = ClockId::Boottime;
    // On macOS, this clock counts sleep.
    #[cfg(not(target_os = "linux"))]
    const CLOCK: ClockId = ClockId::Monotonic;
    clock_gettime(CLOCK).try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordination::renewals::{LeaseState, Renewals};
    use crate::{Coordination, Lease};
    use tokio::sync::watch;
    use types::LeaseId;

    const TTL: Duration = Duration::from_secs(600);

    /// It concerns the whole process, so only one test may call it.
    fn let_the_machine_sleep(time: Duration) {
        SLEPT_MS.fetch_add(time.as_millis() as u64, Relaxed);
    }

    /// Guards against a laptop that wakes, and believes in a lock that another process has had for hours.
    #[tokio::test(start_paused = true)]
    async fn a_lease_runs_out_while_the_machine_sleeps() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let coordination = Coordination::new(&[silent.local_addr().unwrap().to_string()], TTL).unwrap();
        let lease = Lease::keep(&coordination, LeaseId(1), TTL, BootInstant::now());
        let mut renewals = Renewals::default();
        renewals.begin(1, LeaseId(1), TTL, watch::Sender::new(LeaseState::RenewedAt(BootInstant::now())));
        let until = lease.valid_until();
        let (mut lost, mut changed) = (Box::pin(lease.lost()), Box::pin(lease.changed(until)));
        assert!(futures::poll!(&mut lost).is_pending() && futures::poll!(&mut changed).is_pending());

        let_the_machine_sleep(TTL / 2);
        assert!(lease.is_held());
        assert_eq!(lease.valid_until().map(|until| until + TTL / 2), until);
        tokio::time::timeout(2 * LOOK_EVERY, changed).await.expect("the guard of a job hears nothing");
        renewals.note_sleep();
        let renewal = renewals.due(Instant::now());
        assert_eq!(renewal.leases, [1], "a short sleep makes the renewal due");

        let_the_machine_sleep(TTL / 2);
        assert!(!lease.is_held());
        tokio::time::timeout(2 * LOOK_EVERY, lost).await.expect("the holder still waits");
        renewals.confirmed(&renewal, &[]);
        assert!(renewals.next_due() < Some(Instant::now()), "a renewal counts from before the sleep");
        assert!(Lease::keep(&coordination, LeaseId(2), TTL, BootInstant::now()).is_held());
    }
}
