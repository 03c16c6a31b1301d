//! `txn`: executes a transaction from a file or standard input.

mod transaction_file;

use crate::connection::client_errors::{error_json, to_failure};
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, Format};
use bytes::Bytes;
use clap::Args;
use client::{Error, Transacted};
use daemon::{Exit, Failure};
use serde_json::{Value, json};
use std::path::PathBuf;
use types::limits::TRANSACTION_BYTES_MAX;
use types::{OnFailure, OperationResult, Transaction, TransactionOperation};

/// Base64, quotes and keywords take up to a few times the size of the transaction.
const FILE_BYTES_MAX: usize = 2 * TRANSACTION_BYTES_MAX;

#[derive(Clone, Debug, Args)]
#[command(after_help = "The file transfer.txt:\n\
    \x20 if  alice = 10\n\
    \x20 set alice 5\n\
    \x20 set bob 15\n\n\
    Each line is one of:\n\
    \x20 if KEY = VALUE    the key must have this value\n\
    \x20 if KEY version N  the key must have this version\n\
    \x20 if KEY absent     the key must not exist\n\
    \x20 if KEY present    the key must exist\n\
    \x20 set KEY VALUE     write a key; with `ttl 30s` after the value, it expires\n\
    \x20 delete KEY        delete a key\n\
    \x20 get KEY           print the value that the key had before the transaction\n\
    \x20 incr KEY [N]      add N, or 1, to an integer\n\
    \x20 append KEY VALUE  add text to the end of the value\n\
    \x20 expire KEY TIME   give a key a new TTL\n\
    \x20 persist KEY       remove a key's TTL\n\
    \x20 else              the lines after this are executed if a condition does not hold\n\
    \x20 fence LOCK:TOKEN  fail if this grant of the lock has ended\n\
    \x20 # a comment\n\
    Write a key or value that contains spaces as a JSON string: \"like this\\n\".\n\n\
    The whole transaction can also be written as JSON:\n\
    \x20 {\"if\": [{\"key\": \"a\", \"value\": \"10\"}, {\"key\": \"b\", \"absent\": true}, {\"key\": \"c\", \"version\": 7}],\n\
    \x20  \"then\": [{\"set\": \"a\", \"value\": \"5\"}, {\"delete\": \"b\"}, {\"get\": \"c\"}],\n\
    \x20  \"else\": [{\"get\": \"a\"}],\n\
    \x20  \"fence\": \"LOCK:TOKEN\"}\n\n\
    The exit code is 1 if a condition did not hold. If a step fails, such as incr of a text, nothing is changed, and the exit \
    code is 2.")]
pub(crate) struct TxnFlags {
    /// The file with the transaction; `-` reads it from standard input.
    #[arg(value_name = "FILE|-")]
    file: PathBuf,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn run(globals: &GlobalFlags, flags: TxnFlags) -> Result<Exit, Failure> {
    let unreadable = |error| Failure::usage(format!("can't read {}: {error}", flags.file.display()));
    let text = daemon::input::read_text(&flags.file, FILE_BYTES_MAX).map_err(unreadable)?;
    let (transaction, on_failure) = transaction_file::parse(&text).map_err(Failure::usage)?;
    let client = globals.connect_for_keys(&flags.cluster).await?;
    let outcome = match on_failure {
        OnFailure::Cancel => client.transact(transaction.clone()).await,
        OnFailure::Continue => client.transact_partially(transaction.clone()).await,
    };
    finish(globals.output, &transaction, outcome)
}

/// Prints the outcome and returns its exit code.
fn finish(format: Format, transaction: &Transaction, outcome: Result<Transacted, Error>) -> Result<Exit, Failure> {
    match format {
        Format::Json => output::write_json(&as_json(transaction, &outcome))?,
        Format::Table | Format::Raw => {
            if let Ok(transacted) = &outcome {
                for line in lines(transaction, transacted) {
                    output::line(&line)?;
                }
            }
        }
    }
    match outcome {
        Ok(transacted) if transacted.succeeded => Ok(Exit::Done),
        Ok(_) => {
            let what = if transaction.otherwise.is_empty() {
                "nothing was changed"
            } else {
                "the steps after `else` were executed"
            };
            Err(Failure::new(Exit::NotFound, format!("condition false: {what}")))
        }
        Err(error) => Err(to_failure(error)),
    }
}

/// The executed steps: each one's key and result.
fn executed_steps<'a>(
    transaction: &'a Transaction,
    transacted: &'a Transacted,
) -> impl Iterator<Item = (&'a Bytes, &'a OperationResult)> {
    let steps = if transacted.succeeded { &transaction.then } else { &transaction.otherwise };
    steps.iter().map(TransactionOperation::key).zip(&transacted.results)
}

/// One line for each executed step.
fn lines(transaction: &Transaction, transacted: &Transacted) -> Vec<String> {
    let line = |(key, result): (&Bytes, &OperationResult)| {
        let key = output::text_bytes(key);
        match result {
            OperationResult::Put { version: Some(version), .. } => format!("set {key}, version {}", version.0),
            OperationResult::Put { version: None, .. } => format!("set {key}"),
            OperationResult::Deleted { existed: true } => format!("deleted {key}"),
            OperationResult::Deleted { existed: false } => format!("{key} did not exist, so it was not deleted"),
            OperationResult::Found(record) => {
                format!("{key} = {}, version {}", output::text_bytes(&record.value), record.seq.0)
            }
            OperationResult::NotFound => format!("{key} does not exist"),
            OperationResult::Edited { sum: Some(sum), .. } => format!("{key} = {}", output::text_bytes(sum)),
            OperationResult::Edited { length: 1, .. } => format!("{key} has 1 byte now"),
            OperationResult::Edited { length, .. } => format!("{key} has {length} bytes now"),
            OperationResult::Skipped => format!("{key} was not changed"),
            OperationResult::Refused(error) => format!("{key} was not changed: {error}"),
            OperationResult::Inspected { length, .. } => format!("{key} has {length} bytes"),
        }
    };
    executed_steps(transaction, transacted).map(line).collect()
}

fn as_json(transaction: &Transaction, outcome: &Result<Transacted, Error>) -> Value {
    let transacted = match outcome {
        Ok(transacted) => transacted,
        Err(error) => return error_json(error),
    };
    json!({
        "outcome": if transacted.succeeded { "done" } else { "condition_failed" },
        "results": client::json::results(transaction, transacted.succeeded, &transacted.results),
        "durable_on": transacted.durable_on,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{NodeId, Record, Seq, Term};

    /// Guards against changes that break scripts.
    #[test]
    fn json_and_exit_codes_follow_the_outcome() {
        let transaction = transaction_file::parse("if a = 1\nset a 2\nget b\nelse\nget a").unwrap().0;
        let done =
            |succeeded, results| Ok(Transacted { succeeded, results, durable_on: 2, term: Term(3), node: NodeId(1) });
        let put = OperationResult::Put { version: Some(Seq(7)), replaced: true };
        let outcome = done(true, vec![put, OperationResult::NotFound]);
        assert_eq!(
            as_json(&transaction, &outcome),
            json!({"outcome": "done", "durable_on": 2,
                   "results": [{"set": "a", "version": 7, "replaced": true}, {"get": "b", "value": null}]})
        );
        assert_eq!(lines(&transaction, outcome.as_ref().unwrap()), ["set a, version 7", "b does not exist"]);
        let found = OperationResult::Found(Record { seq: Seq(4), value: "9".into() });
        let outcome = done(false, vec![found]);
        assert_eq!(lines(&transaction, outcome.as_ref().unwrap()), ["a = 9, version 4"]);
        assert_eq!(finish(Format::Raw, &transaction, outcome).unwrap_err().exit, Exit::NotFound);
        let unknown = Err(Error::Unknown { message: "x".into() });
        assert_eq!(as_json(&transaction, &unknown)["outcome"], "unknown");
    }
}
