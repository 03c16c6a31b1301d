//! Reports requests that took long, and where their time went: waiting for this node's disk, for a busy shard, or for other
//! nodes.

use crate::messaging::reports::request_counts::Answered;
use std::time::{Duration, Instant};

/// At most one line is logged in this time. It says how many other requests were slow.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// After this time, a shorter sync or burst replaces the longest one.
const LONGEST_KEPT_FOR: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct SlowRequests {
    /// Requests that take longer are slow. 0 reports none.
    limit: Duration,
    sync: Longest,
    burst: Longest,
    reported: Option<Instant>,
    unreported: usize,
}

/// The longest recent sync or burst: when it ended, and how long it took.
#[derive(Debug, Default)]
struct Longest(Option<(Instant, Duration)>);

impl Longest {
    fn note(&mut self, ended: Instant, took: Duration) {
        if self.0.is_none_or(|(before, longest)| took >= longest || ended.duration_since(before) > LONGEST_KEPT_FOR) {
            self.0 = Some((ended, took));
        }
    }

    /// How much of that duration lies after `began`.
    fn since(&self, began: Instant) -> Duration {
        self.0.map_or(Duration::ZERO, |(ended, took)| took.min(ended.saturating_duration_since(began)))
    }
}

impl SlowRequests {
    pub(super) fn new(limit: Duration) -> SlowRequests {
        SlowRequests { limit, sync: Longest::default(), burst: Longest::default(), reported: None, unreported: 0 }
    }

    /// Records how long a submission to the write-ahead log took to reach the disk.
    pub(super) fn synced(&mut self, took: Duration) {
        self.sync.note(Instant::now(), took);
    }

    /// The shard has worked without a pause since `began`.
    pub(super) fn worked_since(&mut self, began: Instant) {
        let now = Instant::now();
        self.burst.note(now, now.duration_since(began));
    }

    /// Logs the slowest of the requests that are about to be answered, if it is slow.
    pub(super) fn report_slowest(&mut self, answered: &[Answered]) {
        if self.limit.is_zero() || answered.is_empty() {
            return;
        }
        let now = Instant::now();
        let is_slow = |request: &&Answered| now.saturating_duration_since(request.began) >= self.limit;
        let slow = answered.iter().filter(is_slow).count();
        let Some(slowest) = answered.iter().filter(is_slow).min_by_key(|request| request.began) else { return };
        if self.reported.is_some_and(|last| now.duration_since(last) < REPORT_EVERY) {
            self.unreported += slow;
            return;
        }
        let total = now.duration_since(slowest.began);
        let (disk, shard) = (self.sync.since(slowest.began), self.burst.since(slowest.began));
        let other_nodes = total.saturating_sub(disk).saturating_sub(shard);
        let parts = [("own_disk", disk), ("busy", shard), ("other_nodes", other_nodes)];
        daemon::traces::slow_request(slowest.operation(), slowest.partition.0, total, &parts);
        tracing::warn!(
            partition = %slowest.partition,
            operation = slowest.operation(),
            total_ms = total.as_millis() as u64,
            own_disk_ms = disk.as_millis() as u64,
            busy_ms = shard.as_millis() as u64,
            other_nodes_ms = other_nodes.as_millis() as u64,
            others = self.unreported + slow - 1,
            "a slow request"
        );
        (self.reported, self.unreported) = (Some(now), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against time that is blamed on a sync before the request, or on one of long ago.
    #[test]
    fn only_what_happened_meanwhile_counts() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut sync = Longest::default();
        assert_eq!(sync.since(start), Duration::ZERO);
        sync.note(at(5), Duration::from_secs(4));
        sync.note(at(6), Duration::from_secs(1));
        assert_eq!([0, 2, 6].map(|began| sync.since(at(began)).as_secs()), [4, 3, 0]);
        sync.note(at(20), Duration::from_secs(1));
        assert_eq!(sync.since(at(0)).as_secs(), 1);
    }
}
