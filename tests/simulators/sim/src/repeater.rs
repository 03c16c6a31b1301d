//! P113 (idempotency keys): a client that increments its counter, and repeats each request under new IDs, as other nodes would.
//!
//! It sends one request after the other, so the sum in each answer is known. A second effect, however late, makes a later sum wrong.

use crate::context::Context;
use crate::event_queue::{BEGINNING_MS, BEYOND_THE_END, MS};
use crate::events::RequestBody;
use bytes::Bytes;
use replcore::Answer;
use types::{
    Condition, Edit, Lifetime, OperationResult, PartitionId, RequestId, Stamp, Transaction, TransactionOperation,
    TransactionOutcome, idempotency,
};

const COUNTER: &str = "u";

#[derive(Debug, Default)]
pub(crate) struct Repeater {
    /// How many requests are over.
    done: u64,
    step: Step,
}

#[derive(Clone, Copy, Debug, Default)]
enum Step {
    #[default]
    Send,
    ReadKeyRecord,
    ReadOutcome,
}

impl Repeater {
    /// The key record, and the outcome record at the counter's partition.
    fn records(&self, ctx: &Context) -> [Bytes; 2] {
        let (count, key) = (ctx.plan.partition_count(), self.done.to_string());
        let mut names = (0..u32::MAX).map(|tag| idempotency::outcome_record("", &key, tag));
        let outcome = names.find(|name| count.partition_of(name) == count.partition_of(COUNTER.as_bytes()));
        [idempotency::key_record("", &key), outcome.expect("some tag fits")]
    }

    /// The request to send now, whether or not the last one was answered.
    pub(crate) fn request(&self, ctx: &Context, id: RequestId) -> (PartitionId, RequestBody) {
        let (count, [key_record, outcome_record]) = (ctx.plan.partition_count(), self.records(ctx));
        let edit = |key, edit| TransactionOperation::Edit { key, condition: Condition::None, edit };
        let once = || Edit::Once { value: Bytes::new(), lifetime: Lifetime::Milliseconds(BEYOND_THE_END / MS) };
        match self.step {
            Step::ReadKeyRecord => (count.partition_of(&key_record), RequestBody::Get(key_record)),
            Step::ReadOutcome => (count.partition_of(&outcome_record), RequestBody::Get(outcome_record)),
            Step::Send => {
                let then =
                    vec![edit(COUNTER.into(), Edit::Add(1)), edit(key_record, once()), edit(outcome_record, once())];
                let (transaction, stamp) =
                    (Transaction { then, ..Transaction::default() }, Stamp(BEGINNING_MS + ctx.now / MS));
                (
                    count.partition_of(COUNTER.as_bytes()),
                    RequestBody::Transact { id, stamp, transaction, ranges: Vec::new() },
                )
            }
        }
    }

    /// Takes the answer to the last request.
    pub(crate) fn receive(&mut self, ctx: &mut Context, answer: Answer) {
        let outcome = match (self.step, answer) {
            (_, Answer::Error(_)) => return,
            (Step::Send, Answer::Cancelled(_)) => return self.step = Step::ReadKeyRecord,
            (Step::ReadKeyRecord, Answer::Found(_)) => return self.step = Step::ReadOutcome,
            (Step::Send, Answer::Transacted { outcome, .. }) => Some(outcome),
            (Step::ReadOutcome, Answer::Found(record)) => {
                ctx.counts.repeated += 1;
                TransactionOutcome::decode(record.value).ok()
            }
            _ => None,
        };
        let expected = Some(Bytes::from((self.done + 1).to_string()));
        let first = outcome.as_ref().and_then(|outcome| outcome.results.first());
        if !matches!(first, Some(OperationResult::Edited { sum, .. }) if *sum == expected) {
            let what = format!("increment {} has the outcome {outcome:?}, in the step {:?}", self.done + 1, self.step);
            ctx.invariants.violated("once", what);
        }
        self.step = Step::Send;
        self.done += u64::from(ctx.random.chance(600));
    }
}
