//! Locks with fencing tokens: after a later holder has written, an earlier one can't write any more.
//!
//! Two clients may both believe that they hold a lock, because a paused client can't know that its lease has ended.
//! That is no anomaly. But an outdated holder's write must be refused once a later holder has written. And the lock
//! must not pass to another client before the holder's lease ends, measured by the holder's own clock.

use crate::report::ExcerptOperation;
use crate::{Anomaly, Outcome};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Get the lock. The token is `None` unless the outcome is `Done`.
    Acquire(Option<u64>),
    /// Write something that the lock protects.
    Write(u64),
    /// Release the lock.
    Release(u64),
    /// The holder checked its lease, and knows that it lasts until then.
    Hold(u64),
}

/// One operation. All times are microseconds of the same clock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    pub client: u64,
    pub lock: Bytes,
    pub called_at: u64,
    /// `None` if there was no answer.
    pub answered_at: Option<u64>,
    pub action: Action,
    pub outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum AnomalyKind {
    /// A write was accepted with an older token than one used before.
    StaleWrite,
    /// Two clients had the same token.
    TwoHolders,
    /// A new holder's token is not greater than an earlier one.
    TokenFell,
    /// The lock passed to another client before the holder's lease had ended.
    GrantedTooSoon,
}

/// Checks each lock. Only operations that took effect count.
pub fn check(history: &[Operation]) -> Vec<Anomaly<AnomalyKind>> {
    let mut by_lock: BTreeMap<&Bytes, Vec<&Operation>> = BTreeMap::new();
    for operation in history.iter().filter(|operation| operation.outcome == Outcome::Done) {
        by_lock.entry(&operation.lock).or_default().push(operation);
    }
    let mut anomalies = Vec::new();
    for (lock, operations) in by_lock {
        let name = lock.escape_ascii().to_string();
        holders(&name, &operations, &mut anomalies);
        let grants = operations.iter().copied().filter_map(|operation| match operation.action {
            Action::Acquire(token) => Some((token?, operation)),
            Action::Write(_) | Action::Release(_) | Action::Hold(_) => None,
        });
        for (earlier, later) in overtaken(grants.clone()) {
            let sentence = format!("lock {name} granted token {} after token {}", later.0, earlier.0);
            anomalies.push(Anomaly::new(AnomalyKind::TokenFell, sentence, [drawn(earlier.1), drawn(later.1)]));
        }
        let holds = operations.iter().copied().filter_map(|operation| match operation.action {
            Action::Hold(token) => Some((token, operation)),
            Action::Acquire(_) | Action::Write(_) | Action::Release(_) => None,
        });
        let both = overtaken(grants.chain(holds)).into_iter();
        for (earlier, later) in both.filter(|(_, later)| matches!(later.1.action, Action::Hold(_))) {
            let sentence = format!(
                "lock {name} was granted with token {} while the lease under token {} could still be counted on",
                earlier.0, later.0
            );
            anomalies.push(Anomaly::new(AnomalyKind::GrantedTooSoon, sentence, [drawn(earlier.1), drawn(later.1)]));
        }
        let writes = operations.iter().copied().filter_map(|operation| match operation.action {
            Action::Write(token) => Some((token, operation)),
            Action::Acquire(_) | Action::Release(_) | Action::Hold(_) => None,
        });
        for (earlier, later) in overtaken(writes) {
            let sentence = format!(
                "lock {name}: a write under token {} was accepted after one under token {}",
                later.0, earlier.0
            );
            let grants = operations.iter().copied().filter(|operation| {
                matches!(operation.action, Action::Acquire(Some(token)) if token == earlier.0 || token == later.0)
            });
            let shown = [earlier.1, later.1].into_iter().chain(grants).map(drawn);
            anomalies.push(Anomaly::new(AnomalyKind::StaleWrite, sentence, shown));
        }
    }
    anomalies
}

/// Tokens with more than one holder. Each is reported once.
fn holders(name: &str, operations: &[&Operation], anomalies: &mut Vec<Anomaly<AnomalyKind>>) {
    // The first client that was granted a token is its holder.
    let grants = operations.iter().filter(|operation| matches!(operation.action, Action::Acquire(_)));
    let writes = operations.iter().filter(|operation| matches!(operation.action, Action::Write(_)));
    let mut first_by_token: BTreeMap<u64, &Operation> = BTreeMap::new();
    let mut told = BTreeSet::new();
    for operation in grants.chain(writes) {
        let (Action::Acquire(Some(token)) | Action::Write(token)) = operation.action else { continue };
        let first = *first_by_token.entry(token).or_insert(operation);
        let is_second_grant = !std::ptr::eq(first, *operation) && matches!(operation.action, Action::Acquire(_));
        if (is_second_grant || first.client != operation.client) && told.insert(token) {
            let (one, other) = (first.client, operation.client);
            let sentence = match is_second_grant {
                true => format!("lock {name} granted token {token} twice, to clients {one} and {other}"),
                false => {
                    format!("client {other} wrote with token {token} of lock {name}, which belongs to client {one}")
                }
            };
            anomalies.push(Anomaly::new(AnomalyKind::TwoHolders, sentence, [drawn(first), drawn(operation)]));
        }
    }
}

type Grant<'a> = (u64, &'a Operation);

/// Operations that were called after a greater token had been answered, each with that earlier operation.
fn overtaken<'a>(operations: impl Iterator<Item = Grant<'a>>) -> Vec<(Grant<'a>, Grant<'a>)> {
    let mut by_call: Vec<Grant<'a>> = operations.collect();
    let mut by_answer: Vec<(u64, Grant<'a>)> = by_call
        .iter()
        .filter_map(|token| Some((token.1.outcome.done_by(token.1.called_at, token.1.answered_at)?, *token)))
        .collect();
    by_call.sort_by_key(|(_, operation)| operation.called_at);
    by_answer.sort_by_key(|(answered_at, _)| *answered_at);
    let mut answered = by_answer.into_iter().peekable();
    let mut newest: Option<Grant<'a>> = None;
    let mut found = Vec::new();
    for later in by_call {
        while let Some((_, earlier)) = answered.next_if(|(answered_at, _)| *answered_at < later.1.called_at) {
            if newest.is_none_or(|newest| earlier.0 > newest.0) {
                newest = Some(earlier);
            }
        }
        if let Some(earlier) = newest.filter(|earlier| earlier.0 > later.0) {
            found.push((earlier, later));
        }
    }
    found
}

fn drawn(operation: &Operation) -> ExcerptOperation {
    let lock = operation.lock.escape_ascii();
    let text = match operation.action {
        Action::Acquire(Some(token)) => format!("acquire {lock} → token {token}"),
        Action::Acquire(None) => format!("acquire {lock} → {}", operation.outcome.word()),
        Action::Write(token) => format!("write with {lock}, token {token} → {}", operation.outcome.word()),
        Action::Release(token) => format!("release {lock}, token {token} → {}", operation.outcome.word()),
        Action::Hold(token) => format!("holds {lock}, token {token}"),
    };
    ExcerptOperation { client: operation.client, began_us: operation.called_at, ended_us: operation.answered_at, text }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operation(client: u64, called_at: u64, answered_at: u64, action: Action) -> Operation {
        let (lock, answered_at) = (Bytes::from_static(b"l"), Some(answered_at));
        Operation { client, lock, called_at, answered_at, action, outcome: Outcome::Done }
    }

    fn kinds(history: &[Operation]) -> Vec<AnomalyKind> {
        check(history).into_iter().map(|anomaly| anomaly.kind).collect()
    }

    fn two_holders() -> Vec<Operation> {
        vec![
            operation(1, 0, 1, Action::Acquire(Some(1))),
            operation(1, 2, 3, Action::Write(1)),
            operation(2, 4, 5, Action::Acquire(Some(2))),
            operation(2, 10, 12, Action::Write(2)),
        ]
    }

    /// Guards against a correct history being rejected.
    #[test]
    fn a_correct_history_is_accepted() {
        let mut history = two_holders();
        history.push(operation(1, 6, 11, Action::Write(1)));
        assert_eq!(kinds(&history), [], "overlapping writes may be in either order");
        history.push(Operation { outcome: Outcome::NotDone, ..operation(1, 20, 21, Action::Write(1)) });
        history.push(Operation { outcome: Outcome::Unknown, ..operation(1, 20, 21, Action::Write(1)) });
        assert_eq!(kinds(&history), []);
    }

    /// Guards against an anomaly being missed.
    #[test]
    fn each_anomaly_is_found() {
        let with = |more| {
            let mut history = two_holders();
            history.push(more);
            kinds(&history)
        };
        assert_eq!(with(operation(1, 13, 14, Action::Write(1))), [AnomalyKind::StaleWrite]);
        assert_eq!(with(operation(3, 6, 7, Action::Acquire(Some(2)))), [AnomalyKind::TwoHolders]);
        assert_eq!(with(operation(3, 11, 14, Action::Write(2))), [AnomalyKind::TwoHolders]);
        assert_eq!(with(operation(3, 6, 7, Action::Acquire(Some(0)))), [AnomalyKind::TokenFell]);
        assert_eq!(check(&two_holders()), []);
        assert_eq!(with(operation(1, 6, 6, Action::Hold(1))), [AnomalyKind::GrantedTooSoon]);
        assert_eq!(with(operation(1, 4, 4, Action::Hold(1))), [], "the other's grant was under way");
        assert_eq!(with(operation(2, 11, 11, Action::Hold(2))), []);
    }

    /// Guards against comparing the tokens of different locks.
    #[test]
    fn locks_are_independent() {
        let mut history = two_holders();
        let other = operation(3, 20, 21, Action::Acquire(Some(1)));
        history.push(Operation { lock: Bytes::from_static(b"other"), ..other });
        assert_eq!(kinds(&history), []);
    }
}
