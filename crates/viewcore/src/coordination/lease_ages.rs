//! How long ago each lease was renewed, according to the leaders' reports in the log. A new leader continues from these ages.
//!
//! A leader reports how long it has led since its last report. A renewal begins to age with the first report that a leader makes after
//! it has seen the renewal. So an age is never too high, contains no time without a leader, and does not depend on any wall clock.
//!
//! Some stored snapshots lack the ages. Members may therefore know different ages, and applying a request must never
//! depend on them. Only the leader's [`LeaseClock`](super::LeaseClock) reads them.

use super::Request;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::LeaseId;

/// No lease has this ID.
pub(crate) const NO_LEASE: LeaseId = LeaseId(0);

/// A leader's report. Unlike other requests it must not be repeated, because its time would count twice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeReport {
    /// How long the leader has led since its last report.
    pub elapsed_ms: u64,
    /// The latest renewal that the leader had seen by then.
    pub last_renewal: u64,
}

/// In the log, a report is the expiry of a lease that does not exist. Stored logs contain this form.
impl From<TimeReport> for Request {
    fn from(report: TimeReport) -> Request {
        Request::Expire(vec![(NO_LEASE, report.elapsed_ms), (NO_LEASE, report.last_renewal)])
    }
}

impl TimeReport {
    /// The report in a [`Request::Expire`], if it is one.
    pub(super) fn read(expired: &[(LeaseId, u64)]) -> Option<TimeReport> {
        let [(NO_LEASE, elapsed_ms), (NO_LEASE, last_renewal)] = *expired else { return None };
        Some(TimeReport { elapsed_ms, last_renewal })
    }
}

/// The ages of renewals. Snapshots of format 1 contain them as JSON, so the names must not change.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LeaseAges {
    /// The sum of all reports.
    reported_ms: u64,
    /// For the last renewal of each lease: the value of `reported_ms` when the renewal began to age. The newest renewals may be missing.
    began_ms: BTreeMap<u64, u64>,
}

impl LeaseAges {
    /// At least this much time with a leader has passed since the renewal.
    pub fn age_ms(&self, renewal: u64) -> u64 {
        self.began_ms.get(&renewal).map_or(0, |began_ms| self.reported_ms.saturating_sub(*began_ms))
    }

    /// `current` has the last renewal of each lease.
    pub(super) fn apply(&mut self, report: TimeReport, current: &BTreeMap<u64, LeaseId>) {
        self.reported_ms = self.reported_ms.saturating_add(report.elapsed_ms);
        let first_new = self.began_ms.last_key_value().map_or(0, |(renewal, _)| renewal.saturating_add(1));
        let new = current.range(first_new..).map(|(renewal, _)| *renewal);
        let seen = new.take_while(|renewal| *renewal <= report.last_renewal);
        self.began_ms.extend(seen.map(|renewal| (renewal, self.reported_ms)));
    }

    /// The lease of this renewal has ended, or was renewed again.
    pub(super) fn forget(&mut self, renewal: u64) {
        self.began_ms.remove(&renewal);
    }

    /// Forgets all renewals but those in `current`.
    pub(super) fn retain(&mut self, current: &BTreeMap<u64, LeaseId>) {
        self.began_ms.retain(|renewal, _| current.contains_key(renewal));
    }
}
