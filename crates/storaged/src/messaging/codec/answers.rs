//! Translates what replicas answer to clients to and from protobuf.

use replcore::{Answer, KeyVersion};
use types::expiry::lease_has_ended;
use types::{ErrorCode, FencingToken, Record, Seq, Term, TransactionOutcome, WriteOutcome};
use wire::convert::{Malformed, error};
use wire::v1;
use wire::v1::collected_key::Found as WireKey;
use wire::v1::response::Result as Wire;

/// P28 (request IDs): the error message for a request whose ID another request has used.
pub(crate) const REUSED_ID: &str =
    "another request has used this request ID; nothing was done, give each write an ID of its own, also after a fork";

pub(crate) fn to_wire(answer: Answer) -> Wire {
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

/// # Errors
/// [`Malformed`] if a part is missing, or it is an error.
pub(crate) fn from_wire(result: Option<Wire>) -> Result<Answer, Malformed> {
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
