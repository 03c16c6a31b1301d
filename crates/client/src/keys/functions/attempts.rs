//! The loop around a transaction's function: when it runs again, and when it gives up.

use super::claim::Claim;
use super::run::{Run, unchanged};
use super::tx::Tx;
use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::outcome::{Found, Transacted};
use crate::keys::turns::Ticket;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::{ErrorCode, ListedRange, OnFailure, Stamp, Transaction, TransactionOperation};
use wire::Backoff;

/// How long the client's other transactions wait for one that has its turn, if the cluster is near.
const TURN_MAX: Duration = Duration::from_millis(250);
/// P25 (prepare and vote): attempts keep the first timestamp for this long, so a transaction that has lost gains priority.
/// P28 (request IDs) leaves the rest of its minute to their retries.
const SAME_STAMP_MAX: Duration = Duration::from_secs(5);
/// The longest pause after losing against another client.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// The pauses after a transaction was refused. The client sleeps for at least half of each.
const REFUSED_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));
/// The pause grows by the time of one attempt with each failure, up to this many.
const PAUSE_ATTEMPTS_MAX: u32 = 4;

/// The attempts at one transaction. It is for programs that must call the function themselves, such as bindings to other
/// languages. Others use [`Client::run_transaction`].
#[derive(Debug)]
pub struct Attempts {
    client: Client,
    ticket: Arc<Ticket>,
    began: Instant,
    run_began: Instant,
    /// The time of the quickest run. It is the function's own, and the rest is waiting.
    own_time: Option<Duration>,
    first_stamp: Stamp,
    claim: Claim,
    failures: u32,
}

impl Attempts {
    /// The client's timeout counts from now, but leaves out the time of one run.
    pub fn new(client: &Client) -> Attempts {
        let began = Instant::now();
        let turn_lasts = client.leaders().ways().stretch(TURN_MAX);
        let ticket = Arc::new(Ticket::new(client.turns().clone(), turn_lasts, began + client.timeout()));
        let (id, first_stamp) = client.new_request_id();
        let claim = Claim::new(client, id, first_stamp);
        Attempts {
            client: client.clone(),
            ticket,
            began,
            run_began: began,
            own_time: None,
            first_stamp,
            claim,
            failures: 0,
        }
    }

    /// Returns the argument for the next run of the function.
    pub fn begin(&self) -> Tx {
        Tx::new(self.timed_client(), self.ticket.clone(), self.failures > 0)
    }

    /// P115 (waiting commits): the timeout is for waiting, so a function that is slow by itself still gets time for its commit.
    fn timed_client(&self) -> Client {
        match self.own_time {
            Some(own_time) => self.client.ending_at(self.began + own_time + self.client.timeout()),
            None => self.client.clone(),
        }
    }

    /// Makes the writes of a run. Returns false if the function has to run again instead.
    ///
    /// # Errors
    /// As [`Client::run_transaction`].
    pub async fn commit(&mut self, tx: &Tx) -> Result<bool, Error> {
        self.finish(tx.end()?).await
    }

    /// Ends a run that has failed, perhaps because it has seen values that never existed together. Writes nothing, and returns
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
        let is_done = if run.needs_no_commit() {
            Ok(true)
        } else {
            let committed = Box::pin(self.try_commit(run.transaction(), run.ranges)).await;
            committed.map(|outcome| outcome.is_some())
        };
        let runs_again = is_done == Ok(false);
        if !runs_again {
            self.ticket.release();
            self.claim.give_back();
        }
        is_done
    }

    /// Returns `None` when it is time for the next attempt.
    async fn try_commit(
        &mut self,
        transaction: Transaction,
        ranges: Vec<ListedRange>,
    ) -> Result<Option<Transacted>, Error> {
        self.own_time = Some(self.run_began.elapsed().min(self.own_time.unwrap_or(Duration::MAX)));
        let outcome = self.commit_in_turn(transaction, ranges).await;
        self.run_began = Instant::now();
        outcome
    }

    async fn commit_in_turn(
        &mut self,
        transaction: Transaction,
        ranges: Vec<ListedRange>,
    ) -> Result<Option<Transacted>, Error> {
        let read = keys_read(&transaction, &ranges);
        // A key that all transactions only read must not make them queue.
        let changed = keys_read_and_changed(&transaction, &ranges, &read);
        let had_turn = self.ticket.has_turn();
        self.ticket.take_turn(read.iter()).await;

        let (sent, first_key) = (Instant::now(), transaction.first_key().cloned().unwrap_or_default());
        let outcome = self.send(transaction, ranges).await?;
        if outcome.succeeded {
            self.claim.note_success(&first_key);
            self.ticket.note_success(changed.iter());
            return Ok(Some(outcome));
        }

        self.failures += 1;
        self.ticket.note_conflict(changed.iter());
        if self.claim.is_made() {
            // Others wait for this function now, so it must not wait for them.
            self.ticket.leave();
            return self.check_time_left(Duration::ZERO).map(|()| None);
        }
        // A transaction that loses in its turn has lost against another client. A pause may help against that, or else a claim.
        let turn_may_help = !had_turn && !changed.is_empty();
        if turn_may_help {
            self.check_time_left(Duration::ZERO)?;
        } else {
            self.claim.note_loss();
            self.pause(sent.elapsed()).await?;
        }
        self.ticket.take_turn(read.iter()).await;
        Ok(None)
    }

    /// Repeats a transaction while other transactions or their claims are in its way, and the function has time left.
    async fn send(&mut self, transaction: Transaction, ranges: Vec<ListedRange>) -> Result<Transacted, Error> {
        let stamp =
            if self.began.elapsed() < SAME_STAMP_MAX { self.first_stamp } else { self.client.new_request_id().1 };
        let client = self.timed_client();
        let mut backoff = REFUSED_BACKOFF;
        loop {
            let rank = self.claim.rank_for(&transaction, self.began.elapsed());
            let pause = backoff.next_pause();
            match client.execute(transaction.clone(), OnFailure::Cancel, ranges.clone(), Some(stamp), rank).await {
                Err(Error::NotDone { code: ErrorCode::Conflict, .. }) if self.check_time_left(pause).is_ok() => {
                    self.claim.note_loss();
                    tokio::time::sleep(pause.mul_f64(0.5 + 0.5 * self.client.views().random())).await;
                }
                Err(Error::NotDone { code: ErrorCode::DeadlineExceeded, .. }) if self.failures > 0 => {
                    return Err(self.lost_each_time());
                }
                outcome => return outcome,
            }
        }
    }

    /// Sleeps for a random part of a few attempts' time.
    async fn pause(&self, attempt_time: Duration) -> Result<(), Error> {
        let longest = PAUSE_MAX.min(attempt_time * self.failures.min(PAUSE_ATTEMPTS_MAX));
        self.check_time_left(longest)?;
        tokio::time::sleep(longest.mul_f64(self.client.views().random())).await;
        Ok(())
    }

    fn check_time_left(&self, needed: Duration) -> Result<(), Error> {
        if self.began.elapsed() + needed >= self.client.timeout() {
            return Err(self.lost_each_time());
        }
        Ok(())
    }

    fn lost_each_time(&self) -> Error {
        let message = format!("other writes changed the keys during each of {} attempts", self.failures);
        Error::NotDone { code: ErrorCode::Conflict, message }
    }
}

/// The keys on which a transaction depends. For turns, a range counts as one key: its prefix.
fn keys_read(transaction: &Transaction, ranges: &[ListedRange]) -> BTreeSet<Bytes> {
    let keys = transaction.conditions.iter().map(|(key, _)| key);
    let prefixes = ranges.iter().map(|listed| &listed.range.prefix);
    keys.chain(prefixes).cloned().collect()
}

/// The keys of `read` that the transaction writes, and the prefixes of the ranges into which it writes.
fn keys_read_and_changed(transaction: &Transaction, ranges: &[ListedRange], read: &BTreeSet<Bytes>) -> Vec<Bytes> {
    let written = transaction.then.iter().filter(|step| step.writes()).map(TransactionOperation::key);
    let mut changed: Vec<Bytes> = written.clone().filter(|key| read.contains(*key)).cloned().collect();
    for ListedRange { range, .. } in ranges {
        if written.clone().any(|key| range.contains(key)) {
            changed.push(range.prefix.clone());
        }
    }
    changed
}

impl Drop for Attempts {
    fn drop(&mut self) {
        self.ticket.release();
    }
}

impl Client {
    /// Calls the function, and makes its writes together. If something that it has read has changed by then, it is called again,
    /// so it must have no other effects. Strictly serializable. Transactions take turns at contended keys, also with those of other clients.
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
            let versions = found.iter().map(|found| found.as_ref().map(|found| found.version));
            let conditions = keys.iter().cloned().zip(versions.map(unchanged)).collect();
            let transaction = Transaction { conditions, then, ..Transaction::default() };
            if let Some(outcome) = Box::pin(attempts.try_commit(transaction, Vec::new())).await? {
                return Ok(Some(outcome));
            }
        }
    }
}
