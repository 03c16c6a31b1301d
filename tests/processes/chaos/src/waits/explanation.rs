//! Puts each long wait together with its causes, or with evidence.

use super::facts::Facts;
use super::long_wait::{LONG_WAIT, LongWait};
use super::{causes, evidence};
use check::report::{Wait, WaitCause};
use std::time::Instant;

/// The waits for the report, by their beginning. Times count from `zero`.
pub(super) fn explained(mut waits: Vec<LongWait>, facts: &Facts, zero: Instant) -> Vec<Wait> {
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
