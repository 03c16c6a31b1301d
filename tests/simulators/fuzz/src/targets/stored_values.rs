//! What log entries and hidden records contain. Other nodes send them too.

use crate::Target;
use crate::samples::full_batch;
use bytes::Bytes;
use types::{
    AttemptId, Batch, EndedGrants, Excerpt, Expiry, FencingToken, Lifetime, OperationResult, Record, Seq,
    TransactionOutcome, hash,
};

pub(super) const TARGET: Target = Target { name: "stored_values", seeds, check };

fn seeds() -> Vec<Vec<u8>> {
    let results = vec![
        OperationResult::Put { version: Some(Seq(5)), replaced: true },
        OperationResult::Deleted { existed: false },
        OperationResult::Found(Record { seq: Seq(3), value: "value".into() }),
        OperationResult::NotFound,
    ];
    let values = [
        full_batch().encode(),
        hash::encode(&hash::Fields::from([(&b"a"[..], &b"1"[..]), (&b"b"[..], &b""[..])])).unwrap_or_default(),
        Batch::default().encode(),
        TransactionOutcome { succeeded: true, results }.encode(),
        EndedGrants::new(FencingToken(900), [3, 500].map(FencingToken)).encode(),
        Expiry { version: Seq(4), lifetime: Lifetime::Milliseconds(5_000) }.encode(),
    ];
    values.iter().map(|value| value.to_vec()).collect()
}

fn check(input: &[u8]) {
    let input = Bytes::copy_from_slice(input);
    if let Ok(mut batch) = Batch::decode(&input) {
        assert_eq!(Batch::decode(&batch.encode()), Ok(batch.clone()));
        assert_eq!(Batch::decode(&batch.encode_shared()), Ok(batch));
    }
    if let Ok(outcome) = TransactionOutcome::decode(input.clone()) {
        assert_eq!(TransactionOutcome::decode(outcome.encode()), Ok(outcome));
    }
    if let Ok(ended) = EndedGrants::decode(input.clone()) {
        assert_eq!(EndedGrants::decode(ended.encode()), Ok(ended.clone()));
        assert_eq!(ended.union(&ended).through(), ended.through());
    }
    if let Ok(expiry) = Expiry::decode(&input) {
        assert_eq!(Expiry::decode(&expiry.encode()), Ok(expiry));
    }
    if let Ok(fields) = hash::decode(&input) {
        assert_eq!(hash::encode(&fields).as_ref(), Ok(&input));
    }
    let header = Excerpt::Header.of(&input).unwrap_or_default();
    assert_eq!(hash::field_count(&header), hash::field_count(&input));
    let excerpt = Excerpt::Fields(vec!["a".into()]).of(&input).unwrap_or_default();
    let field = |value: &Bytes| hash::decode(value).map(|fields| fields.get(&b"a"[..]).map(|value| value.to_vec()));
    assert_eq!(field(&excerpt), field(&input));
    if let Some(attempt) = AttemptId::from_name(&input) {
        assert_eq!(attempt.to_name(), input);
    }
}
