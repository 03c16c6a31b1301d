//! Writes many keys in batches. The keys of a batch belong to one partition, so they share a request and a log entry.
//!
//! Lines are written in *rounds*: one is under way while the next one fills.

use crate::claim::Claim;
use crate::error::Error;
use crate::key_lines::KeyLine;
use bytes::Bytes;
use client::PutOutcome;
use daemon::{Exit, Failure};
use futures::stream::{self, StreamExt, TryStreamExt};
use std::collections::{BTreeMap, HashSet};
use std::time::Duration;
use store::Store;
use tokio::task::JoinSet;
use types::limits::{SMALL_TRANSACTION_KEYS_MAX, TTL_MAX};
use types::{
    Condition, Edit, ErrorCode, Excerpt, Lifetime, NewLifetime, OnlyIf, OperationResult, PartitionId, Seq, Transaction,
    TransactionOperation,
};

const ROUND_LINES_MAX: u64 = 32 << 10;
const ROUND_BYTES_MAX: usize = 8 << 20;
const BATCH_BYTES_MAX: usize = 128 << 10;
const BATCHES_AT_ONCE: usize = 32;

/// What happens to a key that exists already.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Existing {
    Overwrite,
    /// As `Overwrite`, for a line whose version is the one that its key has now.
    ///
    /// P70 (one restore at a time): the write expects that version, so it can't undo a later restore if it arrives late. If the key
    /// has changed, the writer confirms its claim, and then writes without a condition.
    Replace,
    Keep,
    /// The writer fails.
    Refuse,
}

impl Existing {
    fn condition(self, line: &KeyLine) -> Condition {
        match self {
            Existing::Overwrite => Condition::None,
            Existing::Replace => line.version.map_or(Condition::Absent, Condition::Version),
            Existing::Keep | Existing::Refuse => Condition::Absent,
        }
    }
}

/// Writes different keys in any order. The lines of one key are written in the order in which they come.
pub struct KeyWriter {
    store: Store,
    claim: Claim,
    existing: Existing,
    filling: Round,
    /// The round that is under way. There is at most one.
    running: JoinSet<Result<Done, Error>>,
    done: Done,
}

#[derive(Default)]
struct Done {
    lines: u64,
    replaced: u64,
    /// The number of the last line.
    last: u64,
}

#[derive(Default)]
struct Round {
    partitions: BTreeMap<PartitionId, Vec<KeyLine>>,
    lines: u64,
    bytes: usize,
    last: u64,
}

impl KeyWriter {
    pub fn new(store: Store, existing: Existing) -> KeyWriter {
        KeyWriter::with_claim(store.clone(), Claim::none(store), existing)
    }

    /// It sends no write after the claim is lost.
    pub(crate) fn with_claim(store: Store, claim: Claim, existing: Existing) -> KeyWriter {
        KeyWriter { store, claim, existing, filling: Round::default(), running: JoinSet::new(), done: Done::default() }
    }

    /// How many lines are written, at least.
    pub fn written(&self) -> u64 {
        self.done.lines
    }

    /// How many of them have replaced a value. A write that is repeated after an unknown outcome may count its own.
    pub fn replaced(&self) -> u64 {
        self.done.replaced
    }

    /// All lines up to this number are written.
    pub fn through(&self) -> u64 {
        self.done.last
    }

    /// Begins to write the line with this number. Waits while many others are under way.
    ///
    /// # Errors
    /// Why a line was not written. The writer can't be used any more then.
    pub async fn write(&mut self, number: u64, line: KeyLine) -> Result<(), Error> {
        let round = &mut self.filling;
        round.lines += 1;
        round.bytes += bytes_of(&line);
        round.last = number;
        let partition = self.store.partitions().partition_of(&line.key);
        round.partitions.entry(partition).or_default().push(line);
        let is_full = round.lines >= ROUND_LINES_MAX || round.bytes >= ROUND_BYTES_MAX;
        if self.running.is_empty() || is_full {
            self.next_round().await?;
        }
        Ok(())
    }

    /// Waits for `event`, and goes on writing meanwhile.
    ///
    /// # Errors
    /// As [`KeyWriter::write`].
    pub async fn continue_until<T>(&mut self, event: impl Future<Output = T>) -> Result<T, Error> {
        let mut event = std::pin::pin!(event);
        loop {
            tokio::select! {
                biased;
                happened = &mut event => return Ok(happened),
                written = self.next_round(), if !self.running.is_empty() => written?,
            }
        }
    }

    /// Waits until everything is written.
    ///
    /// # Errors
    /// As [`KeyWriter::write`].
    pub async fn finish(&mut self) -> Result<(), Error> {
        while !self.running.is_empty() {
            self.next_round().await?;
        }
        Ok(())
    }

    /// Waits for the running round, and begins the next one. Safe to cancel.
    async fn next_round(&mut self) -> Result<(), Error> {
        if let Some(ended) = self.running.join_next().await {
            let outcome = ended.map_err(|error| Failure::bug(error.to_string()))?;
            let round = outcome?;
            self.done.lines += round.lines;
            self.done.replaced += round.replaced;
            self.done.last = round.last;
        }
        if self.filling.lines > 0 {
            let round = std::mem::take(&mut self.filling);
            self.running.spawn(round.write(self.store.clone(), self.claim.clone(), self.existing));
        }
        Ok(())
    }
}

impl Round {
    async fn write(self, store: Store, claim: Claim, existing: Existing) -> Result<Done, Error> {
        let writes = self.partitions.into_values().map(|lines| write_in_order(&store, &claim, lines, existing));
        let replaced: Vec<u64> = stream::iter(writes).buffer_unordered(BATCHES_AT_ONCE).try_collect().await?;
        Ok(Done { lines: self.lines, replaced: replaced.iter().sum(), last: self.last })
    }
}

fn bytes_of(line: &KeyLine) -> usize {
    line.key.len() + line.value.as_ref().map_or(0, Bytes::len)
}

/// The lines belong to one partition. Returns how many have replaced a value.
async fn write_in_order(store: &Store, claim: &Claim, lines: Vec<KeyLine>, existing: Existing) -> Result<u64, Error> {
    let mut rest = &lines[..];
    let mut replaced = 0;
    while !rest.is_empty() {
        let steps = next_batch(rest);
        // A line that fits into no transaction is written alone.
        let (batch, later) = rest.split_at(steps.len().max(1));
        rest = later;
        if !steps.is_empty()
            && let Some(count) = write_batch(store, claim, transaction_of(batch, steps, existing), existing).await?
        {
            replaced += count;
            continue;
        }
        for line in batch {
            let has_replaced = write(store, claim, line.clone(), existing).await?;
            replaced += u64::from(has_replaced);
        }
    }
    Ok(replaced)
}

/// The first lines, as far as they fit into a transaction. Each key occurs once, so that watchers see every line.
fn next_batch(lines: &[KeyLine]) -> Vec<TransactionOperation> {
    let mut steps = Vec::new();
    let mut keys = HashSet::new();
    let mut bytes = 0;
    for line in lines.iter().take(SMALL_TRANSACTION_KEYS_MAX) {
        let Some(value) = line.value.clone() else { break };
        bytes += bytes_of(line);
        let is_new_key = keys.insert(&line.key);
        if bytes > BATCH_BYTES_MAX || !is_new_key {
            break;
        }
        let key = line.key.clone();
        let step = match line.lifetime {
            Some(Lifetime::Milliseconds(ttl_ms)) if Duration::from_millis(ttl_ms) > TTL_MAX => break,
            Some(lifetime @ Lifetime::Milliseconds(_)) => {
                let edit = Edit::Set { value, lifetime: NewLifetime::Begins(lifetime) };
                TransactionOperation::Edit { key, condition: Condition::None, edit }
            }
            _ => TransactionOperation::Put { key, value },
        };
        steps.push(step);
    }
    steps
}

fn transaction_of(lines: &[KeyLine], writes: Vec<TransactionOperation>, existing: Existing) -> Transaction {
    let mut transaction = Transaction::default();
    for (line, step) in lines.iter().zip(&writes) {
        if existing != Existing::Overwrite {
            transaction.conditions.push((step.key().clone(), existing.condition(line)));
        } else if matches!(step, TransactionOperation::Edit { .. }) {
            // Unlike a put, an edit doesn't tell whether its key existed.
            transaction.then.push(TransactionOperation::Inspect { key: step.key().clone(), value: Excerpt::Nothing });
        }
    }
    transaction.then.extend(writes);
    transaction
}

/// Returns how many values it has replaced, or `None` if the batch is refused. The caller then writes the keys one by one, which
/// either succeeds or shows which key is to blame.
async fn write_batch(
    store: &Store,
    claim: &Claim,
    mut transaction: Transaction,
    existing: Existing,
) -> Result<Option<u64>, Error> {
    let existed = |result: &&OperationResult| {
        matches!(result, OperationResult::Put { replaced: true, .. } | OperationResult::Inspected { .. })
    };
    let mut may_be_written = false;
    loop {
        claim.check()?;
        match store.transact(transaction.clone()).await {
            Ok(outcome) if outcome.succeeded => return Ok(Some(outcome.results.iter().filter(existed).count() as u64)),
            Ok(_) | Err(client::Error::Unknown { .. }) if existing == Existing::Replace => {
                claim.confirm().await?;
                transaction.conditions.clear();
            }
            Ok(_) if !may_be_written => return Ok(None),
            // Either the earlier attempt has written all keys, or another client has written some.
            Ok(_) => {
                let read = |step: &TransactionOperation| TransactionOperation::Get { key: step.key().clone() };
                let reads = Transaction { then: transaction.then.iter().map(read).collect(), ..Transaction::default() };
                let results = store.transact(reads).await?.results;
                let all_exist = results.iter().all(|result| matches!(result, OperationResult::Found(_)));
                return Ok(if all_exist { Some(0) } else { None });
            }
            Err(client::Error::Unknown { .. }) => may_be_written = true,
            Err(
                client::Error::Invalid(_)
                | client::Error::NotDone { code: ErrorCode::Refused | ErrorCode::Invalid, .. },
            ) => {
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns whether it has replaced a value.
async fn write(store: &Store, claim: &Claim, line: KeyLine, existing: Existing) -> Result<bool, Error> {
    let condition = existing.condition(&line);
    let KeyLine { key, value, lifetime, .. } = line;
    let value = value.ok_or_else(|| Failure::bug("a line without a value can't be written"))?;
    let ttl = match lifetime {
        Some(Lifetime::Milliseconds(ttl_ms)) => Some(Duration::from_millis(ttl_ms)),
        _ => None,
    };
    let capped_ttl = ttl.map(|ttl| ttl.min(TTL_MAX));
    let Some((version, replaced)) = put(store, claim, &key, value, capped_ttl, condition, existing).await? else {
        return Ok(false);
    };
    if let Some(ttl) = ttl
        && ttl > TTL_MAX
    {
        prolong(store, key, version, ttl).await?;
    }
    Ok(replaced)
}

/// Redis clients can set a longer TTL than a put allows. A transaction allows that TTL, but not the largest values. So the value is
/// put first, and this transaction then sets its TTL.
async fn prolong(store: &Store, key: Bytes, version: Seq, ttl: Duration) -> Result<(), Error> {
    let end = Duration::from_millis(store.wall_clock_ms()) + ttl;
    let end_ms = end.as_millis().min(i64::MAX as u128) as u64;
    let lifetime = Lifetime::until(end_ms);
    let edit = Edit::Expire { lifetime, only: OnlyIf::Always };
    let step = TransactionOperation::Edit { key, condition: Condition::Version(version), edit };
    loop {
        match store.transact(Transaction { then: vec![step.clone()], ..Transaction::default() }).await {
            Ok(_) => return Ok(()),
            Err(client::Error::Unknown { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns the key's version and whether it had a value, unless an existing key was kept.
async fn put(
    store: &Store,
    claim: &Claim,
    key: &Bytes,
    value: Bytes,
    ttl: Option<Duration>,
    mut condition: Condition,
    existing: Existing,
) -> Result<Option<(Seq, bool)>, Error> {
    // To write the same value once more is harmless, so an unknown outcome is no reason to stop.
    let mut may_be_written = false;
    loop {
        claim.check()?;
        let key = key.clone();
        let outcome = match ttl {
            Some(ttl) => store.put_with_ttl(key, value.clone(), ttl, condition.clone()).await,
            None => store.put(key, value.clone(), condition.clone()).await,
        };
        match outcome {
            Ok(PutOutcome::ConditionFailed(_)) | Err(client::Error::Unknown { .. })
                if existing == Existing::Replace =>
            {
                claim.confirm().await?;
                condition = Condition::None;
            }
            Err(client::Error::Unknown { .. }) => may_be_written = true,
            Err(error) => return Err(error.into()),
            Ok(PutOutcome::ConditionFailed(_)) if !may_be_written && existing == Existing::Keep => return Ok(None),
            Ok(PutOutcome::ConditionFailed(_)) if !may_be_written => {
                let why = "the key exists already; somebody else writes to this cluster";
                return Err(Failure::new(Exit::Denied, why).into());
            }
            Ok(PutOutcome::ConditionFailed(version)) => return Ok(version.map(|version| (version, false))),
            Ok(PutOutcome::Done(written)) => return Ok(Some((written.version, written.replaced))),
        }
    }
}
