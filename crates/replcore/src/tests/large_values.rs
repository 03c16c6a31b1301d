//! Transactions whose keys have more data than fits into memory.

use super::alone::Alone;
use crate::{Answer, Effect, Event, RequestDigest, RequestHandle, State, StateDamaged, TransactionProposal};
use bytes::Bytes;
use std::cell::Cell;
use std::sync::Arc;
use types::limits::VALUE_BYTES_MAX;
use types::{
    Condition, Edit, ErrorCode, Excerpt, Generation, NewLifetime, PartitionId, ProtocolLevel, Record, RecordKey,
    RecordKind, RequestId, Seq, Stamp, TransactionOperation, TransactionPart,
};

/// A state in which every key has the largest value. It counts the copies that it hands out.
struct LargeValues {
    value: Arc<[u8]>,
    reads: Cell<usize>,
    held_max: Cell<usize>,
}

impl State for LargeValues {
    fn get(&self, generation: Generation, key: &RecordKey) -> Result<Option<Record>, StateDamaged> {
        let Some(seq) = self.version(generation, key)? else { return Ok(None) };
        self.reads.update(|reads| reads + 1);
        self.held_max.update(|held| held.max(Arc::strong_count(&self.value)));
        Ok(Some(Record { seq, value: Bytes::from_owner(self.value.clone()) }))
    }

    fn version(&self, _: Generation, key: &RecordKey) -> Result<Option<Seq>, StateDamaged> {
        Ok((key.kind == RecordKind::User).then_some(Seq(1)))
    }

    fn list(&self, _: Generation, _: RecordKind) -> Result<Vec<(Bytes, Record)>, StateDamaged> {
        Ok(Vec::new())
    }
}

#[derive(PartialEq, Debug)]
struct Cost {
    is_refused: bool,
    reads: usize,
    held_max: usize,
}

/// Evaluates a transaction that applies the operation to each of these many keys, in two rounds.
fn cost(keys: usize, operation: impl Fn(Bytes) -> TransactionOperation) -> Cost {
    let keys = (0..keys).map(|number| Bytes::from(format!("k{number}")));
    let part = TransactionPart {
        conditions: keys.clone().map(|key| (key, Condition::Version(Seq(1)))).collect(),
        then: (0..).zip(keys.clone().chain(keys).map(operation)).collect(),
        ..TransactionPart::default()
    };
    let proposal = TransactionProposal {
        ranges: Vec::new(),
        id: RequestId { client: 1, counter: 1 },
        digest: RequestDigest::of_transaction(&Default::default(), Default::default()),
        stamp: Stamp(100_000),
        parts: vec![(PartitionId(0), part)],
        on_failure: Default::default(),
        logs_outcome: false,
        forget_before: Stamp(0),
    };
    let state = LargeValues { value: vec![7; VALUE_BYTES_MAX].into(), reads: Cell::new(0), held_max: Cell::new(0) };
    let (mut node, mut effects) = (Alone::new(ProtocolLevel::NEWEST), Vec::new());
    node.replica.step(Event::Transact { handle: RequestHandle(1), proposal: Box::new(proposal) }, &state, &mut effects);
    let answer =
        effects.into_iter().find_map(|it| if let Effect::Reply { answer, .. } = it { Some(answer) } else { None });
    let is_refused = match answer.or_else(|| node.step(Event::Flush)) {
        Some(Answer::Transacted { outcome, .. }) if outcome.succeeded => false,
        Some(Answer::Error(ErrorCode::Invalid)) => true,
        other => panic!("{other:?}"),
    };
    Cost { is_refused, reads: state.reads.get(), held_max: state.held_max.get() }
}

fn edit(key: Bytes, edit: Edit) -> TransactionOperation {
    TransactionOperation::Edit { key, condition: Condition::Present, edit }
}

#[test]
fn values_that_are_replaced_or_deleted_are_not_read() {
    let free = Cost { is_refused: false, reads: 0, held_max: 0 };
    assert_eq!(cost(1_000, |key| TransactionOperation::Delete { key }), free);
    assert_eq!(cost(1_000, |key| TransactionOperation::Put { key, value: "v".into() }), free);
    assert_eq!(cost(1_000, |key| edit(key, Edit::Delete)), free);
    assert_eq!(cost(1_000, |key| edit(key, Edit::Set { value: "v".into(), lifetime: NewLifetime::Kept })), free);
}

#[test]
fn values_that_are_examined_are_in_memory_one_at_a_time() {
    let inspect = |key| TransactionOperation::Inspect { key, value: Excerpt::Header };
    assert_eq!(cost(128, inspect), Cost { is_refused: false, reads: 128, held_max: 1 });
    assert_eq!(cost(1_000, inspect), Cost { is_refused: true, reads: 129, held_max: 1 });
    let delete_if =
        |key| TransactionOperation::Edit { key, condition: Condition::Value("v".into()), edit: Edit::Delete };
    assert_eq!(cost(128, delete_if), Cost { is_refused: false, reads: 128, held_max: 1 });
}

#[test]
fn a_transaction_is_refused_as_soon_as_it_keeps_too_many_values() {
    assert_eq!(cost(128, |key| TransactionOperation::Get { key }), Cost { is_refused: true, reads: 5, held_max: 5 });
    let overwrite = |key| edit(key, Edit::Overwrite { offset: 0, bytes: "v".into() });
    assert_eq!(cost(128, overwrite), Cost { is_refused: true, reads: 11, held_max: 1 });
}
