//! Transactions: several keys change together, or none does.
//!
//! [`Client::transaction`] builds a transaction, and [`Client::transact`] executes one.
//! [`Client::run_transaction`] is for changes that depend on the current values.
//!
//! A transaction that conflicts with another one is repeated under the same request ID until its time is up. Then it is
//! *not done*.
//!
//! A read-only transaction first tries to do without locks: see `joint_reads.rs`.

use crate::error::Error;
use crate::keys::answer::Answer;
use crate::keys::client::Client;
use crate::keys::fences::both;
use crate::keys::outcome::Transacted;
use bytes::Bytes;
use std::borrow::Cow;
use std::time::Duration;
use types::{
    Condition, Edit, Fence, FencingToken, Lifetime, ListedRange, NewLifetime, OnFailure, OperationResult, Rank, Seq,
    Stamp, Transaction, TransactionOperation,
};
use wire::requests::{ClientOperation, LogOutcome};

/// Builds a transaction. Steps are executed if all conditions hold. Steps after [`TransactionBuilder::otherwise`] are
/// executed if one does not.
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct TransactionBuilder<'a> {
    client: &'a Client,
    transaction: Transaction,
    in_otherwise: bool,
}

impl TransactionBuilder<'_> {
    /// Requires that the key has this value.
    pub fn if_value(self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        self.condition(key, Condition::Value(value.into()))
    }

    /// Requires that the key has this version.
    pub fn if_version(self, key: impl Into<Bytes>, version: Seq) -> Self {
        self.condition(key, Condition::Version(version))
    }

    /// Requires that the key does not exist.
    pub fn if_absent(self, key: impl Into<Bytes>) -> Self {
        self.condition(key, Condition::Absent)
    }

    /// Requires that the key exists.
    pub fn if_present(self, key: impl Into<Bytes>) -> Self {
        self.condition(key, Condition::Present)
    }

    fn condition(mut self, key: impl Into<Bytes>, condition: Condition) -> Self {
        self.transaction.conditions.push((key.into(), condition));
        self
    }

    /// Requires that this grant of a lock has not ended. If it is called several times, all count.
    pub fn fence(mut self, name: impl Into<Bytes>, token: FencingToken) -> Self {
        self.transaction.fence = Some(both(Fence::new(name, token), self.transaction.fence.as_ref()));
        self
    }

    /// Writes a key.
    pub fn put(self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        self.step(TransactionOperation::Put { key: key.into(), value: value.into() })
    }

    /// Writes a key that is deleted after `ttl`.
    pub fn put_with_ttl(self, key: impl Into<Bytes>, value: impl Into<Bytes>, ttl: Duration) -> Self {
        self.edit(key, Edit::Set { value: value.into(), lifetime: NewLifetime::Begins(Lifetime::from(ttl)) })
    }

    /// Adds to a decimal integer. A key without a value counts as 0.
    pub fn increment(self, key: impl Into<Bytes>, by: i64) -> Self {
        self.edit(key, Edit::Add(by))
    }

    fn edit(self, key: impl Into<Bytes>, edit: Edit) -> Self {
        self.step(TransactionOperation::Edit { key: key.into(), condition: Condition::None, edit })
    }

    /// Deletes a key.
    pub fn delete(self, key: impl Into<Bytes>) -> Self {
        self.step(TransactionOperation::Delete { key: key.into() })
    }

    /// Reads the value that a key had before the transaction.
    pub fn get(self, key: impl Into<Bytes>) -> Self {
        self.step(TransactionOperation::Get { key: key.into() })
    }

    /// Begins the steps that are executed if a condition does not hold.
    pub fn otherwise(mut self) -> Self {
        self.in_otherwise = true;
        self
    }

    fn step(mut self, step: TransactionOperation) -> Self {
        let branch = if self.in_otherwise { &mut self.transaction.otherwise } else { &mut self.transaction.then };
        branch.push(step);
        self
    }

    /// The transaction, for [`Client::transact`].
    pub fn build(self) -> Transaction {
        self.transaction
    }

    /// Executes the transaction, all or nothing.
    ///
    /// # Errors
    /// As [`Client::transact`].
    pub async fn commit(self) -> Result<Transacted, Error> {
        self.client.transact(self.transaction).await
    }
}

impl Client {
    /// Begins to build a transaction.
    pub fn transaction(&self) -> TransactionBuilder<'_> {
        TransactionBuilder { client: self, transaction: Transaction::default(), in_otherwise: false }
    }

    /// Executes a transaction: all steps of one branch, or nothing.
    ///
    /// # Errors
    /// [`Error::Invalid`] if it exceeds a limit, or if an edit can't be applied, such as an increment of a text;
    /// [`Error::NotBootstrapped`]; [`Error::NotDone`], with [`ErrorCode::Conflict`](types::ErrorCode::Conflict) if other
    /// transactions were in the way until the time was up; [`Error::Unknown`]; [`Error::Fenced`].
    pub async fn transact(&self, transaction: Transaction) -> Result<Transacted, Error> {
        self.execute(transaction, OnFailure::Cancel, Vec::new(), None, None).await
    }

    /// As [`Client::transact`], but an edit that can't be applied has the result [`OperationResult::Refused`], and the other
    /// steps take effect.
    ///
    /// # Errors
    /// The other errors of [`Client::transact`].
    pub async fn transact_partially(&self, transaction: Transaction) -> Result<Transacted, Error> {
        self.execute(transaction, OnFailure::Continue, Vec::new(), None, None).await
    }

    /// Executes a transaction under the further condition that `ranges` are unchanged. If it has the `stamp` of an earlier request,
    /// it counts as that old.
    pub(crate) async fn execute(
        &self,
        mut transaction: Transaction,
        on_failure: OnFailure,
        ranges: Vec<ListedRange>,
        stamp: Option<Stamp>,
        rank: Option<Rank>,
    ) -> Result<Transacted, Error> {
        transaction.check().map_err(Error::invalid)?;
        let given = transaction.fence.take();
        transaction.fence =
            if transaction.is_read_only() { self.fence_of_read(given) } else { self.fence_of_write(given) };

        let mut client = Cow::Borrowed(self);
        let claims = rank.is_some_and(|rank| rank.claim_ticks > 0);
        if ranges.is_empty() && !claims && self.can_read_without_locks(&transaction) {
            // The reads and the fallback to locks share one timeout.
            client = Cow::Owned(self.with_one_deadline());
            if let Some(outcome) = client.read_without_locks(&transaction).await? {
                return Ok(outcome);
            }
        }

        let token = transaction.fence.as_ref().map_or(FencingToken(0), |fence| fence.token);
        let (id, now) = self.new_request_id();
        let stamp = stamp.unwrap_or(now);
        let operation = ClientOperation::Transact(
            Box::new(transaction),
            on_failure,
            LogOutcome::IfChanged,
            ranges,
            rank,
            id,
            stamp,
        );
        match client.request(operation).await? {
            Answer::Transacted { outcome, .. } => Ok(outcome),
            Answer::Fenced(newest) => Err(Error::Fenced { token, newest }),
            other => Err(other.mismatch()),
        }
    }

    /// Adds to a decimal integer, and returns the sum. A key without a value counts as 0. Retries never add twice.
    ///
    /// # Errors
    /// As [`Client::transact`]; [`Error::Invalid`] if the value is not an integer or the sum is out of range.
    pub async fn increment(&self, key: impl Into<Bytes>, by: i64) -> Result<i64, Error> {
        let step = TransactionOperation::Edit { key: key.into(), condition: Condition::None, edit: Edit::Add(by) };
        let outcome = self.transact_partially(Transaction { then: vec![step], ..Transaction::default() }).await?;
        match outcome.results.into_iter().next() {
            Some(OperationResult::Edited { sum: Some(sum), .. }) => {
                let sum = std::str::from_utf8(&sum).ok().and_then(|sum| sum.parse().ok());
                sum.ok_or_else(|| Error::Unknown { message: "a node answered with a sum that is no number".to_owned() })
            }
            Some(OperationResult::Refused(error)) => Err(Error::Invalid(format!("{error}; nothing was changed"))),
            other => Err(Error::Unknown { message: format!("a node answered an addition with {other:?}") }),
        }
    }
}
