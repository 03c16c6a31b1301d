//! What the clients of one namespace do, counted since the front has loaded it.

use super::call::Method;
use crate::storage::{Head, Name};
use daemon::durations::Durations;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;
use tonic::Code;
use types::health::Usage;

/// Rates are averaged over this time.
const WINDOW: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default)]
pub(crate) struct Count(Arc<AtomicU64>);

/// An amount that is subtracted from its count again when this is dropped.
#[derive(Debug)]
pub(crate) struct Counted {
    count: Count,
    amount: u64,
}

impl Count {
    pub(crate) fn add(&self, count: usize) {
        self.0.fetch_add(count as u64, Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    pub(crate) fn count(&self, count: usize) -> Counted {
        self.add(count);
        Counted { count: self.clone(), amount: count as u64 }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.count.0.fetch_sub(self.amount, Relaxed);
    }
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) connections: Count,
    pub(crate) watchers: Count,
    pub(crate) reads: Count,
    pub(crate) writes: Count,
    pub(crate) limited: Count,
    pub(crate) received_bytes: Count,
    pub(crate) sent_bytes: Count,
    /// Streams and waits for locks are left out.
    pub(crate) durations: Durations,
    handled: Mutex<BTreeMap<(Method, i32), u64>>,
    samples: Mutex<VecDeque<Sample>>,
}

#[derive(Debug)]
struct Sample {
    at: Instant,
    /// Reads, writes, limited calls and bytes.
    totals: [u64; 4],
    durations: Vec<u64>,
}

/// A namespace, as `/metrics` shows it.
pub(crate) struct NamespaceMetrics {
    pub(crate) name: Name,
    pub(crate) head: Option<Head>,
    pub(crate) works: bool,
    /// `None` unless it is loaded.
    pub(crate) counters: Option<Arc<Counters>>,
}

impl Counters {
    pub(crate) fn note_end(&self, method: Method, code: Code) {
        let mut handled = self.handled.lock();
        *handled.entry((method, code as i32)).or_default() += 1;
    }

    /// How many calls of each method have ended with each code.
    pub(crate) fn handled(&self) -> BTreeMap<(Method, i32), u64> {
        self.handled.lock().clone()
    }

    /// Call it about once a second. It leaves out the sizes.
    pub(crate) fn usage(&self) -> Usage {
        let bytes = self.received_bytes.get() + self.sent_bytes.get();
        let at = Instant::now();
        let totals = [self.reads.get(), self.writes.get(), self.limited.get(), bytes];
        let mut samples = self.samples.lock();
        if samples.is_empty() {
            let durations = vec![0; self.durations.counts().len()];
            samples.push_back(Sample { at, totals: [0; 4], durations });
        }
        samples.push_back(Sample { at, totals, durations: self.durations.counts() });
        while samples.len() > 2 && at - samples[0].at > WINDOW {
            samples.pop_front();
        }
        let first = &samples[0];
        let window_ms = ((at - first.at).as_millis() as u64).max(1000);
        let [reads, writes, limited, bytes] =
            std::array::from_fn(|index| (totals[index] - first.totals[index]) * 60_000 / window_ms);
        Usage {
            loaded: 1,
            connections: self.connections.get(),
            watchers: self.watchers.get(),
            reads_per_minute: reads,
            writes_per_minute: writes,
            limited_per_minute: limited,
            bytes_per_second: bytes / 60,
            p99_us: self.durations.p99_since(&first.durations).as_micros() as u64,
            ..Usage::default()
        }
    }
}
