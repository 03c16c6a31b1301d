//! P29 (honest outcomes): what a retry's answer proves after the answer to an earlier attempt was lost.
//!
//! The earlier attempt may have taken effect, or may still arrive. The client library and the dispatcher both ask
//! [`settles_lost_attempts`] before they pass an answer on. If it says no, they report the outcome as unknown.

use crate::requests::ClientOperation;
use types::{Condition, OperationResult, TransactionOperation};

/// What an attempt has done, according to its answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AttemptOutcome<'a> {
    /// A put or a delete took effect.
    Written,
    /// A transaction ran one of its branches.
    Transacted { succeeded: bool, results: &'a [OperationResult], is_logged: bool },
    /// The write was refused, because the grant of its lock or its lease has ended.
    GrantEnded,
    /// Nothing was written: for example, the condition was false or the key was missing.
    Unchanged,
}

/// Whether the outcome of this attempt is also that of all earlier attempts, even of one that arrives later.
pub fn settles_lost_attempts(operation: &ClientOperation, outcome: AttemptOutcome<'_>) -> bool {
    match outcome {
        // P28 (request IDs): the primary remembers a write, and gives all attempts the same answer.
        AttemptOutcome::Written => true,
        // If an earlier attempt had taken effect, its answer would have been repeated. If one still arrives, it is refused as well.
        AttemptOutcome::GrantEnded => true,
        // P71 (settled retries): the primary remembers a logged outcome like a write. An outdated draft counts as logged (P102, drafts).
        AttemptOutcome::Transacted { succeeded, results, is_logged } => {
            let is_remembered = is_logged || results.iter().any(OperationResult::has_changed);
            is_remembered || (!succeeded && is_failure_final(operation))
        }
        // The condition may hold again when an earlier attempt arrives.
        AttemptOutcome::Unchanged => false,
    }
}

/// Whether an attempt that arrives after a failed one must fail too, and change nothing. A key never returns to an earlier version.
fn is_failure_final(operation: &ClientOperation) -> bool {
    let ClientOperation::Transact(transaction, ..) = operation else { return false };
    let compares_only_versions =
        transaction.conditions.iter().all(|(_, condition)| matches!(condition, Condition::Version(_)));
    let otherwise_only_reads =
        transaction.otherwise.iter().all(|step| matches!(step, TransactionOperation::Get { .. }));
    compares_only_versions && otherwise_only_reads && operation.ranges().is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::requests::LogOutcome;
    use types::{KeyRange, ListedRange, OnFailure, RequestId, Seq, Stamp, Transaction};

    fn transact(condition: Condition, otherwise: &[TransactionOperation], ranges: &[ListedRange]) -> ClientOperation {
        let transaction = Transaction {
            conditions: vec![("k".into(), condition)],
            then: vec![TransactionOperation::Delete { key: "k".into() }],
            otherwise: otherwise.to_vec(),
            fence: None,
        };
        let id = RequestId { client: 1, counter: 1 };
        ClientOperation::Transact(
            Box::new(transaction),
            OnFailure::Cancel,
            LogOutcome::Always,
            ranges.to_vec(),
            None,
            id,
            Stamp(1),
        )
    }

    /// Guards P29 against believing a failure that a delayed attempt can still turn into a success.
    #[test]
    fn a_failure_that_is_not_logged_counts_only_if_it_is_final() {
        let settles = |operation: &ClientOperation, is_logged| {
            settles_lost_attempts(operation, AttemptOutcome::Transacted { succeeded: false, results: &[], is_logged })
        };
        let version = || Condition::Version(Seq(3));
        assert!(settles(&transact(version(), &[TransactionOperation::Get { key: "k".into() }], &[]), false));
        let doubtful = [
            transact(Condition::Absent, &[], &[]),
            transact(version(), &[TransactionOperation::Delete { key: "other".into() }], &[]),
            transact(version(), &[], &[ListedRange::new(KeyRange::default(), Seq(3))]),
        ];
        for operation in &doubtful {
            assert_eq!((settles(operation, false), settles(operation, true)), (false, true), "{operation:?}");
        }
    }

    /// Guards P29 against believing a delete that found nothing: a delayed attempt may find the key again.
    #[test]
    fn a_success_that_is_not_logged_counts_only_if_it_has_changed_something() {
        let operation = transact(Condition::Version(Seq(3)), &[], &[]);
        for existed in [false, true] {
            let results = &[OperationResult::Deleted { existed }];
            let outcome = AttemptOutcome::Transacted { succeeded: true, results, is_logged: false };
            assert_eq!(settles_lost_attempts(&operation, outcome), existed);
        }
    }
}
