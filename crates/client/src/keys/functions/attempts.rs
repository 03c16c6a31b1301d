//! The loop around a transaction's function: when it runs again, and when it gives up.

use super::tx::{Run, Tx};
use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::outcome::{Found, Transacted};
use crate::keys::transaction::all_or_nothing;
use crate::keys::turns::Ticket;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::{Condition, ErrorCode, ListedRange, Stamp, Transaction, TransactionOperation};

/// How long the client's other transactions wait for one that has its turn, if the cluster is near.
const TURN_MAX: Duration = Duration::from_millis(250);
/// P25 (prepare and vote): attempts keep the first timestamp for this long, so a transaction that has lost gains priority.
/// P28 (request IDs) leaves the rest of its minute to their retries.
const SAME_STAMP_MAX: Duration = Duration::from_secs(5);
/// After losing against another client, a transaction pauses for a random part of a few attempts' time, but of this at most.
const PAUSE_MAX: Duration = Duration::from_millis(100);
const PAUSE_ATTEMPTS_MAX: u32 = 4;

/// The attempts at one transaction. It is for programs that must call the function themselves, such as bindings to other
/// languages. Others use [`Client::run_transaction`].
#[derive(Debug)]
pub struct Attempts {
    client: Client,
    ticket: Arc<Ticket>,
    began: Instant,
    first_stamp: Stamp,
    failures: u32,
}

impl Attempts {
    /// The client's timeout counts from now.
    pub fn new(client: &Client) -> Attempts {
        let (began, lasts) = (Instant::now(), client.leaders().ways().stretch(TURN_MAX));
        let ticket = Arc::new(Ticket::new(client.turns().clone(), lasts, began + client.timeout()));
        Attempts { client: client.clone(), ticket, began, first_stamp: client.new_request_id().1, failures: 0 }
    }

    /// For the next run of the function.
    pub fn begin(&self) -> Tx {
        Tx::new(self.client.clone(), self.ticket.clone())
    }

    /// Makes the writes of a run. Returns false if the function has to run again instead.
    ///
    /// # Errors
    /// As [`Client::run_transaction`].
    pub async fn commit(&mut self, tx: &Tx) -> Result<bool, Error> {
        self.finish(tx.end()?).await
    }

    /// For a run that has failed, perhaps because it has seen values that never existed together. Writes nothing, and returns
    /// false if the function has to run again.
    ///
    /// # Errors
    /// As [`Client::run_transaction`].
    pub async fn validate(&mut self, tx: &Tx) -> Result<bool, Error> {
        let mut run = tx.end()?;
        run.drop_writes();
        self.finish(run).await
    }

    async fn finish(&mut self, run: Run) -> Result<bool, Error> {
        let is_done = match run.needs_no_commit() {
            true => Ok(true),
            false => Box::pin(self.try_commit(run.transaction(), run.ranges)).await.map(|outcome| outcome.is_some()),
        };
        if is_done != Ok(false) {
            self.ticket.release();
        }
        is_done
    }

    /// Returns `None` when it is time for the next attempt.
    async fn try_commit(
        &mut self,
        transaction: Transaction,
        ranges: Vec<ListedRange>,
    ) -> Result<Option<Transacted>, Error> {
        let keys = transaction.conditions.iter().map(|(key, _)| key);
        let read: BTreeSet<Bytes> = keys.chain(ranges.iter().map(|listed| &listed.range.prefix)).cloned().collect();
        // A key that all transactions only read must not make them queue.
        let written = || transaction.then.iter().filter(|step| step.writes()).map(TransactionOperation::key);
        let changed_ranges = ranges.iter().filter(|listed| written().any(|key| listed.range.contains(key)));
        let changed: Vec<Bytes> = written()
            .filter(|key| read.contains(*key))
            .chain(changed_ranges.map(|it| &it.range.prefix))
            .cloned()
            .collect();

        let on_failure = all_or_nothing(&transaction);
        let had_turn = self.ticket.has_turn();
        self.ticket.take_turn(read.iter()).await;
        let (sent, stamp) = (Instant::now(), Some(self.first_stamp).filter(|_| self.began.elapsed() < SAME_STAMP_MAX));
        let outcome = self.client.execute(transaction, on_failure, ranges, stamp).await?;
        if outcome.succeeded {
            self.ticket.note_success(changed.iter());
            return Ok(Some(outcome));
        }
        self.failures += 1;
        self.ticket.note_conflict(changed.iter());
        // In its turn, it has lost against another client.
        let pauses = had_turn || changed.is_empty();
        let pause = (sent.elapsed() * self.failures.min(PAUSE_ATTEMPTS_MAX) * u32::from(pauses)).min(PAUSE_MAX);
        if self.began.elapsed() + pause >= self.client.timeout() {
            let message = format!("other writes changed the keys during each of {} attempts", self.failures);
            return Err(Error::NotDone { code: ErrorCode::Conflict, message });
        }
        if pauses {
            tokio::time::sleep(pause.mul_f64(self.client.views().random())).await;
        }
        self.ticket.take_turn(read.iter()).await;
        Ok(None)
    }
}

impl Drop for Attempts {
    fn drop(&mut self) {
        self.ticket.release();
    }
}

impl Client {
    /// Calls the function, and makes its writes together. If something that it has read has changed by then, it is called again,
    /// so it must have no other effects. Strictly serializable. The transactions of one client take turns at contended keys.
    ///
    /// Inside the function, a call for keys through this client or a clone of it fails with [`Error::Usage`]. Other tasks go on.
    ///
    /// A run can see values that never existed together. Neither its result nor its error reaches the caller.
    ///
    /// ```no_run
    /// # async fn take_a_seat(client: client::Client) -> Result<bool, client::Error> {
    /// client
    ///     .run_transaction(|tx| async move {
    ///         let is_free = tx.list("{seats}/").await?.len() < 3;
    ///         if is_free {
    ///             tx.put("{seats}/ann", "")?;
    ///         }
    ///         Ok(is_free)
    ///     })
    ///     .await
    /// # }
    /// ```
    ///
    /// # Errors
    /// The function's own, and then nothing is written. Otherwise as [`Client::transact`]; [`Error::NotDone`] with
    /// [`ErrorCode::Conflict`] if the keys changed every time until the timeout.
    pub async fn run_transaction<T, E, Run>(&self, mut function: impl FnMut(Tx) -> Run) -> Result<T, E>
    where
        E: From<Error>,
        Run: Future<Output = Result<T, E>>,
    {
        self.check_outside_function()?;
        let mut attempts = Attempts::new(self);
        loop {
            let tx = attempts.begin();
            let result = self.in_function(function(tx.clone())).await;
            let is_final = if result.is_ok() { attempts.commit(&tx).await? } else { attempts.validate(&tx).await? };
            if is_final {
                return result;
            }
        }
    }

    /// Reads `keys`, asks `compute` what to do with their values, and does it if no key has changed since. If one has,
    /// it starts over, until the time is up. Returns `None` if `compute` does, which means that there is nothing to do. All steps
    /// take effect, or none.
    ///
    /// # Errors
    /// As [`Client::transact`]; [`Error::NotDone`] with [`ErrorCode::Conflict`] if the keys changed every time.
    pub async fn update(
        &self,
        keys: &[Bytes],
        mut compute: impl FnMut(&[Option<Found>]) -> Option<Vec<TransactionOperation>>,
    ) -> Result<Option<Transacted>, Error> {
        self.check_outside_function()?;
        let mut attempts = Attempts::new(self);
        attempts.ticket.take_turn(keys.iter()).await;
        loop {
            let found = self.read_together(keys).await?;
            let Some(then) = compute(&found) else { return Ok(None) };
            let unchanged = |found: &Option<Found>| match found {
                Some(found) => Condition::Version(found.version),
                None => Condition::Absent,
            };
            let conditions = keys.iter().cloned().zip(found.iter().map(unchanged)).collect();
            let transaction = Transaction { conditions, then, ..Transaction::default() };
            if let Some(outcome) = Box::pin(attempts.try_commit(transaction, Vec::new())).await? {
                return Ok(Some(outcome));
            }
        }
    }
}
