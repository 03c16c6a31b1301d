//! Counters: every read must be between what was certainly added and what may have been added.
//!
//! The check is exact for each single read. Two reads are compared only if nothing is ever subtracted. Then a later
//! read must not be lower.

use crate::bounds::{Addition, Bounds};
use crate::report::ExcerptOperation;
use crate::{Anomaly, Outcome};
use bytes::Bytes;
use std::collections::BTreeMap;

/// An operation on a counter, which starts at 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Add this number, which may be negative.
    Add(i64),
    /// Read the counter. The result means nothing unless the outcome is `Done`.
    Read(i64),
}

/// One operation. All times are microseconds of the same clock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    pub client: u64,
    pub key: Bytes,
    pub called_at: u64,
    /// `None` if there was no answer.
    pub answered_at: Option<u64>,
    pub action: Action,
    pub outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum AnomalyKind {
    /// Less than was acknowledged: a write was lost.
    TooLow,
    /// More than was requested: a write took effect twice, or although it was refused.
    TooHigh,
    /// A later read is lower, although nothing is ever subtracted.
    Fell,
}

/// Checks every read, and the final values after all operations have ended. Returns at most one anomaly per read.
pub fn check(history: &[Operation], at_end: &BTreeMap<Bytes, i64>) -> Vec<Anomaly<AnomalyKind>> {
    let mut by_key: BTreeMap<&Bytes, Vec<&Operation>> = at_end.keys().map(|key| (key, Vec::new())).collect();
    for operation in history {
        by_key.entry(&operation.key).or_default().push(operation);
    }
    by_key.into_iter().flat_map(|(key, operations)| check_one(key, &operations, at_end.get(key).copied())).collect()
}

fn check_one(key: &Bytes, operations: &[&Operation], at_end: Option<i64>) -> Vec<Anomaly<AnomalyKind>> {
    let bounds = Bounds::new(operations.iter().filter_map(|operation| addition(operation)));
    let mut anomalies = Vec::new();
    let mut outside = |value: i64, (low, high): (i128, i128), when: &str, read: Option<&Operation>| {
        let value = i128::from(value);
        let kind = if value < low { AnomalyKind::TooLow } else { AnomalyKind::TooHigh };
        if value < low || value > high {
            let name = key.escape_ascii();
            let sentence = format!("counter {name} was {value} {when}, but only {low} to {high} is possible");
            anomalies.push(Anomaly::new(kind, sentence, around(operations, read)));
        }
    };
    let mut reads = Vec::new();
    for operation in operations {
        let answered = operation.outcome.done_by(operation.called_at, operation.answered_at);
        if let (Action::Read(value), Some(answered_at)) = (operation.action, answered) {
            let possible = bounds.between(operation.called_at, answered_at);
            outside(value, possible, &format!("when client {} read it", operation.client), Some(operation));
            reads.push((answered_at, value, *operation));
        }
    }
    if let Some(value) = at_end {
        outside(value, bounds.at_end(), "at the end", None);
    }
    if anomalies.is_empty() && !operations.iter().any(|o| matches!(o.action, Action::Add(amount) if amount < 0)) {
        anomalies.extend(fallen(key, reads));
    }
    anomalies
}

/// The first read that is lower than one answered before its call.
fn fallen(key: &Bytes, mut reads: Vec<(u64, i64, &Operation)>) -> Option<Anomaly<AnomalyKind>> {
    let mut by_call: Vec<_> = reads.iter().map(|(_, value, read)| (read.called_at, *value, *read)).collect();
    by_call.sort_by_key(|(called_at, ..)| *called_at);
    reads.sort_by_key(|(answered_at, ..)| *answered_at);
    let mut earlier = reads.into_iter().peekable();
    let mut highest: Option<(i64, &Operation)> = None;
    for (called_at, value, read) in by_call {
        while let Some((_, before, by)) = earlier.next_if(|(answered_at, ..)| *answered_at < called_at) {
            if highest.is_none_or(|(most, _)| before > most) {
                highest = Some((before, by));
            }
        }
        if let Some((most, by)) = highest.filter(|(most, _)| *most > value) {
            let name = key.escape_ascii();
            let sentence = format!("counter {name} fell from {most} to {value}, although nothing was subtracted");
            return Some(Anomaly::new(AnomalyKind::Fell, sentence, [drawn(by), drawn(read)]));
        }
    }
    None
}

fn addition(operation: &Operation) -> Option<Addition> {
    let Operation { called_at, answered_at, outcome, .. } = *operation;
    match operation.action {
        Action::Add(amount) => Some(Addition { called_at, answered_at, outcome, amount }),
        Action::Read(_) => None,
    }
}

/// Shows the read and the last operations before it.
fn around(operations: &[&Operation], read: Option<&Operation>) -> Vec<ExcerptOperation> {
    let until = read.and_then(|read| read.answered_at).unwrap_or(u64::MAX);
    let is_read = |operation: &&Operation| read.is_some_and(|read| std::ptr::eq(*operation, read));
    let mut before: Vec<&Operation> =
        operations.iter().copied().filter(|operation| operation.called_at <= until && !is_read(operation)).collect();
    before.sort_by_key(|operation| std::cmp::Reverse(operation.called_at));
    read.into_iter().chain(before.into_iter().take(8)).map(drawn).collect()
}

fn drawn(operation: &Operation) -> ExcerptOperation {
    let key = operation.key.escape_ascii();
    let text = match (operation.action, operation.outcome) {
        (Action::Add(amount), outcome) => format!("add {amount} to {key} → {}", outcome.word()),
        (Action::Read(value), Outcome::Done) => format!("read {key} → {value}"),
        (Action::Read(_), outcome) => format!("read {key} → {}", outcome.word()),
    };
    ExcerptOperation { client: operation.client, began_us: operation.called_at, ended_us: operation.answered_at, text }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(called_at: u64, answered_at: u64, action: Action, outcome: Outcome) -> Operation {
        let answered_at = (outcome != Outcome::Unknown).then_some(answered_at);
        Operation { client: 1, key: Bytes::from_static(b"c"), called_at, answered_at, action, outcome }
    }

    fn kinds(history: &[Operation], at_end: i64) -> Vec<AnomalyKind> {
        let at_end = BTreeMap::from([(Bytes::from_static(b"c"), at_end)]);
        check(history, &at_end).into_iter().map(|anomaly| anomaly.kind).collect()
    }

    fn adds() -> Vec<Operation> {
        vec![
            operation(0, 1, Action::Add(5), Outcome::Done),
            operation(2, 3, Action::Add(100), Outcome::NotDone),
            operation(4, 0, Action::Add(2), Outcome::Unknown),
        ]
    }

    /// Guards against a correct history being rejected.
    #[test]
    fn a_correct_history_is_accepted() {
        let mut history = adds();
        for value in [5, 7] {
            assert_eq!(kinds(&history, value), []);
            history.push(operation(6 + value as u64, 6 + value as u64, Action::Read(value), Outcome::Done));
        }
        history.push(operation(0, 1, Action::Read(0), Outcome::Done));
        assert_eq!(kinds(&history, 7), []);
    }

    /// Guards against an anomaly being missed.
    #[test]
    fn each_anomaly_is_found() {
        assert_eq!(kinds(&adds(), 4), [AnomalyKind::TooLow]);
        assert_eq!(kinds(&adds(), 8), [AnomalyKind::TooHigh]);
        assert_eq!(kinds(&adds(), 105), [AnomalyKind::TooHigh], "what was refused is in");
        for (value, kind) in [(0, AnomalyKind::TooLow), (10, AnomalyKind::TooHigh)] {
            let mut history = adds();
            history.push(operation(8, 9, Action::Read(value), Outcome::Done));
            assert_eq!(kinds(&history, 5), [kind]);
        }
        let mut history = adds();
        history.push(operation(2, 3, Action::Read(7), Outcome::Done));
        assert_eq!(kinds(&history, 7), [AnomalyKind::TooHigh], "seen before it was asked for");
        let mut history = adds();
        history.push(operation(8, 9, Action::Read(7), Outcome::Done));
        history.push(operation(10, 11, Action::Read(5), Outcome::Done));
        assert_eq!(kinds(&history, 7), [AnomalyKind::Fell]);
    }

    /// Guards against overflow with the largest numbers.
    #[test]
    fn the_largest_numbers_do_not_overflow() {
        let history = [0, 2].map(|at| operation(at, at + 1, Action::Add(i64::MAX), Outcome::Done));
        assert_eq!(kinds(&history, i64::MAX), [AnomalyKind::TooLow]);
    }
}
