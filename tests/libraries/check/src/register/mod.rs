//! Checks that the history of each key is linearizable, and that transactions are strictly serializable.
//!
//! That means: each operation can be given one moment between its call and its answer, so that executing them in this
//! order on a single register gives exactly the answers that the clients got. Keys are checked separately, apart from
//! keys that are used by the same transaction.
//!
//! * A write with an unknown outcome may take effect at any time after its call, or never.
//! * Writes that had no effect, and reads without an answer, must not be in the history.
//! * Versions are part of the answers. They grow in the order in which writes take effect.
//! * If the search reaches its limit, the history counts as wrong.
//!
//! [`check`] decides. [`judge`] also finds the smallest part of the history that shows the violation.

mod display;
mod model;
mod multi_key;
mod search;
mod shrink;
mod unexplained;
mod version_order;

use crate::report::{Excerpt, Verdict, WorkloadResult};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// Why a history is not accepted.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Rejection {
    /// No order of the operations explains the answers.
    #[error("the history of key {key} is not linearizable:\n{explanation}")]
    NotLinearizable {
        key: String,
        /// What could be explained, and what could not follow. Several lines.
        explanation: String,
    },
    /// The search reached its limit.
    #[error("the history of key {key} ({operations} operations) could not be decided in {steps_max} steps")]
    Undecided { key: String, operations: usize, steps_max: u64 },
}

/// How much was checked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Checked {
    pub keys: usize,
    pub operations: usize,
    /// The steps that all searches took.
    pub steps: u64,
}

/// A sensible limit for one search: a few seconds and 200 MB.
pub const STEPS_MAX: u64 = 2_000_000;

/// Checks a history key by key. Each search takes at most `steps_max` steps.
///
/// # Errors
/// The [`Rejection`] of the first key that fails.
pub fn check(history: &[Operation], steps_max: u64) -> Result<Checked, Rejection> {
    let mut checked = Checked::default();
    for object in objects(history) {
        checked.keys += object.keys;
        checked.operations += object.operations.len();
        checked.steps += object.search(steps_max).map_err(|failure| {
            let key = object.key.escape_ascii().to_string();
            let operations = &object.operations;
            match failure {
                Failure::Undecided => Rejection::Undecided { key, operations: operations.len(), steps_max },
                Failure::Register(unexplained) => {
                    Rejection::NotLinearizable { key, explanation: unexplained.explain(operations) }
                }
                Failure::MultiKey(unexplained) => {
                    Rejection::NotLinearizable { key, explanation: unexplained.explain(operations) }
                }
            }
        })?;
    }
    Ok(checked)
}

/// Like [`check`], but checks all keys, and finds the smallest part of the history that shows the first violation.
pub fn judge(name: &str, history: &[Operation], steps_max: u64) -> WorkloadResult {
    let (mut violated, mut undecided) = (Vec::new(), Vec::new());
    let objects = objects(history);
    for object in &objects {
        match object.search(steps_max) {
            Ok(_) => {}
            Err(Failure::Undecided) => undecided.push(object.key),
            Err(failure) => violated.push((object, failure)),
        }
    }
    let (verdict, sentence, violation) = if let Some((object, failure)) = violated.first() {
        let (piece, why) = object.piece(failure, steps_max);
        let mut sentence = format!("key {} is not linearizable: {why}", object.key.escape_ascii());
        let operations = piece.iter().map(|operation| operation.drawn()).collect();
        let violation = Excerpt { title: sentence.clone(), operations };
        if violated.len() > 1 {
            sentence += &format!(" (and {} more keys)", violated.len() - 1);
        }
        (Verdict::Violated, sentence, Some(violation))
    } else if let Some(key) = undecided.first() {
        let (key, count) = (key.escape_ascii(), undecided.len());
        let sentence = format!("{count} keys could not be decided in {steps_max} steps each; the first is {key}");
        (Verdict::Undecided, sentence, None)
    } else {
        let (keys, operations) = (objects.iter().map(|object| object.keys).sum::<usize>(), history.len());
        (Verdict::Held, format!("{operations} operations on {keys} keys are linearizable"), None)
    };
    WorkloadResult { name: name.to_owned(), operations: history.len() as u64, verdict, sentence, violation }
}

/// A key, or several keys that transactions use together.
struct Object<'a> {
    /// The key, or the first of them.
    key: &'a Bytes,
    keys: usize,
    operations: Vec<&'a Operation>,
    has_transactions: bool,
}

/// Why a search failed.
enum Failure {
    Undecided,
    Register(unexplained::Unexplained),
    MultiKey(multi_key::Unexplained),
}

impl Object<'_> {
    fn search(&self, steps_max: u64) -> Result<u64, Failure> {
        if self.has_transactions {
            multi_key::search(&self.operations, steps_max).map_err(|failure| match failure {
                multi_key::Failure::Undecided => Failure::Undecided,
                multi_key::Failure::Impossible(unexplained) => Failure::MultiKey(unexplained),
            })
        } else {
            search::search(&self.operations, steps_max).map_err(|failure| match failure {
                search::Failure::Undecided => Failure::Undecided,
                search::Failure::Impossible(unexplained) => Failure::Register(unexplained),
            })
        }
    }

    /// The operations that show the violation, and one line that says what is wrong.
    fn piece(&self, failure: &Failure, steps_max: u64) -> (Vec<Operation>, String) {
        match failure {
            Failure::Register(unexplained) => shrink::smallest(&self.operations, unexplained, steps_max),
            Failure::MultiKey(unexplained) => {
                let piece = unexplained.piece().into_iter().map(|index| self.operations[index].clone()).collect();
                (piece, unexplained.sentence(&self.operations))
            }
            Failure::Undecided => (Vec::new(), "it was not decided".to_owned()),
        }
    }
}

/// The operations by object. Each object is known by its first key.
fn objects(history: &[Operation]) -> Vec<Object<'_>> {
    // By key: the first of the keys that transactions use together with it.
    let mut least: BTreeMap<&Bytes, &Bytes> = BTreeMap::new();
    for operation in history {
        least.entry(&operation.key).or_insert(&operation.key);
        let Action::Transact(transaction) = &operation.action else { continue };
        let tied: BTreeSet<&Bytes> = transaction.keys().map(|key| *least.entry(key).or_insert(key)).collect();
        if let (Some(first), true) = (tied.first(), tied.len() > 1) {
            least.values_mut().filter(|of| tied.contains(*of)).for_each(|of| *of = first);
        }
    }
    let mut objects: BTreeMap<&Bytes, Object<'_>> = BTreeMap::new();
    for key in least.values() {
        let empty = Object { key, keys: 0, operations: Vec::new(), has_transactions: false };
        objects.entry(key).or_insert(empty).keys += 1;
    }
    for operation in history {
        if let Some(object) = objects.get_mut(least[&operation.key]) {
            object.operations.push(operation);
            object.has_transactions |= matches!(operation.action, Action::Transact(_));
        }
    }
    objects.into_values().collect()
}

mod history;
#[cfg(test)]
mod tests;

pub use history::{Action, Operation, Response};
