//! Valid input that several targets begin with.

use types::{Batch, Change, RecordKey, Remembered, RequestId, Seq, Stamp, WriteOutcome};

/// A log entry with everything that one can contain.
pub(crate) fn full_batch() -> Batch {
    let change = |name: &'static str, value: Option<&'static str>| Change {
        key: RecordKey::user(name.into()),
        value: value.map(Into::into),
    };
    Batch {
        changes: vec![change("key", Some("value")), change("gone", None)],
        request: Some(Remembered {
            id: RequestId { client: 7, counter: 300 },
            stamp: Stamp(1_700_000_000_000),
            outcome: WriteOutcome { version: Seq(9), replaced: true },
        }),
        forgotten_before: Some(Stamp(1_600_000_000_000)),
        transaction: Some("outcome".into()),
    }
}
