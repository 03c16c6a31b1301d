//! Histograms of durations for what happens very often, such as clients' requests.
//!
//! Those of the `metrics` crate keep each value until the next scrape. These only add to two numbers, whatever the load, and
//! `/metrics` shows them in the same way.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The upper ends of the buckets, in seconds. All histograms of durations use them.
pub(crate) const BUCKETS_S: [f64; 16] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
const MICROSECONDS: f64 = 1e6;

/// How long something took, each time.
#[derive(Debug, Default)]
pub struct Durations {
    /// The last one is for everything above the buckets.
    counts: [AtomicU64; BUCKETS_S.len() + 1],
    sum_us: AtomicU64,
}

impl Durations {
    pub fn record(&self, duration: Duration) {
        let us = duration.as_micros() as u64;
        let bucket = BUCKETS_S.partition_point(|end_s| (end_s * MICROSECONDS) < us as f64);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }

    /// How many are in each bucket.
    pub fn counts(&self) -> Vec<u64> {
        self.counts.iter().map(|count| count.load(Ordering::Relaxed)).collect()
    }

    /// The end of the bucket that has the 99th percentile of all that was recorded after these [`Durations::counts`].
    pub fn p99_since(&self, earlier: &[u64]) -> Duration {
        let counts: Vec<u64> = self.counts().iter().zip(earlier).map(|(now, earlier)| now - earlier).collect();
        let mut slower = counts.iter().sum::<u64>() / 100;
        let bucket = counts.iter().rposition(|count| slower.checked_sub(*count).map(|rest| slower = rest).is_none());
        Duration::from_secs_f64(bucket.map_or(0.0, |bucket| BUCKETS_S[bucket.min(BUCKETS_S.len() - 1)]))
    }

    /// Appends its lines in the Prometheus text format.
    pub fn render(&self, name: &str, label: &str, text: &mut String) {
        let mut count = 0;
        let ends = BUCKETS_S.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
        for (end, counted) in ends.zip(&self.counts) {
            count += counted.load(Ordering::Relaxed);
            let _infallible = writeln!(text, "{name}_bucket{{{label},le=\"{end}\"}} {count}");
        }
        let sum_s = self.sum_us.load(Ordering::Relaxed) as f64 / MICROSECONDS;
        let _infallible = writeln!(text, "{name}_sum{{{label}}} {sum_s}\n{name}_count{{{label}}} {count}");
    }
}

#[derive(Default)]
struct Family {
    help: &'static str,
    /// By label, for example `operation="read"`.
    members: BTreeMap<&'static str, Arc<Durations>>,
}

/// Like the recorder of the `metrics` crate, one for the whole process.
static FAMILIES: Mutex<BTreeMap<&'static str, Family>> = Mutex::new(BTreeMap::new());

/// The histogram with this name and label. It is in `/metrics` from now on. The name ends with `_seconds`.
pub fn durations(name: &'static str, help: &'static str, label: &'static str) -> Arc<Durations> {
    let mut families = FAMILIES.lock();
    let family = families.entry(name).or_default();
    family.help = help;
    family.members.entry(label).or_default().clone()
}

/// All histograms in the Prometheus text format.
pub(crate) fn render() -> String {
    let families = FAMILIES.lock();
    let mut text = String::new();
    for (name, family) in families.iter() {
        // Writing to a String never fails.
        let _infallible = writeln!(text, "# HELP {name} {}\n# TYPE {name} histogram", family.help);
        for (label, durations) in &family.members {
            durations.render(name, label, &mut text);
        }
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a duration in the wrong bucket, and against buckets that are not cumulative.
    #[test]
    fn buckets_are_cumulative() {
        let reads = durations("test_duration_seconds", "For this test", "operation=\"read\"");
        for us in [100, 101, 2_000_000, 60_000_000] {
            reads.record(Duration::from_micros(us));
        }
        assert_eq!(reads.p99_since(&[0; 17]), Duration::from_secs(10));
        let earlier = reads.counts();
        assert_eq!(reads.p99_since(&earlier), Duration::ZERO);
        let text = render();
        for line in [
            "# TYPE test_duration_seconds histogram",
            "test_duration_seconds_bucket{operation=\"read\",le=\"0.0001\"} 1",
            "test_duration_seconds_bucket{operation=\"read\",le=\"0.00025\"} 2",
            "test_duration_seconds_bucket{operation=\"read\",le=\"2.5\"} 3",
            "test_duration_seconds_bucket{operation=\"read\",le=\"+Inf\"} 4",
            "test_duration_seconds_sum{operation=\"read\"} 62.000201",
            "test_duration_seconds_count{operation=\"read\"} 4",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
        }
    }
}
