//! How many requests the storage nodes answer, and how fast: for operators.

use std::collections::{BTreeMap, VecDeque};
use types::NodeId;

/// Storage nodes report once a second. An older report no longer counts.
const REPORT_VALID_MS: u64 = 2_500;
/// How many seconds are remembered.
const SECONDS_MAX: usize = 60;

/// What one storage node did within a second.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeTraffic {
    pub reads: u32,
    pub writes: u32,
    /// Latencies in microseconds, each with the number of requests that had it, rounded.
    pub latencies_us: Vec<(u32, u32)>,
}

/// What all storage nodes did within a second.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Second {
    /// The clock's time at its end.
    pub at_ms: u64,
    pub reads: u64,
    pub writes: u64,
    /// The median and the 99th percentile of the latencies; 0 if there were no requests.
    pub p50_us: u32,
    pub p99_us: u32,
}

/// The traffic of the last minute. Times are milliseconds of any clock.
#[derive(Clone, Debug, Default)]
pub struct Traffic {
    reports: BTreeMap<NodeId, (u64, NodeTraffic)>,
    seconds: VecDeque<Second>,
}

impl Traffic {
    pub fn report(&mut self, now_ms: u64, node: NodeId, traffic: NodeTraffic) {
        self.reports.insert(node, (now_ms, traffic));
    }

    /// Must be called several times per second.
    pub fn tick(&mut self, now_ms: u64) {
        if self.seconds.back().is_some_and(|last| now_ms.saturating_sub(last.at_ms) < 1000) {
            return;
        }
        self.reports.retain(|_, (at_ms, _)| now_ms.saturating_sub(*at_ms) <= REPORT_VALID_MS);
        let sum =
            |count: fn(&NodeTraffic) -> u32| self.reports.values().map(|(_, report)| u64::from(count(report))).sum();
        let (reads, writes) = (sum(|report| report.reads), sum(|report| report.writes));
        let mut latencies: Vec<(u32, u32)> =
            self.reports.values().flat_map(|(_, report)| report.latencies_us.iter().copied()).collect();
        latencies.sort_unstable();
        let (p50_us, p99_us) = (percentile(&latencies, 50), percentile(&latencies, 99));
        self.seconds.push_back(Second { at_ms: now_ms, reads, writes, p50_us, p99_us });
        if self.seconds.len() > SECONDS_MAX {
            self.seconds.pop_front();
        }
    }

    /// The oldest first.
    pub fn seconds(&self) -> impl Iterator<Item = &Second> {
        self.seconds.iter()
    }

    /// Requests that the node answered within a second, as it last reported.
    pub fn requests(&self, node: NodeId) -> u64 {
        self.reports.get(&node).map_or(0, |(_, report)| u64::from(report.reads) + u64::from(report.writes))
    }
}

/// The latency that `percent` of the requests did not exceed.
fn percentile(sorted: &[(u32, u32)], percent: u64) -> u32 {
    let all: u64 = sorted.iter().map(|(_, count)| u64::from(*count)).sum();
    let mut left = (all * percent).div_ceil(100);
    for (latency_us, count) in sorted {
        left = left.saturating_sub(u64::from(*count));
        if left == 0 {
            return *latency_us;
        }
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a busy cluster that looks idle or twice as busy because reports and seconds don't begin together, and
    /// against a dead node whose requests count for ever.
    #[test]
    fn each_second_has_the_newest_report_of_every_living_node() {
        let mut traffic = Traffic::default();
        let report =
            |latency_us, count| NodeTraffic { reads: count, writes: 1, latencies_us: vec![(latency_us, count + 1)] };
        for now_ms in (0..10_000).step_by(50) {
            // Reports come a little less often than once a second.
            if now_ms % 1_050 == 0 {
                traffic.report(now_ms, NodeId(1), report(200, 97));
            }
            if now_ms == 0 {
                traffic.report(now_ms, NodeId(2), report(9_000, 1));
            }
            traffic.tick(now_ms);
        }
        let seconds: Vec<_> = traffic.seconds().copied().collect();
        assert_eq!(seconds.len(), 10);
        assert_eq!((seconds[0].reads, seconds[0].writes, seconds[0].p50_us, seconds[0].p99_us), (98, 2, 200, 9_000));
        assert!(seconds[3..].iter().all(|second| (second.reads, second.p99_us) == (97, 200)), "{seconds:?}");
        assert_eq!((traffic.requests(NodeId(1)), traffic.requests(NodeId(2))), (98, 0));
    }

    /// Guards against a list of seconds that grows without limit.
    #[test]
    fn a_minute_is_remembered() {
        let mut traffic = Traffic::default();
        (0..200_000).step_by(500).for_each(|now_ms| traffic.tick(now_ms));
        assert_eq!(traffic.seconds().count(), 60);
        assert_eq!(traffic.seconds().next().map(|second| second.p50_us), Some(0));
    }
}
