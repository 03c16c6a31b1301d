//! Translates responses for clients to protobuf. It also decodes the responses of other nodes to forwarded requests.

use dispatcher::{Failure, Response};
use replcore::{Answer, KeyVersion};
use types::expiry::lease_has_ended;
use types::{
    Epoch, ErrorCode, FencingToken, LeaseId, NodeId, Record, Seq, Stamp, Term, TransactionOutcome, WriteOutcome,
};
use wire::convert::{Malformed, error};
use wire::ranges::page_of_scan;
use wire::v1;
use wire::v1::collected_key::Found as WireKey;
use wire::v1::response::Result as Wire;

/// P28 (request IDs): the error message for a request whose ID another request has used.
pub(crate) const REUSED_ID: &str =
    "another request has used this request ID; nothing was done, give each write an ID of its own, also after a fork";

/// The response to the client's request `number`.
pub fn to_wire(number: u64, Response { node, result }: Response) -> v1::Response {
    let response = v1::Response { number, node: node.0, ..Default::default() };
    match result {
        Ok(answer) => {
            let ended_lease = if let Answer::LeaseEnded(lease) = answer { lease.0 } else { 0 };
            v1::Response { result: Some(answer_to_wire(answer)), ended_lease, ..response }
        }
        Err(Failure { code, message, epoch, primary, stamp }) => v1::Response {
            result: Some(Wire::Error(error(code, message))),
            epoch: epoch.0,
            primary_hint: primary.map_or(0, |primary| primary.0),
            server_time_ms: stamp.0,
            ..response
        },
    }
}

/// The response to `Request.scan`, which the node has served as a read of a range.
pub(crate) fn for_scan(Response { node, result }: Response) -> Response {
    let no_page = || Failure::new(ErrorCode::Internal, format!("{node} has answered a scan without a page"));
    let result = result.and_then(|answer| match answer {
        Answer::RangeParts(parts) => page_of_scan(parts).map(Answer::Page).ok_or_else(no_page),
        _ => Err(no_page()),
    });
    Response { node, result }
}

fn answer_to_wire(answer: Answer) -> Wire {
    let found = |record: Record| v1::Found { value: record.value, version: record.seq.0 };
    match answer {
        Answer::Written { outcome: WriteOutcome { version, replaced }, durable_on, term } => {
            Wire::Written(v1::Written { version: version.0, replaced, durable_on, term: term.0 })
        }
        Answer::Transacted { outcome: TransactionOutcome { succeeded, results }, durable_on, term, is_logged } => {
            let results = results.into_iter().map(Into::into).collect();
            Wire::Transacted(v1::Transacted { succeeded, results, durable_on, term: term.0, logged: is_logged })
        }
        Answer::Keys(keys) => {
            let keys = keys.into_iter().map(|key| match key {
                KeyVersion::Found(record) => WireKey::Value(found(record)),
                KeyVersion::Absent { since } => WireKey::Absent(v1::Absence { since: since.map(|since| since.0) }),
            });
            Wire::Collected(v1::Collected { keys: keys.map(|key| v1::CollectedKey { found: Some(key) }).collect() })
        }
        Answer::Found(record) => Wire::Found(found(record)),
        Answer::Page(page) => Wire::Page(page.into()),
        Answer::RangeParts(parts) => {
            Wire::RangeParts(v1::RangeParts { parts: parts.into_iter().map(Into::into).collect() })
        }
        Answer::NotFound => Wire::NotFound(v1::NotFound {}),
        Answer::ConditionFailed { version } => Wire::ConditionFailed(v1::ConditionFailed {
            present: version.is_some(),
            version: version.map_or(0, |version| version.0),
        }),
        Answer::Fenced { newest } => Wire::Fenced(v1::WriteFenced { newest: newest.0 }),
        Answer::LeaseEnded(lease) => Wire::Error(error(ErrorCode::Refused, lease_has_ended(lease))),
        Answer::Cancelled(step) => Wire::Error(error(ErrorCode::Invalid, step.to_string())),
        Answer::ReusedId => Wire::Error(error(ErrorCode::Invalid, REUSED_ID.to_owned())),
        Answer::Error(code) => Wire::Error(error(code, String::new())),
    }
}

/// P29 (honest outcomes): a response that can't be understood leaves the outcome unknown.
pub(crate) fn from_wire(response: v1::Response) -> Response {
    let v1::Response { node, result, epoch, primary_hint, server_time_ms, ended_lease, .. } = response;
    let result = match result {
        Some(Wire::Error(_)) if ended_lease != 0 => Ok(Answer::LeaseEnded(LeaseId(ended_lease))),
        Some(Wire::Error(error)) => Err(Failure {
            code: ErrorCode::from_number(error.code),
            message: error.message,
            epoch: Epoch(epoch),
            primary: (primary_hint != 0).then_some(NodeId(primary_hint)),
            stamp: Stamp(server_time_ms),
        }),
        result => answer_from_wire(result).map_err(|malformed| {
            Failure::new(ErrorCode::Unknown, format!("{} gave a malformed answer: {malformed}", NodeId(node)))
        }),
    };
    Response { node: NodeId(node), result }
}

fn answer_from_wire(result: Option<Wire>) -> Result<Answer, Malformed> {
    let record = |found: v1::Found| Record { seq: Seq(found.version), value: found.value };
    Ok(match result {
        Some(Wire::Written(v1::Written { version, replaced, durable_on, term })) => {
            Answer::Written { outcome: WriteOutcome { version: Seq(version), replaced }, durable_on, term: Term(term) }
        }
        Some(Wire::Transacted(v1::Transacted { succeeded, results, durable_on, term, logged })) => {
            let results = results.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
            let outcome = TransactionOutcome { succeeded, results };
            Answer::Transacted { outcome, durable_on, term: Term(term), is_logged: logged }
        }
        Some(Wire::Collected(collected)) => {
            let keys = collected.keys.into_iter().map(|key| match key.found {
                Some(WireKey::Value(found)) => Ok(KeyVersion::Found(record(found))),
                Some(WireKey::Absent(absence)) => Ok(KeyVersion::Absent { since: absence.since.map(Seq) }),
                None => Err(Malformed("a key is neither present nor absent".to_owned())),
            });
            Answer::Keys(keys.collect::<Result<_, _>>()?)
        }
        Some(Wire::Found(found)) => Answer::Found(record(found)),
        Some(Wire::Page(page)) => Answer::Page(page.into()),
        Some(Wire::RangeParts(wire)) => Answer::RangeParts(wire.parts.into_iter().map(Into::into).collect()),
        Some(Wire::NotFound(_)) => Answer::NotFound,
        Some(Wire::ConditionFailed(failed)) => {
            Answer::ConditionFailed { version: failed.present.then_some(Seq(failed.version)) }
        }
        Some(Wire::Fenced(fenced)) => Answer::Fenced { newest: FencingToken(fenced.newest) },
        Some(Wire::Error(_)) | None => return Err(Malformed("it has no result".to_owned())),
    })
}
