//! Measures what the clients experience: throughput and latency per second, and operations per workload during each
//! fault.

use check::report::Operations;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// Longer latencies are counted as this.
const LATENCY_US_MAX: u64 = 120_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RequestEnd {
    Done,
    NotDone,
    Unknown,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct CompletedRequest {
    /// The index of the workload in the list of this run.
    pub(crate) workload: usize,
    /// The time of the request since the run began.
    pub(crate) called: Duration,
    pub(crate) ended: RequestEnd,
    /// Whether the client had to queue for a lock. Such requests are left out of the latencies.
    pub(crate) in_line: bool,
}

/// All measurements of a run.
#[derive(Debug)]
pub(crate) struct LoadMeter {
    began: Instant,
    counts: Mutex<LoadCounts>,
}

#[derive(Debug)]
struct LoadCounts {
    seconds: Vec<SecondStats>,
    /// Successful operations by workload.
    done: Vec<u64>,
    /// In chronological order. Faults do not overlap.
    faults: Vec<DuringFault>,
}

/// Operations that overlapped with a fault.
#[derive(Debug)]
struct DuringFault {
    ended: Option<Duration>,
    by_workload: Vec<Operations>,
}

#[derive(Clone, Debug)]
struct SecondStats {
    done: u64,
    not_done: u64,
    unknown: u64,
    latency_us: Histogram<u32>,
}

/// The measurements of one second.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct SecondSummary {
    pub(crate) done: u64,
    pub(crate) not_done: u64,
    pub(crate) unknown: u64,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
    pub(crate) max_us: u64,
}

impl LoadMeter {
    pub(crate) fn new(began: Instant, workloads: usize) -> LoadMeter {
        let counts = LoadCounts { seconds: Vec::new(), done: vec![0; workloads], faults: Vec::new() };
        LoadMeter { began, counts: Mutex::new(counts) }
    }

    /// Records an operation that has just ended.
    pub(crate) fn record(&self, heard: CompletedRequest) {
        self.counts.lock().record(heard, self.began.elapsed());
    }

    /// Starts counting operations for a new fault.
    pub(crate) fn fault_begins(&self) {
        self.counts.lock().fault_begins();
    }

    /// Ends the current fault. Further calls have no effect.
    pub(crate) fn fault_ends(&self) {
        self.counts.lock().fault_ends(self.began.elapsed());
    }

    /// For each fault and workload, the operations that overlapped with the fault.
    pub(crate) fn during_faults(&self) -> Vec<Vec<Operations>> {
        self.counts.lock().faults.iter().map(|during| during.by_workload.clone()).collect()
    }

    /// Successful operations so far, by workload.
    pub(crate) fn done(&self) -> Vec<u64> {
        self.counts.lock().done.clone()
    }

    pub(crate) fn seconds(&self) -> Vec<SecondSummary> {
        self.counts.lock().seconds.iter().map(SecondStats::summary).collect()
    }

    /// The last complete second.
    pub(crate) fn last(&self) -> SecondSummary {
        let now = self.began.elapsed().as_secs() as usize;
        let counts = self.counts.lock();
        now.checked_sub(1).and_then(|last| counts.seconds.get(last)).map(SecondStats::summary).unwrap_or_default()
    }
}

impl LoadCounts {
    fn record(&mut self, heard: CompletedRequest, now: Duration) {
        let CompletedRequest { workload, called, ended, in_line } = heard;
        let at = now.as_secs() as usize;
        while self.seconds.len() <= at {
            self.seconds.push(SecondStats { done: 0, not_done: 0, unknown: 0, latency_us: histogram() });
        }
        let cell = &mut self.seconds[at];
        match ended {
            RequestEnd::Done => cell.done += 1,
            RequestEnd::NotDone => cell.not_done += 1,
            RequestEnd::Unknown => cell.unknown += 1,
        }
        if !in_line {
            cell.latency_us.saturating_record(now.saturating_sub(called).as_micros() as u64);
        }
        self.done[workload] += u64::from(ended == RequestEnd::Done);
        let lasting = |during: &&mut DuringFault| during.ended.is_none_or(|ended| called < ended);
        for during in self.faults.iter_mut().rev().take_while(lasting) {
            let operations = &mut during.by_workload[workload];
            match ended {
                RequestEnd::Done => operations.done += 1,
                RequestEnd::NotDone => operations.not_done += 1,
                RequestEnd::Unknown => operations.unknown += 1,
            }
        }
    }

    fn fault_begins(&mut self) {
        self.faults.push(DuringFault { ended: None, by_workload: vec![Operations::default(); self.done.len()] });
    }

    fn fault_ends(&mut self, now: Duration) {
        if let Some(last) = self.faults.last_mut() {
            last.ended.get_or_insert(now);
        }
    }
}

impl SecondStats {
    fn summary(&self) -> SecondSummary {
        let at = |quantile| self.latency_us.value_at_quantile(quantile);
        let (p50_us, p99_us, max_us) = (at(0.5), at(0.99), self.latency_us.max());
        SecondSummary { done: self.done, not_done: self.not_done, unknown: self.unknown, p50_us, p99_us, max_us }
    }
}

fn histogram() -> Histogram<u32> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX, 2).expect("the bounds and the precision are valid")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against counting operations for a fault that did not overlap with them.
    #[test]
    fn operations_count_for_the_faults_they_overlap() {
        let meter = LoadMeter::new(Instant::now(), 2);
        let mut counts = meter.counts.lock();
        let at = Duration::from_millis;
        let heard = |counts: &mut LoadCounts, workload, called, now| {
            counts.record(
                CompletedRequest { workload, called: at(called), ended: RequestEnd::Done, in_line: false },
                at(now),
            );
        };
        heard(&mut counts, 0, 5, 10);
        counts.fault_begins();
        heard(&mut counts, 0, 9, 20);
        heard(&mut counts, 1, 15, 20);
        counts.fault_ends(at(30));
        counts.fault_ends(at(90));
        heard(&mut counts, 0, 29, 35);
        heard(&mut counts, 0, 30, 35);
        counts.fault_begins();
        heard(&mut counts, 1, 29, 1_040);
        drop(counts);
        let done: Vec<Vec<u64>> = meter
            .during_faults()
            .iter()
            .map(|during| during.iter().map(|operations| operations.done).collect())
            .collect();
        assert_eq!(done, [[2, 2], [0, 1]]);
        assert_eq!(meter.done(), [4, 2]);
        assert_eq!(meter.seconds().iter().map(|second| second.done).collect::<Vec<_>>(), [5, 1]);
    }
}
