//! Reads and writes the keys of one namespace. P36 (etcd namespaces) explains why several fronts can do that at once.

use super::error::Error;
use super::head::{Checkpoint, Head, Position};
use super::name::{CONTENDED, HEAD, Name, Part, TURNS};
use super::revisions;
use super::turns::{LOSSES_MAX, Turn};
use crate::blocking::FreedElsewhere;
use crate::machine::{Change, Replay, State};
use bytes::Bytes;
use client::{Found, ScanOptions, WatchEvent};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use std::pin::pin;
use store::{Items, Store};
use types::limits::VALUE_BYTES_MAX;
use types::{Condition, ErrorCode, OperationResult, PartitionId, Seq, Transaction, TransactionOperation};

/// How many slots are read at once, and about how many bytes.
const READS_MAX: u64 = 32;
const READ_BYTES: u64 = 4 << 20;
const DELETES_MAX: usize = 128;
const CHUNK_BYTES: usize = 256 << 10;
/// The progress of a checkpoint once a head has named it.
const NAMED: Bytes = Bytes::from_static(b"named");

#[derive(Clone, Debug)]
pub(crate) struct Log {
    store: Store,
    name: Name,
}

/// A swap whose new head is known, but that is not sent yet.
pub(crate) struct PreparedSwap {
    store: Store,
    transaction: Transaction,
    head: Head,
}

#[derive(Debug)]
pub(crate) enum Swap {
    Done {
        head: Box<Head>,
        /// Another writer has lost since the last swap.
        is_contended: bool,
    },
    /// The head had changed, or other writers were waiting for their turn. P71 (settled retries): no attempt of this swap can
    /// take effect later.
    Lost,
    /// The store no longer has the checkpoint that the head was to name.
    CheckpointLost,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Precedence {
    /// The swap fails while any writer waits for its [`Turn`].
    Ordinary,
    /// It is the writer's turn, or the change can't wait.
    First,
}

/// Why a state could not be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Gap {
    /// A newer checkpoint has probably replaced a piece.
    Missing,
    /// The pieces don't lead to the head.
    Mismatch,
}

fn put(key: String, value: Bytes) -> TransactionOperation {
    TransactionOperation::Put { key: key.into(), value }
}

/// The progress of an unfinished checkpoint that has this many chunks.
fn progress(chunks: u64) -> Bytes {
    chunks.to_string().into()
}

impl PreparedSwap {
    /// The head that it stores. Another swap may follow it, although its version is not known yet.
    pub(crate) fn head(&self) -> &Head {
        &self.head
    }

    pub(crate) async fn send(self) -> Result<Swap, Error> {
        let PreparedSwap { store, transaction, mut head } = self;
        let outcome = store.transact(transaction).await?;
        if !outcome.succeeded {
            // The second result is the progress of the new checkpoint, if the head was to name one.
            let complete = progress(head.checkpoint.end.slot);
            return Ok(match outcome.results.get(1) {
                None => Swap::Lost,
                Some(OperationResult::Found(found)) if found.value == complete => Swap::Lost,
                Some(_) => Swap::CheckpointLost,
            });
        }
        match &outcome.results[..] {
            [OperationResult::Put { version: Some(version), .. }, OperationResult::Deleted { existed }, ..] => {
                head.stored = head.stored.map(|stored| Found { version: *version, ..stored });
                Ok(Swap::Done { head: Box::new(head), is_contended: *existed })
            }
            _ => Err(client::Error::Unknown { message: "a node did not tell the version of a key".to_owned() }.into()),
        }
    }
}

impl Log {
    pub(crate) fn new(store: Store, name: Name) -> Log {
        Log { store, name }
    }

    pub(crate) fn name(&self) -> &Name {
        &self.name
    }

    pub(crate) fn cluster(&self) -> String {
        self.store.cluster().to_string()
    }

    /// Seconds since 1970, by this machine.
    pub(crate) fn wall_clock_s(&self) -> u64 {
        self.store.wall_clock_ms() / 1000
    }

    /// A number from 1 to 2^63 - 1, which fits every kind of ID.
    pub(crate) fn new_id(&self) -> u64 {
        (self.store.random() >> 1).max(1)
    }

    /// A revision that no client has seen, if the last known one is `revision`.
    pub(crate) fn unused_revision_after(&self, revision: i64) -> i64 {
        revisions::unused_at(revision, self.store.wall_clock_ms())
    }

    fn key(&self, path: &str) -> String {
        self.name.prefix() + path
    }

    fn slots_prefix(&self, id: u64) -> String {
        self.key(&format!("{id:016x}/log/"))
    }

    fn slot_key(&self, id: u64, slot: u64) -> String {
        format!("{}{slot:016x}", self.slots_prefix(id))
    }

    fn checkpoint_prefix(&self, id: u64, checkpoint: &Checkpoint) -> String {
        self.key(&format!("{id:016x}/checkpoint/{:016x}-{:016x}/", checkpoint.at.slot, checkpoint.nonce))
    }

    /// P49 (revoked): a store that loses writes loses the last ones. So each step of a checkpoint has the step before as its
    /// condition: each chunk, the head that names it, and each deletion of what it replaces.
    fn progress_key(&self, id: u64, checkpoint: &Checkpoint) -> String {
        self.checkpoint_prefix(id, checkpoint) + "progress"
    }

    pub(super) async fn stored_head(&self) -> Result<Option<Found>, Error> {
        Ok(self.store.get(self.key(HEAD).into()).await?)
    }

    /// The partition that stores the head.
    pub(crate) fn partition(&self) -> PartitionId {
        self.store.partitions().partition_of(self.key(HEAD).as_bytes())
    }

    /// Whether a majority of that partition answers, even if with a refusal.
    pub(crate) async fn is_reachable(&self) -> bool {
        matches!(
            self.stored_head().await,
            Ok(_) | Err(Error::Store(client::Error::NotDone { code: ErrorCode::Refused, .. }))
        )
    }

    /// Whether that partition takes writes. The condition of this one fails, so it costs as little as a read.
    pub(crate) async fn check_writable(&self) -> Result<(), Error> {
        self.store.put(self.key(HEAD).into(), Bytes::new(), Condition::Value(Bytes::new())).await?;
        Ok(())
    }

    /// Returns the head of a removed namespace, too.
    pub(super) async fn any_head(&self) -> Result<Option<Head>, Error> {
        self.stored_head().await?.map(|found| Head::decode(&self.name, found)).transpose()
    }

    /// Linearizable.
    pub(crate) async fn head(&self) -> Result<Head, Error> {
        match self.any_head().await? {
            Some(head) if !head.is_removed => Ok(head),
            _ => Err(Error::Missing(self.name.clone())),
        }
    }

    pub(crate) fn watch_head(&self) -> Items<WatchEvent> {
        self.store.watch_key(self.key(HEAD).into())
    }

    /// The number and the content of each slot that is written from now on.
    pub(crate) fn watch_slots(&self, id: u64) -> impl Stream<Item = Result<(u64, Bytes), client::Error>> + use<> {
        let prefix = self.slots_prefix(id);
        let events = self.store.watch_changes(prefix.clone().into());
        let slot_of = move |event| {
            let WatchEvent::Changed { key, value: Some(piece), .. } = event else { return None };
            let digits = str::from_utf8(key.strip_prefix(prefix.as_bytes())?).ok()?;
            Some((u64::from_str_radix(digits, 16).ok()?, piece))
        };
        events.try_filter_map(move |event| std::future::ready(Ok(slot_of(event))))
    }

    pub(crate) fn wait_in_line(&self) -> Turn {
        Turn::join(self.store.clone(), self.key(TURNS).into())
    }

    /// Repeats a read of the head and a swap, which returns `None` if it has lost. From afar, that wins against a busy front only in line.
    pub(super) async fn until_won<T, F>(&self, race: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Option<T>, Error>>,
    {
        for _ in 0..LOSSES_MAX {
            if let Some(outcome) = race().await? {
                return Ok(outcome);
            }
        }
        let mut turn = self.wait_in_line();
        turn.wait().await;
        loop {
            if let Some(outcome) = race().await.transpose() {
                turn.leave().await;
                return outcome;
            }
        }
    }

    /// A transaction that counts only while the head is as it was read.
    fn if_head(&self, stored: Option<&Found>) -> Transaction {
        // P36 (etcd namespaces): the condition is on the head. Slots can't tell, because old ones are deleted.
        let condition = match stored {
            Some(stored) => Condition::Value(stored.value.clone()),
            None => Condition::Absent,
        };
        Transaction { conditions: vec![(self.key(HEAD).into(), condition)], ..Transaction::default() }
    }

    /// Stores a head without decoding it. Returns `false` if the present head is no longer `stored`, or the `other` condition fails.
    pub(super) async fn put_head(
        &self,
        stored: Option<&Found>,
        other: Option<(Bytes, Condition)>,
        value: Bytes,
    ) -> Result<bool, Error> {
        let mut swap = Transaction { then: vec![put(self.key(HEAD), value)], ..self.if_head(stored) };
        swap.conditions.extend(other);
        Ok(self.store.transact(swap).await?.succeeded)
    }

    /// Appends changes, and stores `head`, unless the head has changed since that was read.
    pub(crate) async fn swap(&self, head: Head, changes: Bytes, precedence: Precedence) -> Result<Swap, Error> {
        self.prepare_swap(head, &changes, precedence).send().await
    }

    pub(crate) fn prepare_swap(&self, head: Head, changes: &Bytes, precedence: Precedence) -> PreparedSwap {
        let no_line = (precedence == Precedence::Ordinary).then(|| (self.key(TURNS).into(), Condition::Absent));
        self.prepare_swap_if(no_line, head, changes)
    }

    pub(super) async fn swap_if(
        &self,
        other: Option<(Bytes, Condition)>,
        head: Head,
        changes: Bytes,
    ) -> Result<Swap, Error> {
        self.prepare_swap_if(other, head, &changes).send().await
    }

    fn prepare_swap_if(&self, other: Option<(Bytes, Condition)>, mut head: Head, changes: &Bytes) -> PreparedSwap {
        let mut swap = self.if_head(head.stored.as_ref());
        swap.conditions.extend(other);
        let mut slots = Vec::new();
        for piece in changes.chunks(VALUE_BYTES_MAX) {
            head.end = head.end.after(piece);
            slots.push(put(self.slot_key(head.id, head.end.slot), changes.slice_ref(piece)));
        }
        head.complete(self.wall_clock_s());
        let value = head.encode();
        swap.then.push(put(self.key(HEAD), value.clone()));
        swap.then.push(TransactionOperation::Delete { key: self.key(CONTENDED).into() });
        swap.then.extend(slots);
        swap.otherwise.push(put(self.key(CONTENDED), Bytes::new()));
        if head.has_new_checkpoint {
            head.has_new_checkpoint = false;
            let key = self.progress_key(head.id, &head.checkpoint);
            swap.conditions.push((key.clone().into(), Condition::Value(progress(head.checkpoint.end.slot))));
            swap.then.push(put(key.clone(), NAMED));
            swap.otherwise.push(TransactionOperation::Get { key: key.into() });
        }
        head.stored = Some(Found { value, version: Seq(0) });
        PreparedSwap { store: self.store.clone(), transaction: swap, head }
    }

    /// The state at the head, from its checkpoint and the log. `date` returns the latest time at which a position can
    /// have been written.
    pub(crate) async fn load(
        &self,
        head: &Head,
        mut date: impl FnMut(Position) -> i64,
    ) -> Result<Result<State, Gap>, Error> {
        let Checkpoint { at, end: last_chunk, .. } = head.checkpoint;
        let prefix = self.checkpoint_prefix(head.id, &head.checkpoint);
        let saved_ms = date(at);
        let chunk_key = |chunk| format!("{prefix}{chunk:08x}");
        let empty = Replay::new(State::default());
        let state = match self.apply(empty, Position::default(), last_chunk, chunk_key, |_| saved_ms).await? {
            Ok(state) => state,
            Err(gap) => return Ok(Err(gap)),
        };
        self.apply(Replay::pruning(state), at, head.end, |slot| self.slot_key(head.id, slot), date).await
    }

    /// The keys of the checkpoint's chunks, in order.
    pub(super) fn checkpoint_keys(&self, head: &Head) -> impl Iterator<Item = String> {
        let prefix = self.checkpoint_prefix(head.id, &head.checkpoint);
        (1..=head.checkpoint.end.slot).map(move |chunk| format!("{prefix}{chunk:08x}"))
    }

    /// The keys of the slots after the checkpoint, in order.
    pub(super) fn slot_keys(&self, head: &Head) -> impl Iterator<Item = String> {
        let id = head.id;
        (head.checkpoint.at.slot + 1..=head.end.slot).map(move |slot| self.slot_key(id, slot))
    }

    /// The state at the head, from the state at an earlier place.
    pub(crate) async fn replay(
        &self,
        replay: Replay,
        from: Position,
        head: &Head,
        now_ms: i64,
    ) -> Result<Result<State, Gap>, Error> {
        self.apply(replay, from, head.end, |slot| self.slot_key(head.id, slot), |_| now_ms).await
    }

    async fn apply(
        &self,
        mut replay: Replay,
        mut position: Position,
        end: Position,
        key_of: impl Fn(u64) -> String,
        mut date: impl FnMut(Position) -> i64,
    ) -> Result<Result<State, Gap>, Error> {
        let reads = stream::iter(position.slot + 1..=end.slot).map(|slot| self.store.get(key_of(slot).into()));
        let slot_bytes = end.bytes_after(position) / end.slot.saturating_sub(position.slot).max(1);
        let at_once = (READ_BYTES / slot_bytes.max(1)).clamp(1, READS_MAX) as usize;
        let mut batches = pin!(reads.buffered(at_once).ready_chunks(at_once));
        while let Some(batch) = batches.next().await {
            let Some(pieces) = batch.into_iter().collect::<Result<Option<Vec<Found>>, _>>()? else {
                crate::blocking::run(move || drop(replay)).await;
                return Ok(Err(Gap::Missing));
            };
            let mut dated = Vec::with_capacity(pieces.len());
            for piece in pieces {
                position = position.after(&piece.value);
                dated.push((piece.value, date(position)));
            }
            let feed = move || {
                for (piece, written_ms) in &dated {
                    replay.feed(piece, *written_ms).ok()?;
                }
                Some(replay)
            };
            let Some(fed) = crate::blocking::run(feed).await else { return Ok(Err(Gap::Mismatch)) };
            replay = fed;
        }
        match replay.finish() {
            Some(state) if position == end => Ok(Ok(state)),
            _ => Ok(Err(Gap::Mismatch)),
        }
    }

    /// Stores the state at a place in the log. It counts once a head names it. Without `now_ms`, its leases begin again.
    /// Returns `None` if a part has vanished meanwhile: a later checkpoint has replaced it, or the store has lost writes.
    pub(crate) async fn save(
        &self,
        id: u64,
        at: Position,
        state: State,
        now_ms: Option<i64>,
    ) -> Result<Option<Checkpoint>, Error> {
        let mut checkpoint = Checkpoint { at, nonce: self.new_id(), end: Position::default() };
        let prefix = self.checkpoint_prefix(id, &checkpoint);
        let state = FreedElsewhere::new(state);
        let mut changes = Change::checkpoint(&state, now_ms).peekable();
        while changes.peek().is_some() {
            let mut bytes = Vec::new();
            while let Some(change) = changes.next_if(|_| bytes.len() < CHUNK_BYTES) {
                change.append_to(&mut bytes);
            }
            let bytes = Bytes::from(bytes);
            for chunk in bytes.chunks(VALUE_BYTES_MAX) {
                if !self.add_chunk(id, &mut checkpoint, bytes.slice_ref(chunk)).await? {
                    self.delete_all(Transaction::default(), &prefix, |_| Some(true)).await?;
                    return Ok(None);
                }
            }
            // If the namespace was removed meanwhile, the removal may have missed these chunks.
            if self.any_head().await?.is_none_or(|head| head.is_removed || head.id != id) {
                self.delete_all(Transaction::default(), &prefix, |_| Some(true)).await?;
                return Err(Error::Missing(self.name.clone()));
            }
        }
        Ok(Some(checkpoint))
    }

    /// Returns `false` if the store lacks the chunk before.
    async fn add_chunk(&self, id: u64, checkpoint: &mut Checkpoint, chunk: Bytes) -> Result<bool, Error> {
        let has_earlier_chunks = match checkpoint.end.slot {
            0 => Condition::Absent,
            chunks => Condition::Value(progress(chunks)),
        };
        checkpoint.end = checkpoint.end.after(&chunk);
        let number = checkpoint.end.slot;
        let progress_key = self.progress_key(id, checkpoint);
        let chunk_key = format!("{}{number:08x}", self.checkpoint_prefix(id, checkpoint));
        let step = Transaction {
            conditions: vec![(progress_key.clone().into(), has_earlier_chunks)],
            then: vec![put(chunk_key, chunk), put(progress_key, progress(number))],
            ..Transaction::default()
        };
        Ok(self.store.transact(step).await?.succeeded)
    }

    /// Deletes the slots and checkpoints that this head's checkpoint replaces. Stops if the store has lost the write
    /// that named the checkpoint.
    pub(crate) async fn collect_garbage(&self, head: &Head) -> Result<(), Error> {
        let is_named = (self.progress_key(head.id, &head.checkpoint).into(), Condition::Value(NAMED));
        let guarded = Transaction { conditions: vec![is_named], ..Transaction::default() };
        // P36 (etcd namespaces): a checkpoint at a later slot may be unfinished, and may still count.
        let Checkpoint { at, .. } = head.checkpoint;
        let checkpoints = format!("{:016x}/checkpoint/", head.id);
        let later = self.key(&format!("{checkpoints}{:016x}", at.slot + 1));
        let current = self.checkpoint_prefix(head.id, &head.checkpoint);
        let is_replaced = |key: &Bytes| (key < later.as_bytes()).then(|| !key.starts_with(current.as_bytes()));
        self.delete_all(guarded.clone(), &self.key(&checkpoints), is_replaced).await?;
        let needed = self.slot_key(head.id, at.slot + 1);
        let is_covered = |key: &Bytes| (key < needed.as_bytes()).then_some(true);
        self.delete_all(guarded, &self.slots_prefix(head.id), is_covered).await.map(drop)
    }

    /// Deletes all keys but the head, and stops if the head is no longer `stored`. Returns the number of keys.
    pub(super) async fn erase(&self, stored: Option<&Found>) -> Result<usize, Error> {
        let head = self.key(HEAD);
        self.delete_all(self.if_head(stored), &self.key(""), |key| Some(*key != head)).await
    }

    /// Whether the store has a piece of a log or of a checkpoint under this name.
    pub(super) async fn has_body(&self) -> Result<bool, Error> {
        // The head, both hints, and one more.
        let first = ScanOptions { prefix: self.key("").into(), keys_only: true, limit: Some(4), ..Default::default() };
        let is_body = |key: &Bytes| matches!(Name::of_key(key), Some((_, Part::Body)));
        Ok(self.store.scan(first).try_any(|item| std::future::ready(is_body(&item.key))).await?)
    }

    /// Deletes the head and the hints. Returns `false` if the head is no longer `stored`.
    pub(super) async fn delete_head(&self, stored: Option<&Found>) -> Result<bool, Error> {
        let then = [HEAD, CONTENDED, TURNS].map(|path| TransactionOperation::Delete { key: self.key(path).into() });
        Ok(self.store.transact(Transaction { then: then.into(), ..self.if_head(stored) }).await?.succeeded)
    }

    /// Deletes the hint that a swap leaves when it loses against the removal of its namespace.
    pub(crate) async fn delete_hint(self) {
        let _best_effort = self.store.delete(self.key(CONTENDED).into(), Condition::None).await;
    }

    /// Deletes the keys with the prefix for which `chosen` returns `Some(true)`. Stops at the first `None`, or when the
    /// conditions of `guarded` fail.
    async fn delete_all(
        &self,
        guarded: Transaction,
        prefix: &str,
        chosen: impl Fn(&Bytes) -> Option<bool>,
    ) -> Result<usize, Error> {
        let options = ScanOptions { prefix: prefix.to_owned().into(), keys_only: true, ..ScanOptions::default() };
        let mut scan = self.store.scan(options);
        let mut keys = Vec::new();
        let mut count = 0;
        let mut has_ended = false;
        while !has_ended {
            match scan.try_next().await? {
                Some(item) => match chosen(&item.key) {
                    Some(true) => keys.push(item.key),
                    Some(false) => {}
                    None => has_ended = true,
                },
                None => has_ended = true,
            }
            if keys.len() == DELETES_MAX || (has_ended && !keys.is_empty()) {
                count += keys.len();
                let then = keys.drain(..).map(|key| TransactionOperation::Delete { key }).collect();
                let outcome = self.store.transact(Transaction { then, ..guarded.clone() }).await?;
                if !outcome.succeeded {
                    break;
                }
            }
        }
        Ok(count)
    }
}
