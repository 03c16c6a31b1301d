//! Operations as text.

use super::{Action, Operation, Response};
use crate::report::ExcerptOperation;
use std::fmt;
use types::{Condition, Edit, MutationKind, OperationResult, Transaction, TransactionOperation, TransactionOutcome};

impl Operation {
    /// The request and its answer in one line, without the times.
    pub(super) fn text(&self) -> String {
        let key = self.key.escape_ascii();
        let question = match &self.action {
            Action::Get => format!("get {key}"),
            Action::Transact(transaction) => asked(transaction),
            Action::Mutate { kind, condition } => {
                let what = match kind {
                    MutationKind::Put(value) => format!("put {key} = {}", value.escape_ascii()),
                    MutationKind::PutExpiring { value, .. } => {
                        format!("put {key} = {} with a TTL", value.escape_ascii())
                    }
                    MutationKind::Delete => format!("delete {key}"),
                };
                match condition {
                    Condition::None => what,
                    Condition::Absent => format!("{what} if absent"),
                    Condition::Present => format!("{what} if present"),
                    Condition::Version(version) => format!("{what} if version {version}"),
                    Condition::Value(value) => format!("{what} if value {}", value.escape_ascii()),
                }
            }
        };
        match &self.response {
            Response::Unknown => format!("{question} → unknown"),
            Response::Transacted(outcome) => format!("{question} → {}", answered(outcome)),
            Response::Written(outcome) if outcome.replaced => format!("{question} → version {}", outcome.version),
            Response::Written(outcome) => format!("{question} → version {}, was absent", outcome.version),
            Response::Found(record) => {
                format!("{question} → {} at version {}", record.value.escape_ascii(), record.seq)
            }
            Response::NotFound => format!("{question} → not found"),
            Response::ConditionFailed(None) => format!("{question} → condition failed, absent"),
            Response::ConditionFailed(Some(version)) => format!("{question} → condition failed at version {version}"),
        }
    }

    pub(super) fn answer(&self) -> Option<u64> {
        // If clocks disagree, the answer may seem to come before the call.
        (self.response != Response::Unknown).then(|| self.answered_at.max(self.called_at))
    }

    pub(super) fn drawn(&self) -> ExcerptOperation {
        ExcerptOperation { client: self.client, began_us: self.called_at, ended_us: self.answer(), text: self.text() }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{:>9} ", self.called_at)?;
        match self.answer() {
            None => write!(f, "{:>9}", "…")?,
            Some(at) => write!(f, "{at:>9}")?,
        }
        write!(f, "] client {} {}", self.client, self.text())
    }
}

fn asked(transaction: &Transaction) -> String {
    let conditions: Vec<String> = transaction
        .conditions
        .iter()
        .map(|(key, condition)| {
            let key = key.escape_ascii();
            match condition {
                Condition::None => format!("{key} in any state"),
                Condition::Absent => format!("{key} absent"),
                Condition::Present => format!("{key} present"),
                Condition::Version(version) => format!("{key} at {version}"),
                Condition::Value(value) => format!("{key} = {}", value.escape_ascii()),
            }
        })
        .collect();
    let branch = |operations: &[TransactionOperation]| {
        let one = |operation: &TransactionOperation| match operation {
            TransactionOperation::Put { key, value } => {
                format!("put {} = {}", key.escape_ascii(), value.escape_ascii())
            }
            TransactionOperation::Delete { key } => format!("delete {}", key.escape_ascii()),
            TransactionOperation::Get { key } => format!("get {}", key.escape_ascii()),
            TransactionOperation::Edit { key, edit: Edit::Append(bytes), .. } => {
                format!("append {} to {}", bytes.escape_ascii(), key.escape_ascii())
            }
            TransactionOperation::Edit { key, edit, .. } => format!("edit {}: {edit:?}", key.escape_ascii()),
            TransactionOperation::Inspect { key, .. } => format!("inspect {}", key.escape_ascii()),
        };
        operations.iter().map(one).collect::<Vec<_>>().join(", ")
    };
    let mut text = match conditions.as_slice() {
        [] => format!("transaction: {}", branch(&transaction.then)),
        _ => format!("transaction if {}: {}", conditions.join(" and "), branch(&transaction.then)),
    };
    if !transaction.otherwise.is_empty() {
        text += &format!("; otherwise {}", branch(&transaction.otherwise));
    }
    text
}

fn answered(outcome: &TransactionOutcome) -> String {
    let one = |result: &OperationResult| match result {
        OperationResult::Put { version: Some(version), replaced: true } => format!("version {version}"),
        OperationResult::Put { version: Some(version), replaced: false } => format!("version {version}, was absent"),
        OperationResult::Put { version: None, replaced: true } => "written".to_owned(),
        OperationResult::Put { version: None, replaced: false } => "written, was absent".to_owned(),
        OperationResult::Deleted { existed: true } => "deleted".to_owned(),
        OperationResult::Deleted { existed: false } => "was absent".to_owned(),
        OperationResult::Found(record) => format!("{} at version {}", record.value.escape_ascii(), record.seq),
        OperationResult::NotFound => "not found".to_owned(),
        OperationResult::Edited { length, .. } => format!("has {length} bytes now"),
        OperationResult::Skipped => "skipped".to_owned(),
        OperationResult::Refused(error) => format!("refused: {error}"),
        OperationResult::Inspected { length, value, .. } => {
            value.as_ref().map_or_else(|| format!("{length} bytes"), |value| value.escape_ascii().to_string())
        }
    };
    let branch = if outcome.succeeded { "done" } else { "otherwise" };
    let results: Vec<String> = outcome.results.iter().map(one).collect();
    if results.is_empty() { branch.to_owned() } else { format!("{branch}: {}", results.join("; ")) }
}
