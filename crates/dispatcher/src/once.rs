//! P113 (idempotency keys): carries out a write once, at whichever node it is repeated.
//!
//! The write becomes a transaction that also creates its two [records](types::idempotency). If they exist, the transaction is
//! cancelled, and the answer is made from them.

use crate::call::{Answered, Dispatcher, Patience};
use crate::operation::Operation;
use crate::response::Failure;
use bytes::{Buf, BufMut, Bytes};
use daemon::gate::Principal;
use replcore::{Answer, VersionOffset};
use types::access::ANYONE;
use types::{
    Condition, Edit, ErrorCode, Excerpt, Lifetime, Mutation, MutationKind, OnFailure, OnlyIf, OperationResult,
    PartitionCount, Term, Transaction, TransactionOperation, TransactionOutcome, WriteOutcome, idempotency,
};

/// Identifies a request among those of its user.
#[derive(Clone, Debug)]
pub struct Idempotency {
    /// As the client has chosen it.
    pub key: String,
    /// Of everything that the request says.
    pub digest: [u8; 32],
}

/// The user has sent another request with this key. Nothing was done.
#[derive(Debug)]
pub struct ReusedKey;

/// What both records begin with. The home adds the encoded outcome. It is stored: never change it.
struct Head {
    digest: [u8; 32],
    /// Of the outcome record's name.
    tag: u32,
    /// The outcome has seqs. A restore must not turn them into versions of the new cluster.
    offset: VersionOffset,
}

impl Head {
    fn encode(&self) -> Bytes {
        let mut bytes = self.digest.to_vec();
        bytes.put_u32(self.tag);
        bytes.put_u64(self.offset.0);
        bytes.into()
    }

    /// Leaves the rest in `bytes`.
    fn decode(bytes: &mut Bytes) -> Result<Head, Failure> {
        let mut digest = [0; 32];
        let numbers =
            bytes.try_copy_to_slice(&mut digest).and_then(|()| Ok((bytes.try_get_u32()?, bytes.try_get_u64()?)));
        numbers.map(|(tag, offset)| Head { digest, tag, offset: VersionOffset(offset) }).map_err(|_| damaged())
    }
}

impl Dispatcher {
    /// As [`Dispatcher::call`]. A repeated request gets the first answer, and one that only reads is carried out again.
    ///
    /// # Errors
    /// [`ReusedKey`].
    pub async fn call_once(
        &self,
        principal: &Principal,
        operation: Operation,
        request: &Idempotency,
        patience: Patience,
    ) -> Result<Answered, ReusedKey> {
        let (mutated, mut operation) = match operation {
            Operation::Mutate(mutation) => {
                (Some(mutation.key.clone()), Operation::Transact(as_transaction(mutation), OnFailure::Cancel))
            }
            other => (None, other),
        };
        let may_move_home = matches!(operation, Operation::Transact(..));
        let (Operation::Transact(transaction, _) | Operation::TransactWithRanges(transaction, _)) = &mut operation
        else {
            return Ok(self.call(principal, operation, patience).await);
        };
        if transaction.is_read_only() {
            return Ok(self.call(principal, operation, patience).await);
        }
        let Some(status) = self.node.status() else { return Ok(Failure::not_accepted().into()) };
        let _running = may_move_home.then(|| self.choose_home(principal, transaction));
        let user = principal.clone().owner().unwrap_or_else(|| ANYONE.to_owned());
        self.add_records(transaction, status.view.partition_count, &user, request);

        let mut answered = self.call(principal, operation, patience).await;
        // A repeated request may be refused before it meets its records, because its lock or lease has ended since.
        if matches!(
            answered.result,
            Ok(Answer::Fenced { .. } | Answer::LeaseEnded(_)) | Err(Failure { code: ErrorCode::Invalid, .. })
        ) {
            let durable_on = u32::from(status.view.replication) / 2 + 1;
            match self.recall(principal, &user, request, durable_on, patience).await {
                Ok(None) => {}
                Ok(Some(first)) => answered = Answered { result: Ok(first?), is_repeated: true, ..answered },
                Err(Failure { message, .. }) => {
                    let why = format!("the request may have been carried out before: {message}; repeat it");
                    return Ok(Failure::new(ErrorCode::Unknown, why).into());
                }
            }
        }
        if let Ok(Answer::Transacted { outcome, durable_on, term, .. }) = &mut answered.result {
            // The steps of the two records. The last one has the version of the home's entry.
            let own = outcome.results.split_off(outcome.results.len().saturating_sub(2));
            if let Some(key) = mutated {
                answered.result = match (outcome.succeeded, outcome.results.first(), own.last()) {
                    (true, Some(OperationResult::Deleted { existed: false }), _)
                    | (false, Some(OperationResult::NotFound), _) => Ok(Answer::NotFound),
                    (true, Some(first), Some(&OperationResult::Put { version: Some(version), .. })) => {
                        let replaced = !matches!(first, OperationResult::Put { replaced: false, .. });
                        let outcome = WriteOutcome { version, replaced };
                        Ok(Answer::Written { outcome, durable_on: *durable_on, term: *term })
                    }
                    (true, ..) => Err(damaged()),
                    (false, ..) => self.condition_failed(principal, key, patience).await,
                };
            }
        }
        Ok(answered)
    }

    fn add_records(&self, transaction: &mut Transaction, count: PartitionCount, user: &str, request: &Idempotency) {
        let home = transaction.first_key().map(|key| count.partition_of(key)).unwrap_or_default();
        // With hash tags, the last tag for this home fits again.
        let known = self.tags.lock().get(&home).copied();
        let name = |tag| idempotency::outcome_record(user, &request.key, tag);
        let tag = known.into_iter().chain(0..u32::MAX).find(|tag| count.partition_of(&name(*tag)) == home);
        let tag = tag.unwrap_or_default();
        self.tags.lock().insert(home, tag);

        let value = Head { digest: request.digest, tag, offset: self.node.version_offset() }.encode();
        let lifetime = Lifetime::Milliseconds(idempotency::LIFETIME.as_millis() as u64);
        let steps = [idempotency::key_record(user, &request.key), name(tag)].map(|key| TransactionOperation::Edit {
            key,
            condition: Condition::None,
            edit: Edit::Once { value: value.clone(), lifetime },
        });
        // As the first key, it keeps the home where it is.
        transaction.conditions.insert(0, (name(tag), Condition::None));
        transaction.then.extend(steps.clone());
        transaction.otherwise.extend(steps);
    }

    /// The answer to the first request with this key, if there was one.
    async fn recall(
        &self,
        principal: &Principal,
        user: &str,
        request: &Idempotency,
        durable_on: u32,
        patience: Patience,
    ) -> Result<Option<Result<Answer, ReusedKey>>, Failure> {
        let read = async |name| match self.call(principal, Operation::Get(name), patience).await.result? {
            Answer::Found(record) => Ok::<_, Failure>(Some(record.value)),
            _ => Ok(None),
        };
        let Some(mut head) = read(idempotency::key_record(user, &request.key)).await? else { return Ok(None) };
        let Head { digest, tag, offset } = Head::decode(&mut head)?;
        if digest != request.digest {
            return Ok(Some(Err(ReusedKey)));
        }
        let expired = || Failure::new(ErrorCode::Unavailable, "its idempotency key is just expiring");
        let mut stored = read(idempotency::outcome_record(user, &request.key, tag)).await?.ok_or_else(expired)?;
        Head::decode(&mut stored)?;
        let outcome = TransactionOutcome::decode(stored).map_err(|_| damaged())?;
        let mut answer = Answer::Transacted { outcome, durable_on, term: Term(0), is_logged: true };
        offset.show(&mut answer);
        Ok(Some(Ok(answer)))
    }

    /// The version is the present one: only a step that returns the whole value could have stored it.
    async fn condition_failed(&self, principal: &Principal, key: Bytes, patience: Patience) -> Result<Answer, Failure> {
        let version = match self.call(principal, Operation::Get(key), patience).await.result? {
            Answer::Found(record) => Some(record.seq),
            _ => None,
        };
        Ok(Answer::ConditionFailed { version })
    }
}

/// The first step of each branch tells what the mutation would have answered.
fn as_transaction(Mutation { key, kind, condition, fence }: Mutation) -> Transaction {
    let put = |value| TransactionOperation::Put { key: key.clone(), value };
    let then = match kind {
        MutationKind::Put(value) => vec![put(value)],
        MutationKind::PutExpiring { value, lifetime } => {
            let edit = Edit::Expire { lifetime, only: OnlyIf::Always };
            vec![put(value), TransactionOperation::Edit { key: key.clone(), condition: Condition::None, edit }]
        }
        MutationKind::Delete => vec![TransactionOperation::Delete { key: key.clone() }],
    };
    // A write without a condition needs no permission to read.
    let inspect = || TransactionOperation::Inspect { key: key.clone(), value: Excerpt::Nothing };
    let otherwise = Vec::from_iter((condition != Condition::None).then(inspect));
    Transaction { conditions: vec![(key, condition)], then, otherwise, fence }
}

fn damaged() -> Failure {
    Failure::new(ErrorCode::Internal, "the record of this idempotency key can't be read; use another key")
}
