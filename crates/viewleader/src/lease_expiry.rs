//! Ends expired leases while this member leads, and reports the passing time to the group, which tracks the ages of the leases.
//!
//! [`LeaseClock`] has the rules. This module gives it the time, and proposes the expiries that it finds. A member that was
//! suspended may not know yet that another member leads. Its proposals do no harm, because the group checks each expiry again.

use crate::raft::Group;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use types::LeaseId;
use viewcore::coordination::{LeaseClock, Leases, LedTime, Request};
use viewcore::{Command, Done};

/// A lease may end later than its TTL by this much.
const TICK_INTERVAL: Duration = Duration::from_millis(50);
/// The most leases that one log entry ends.
const EXPIRED_MAX: usize = 1024;

/// The lease clock of one leadership. Clones share it.
#[derive(Clone)]
pub(crate) struct LeaseExpiry {
    began: Instant,
    clock: Arc<Mutex<(LeaseClock, LedTime)>>,
}

impl LeaseExpiry {
    /// Starts a task that ends leases until `ended` is cancelled. Everything that was committed before this leadership
    /// must be applied.
    pub(crate) fn begin(group: &Group, ended: CancellationToken) -> LeaseExpiry {
        let clock = LeaseClock::begin(0, group.lock_table().read().leases());
        let expiry = LeaseExpiry { began: Instant::now(), clock: Arc::new(Mutex::new((clock, LedTime::default()))) };
        tokio::spawn(expiry.clone().run(group.clone(), ended));
        expiry
    }

    /// The time until the lease expires if it is not renewed; 0 if it has ended.
    pub(crate) fn remaining_ms(&self, group: &Group, lease: LeaseId) -> u64 {
        self.with_clock(group, |clock, now_ms, _| clock.remaining_ms(now_ms, lease).unwrap_or_default())
    }

    async fn run(self, group: Group, ended: CancellationToken) {
        let mut tick = tokio::time::interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = ended.cancelled() => return,
                _ = tick.tick() => {}
            }
            let requests = self.due(&group);
            if requests.is_empty() {
                continue;
            }
            let proposal = group.propose(Command::Coordinate(requests));
            let outcome = tokio::select! {
                () = ended.cancelled() => return,
                outcome = proposal => outcome,
            };
            match outcome {
                Ok(Ok(Done::Coordinated(outcomes))) => tracing::debug!(?outcomes, "the leases are up to date"),
                Ok(other) => tracing::debug!(?other, "could not end expired leases; trying again"),
                Err(error) => tracing::debug!(%error, "could not end expired leases; trying again"),
            }
        }
    }

    /// The expired leases, and the report of the time that has passed.
    fn due(&self, group: &Group) -> Vec<Request> {
        self.with_clock(group, |clock, now_ms, leases| {
            let expired = clock.expired(now_ms, leases, EXPIRED_MAX);
            let expire = (!expired.is_empty()).then_some(Request::Expire(expired));
            expire.into_iter().chain(clock.report(now_ms, leases).map(Request::from)).collect()
        })
    }

    /// Brings the clock up to date, and calls `then` with the clock, its time and the leases.
    fn with_clock<T>(&self, group: &Group, then: impl FnOnce(&mut LeaseClock, u64, &Leases) -> T) -> T {
        let table = group.lock_table().read();
        let (clock, time) = &mut *self.clock.lock();
        // The time must be read after the leases. Otherwise the TTL of a new renewal would start too early.
        let now_ms = time.advance(self.began.elapsed().as_millis() as u64);
        clock.observe(now_ms, table.leases());
        then(clock, now_ms, table.leases())
    }
}
