//! What all parts of a run share: random numbers, the trace, and the verdict.

use check::random::Random;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::{Display, Write};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A promise that a program has seen broken.
#[derive(Clone, Debug)]
pub struct Violation {
    pub promise: &'static str,
    pub what: String,
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The first one of each promise.
    pub violations: Vec<Violation>,
    /// How often things have happened that make the run worth something.
    pub counts: BTreeMap<&'static str, u64>,
    pub trace: String,
}

pub(crate) const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Clones share it.
#[derive(Clone)]
pub(crate) struct World {
    began: Instant,
    random: Arc<Mutex<Random>>,
    report: Arc<Mutex<Report>>,
}

impl World {
    pub(crate) fn new(seed: u64) -> World {
        World { began: Instant::now(), random: Arc::new(Random::new(seed).into()), report: Arc::default() }
    }

    /// The same world with random numbers of its own. So the faults of a seed don't depend on the order in which tasks run.
    pub(crate) fn fork(&self) -> World {
        World { random: Arc::new(Random::new(self.number()).into()), ..self.clone() }
    }

    pub(crate) fn number(&self) -> u64 {
        self.random.lock().number()
    }

    pub(crate) fn below(&self, end: u64) -> u64 {
        self.random.lock().below(end)
    }

    pub(crate) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.random.lock().index(choices.len())]
    }

    pub(crate) fn between_ms(&self, low: u64, high: u64) -> Duration {
        ms(self.random.lock().between(low, high))
    }

    pub(crate) async fn pause(&self, low_ms: u64, high_ms: u64) {
        sleep(self.between_ms(low_ms, high_ms)).await;
    }

    pub(crate) fn note(&self, what: impl Display) {
        let _infallible = writeln!(self.report.lock().trace, "{:8.3} {what}", self.began.elapsed().as_secs_f64());
    }

    pub(crate) fn count(&self, what: &'static str) {
        *self.report.lock().counts.entry(what).or_default() += 1;
    }

    pub(crate) fn violated(&self, promise: &'static str, what: String) {
        if self.report.lock().violations.iter().all(|known| known.promise != promise) {
            self.note(format_args!("VIOLATED {promise}: {what}"));
            self.report.lock().violations.push(Violation { promise, what });
        }
    }

    /// Judges that a call ends within its limit. `None` if it doesn't.
    pub(crate) async fn in_time<T>(&self, what: &str, limit: Duration, call: impl Future<Output = T>) -> Option<T> {
        // The library looks after deadlines only from time to time.
        let outcome = timeout(limit + ms(50), Box::pin(call)).await.ok();
        if outcome.is_none() {
            self.violated("timeouts", format!("{what} has not ended within {limit:?}"));
        }
        outcome
    }

    pub(crate) fn report(&self) -> Report {
        self.report.lock().clone()
    }
}
