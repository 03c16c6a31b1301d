//! Finds each wait of more than three seconds, and names its cause.
//!
//! ```text
//! observer (waits, views, status, stalls of this machine) ─┬─► causes ──► report
//! cluster (what the harness did to servers and links) ─────┘      └─► evidence, if a wait is unexplained
//! ```
//!
//! A fault alone is no cause, because the cluster promises to serve during most faults. `causes.rs` lists what counts.

mod causes;
mod evidence;
mod facts;
mod observer;

use check::report::{Wait, WaitCause};
use facts::Facts;
pub(crate) use observer::Observer;
use std::time::{Duration, Instant};
use types::PartitionId;

/// A longer wait is reported. It is unexplained if it goes on for longer than this without a cause.
pub(crate) const LONG_WAIT: Duration = Duration::from_secs(3);

/// What a client has waited for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Subject {
    /// A write of this key.
    Partition(PartitionId, String),
    /// The grant of a lease.
    Viewleaders,
    /// A request of a workload, which may need any partition.
    Workload {
        name: &'static str,
        /// The host of the only storage node that the client talks to, if there is one.
        through: Option<String>,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct LongWait {
    pub(crate) subject: Subject,
    pub(crate) began: Instant,
    pub(crate) ended: Instant,
}

impl Subject {
    fn name(&self) -> String {
        match self {
            Subject::Partition(partition, _) => partition.to_string(),
            Subject::Viewleaders => "viewleaders".to_owned(),
            Subject::Workload { name, .. } => (*name).to_owned(),
        }
    }
}

/// The waits for the report, by their beginning. Times count from `zero`.
fn explained(mut waits: Vec<LongWait>, facts: &Facts, zero: Instant) -> Vec<Wait> {
    waits.sort_by_key(|wait| wait.began);
    let ms = |time: Instant| time.saturating_duration_since(zero).as_millis() as u64;
    let mut logs = None;
    let reported = waits.iter().map(|wait| {
        let (causes, without_cause) = causes::explain(facts, wait);
        let is_explained = without_cause <= LONG_WAIT;
        let cause = |it: causes::Cause| WaitCause { what: it.what, began_ms: ms(it.began), ended_ms: ms(it.ended) };
        let evidence = match is_explained {
            true => Vec::new(),
            false => evidence::collect(facts, logs.get_or_insert_with(|| evidence::Logs::read(facts)), wait, zero),
        };
        Wait {
            subject: wait.subject.name(),
            began_ms: ms(wait.began),
            waited_ms: (wait.ended - wait.began).as_millis() as u64,
            causes: causes.into_iter().map(cause).collect(),
            unexplained_ms: (!is_explained).then_some(without_cause.as_millis() as u64),
            evidence,
        }
    });
    reported.collect()
}

/// Why the run fails, if a wait has gone on without a cause for longer than `tolerated`.
pub(crate) fn failure(waits: &[Wait], tolerated: Duration) -> Option<String> {
    let worst = waits.iter().max_by_key(|wait| wait.unexplained_ms)?;
    let unexplained_ms = worst.unexplained_ms.filter(|ms| u128::from(*ms) > tolerated.as_millis())?;
    Some(format!(
        "a client of {} waited {} ms from second {} on, {unexplained_ms} ms of it without a cause; see the list of waits",
        worst.subject,
        worst.waited_ms,
        worst.began_ms / 1000
    ))
}
