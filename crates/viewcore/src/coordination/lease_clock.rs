//! The leader's clock for leases: finds those that were not renewed in time.
//!
//! A lease's TTL counts from the moment when *this leader* saw the renewal applied. That moment is never earlier than the
//! client sent it. For renewals that earlier leaders saw, a new leader subtracts the age that they have reported.
//!
//! The clock ends nothing itself. It names the expired leases with the renewals that it counted from, and the group
//! decides.

use super::{Leases, TimeReport};
use std::collections::{BTreeMap, BTreeSet};
use types::LeaseId;

/// How much later a lease may end for each change of the leader, if commits take less than 100 ms. A renewal waits for one
/// report before it begins to age, and the time after a leader's last report is lost.
pub const MARGIN_MS: u64 = 1000;
/// The time between two reports while there are leases. Each is an entry in the log.
const REPORT_INTERVAL_MS: u64 = 350;
/// The most time that one step of the clock counts. After a longer gap, the leader was suspended or was waiting for a majority.
const STEP_MAX_MS: u64 = 1000;

/// The time of one leadership, without the stretches in which clients could not renew their leases.
#[derive(Clone, Copy, Debug, Default)]
pub struct LedTime {
    elapsed_ms: u64,
    led_ms: u64,
}

impl LedTime {
    /// The time for a [`LeaseClock`], `elapsed_ms` after the leadership began.
    pub fn advance(&mut self, elapsed_ms: u64) -> u64 {
        self.led_ms += elapsed_ms.saturating_sub(self.elapsed_ms).min(STEP_MAX_MS);
        self.elapsed_ms = self.elapsed_ms.max(elapsed_ms);
        self.led_ms
    }
}

/// The lease clock of one leadership. It is not replicated.
#[derive(Clone, Debug, Default)]
pub struct LeaseClock {
    /// The latest renewal that the clock knows.
    last_renewal: u64,
    /// When each lease expires, and the renewal that this was counted from.
    deadlines: BTreeMap<LeaseId, (u64, u64)>,
    by_deadline: BTreeSet<(u64, LeaseId)>,
    began_ms: u64,
    /// The time of the last [`TimeReport`], or `began_ms` before the first report.
    reported_ms: u64,
}

impl LeaseClock {
    /// A clock for a leadership that begins now. Everything that was committed before must be applied in `leases`.
    pub fn begin(now_ms: u64, leases: &Leases) -> LeaseClock {
        let mut clock = LeaseClock { began_ms: now_ms, reported_ms: now_ms, ..LeaseClock::default() };
        clock.observe(now_ms, leases);
        clock
    }

    /// Records all renewals since the last call. Their TTLs count from `now_ms`, less their reported ages.
    pub fn observe(&mut self, now_ms: u64, leases: &Leases) {
        for (id, lease) in leases.renewed_after(self.last_renewal) {
            self.last_renewal = lease.renewal;
            let age_ms = leases.ages().age_ms(lease.renewal);
            let deadline_ms = now_ms.saturating_add(lease.ttl_ms.saturating_sub(age_ms));
            if let Some((before_ms, _)) = self.deadlines.insert(id, (deadline_ms, lease.renewal)) {
                self.by_deadline.remove(&(before_ms, id));
            }
            self.by_deadline.insert((deadline_ms, id));
        }
    }

    /// At most `count_max` expired leases, each with the renewal that its TTL was counted from. The same leases are
    /// returned again until the group has ended or renewed them.
    pub fn expired(&mut self, now_ms: u64, leases: &Leases, count_max: usize) -> Vec<(LeaseId, u64)> {
        let due: Vec<(u64, LeaseId)> = self.by_deadline.range(..=(now_ms, LeaseId(u64::MAX))).copied().collect();
        let mut expired = Vec::new();
        for (deadline_ms, id) in due {
            match self.deadlines.get(&id) {
                Some((_, renewal)) if leases.get(id).is_some() => {
                    expired.push((id, *renewal));
                    if expired.len() == count_max {
                        break;
                    }
                }
                _ => {
                    self.by_deadline.remove(&(deadline_ms, id));
                    self.deadlines.remove(&id);
                }
            }
        }
        expired
    }

    /// The report that is due, to be proposed once. The first reports of a leadership follow each other quickly, so that leases
    /// also age under leaders that change all the time.
    pub fn report(&mut self, now_ms: u64, leases: &Leases) -> Option<TimeReport> {
        let elapsed_ms = now_ms.saturating_sub(self.reported_ms);
        if leases.is_empty() || elapsed_ms < REPORT_INTERVAL_MS.min(self.reported_ms - self.began_ms) {
            return None;
        }
        self.reported_ms += elapsed_ms;
        Some(TimeReport { elapsed_ms, last_renewal: self.last_renewal })
    }

    /// The time until the lease expires if it is not renewed.
    pub fn remaining_ms(&self, now_ms: u64, lease: LeaseId) -> Option<u64> {
        self.deadlines.get(&lease).map(|(deadline_ms, _)| deadline_ms.saturating_sub(now_ms))
    }
}
