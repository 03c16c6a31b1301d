//! Writes many keys in batches. The keys of a batch belong to one partition, so they share a request and a log entry.
//!
//! Lines are written in *rounds*: one is under way while the next one fills.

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
    Keep,
    /// The writer fails.
    Refuse,
}

impl Existing {
    fn condition(self) -> Condition {
        if self == Existing::Overwrite { Condition::None } else { Condition::Absent }
    }
}

/// Writes keys in any order, but the lines of one key in theirs.
pub struct KeyWriter {
    store: Store,
    existing: Existing,
    filling: Round,
    /// At most one.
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
        KeyWriter { store, existing, filling: Round::default(), running: JoinSet::new(), done: Done::default() }
    }

    /// How many lines are written, at least.
    pub fn written(&self) -> u64 {
        self.done.lines
    }

    /// How many of them have replaced a value. A write that is repeated after an unknown outcome may count its own.
    pub fn replaced(&self) -> u64 {
        self.done.replaced
    }

    /// The number of the last line that is written together with all before it.
    pub fn through(&self) -> u64 {
        self.done.last
    }

    /// Begins to write the line with this number. Waits while many others are under way.
    ///
    /// # Errors
    /// Why a line was not written. The writer can't be used any more then.
    pub async fn write(&mut self, number: u64, line: KeyLine) -> Result<(), Error> {
        let round = &mut self.filling;
        (round.lines, round.bytes, round.last) = (round.lines + 1, round.bytes + bytes_of(&line), number);
        round.partitions.entry(self.store.partitions().partition_of(&line.key)).or_default().push(line);
        if self.running.is_empty() || round.lines >= ROUND_LINES_MAX || round.bytes >= ROUND_BYTES_MAX {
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
            let Done { lines, replaced, last } = ended.map_err(|error| Failure::bug(error.to_string()))??;
            self.done = Done { lines: self.done.lines + lines, replaced: self.done.replaced + replaced, last };
        }
        if self.filling.lines > 0 {
            self.running.spawn(std::mem::take(&mut self.filling).write(self.store.clone(), self.existing));
        }
        Ok(())
    }
}

impl Round {
    async fn write(self, store: Store, existing: Existing) -> Result<Done, Error> {
        let writes = self.partitions.into_values().map(|lines| write_in_order(&store, lines, existing));
        let replaced: Vec<u64> = stream::iter(writes).buffer_unordered(BATCHES_AT_ONCE).try_collect().await?;
        Ok(Done { lines: self.lines, replaced: replaced.iter().sum(), last: self.last })
    }
}

fn bytes_of(line: &KeyLine) -> usize {
    line.key.len() + line.value.as_ref().map_or(0, Bytes::len)
}

/// The lines belong to one partition. Returns how many have replaced a value.
async fn write_in_order(store: &Store, lines: Vec<KeyLine>, existing: Existing) -> Result<u64, Error> {
    let (mut rest, mut replaced) = (&lines[..], 0);
    while !rest.is_empty() {
        let steps = next_batch(rest);
        let batch;
        (batch, rest) = rest.split_at(steps.len().max(1));
        if !steps.is_empty()
            && let Some(count) = write_batch(store, steps, existing).await?
        {
            replaced += count;
            continue;
        }
        for line in batch {
            replaced += u64::from(write(store, line.clone(), existing).await?);
        }
    }
    Ok(replaced)
}

/// The first lines, as far as they fit into a transaction. Each key occurs once, so that watchers see every line.
fn next_batch(lines: &[KeyLine]) -> Vec<TransactionOperation> {
    let (mut keys, mut bytes) = (HashSet::new(), 0);
    let steps = lines.iter().take(SMALL_TRANSACTION_KEYS_MAX).map_while(|line| {
        bytes += bytes_of(line);
        let (key, value) = (line.key.clone(), line.value.clone()?);
        match line.lifetime {
            _ if bytes > BATCH_BYTES_MAX || !keys.insert(&line.key) => None,
            Some(Lifetime::Milliseconds(ttl_ms)) if Duration::from_millis(ttl_ms) > TTL_MAX => None,
            Some(lifetime @ Lifetime::Milliseconds(_)) => {
                let edit = Edit::Set { value, lifetime: NewLifetime::Begins(lifetime) };
                Some(TransactionOperation::Edit { key, condition: Condition::None, edit })
            }
            _ => Some(TransactionOperation::Put { key, value }),
        }
    });
    steps.collect()
}

/// Returns how many values it has replaced, or `None` if the batch is refused. Single writes then succeed, or tell which key is to
/// blame.
async fn write_batch(
    store: &Store,
    writes: Vec<TransactionOperation>,
    existing: Existing,
) -> Result<Option<u64>, Error> {
    let guarded = writes.iter().filter(|_| existing != Existing::Overwrite);
    let conditions = guarded.map(|step| (step.key().clone(), existing.condition())).collect();
    // Unlike a put, an edit doesn't tell whether its key existed.
    let edits = writes
        .iter()
        .filter(|step| existing == Existing::Overwrite && matches!(step, TransactionOperation::Edit { .. }));
    let looks = edits.map(|step| TransactionOperation::Inspect { key: step.key().clone(), value: Excerpt::Nothing });
    let transaction = Transaction { conditions, then: [looks.collect(), writes].concat(), ..Transaction::default() };
    let existed = |result: &&OperationResult| {
        matches!(result, OperationResult::Put { replaced: true, .. } | OperationResult::Inspected { .. })
    };
    let mut may_be_written = false;
    loop {
        match store.transact(transaction.clone()).await {
            Ok(outcome) if outcome.succeeded => return Ok(Some(outcome.results.iter().filter(existed).count() as u64)),
            Ok(_) if !may_be_written => return Ok(None),
            // Either the earlier attempt has written all keys, or somebody else has written some.
            Ok(_) => {
                let read = |step: &TransactionOperation| TransactionOperation::Get { key: step.key().clone() };
                let then = transaction.then.iter().map(read).collect();
                let found = store.transact(Transaction { then, ..Transaction::default() }).await?.results;
                return Ok(found.iter().all(|result| matches!(result, OperationResult::Found(_))).then_some(0));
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
async fn write(store: &Store, line: KeyLine, existing: Existing) -> Result<bool, Error> {
    let KeyLine { key, value, lifetime, .. } = line;
    let value = value.ok_or_else(|| Failure::bug("a line without a value can't be written"))?;
    let ttl = match lifetime {
        Some(Lifetime::Milliseconds(ttl_ms)) => Some(Duration::from_millis(ttl_ms)),
        _ => None,
    };
    let Some((version, replaced)) = put(store, &key, value, ttl.map(|ttl| ttl.min(TTL_MAX)), existing).await? else {
        return Ok(false);
    };
    if let Some(ttl) = ttl.filter(|ttl| *ttl > TTL_MAX) {
        prolong(store, key, version, ttl).await?;
    }
    Ok(replaced)
}

/// Redis clients can set a longer TTL than a put can carry. A transaction can carry it, but not the largest values.
async fn prolong(store: &Store, key: Bytes, version: Seq, ttl: Duration) -> Result<(), Error> {
    let end = Duration::from_millis(store.calendar_ms()) + ttl;
    let lifetime = Lifetime::until(i64::try_from(end.as_millis()).unwrap_or(i64::MAX).unsigned_abs());
    let edit = Edit::Expire { lifetime, only: OnlyIf::Always };
    let step = TransactionOperation::Edit { key, condition: Condition::Version(version), edit };
    loop {
        match store.transact(Transaction { then: vec![step.clone()], ..Transaction::default() }).await {
            Err(client::Error::Unknown { .. }) => {}
            outcome => return outcome.map(drop).map_err(Error::from),
        }
    }
}

/// Returns the key's version and whether it had a value, unless an existing key was kept.
async fn put(
    store: &Store,
    key: &Bytes,
    value: Bytes,
    ttl: Option<Duration>,
    existing: Existing,
) -> Result<Option<(Seq, bool)>, Error> {
    // To write the same value once more is harmless, so an unknown outcome is no reason to stop.
    let mut may_be_written = false;
    loop {
        let (key, condition) = (key.clone(), existing.condition());
        let outcome = match ttl {
            Some(ttl) => store.put_with_ttl(key, value.clone(), ttl, condition).await,
            None => store.put(key, value.clone(), condition).await,
        };
        match outcome {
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
