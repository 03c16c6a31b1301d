//! Finds each wait of more than three seconds, and names its cause.
//!
//! ```text
//! observer (waits, views, status, stalls of this machine) ─┬─► causes ──► report
//! cluster (what the harness did to servers and links) ─────┘      └─► evidence, if a wait is unexplained
//! ```
//!
//! A fault alone is no cause, because the cluster promises to serve during most faults. `causes` lists what counts,
//! and `needs` says where it counts for a request of a workload.

mod causes;
mod evidence;
mod explanation;
mod facts;
mod long_wait;
mod needs;
mod observer;

use check::report::Wait;
pub(crate) use long_wait::{LONG_WAIT, LongWait, Subject};
pub(crate) use needs::{FrontState, Needs};
pub(crate) use observer::Observer;
use std::time::Duration;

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
