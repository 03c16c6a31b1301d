//! Writes many keys, with several requests under way at once.

use crate::commands::transfer::key_lines::KeyLine;
use crate::connection::client_errors::to_failure;
use bytes::Bytes;
use client::{Client, Error, PutOutcome};
use daemon::{Exit, Failure};
use futures::future::BoxFuture;
use futures::stream::{FuturesOrdered, StreamExt};
use std::collections::HashSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use types::limits::TTL_MAX;
use types::{Condition, Edit, Lifetime, OnlyIf, Seq, Transaction, TransactionOperation};

/// Requests that are under way at once, and the bytes of their values.
const REQUESTS_MAX: usize = 128;
const BYTES_MAX: usize = 8 << 20;

/// Writes keys in any order, but the lines of one key in theirs.
pub(crate) struct KeyWriter {
    client: Client,
    condition: Condition,
    running: FuturesOrdered<BoxFuture<'static, Ended>>,
    keys: HashSet<Bytes>,
    bytes: usize,
    written: u64,
    through: u64,
}

struct Ended {
    number: u64,
    key: Bytes,
    bytes: usize,
    outcome: Result<(), Failure>,
}

impl KeyWriter {
    /// Each key is written if this condition holds. If it doesn't, the writer fails.
    pub(crate) fn new(client: Client, condition: Condition) -> KeyWriter {
        KeyWriter {
            client,
            condition,
            running: FuturesOrdered::new(),
            keys: HashSet::new(),
            bytes: 0,
            written: 0,
            through: 0,
        }
    }

    /// How many lines are written.
    pub(crate) fn written(&self) -> u64 {
        self.written
    }

    /// The number of the last line that is written together with all before it.
    pub(crate) fn through(&self) -> u64 {
        self.through
    }

    /// Begins to write the line with this number. Waits while many others are under way.
    ///
    /// # Errors
    /// Why a line was not written. The writer can't be used any more then.
    pub(crate) async fn write(&mut self, number: u64, line: KeyLine) -> Result<(), Failure> {
        while self.running.len() >= REQUESTS_MAX || self.bytes >= BYTES_MAX || self.keys.contains(&line.key) {
            self.finish_one().await?;
        }
        let (key, bytes) = (line.key.clone(), line.value.as_ref().map_or(0, Bytes::len));
        self.keys.insert(key.clone());
        self.bytes += bytes;
        let (client, condition) = (self.client.clone(), self.condition.clone());
        self.running.push_back(Box::pin(async move {
            let outcome = write(&client, line, condition).await;
            Ended { number, key, bytes, outcome }
        }));
        Ok(())
    }

    /// Waits for `event`. The writes that have begun go on meanwhile; otherwise they would time out.
    ///
    /// # Errors
    /// As [`KeyWriter::write`].
    pub(crate) async fn continue_until<T>(&mut self, event: impl Future<Output = T>) -> Result<T, Failure> {
        let mut event = std::pin::pin!(event);
        loop {
            tokio::select! {
                biased;
                happened = &mut event => return Ok(happened),
                written = self.finish_one(), if !self.running.is_empty() => written?,
            }
        }
    }

    /// Waits until everything is written.
    ///
    /// # Errors
    /// As [`KeyWriter::write`].
    pub(crate) async fn finish(&mut self) -> Result<(), Failure> {
        while !self.running.is_empty() {
            self.finish_one().await?;
        }
        Ok(())
    }

    async fn finish_one(&mut self) -> Result<(), Failure> {
        let Some(ended) = self.running.next().await else { return Ok(()) };
        self.keys.remove(&ended.key);
        self.bytes -= ended.bytes;
        ended.outcome?;
        self.written += 1;
        self.through = ended.number;
        Ok(())
    }
}

async fn write(client: &Client, line: KeyLine, condition: Condition) -> Result<(), Failure> {
    let KeyLine { key, value, lifetime, .. } = line;
    let value = value.ok_or_else(|| Failure::bug("a line without a value can't be written"))?;
    let ttl = match lifetime {
        Some(Lifetime::Milliseconds(ttl_ms)) => Some(Duration::from_millis(ttl_ms)),
        _ => None,
    };
    let version = put(client, &key, value, ttl.map(|ttl| ttl.min(TTL_MAX)), condition).await?;
    match (version, ttl) {
        (Some(version), Some(ttl)) if ttl > TTL_MAX => prolong(client, key, version, ttl).await,
        _ => Ok(()),
    }
}

/// Redis clients can set a longer TTL than a put can carry. A transaction can carry it, but not the largest values.
async fn prolong(client: &Client, key: Bytes, version: Seq, ttl: Duration) -> Result<(), Failure> {
    let end = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default() + ttl;
    let lifetime = Lifetime::until(i64::try_from(end.as_millis()).unwrap_or(i64::MAX).unsigned_abs());
    let edit = Edit::Expire { lifetime, only: OnlyIf::Always };
    let step = TransactionOperation::Edit { key, condition: Condition::Version(version), edit };
    loop {
        match client.transact(Transaction { then: vec![step.clone()], ..Transaction::default() }).await {
            Err(Error::Unknown { .. }) => {}
            outcome => return outcome.map(drop).map_err(to_failure),
        }
    }
}

/// Returns the key's version.
async fn put(
    client: &Client,
    key: &Bytes,
    value: Bytes,
    ttl: Option<Duration>,
    condition: Condition,
) -> Result<Option<Seq>, Failure> {
    // To write the same value once more is harmless, so an unknown outcome is no reason to stop.
    let mut may_be_written = false;
    loop {
        let (key, condition) = (key.clone(), condition.clone());
        let outcome = match ttl {
            Some(ttl) => client.put_with_ttl(key, value.clone(), ttl, condition, None).await,
            None => client.put(key, value.clone(), condition).await,
        };
        match outcome {
            Err(Error::Unknown { .. }) => may_be_written = true,
            Err(error) => return Err(to_failure(error)),
            Ok(PutOutcome::ConditionFailed(_)) if !may_be_written => {
                return Err(Failure::new(Exit::Denied, "the key exists already; somebody else writes to this cluster"));
            }
            Ok(PutOutcome::ConditionFailed(version)) => return Ok(version),
            Ok(PutOutcome::Done(written)) => return Ok(Some(written.version)),
        }
    }
}
