//! Finds the smallest part of a history that still shows the violation.
//!
//! Removing a write could cause a new violation, if its value was read. So operations are weakened instead: reads are
//! dropped, and writes get an unknown outcome. Any order that explains the original history also explains the weakened
//! one. So if there is still no order, it is the same violation.
//!
//! The method is delta debugging (Zeller and Hildebrandt, 2002), starting with the operations nearest in time. In the
//! end, the writes that the remaining reads saw are added again, because people want to see them.

use super::search::{self, Failure};
use super::unexplained::Unexplained;
use super::{Action, Operation, Response};
use types::MutationKind;

/// How many answers to start with.
const NEAR_MIN: usize = 16;
/// A limit for the number of searches. The result may then not be the smallest.
const SEARCHES_MAX: usize = 1_000;

/// The operations that show the violation, and one line that says what is wrong.
pub(super) fn smallest(
    operations: &[&Operation],
    unexplained: &Unexplained,
    steps_max: u64,
) -> (Vec<Operation>, String) {
    let mut shrinking = Shrinking { operations, steps_max: steps_max.min(200_000), searches_left: SEARCHES_MAX };
    let mut answered: Vec<usize> =
        (0..operations.len()).filter(|index| operations[*index].response != Response::Unknown).collect();
    let around = unexplained.around(operations);
    answered.sort_by_key(|index| {
        let operation = operations[*index];
        let (begin, end) = (operation.called_at, operation.answer().unwrap_or(u64::MAX));
        begin.saturating_sub(around).max(around.saturating_sub(end))
    });
    let mut near = NEAR_MIN;
    while near < answered.len() && shrinking.why(&answered[..near]).is_none() {
        near *= 2;
    }
    answered.truncate(near);
    let (kept, why) = shrinking.reduce(answered);
    let why = why.unwrap_or_else(|| unexplained.sentence(operations));
    let mut shown: Vec<usize> = kept.iter().copied().chain(seen_by(operations, &kept)).collect();
    shown.sort_by_key(|index| (operations[*index].called_at, *index));
    shown.dedup();
    (shown.into_iter().map(|index| operations[index].clone()).collect(), why)
}

struct Shrinking<'a> {
    operations: &'a [&'a Operation],
    steps_max: u64,
    searches_left: usize,
}

impl Shrinking<'_> {
    /// What is wrong if only these answers are kept; `None` if nothing is.
    fn why(&mut self, kept: &[usize]) -> Option<String> {
        self.searches_left = self.searches_left.checked_sub(1)?;
        let mut is_kept = vec![false; self.operations.len()];
        for index in kept {
            is_kept[*index] = true;
        }
        // Operations called after the last kept answer can't explain it.
        let last = kept.iter().filter_map(|index| self.operations[*index].answer()).max()?;
        let weakened: Vec<Operation> = (self.operations.iter().zip(is_kept))
            .filter_map(|(operation, is_kept)| match (&operation.action, &operation.response) {
                _ if is_kept => Some((*operation).clone()),
                _ if operation.called_at > last => None,
                (Action::Mutate { .. }, Response::Written(_) | Response::Unknown) => {
                    Some(Operation { response: Response::Unknown, ..(*operation).clone() })
                }
                _ => None,
            })
            .collect();
        let weakened: Vec<&Operation> = weakened.iter().collect();
        match search::search(&weakened, self.steps_max) {
            Err(Failure::Impossible(unexplained)) => Some(unexplained.sentence(&weakened)),
            // A search that reached its limit proves nothing.
            Err(Failure::Undecided) | Ok(_) => None,
        }
    }

    /// Removes halves, then smaller and smaller parts, as long as the violation remains.
    fn reduce(&mut self, mut kept: Vec<usize>) -> (Vec<usize>, Option<String>) {
        let mut why = self.why(&kept);
        let mut part = kept.len().div_ceil(2);
        while part > 0 && self.searches_left > 0 {
            let mut from = 0;
            let mut is_smaller = false;
            while from < kept.len() {
                let rest: Vec<usize> = kept
                    .iter()
                    .enumerate()
                    .filter(|(at, _)| !(from..from + part).contains(at))
                    .map(|(_, i)| *i)
                    .collect();
                if let Some(still) = self.why(&rest) {
                    (kept, why, is_smaller) = (rest, Some(still), true);
                } else {
                    from += part;
                }
            }
            // Repeat the last round until nothing changes, because each removal may allow another.
            part = if part == 1 && is_smaller { 1 } else { part / 2 };
        }
        (kept, why)
    }
}

/// The writes that these operations saw.
fn seen_by(operations: &[&Operation], kept: &[usize]) -> Vec<usize> {
    let wrote = |index: &usize, of: &Operation| match (
        &operations[*index].action,
        &operations[*index].response,
        &of.response,
    ) {
        (Action::Mutate { .. }, Response::Written(outcome), Response::Found(record)) => outcome.version == record.seq,
        (Action::Mutate { .. }, Response::Written(outcome), Response::ConditionFailed(Some(version))) => {
            outcome.version == *version
        }
        (Action::Mutate { kind: MutationKind::Put(value), .. }, Response::Unknown, Response::Found(record)) => {
            *value == record.value
        }
        _ => false,
    };
    let writer = |of: &usize| (0..operations.len()).find(|index| wrote(index, operations[*of]));
    kept.iter().filter_map(writer).collect()
}
