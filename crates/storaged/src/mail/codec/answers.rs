//! Translates a replica's answers into responses to clients.

use replcore::{Answer, KeyVersion};
use types::{ErrorCode, NodeId, PartitionId, Term, TransactionOutcome, View};
use wire::v1;
use wire::v1::response::Result as Wire;

/// The response to the client's request `number`, from this `node`.
pub(crate) fn response(number: u64, node: NodeId, partition: PartitionId, answer: Answer, view: &View) -> v1::Response {
    let result = match answer {
        Answer::Written { outcome, durable_on, term } => Wire::Written(v1::Written {
            version: outcome.version.0,
            replaced: outcome.replaced,
            durable_on,
            term: term.0,
        }),
        Answer::Transacted { outcome, durable_on, term } => transacted(outcome, durable_on, term),
        Answer::Keys(found) => collected(found),
        Answer::Found(record) => Wire::Found(v1::Found { value: record.value, version: record.seq.0 }),
        Answer::Page(page) => Wire::Page(page.into()),
        Answer::NotFound => Wire::NotFound(v1::NotFound {}),
        Answer::ConditionFailed { version } => Wire::ConditionFailed(v1::ConditionFailed {
            present: version.is_some(),
            version: version.map_or(0, |version| version.0),
        }),
        Answer::Fenced { newest } => Wire::Fenced(v1::WriteFenced { newest: newest.0 }),
        Answer::Error(code) => return refusal(number, node, Some(partition), code, None, Some(view)),
    };
    v1::Response { number, node: node.0, result: Some(result), ..Default::default() }
}

/// The response to a request that was not done, or whose outcome is unknown. Without `detail`, the code is explained.
pub(crate) fn refusal(
    number: u64,
    node: NodeId,
    partition: Option<PartitionId>,
    code: ErrorCode,
    detail: Option<String>,
    view: Option<&View>,
) -> v1::Response {
    let primary = view.zip(partition).and_then(|(view, partition)| view.configuration(partition)?.primary());
    let what = detail.unwrap_or_else(|| explanation(code).to_owned());
    let place = partition.map_or_else(|| node.to_string(), |partition| format!("{partition} on {node}"));
    v1::Response {
        number,
        node: node.0,
        result: Some(Wire::Error(wire::convert::error(code, format!("{place}: {what}")))),
        epoch: view.map_or(0, |view| view.epoch.0),
        primary_hint: primary.map_or(0, |primary| primary.0),
        // The shard sets it where the client's stamp was refused.
        server_time_ms: 0,
    }
}

/// What happened and what to do next.
fn explanation(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::Unknown => {
            "the outcome is unknown: the deadline passed, or the primary changed, before it was certain; read the key"
        }
        ErrorCode::NotPrimary => "another node is the primary; ask that one",
        ErrorCode::Unavailable => "the primary has no quorum or is taking over; nothing was done, try again",
        ErrorCode::Overloaded => {
            "the node is overloaded, or its memory for recent writes is full; nothing was done, try again later"
        }
        ErrorCode::DeadlineExceeded => "the deadline passed before anything was done; try again with a longer timeout",
        ErrorCode::StampTooOld => "the request's timestamp is too old or too new; send it again as a new request",
        ErrorCode::Invalid => {
            "the request breaks a limit: 8 MiB may be read at once, 64 KiB by a transaction that writes"
        }
        ErrorCode::WrongCluster => "the request is for another cluster; check the addresses",
        ErrorCode::ShuttingDown => "the node is shutting down; ask another",
        ErrorCode::Damaged => "the data on this node is damaged; it is rebuilt from other replicas",
        ErrorCode::NotBootstrapped => "the cluster has no partition map yet: start more storage nodes",
        ErrorCode::NoLeader => "the viewleaders have no leader at the moment; try again",
        ErrorCode::Refused => "refused",
        ErrorCode::Internal => "a bug; please report it",
        ErrorCode::DiskFull => {
            "too few disks have room for new values; nothing was done; free some space, or add a storage node (dhtctl status \
             names the nodes)"
        }
        ErrorCode::Conflict => "another transaction uses one of the keys; nothing was done, try again",
    }
}

fn transacted(outcome: TransactionOutcome, durable_on: u32, term: Term) -> Wire {
    Wire::Transacted(v1::Transacted {
        succeeded: outcome.succeeded,
        results: outcome.results.into_iter().map(Into::into).collect(),
        durable_on,
        term: term.0,
    })
}

fn collected(collected: Vec<KeyVersion>) -> Wire {
    let one = |collected| {
        let found = match collected {
            KeyVersion::Found(record) => {
                v1::collected_key::Found::Value(v1::Found { value: record.value, version: record.seq.0 })
            }
            KeyVersion::Absent { since } => {
                v1::collected_key::Found::Absent(v1::Absence { since: since.map(|since| since.0) })
            }
        };
        v1::CollectedKey { found: Some(found) }
    };
    Wire::Collected(v1::Collected { keys: collected.into_iter().map(one).collect() })
}

/// The bytes of keys and values in an answer, about.
pub(crate) fn answer_bytes(result: &Wire) -> usize {
    match result {
        Wire::Transacted(transacted) => transacted
            .results
            .iter()
            .map(|result| match &result.result {
                Some(v1::step_result::Result::Found(found)) => found.value.len() + 16,
                Some(v1::step_result::Result::Inspected(found)) => found.value.as_ref().map_or(16, |it| it.len() + 16),
                _ => 16,
            })
            .sum(),
        Wire::Collected(collected) => collected
            .keys
            .iter()
            .map(|key| match &key.found {
                Some(v1::collected_key::Found::Value(found)) => found.value.len() + 16,
                _ => 16,
            })
            .sum(),
        _ => 0,
    }
}
