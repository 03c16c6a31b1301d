//! The leases that a client renews, and when each is due.

use super::boot_clock::{BootInstant, slept};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use types::LeaseId;

/// How many leases are renewed with one request.
const RENEWALS_MAX: usize = 5_000;

/// What is known about a lease that is renewed here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LeaseState {
    /// A request that was sent at this time created or renewed it.
    RenewedAt(BootInstant),
    Gone,
}

/// When to renew a lease that counts from `sent_at`.
pub(super) fn renewal_due(sent_at: BootInstant, ttl: Duration) -> Instant {
    sent_at.instant() + ttl / 3
}

/// Tells apart the values that renew one lease: a process may adopt a lease that it already has.
pub(super) type Keeper = u64;

struct Renewed {
    lease: LeaseId,
    ttl: Duration,
    due_at: Instant,
    state: watch::Sender<LeaseState>,
}

/// A renewal on its way. Without leases, it only checks that the leader is there.
pub(super) struct Renewal {
    pub(super) sent_at: BootInstant,
    keepers: Vec<Keeper>,
    pub(super) leases: Vec<u64>,
    pub(super) shortest_ttl: Option<Duration>,
}

#[derive(Default)]
pub(super) struct Renewals {
    leases: BTreeMap<Keeper, Renewed>,
    by_time: BTreeSet<(Instant, Keeper)>,
    /// How long the machine had slept when the due times were last computed.
    slept: Duration,
}

impl Renewals {
    /// The lease counts from the time in `state`.
    pub(super) fn begin(&mut self, keeper: Keeper, lease: LeaseId, ttl: Duration, state: watch::Sender<LeaseState>) {
        let LeaseState::RenewedAt(sent_at) = *state.borrow() else { return };
        let due_at = renewal_due(sent_at, ttl);
        self.by_time.insert((due_at, keeper));
        self.leases.insert(keeper, Renewed { lease, ttl, due_at, state });
    }

    pub(super) fn stop(&mut self, keeper: Keeper) {
        self.take(keeper);
    }

    fn take(&mut self, keeper: Keeper) -> Option<Renewed> {
        let renewed = self.leases.remove(&keeper)?;
        self.by_time.remove(&(renewed.due_at, keeper));
        Some(renewed)
    }

    /// Moves the due times forward if the machine has slept since the last call.
    pub(super) fn note_sleep(&mut self) {
        if std::mem::replace(&mut self.slept, slept()) != self.slept {
            self.by_time.clear();
            for (keeper, Renewed { lease, ttl, state, .. }) in std::mem::take(&mut self.leases) {
                self.begin(keeper, lease, ttl, state);
            }
        }
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.by_time.first().map(|(due_at, _)| *due_at)
    }

    /// The leases that have been due for the longest time. They stay due until they are [confirmed](Renewals::confirmed).
    pub(super) fn due(&self, now: Instant) -> Renewal {
        let due = self.by_time.iter().take_while(|(due_at, _)| *due_at <= now).take(RENEWALS_MAX);
        let keepers: Vec<Keeper> = due.map(|(_, keeper)| *keeper).collect();
        let renewed = || keepers.iter().filter_map(|keeper| self.leases.get(keeper));
        let (leases, shortest_ttl) = (renewed().map(|it| it.lease.0).collect(), renewed().map(|it| it.ttl).min());
        Renewal { sent_at: BootInstant::now(), keepers, leases, shortest_ttl }
    }

    pub(super) fn confirmed(&mut self, renewal: &Renewal, gone: &[u64]) {
        let gone = BTreeSet::from_iter(gone);
        for keeper in &renewal.keepers {
            let Some(Renewed { lease, ttl, state, .. }) = self.take(*keeper) else { continue };
            let is_gone = gone.contains(&lease.0);
            state.send_replace(if is_gone { LeaseState::Gone } else { LeaseState::RenewedAt(renewal.sent_at) });
            self.begin(*keeper, lease, ttl, state);
        }
    }
}
