//! Counts the requests that clients got answers to, and how long these took, for the viewleaders' web console and for
//! `/metrics`.

use daemon::durations::{Durations, durations};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use types::PartitionId;
use wire::requests::ClientOperation;
use wire::v1;

const REPORT_EVERY: Duration = Duration::from_secs(1);
const LATENCY_MAX: Duration = Duration::from_secs(60);
/// The precision of the histogram: a recorded latency is off by less than 1%.
const SIGNIFICANT_DIGITS: u8 = 2;

/// A request that was answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answered {
    pub(crate) began: Instant,
    /// Whether it may have changed data.
    pub(crate) changes: bool,
    pub(crate) partition: PartitionId,
    kind: Kind,
}

impl Answered {
    /// A request that begins now.
    pub(crate) fn begin(operation: &ClientOperation, partition: PartitionId) -> Answered {
        let kind = match operation {
            ClientOperation::Get(_) | ClientOperation::Collect(_) => Kind::Read,
            ClientOperation::ReadRange(_) => Kind::Scan,
            ClientOperation::Mutate(..) => Kind::Write,
            ClientOperation::Transact(..) => Kind::Transaction,
        };
        Answered { began: Instant::now(), changes: operation.changes(), partition, kind }
    }

    /// The kind of request, as one word for logs and traces.
    pub(crate) fn operation(&self) -> &'static str {
        match self.kind {
            Kind::Read => "read",
            Kind::Scan => "scan",
            Kind::Write => "write",
            Kind::Transaction => "transaction",
        }
    }
}

/// Kinds of requests that take different times.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Read,
    Scan,
    Write,
    Transaction,
}

/// In the order of [`Kind`].
const LABELS: [&str; 4] =
    [r#"operation="read""#, r#"operation="scan""#, r#"operation="write""#, r#"operation="transaction""#];

#[derive(Debug)]
pub(crate) struct RequestCounts {
    counts: Mutex<Counts>,
    /// In the order of [`Kind`].
    durations: [Arc<Durations>; LABELS.len()],
}

#[derive(Debug)]
struct Counts {
    since: Instant,
    reads: u32,
    writes: u32,
    /// The writes since the node has started.
    all_writes: u64,
    latencies_us: Histogram<u32>,
}

impl Default for RequestCounts {
    fn default() -> RequestCounts {
        let latencies_us = Histogram::new_with_max(LATENCY_MAX.as_micros() as u64, SIGNIFICANT_DIGITS);
        let latencies_us = latencies_us.expect("the limits are valid");
        let help = "From the arrival of a client's request at its primary until the answer leaves";
        RequestCounts {
            counts: Mutex::new(Counts { since: Instant::now(), reads: 0, writes: 0, all_writes: 0, latencies_us }),
            durations: LABELS.map(|label| durations("storaged_request_duration_seconds", help, label)),
        }
    }
}

impl RequestCounts {
    /// Counts requests whose answers are about to be sent, and empties `answered`. Shards call this once for many requests.
    pub(crate) fn count(&self, answered: &mut Vec<Answered>) {
        let now = Instant::now();
        let mut counts = self.counts.lock();
        for Answered { began, changes, kind, .. } in answered.drain(..) {
            let count = if changes { &mut counts.writes } else { &mut counts.reads };
            *count = count.saturating_add(1);
            counts.all_writes += u64::from(changes);
            let duration = now.saturating_duration_since(began);
            counts.latencies_us.saturating_record(duration.as_micros() as u64);
            self.durations[kind as usize].record(duration);
        }
    }

    /// How many writes the node has answered since it has started.
    pub(crate) fn all_writes(&self) -> u64 {
        self.counts.lock().all_writes
    }

    /// The traffic since the last report, with reads and writes per second. `None` if the last report was less than a second ago.
    pub(crate) fn take(&self) -> Option<v1::Traffic> {
        let mut counts = self.counts.lock();
        let elapsed = counts.since.elapsed();
        if elapsed < REPORT_EVERY {
            return None;
        }
        let per_second = |count: u32| (f64::from(count) / elapsed.as_secs_f64()).round() as u32;
        let latencies = counts.latencies_us.iter_recorded();
        let (latencies_us, latency_counts) =
            latencies.map(|latency| (latency.value_iterated_to() as u32, latency.count_at_value())).unzip();
        let (reads, writes) = (per_second(counts.reads), per_second(counts.writes));
        counts.latencies_us.reset();
        (counts.since, counts.reads, counts.writes) = (Instant::now(), 0, 0);
        Some(v1::Traffic { reads, writes, latencies_us, counts: latency_counts })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(began: Instant, kind: Kind) -> Answered {
        Answered { began, changes: matches!(kind, Kind::Write), partition: PartitionId(0), kind }
    }

    /// Guards against requests that are reported twice, or in the wrong unit.
    #[test]
    fn a_report_covers_a_second_and_is_made_once() {
        let requests = RequestCounts::default();
        let began = Instant::now() - Duration::from_millis(20);
        requests.count(&mut vec![answered(began, Kind::Write); 2]);
        assert_eq!(requests.take(), None);
        let two_seconds_ago = Instant::now() - Duration::from_secs(2);
        requests.counts.lock().since = two_seconds_ago;
        requests.count(&mut vec![answered(began, Kind::Read); 6]);
        let report = requests.take().unwrap();
        assert_eq!((report.reads, report.writes, report.counts.iter().sum::<u32>()), (3, 1, 8));
        assert!(report.latencies_us.iter().all(|us| (20_000..10_000_000).contains(us)), "{report:?}");
        requests.counts.lock().since = two_seconds_ago;
        assert_eq!(requests.take(), Some(v1::Traffic::default()));
    }
}
