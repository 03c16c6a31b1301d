//! Reads and writes the keys of one namespace. P36 (etcd namespaces) explains why several fronts can do that at once.

use super::error::{Error, random};
use super::head::{Checkpoint, Head, Position};
use super::name::Name;
use crate::machine::{Change, Replay, State};
use bytes::Bytes;
use client::{Client, Found, ScanOptions, TransactionBuilder, Watch, WatchFrom, WatchTarget};
use futures::{StreamExt, stream};
use std::pin::pin;
use tokio::sync::mpsc;
use types::limits::VALUE_BYTES_MAX;
use types::{Condition, OperationResult};

/// How many slots are read at once.
const READS_MAX: usize = 32;
const DELETES_MAX: usize = 128;
const CHUNK_BYTES: usize = 256 << 10;

#[derive(Clone, Debug)]
pub(crate) struct Log {
    client: Client,
    name: Name,
}

#[derive(Debug)]
pub(crate) enum Swap {
    Done {
        head: Box<Head>,
        /// Another writer has lost since the last swap.
        is_contended: bool,
    },
    /// The head had changed.
    Lost,
}

/// Why a state could not be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Gap {
    /// A newer checkpoint has probably replaced a piece.
    Missing,
    /// The pieces don't lead to the head.
    Mismatch,
}

impl Log {
    pub(crate) fn new(client: Client, name: Name) -> Log {
        Log { client, name }
    }

    pub(crate) fn name(&self) -> &Name {
        &self.name
    }

    pub(crate) fn cluster(&self) -> String {
        self.client.view().cluster.to_string()
    }

    fn key(&self, path: &str) -> String {
        self.name.prefix() + path
    }

    fn slot_key(&self, id: u64, slot: u64) -> String {
        self.key(&format!("{id:016x}/log/{slot:016x}"))
    }

    fn checkpoint_prefix(&self, id: u64, checkpoint: &Checkpoint) -> String {
        self.key(&format!("{id:016x}/checkpoint/{:016x}-{:016x}/", checkpoint.at.slot, checkpoint.nonce))
    }

    /// Also one whose removal has begun.
    pub(super) async fn any_head(&self) -> Result<Option<Head>, Error> {
        self.client.get(self.key("head")).await?.map(|found| Head::decode(&self.name, found)).transpose()
    }

    /// Linearizable.
    pub(crate) async fn head(&self) -> Result<Head, Error> {
        self.any_head().await?.filter(|head| !head.is_removed).ok_or_else(|| Error::Missing(self.name.clone()))
    }

    pub(crate) fn watch_head(&self) -> Result<Watch, Error> {
        Ok(self.client.watch(WatchTarget::Key(self.key("head").into()), WatchFrom::Now)?)
    }

    /// Appends changes, and stores `head`, unless the head has changed since that was read.
    pub(crate) async fn swap(&self, mut head: Head, changes: Vec<u8>) -> Result<Swap, Error> {
        // P36 (etcd namespaces): the condition is on the head. Slots can't tell, because old ones are deleted.
        let mut swap = match &head.stored {
            Some(stored) => self.client.transaction().if_value(self.key("head"), stored.value.clone()),
            None => self.client.transaction().if_absent(self.key("head")),
        };
        let (changes, mut slots) = (Bytes::from(changes), Vec::new());
        for piece in changes.chunks(VALUE_BYTES_MAX) {
            head.end = head.end.after(piece);
            slots.push((self.slot_key(head.id, head.end.slot), changes.slice_ref(piece)));
        }
        let value = Bytes::from(serde_json::to_vec(&head).expect("a head has only numbers and text"));
        swap = swap.put(self.key("head"), value.clone()).delete(self.key("contended"));
        swap = slots.into_iter().fold(swap, |swap, (key, piece)| swap.put(key, piece));
        let outcome = swap.otherwise().put(self.key("contended"), "").commit().await?;
        match outcome.results[..] {
            _ if !outcome.succeeded => Ok(Swap::Lost),
            [OperationResult::Put { version: Some(version), .. }, OperationResult::Deleted { existed }, ..] => {
                head.stored = Some(Found { value, version });
                Ok(Swap::Done { head: Box::new(head), is_contended: existed })
            }
            _ => Err(client::Error::Unknown { message: "a node did not tell the version of a key".to_owned() }.into()),
        }
    }

    /// The state at the head, from its checkpoint and the log.
    pub(crate) async fn load(&self, head: &Head, now_ms: i64) -> Result<Result<State, Gap>, Error> {
        let prefix = self.checkpoint_prefix(head.id, &head.checkpoint);
        let chunks = |chunk| format!("{prefix}{chunk:08x}");
        match self.apply(State::default(), Position::default(), head.checkpoint.end, chunks, now_ms).await? {
            Ok(state) => self.replay(state, head.checkpoint.at, head, now_ms).await,
            gap => Ok(gap),
        }
    }

    /// The state at the head, from the state at an earlier place.
    pub(crate) async fn replay(
        &self,
        state: State,
        from: Position,
        head: &Head,
        now_ms: i64,
    ) -> Result<Result<State, Gap>, Error> {
        self.apply(state, from, head.end, |slot| self.slot_key(head.id, slot), now_ms).await
    }

    async fn apply(
        &self,
        state: State,
        mut position: Position,
        end: Position,
        key_of: impl Fn(u64) -> String,
        now_ms: i64,
    ) -> Result<Result<State, Gap>, Error> {
        let reads = stream::iter(position.slot + 1..=end.slot).map(|slot| self.client.get(key_of(slot)));
        let mut batches = pin!(reads.buffered(READS_MAX).ready_chunks(READS_MAX));
        let mut replay = Replay::new(state);
        while let Some(batch) = batches.next().await {
            let Some(pieces) = batch.into_iter().collect::<Result<Option<Vec<Found>>, _>>()? else {
                return Ok(Err(Gap::Missing));
            };
            position = pieces.iter().fold(position, |position, piece| position.after(&piece.value));
            let feed = move || pieces.iter().try_for_each(|piece| replay.feed(&piece.value, now_ms)).map(|()| replay);
            let Ok(fed) = crate::blocking::run(feed).await else { return Ok(Err(Gap::Mismatch)) };
            replay = fed;
        }
        Ok(replay.finish().filter(|_| position == end).ok_or(Gap::Mismatch))
    }

    /// Stores the state at a place in the log. It counts once a head names it.
    pub(crate) async fn save(&self, id: u64, at: Position, state: State) -> Result<Checkpoint, Error> {
        let (sender, mut encoded) = mpsc::channel(1);
        tokio::task::spawn_blocking(move || {
            let (mut changes, mut bytes) = (Change::checkpoint(&state).peekable(), Vec::new());
            while let Some(change) = changes.next() {
                change.append_to(&mut bytes);
                let is_ready = bytes.len() >= CHUNK_BYTES || changes.peek().is_none();
                if is_ready && sender.blocking_send(std::mem::take(&mut bytes)).is_err() {
                    break;
                }
            }
        });
        let mut checkpoint = Checkpoint { at, nonce: random(), end: Position::default() };
        let prefix = self.checkpoint_prefix(id, &checkpoint);
        while let Some(bytes) = encoded.recv().await.map(Bytes::from) {
            for chunk in bytes.chunks(VALUE_BYTES_MAX) {
                checkpoint.end = checkpoint.end.after(chunk);
                let key = format!("{prefix}{:08x}", checkpoint.end.slot);
                self.client.put(key, bytes.slice_ref(chunk), Condition::None).await?;
            }
            // A removal may have passed these chunks already.
            if self.any_head().await?.is_none_or(|head| head.is_removed || head.id != id) {
                self.delete_before(&prefix, &format!("{prefix}~"), None).await?;
                return Err(Error::Missing(self.name.clone()));
            }
        }
        Ok(checkpoint)
    }

    /// Deletes what neither this head nor a later one needs.
    pub(crate) async fn collect_garbage(&self, head: &Head) -> Result<(), Error> {
        // P36 (etcd namespaces): a checkpoint at a later slot may be unfinished, and may still count.
        let Checkpoint { at, .. } = head.checkpoint;
        let (checkpoints, log) = (format!("{:016x}/checkpoint/", head.id), format!("{:016x}/log/", head.id));
        let later = self.key(&format!("{checkpoints}{:016x}", at.slot + 1));
        let current = self.checkpoint_prefix(head.id, &head.checkpoint);
        self.delete_before(&self.key(&checkpoints), &later, Some(current.as_str())).await?;
        self.delete_before(&self.key(&log), &self.slot_key(head.id, at.slot + 1), None).await
    }

    /// Deletes the keys with a prefix that come before `end`, apart from those with the prefix `kept`.
    async fn delete_before(&self, prefix: &str, end: &str, kept: Option<&str>) -> Result<(), Error> {
        let options = ScanOptions { prefix: prefix.to_owned().into(), keys_only: true, ..ScanOptions::default() };
        let (mut scan, mut keys, mut has_ended) = (self.client.scan(options), Vec::new(), false);
        while !has_ended {
            let key = scan.next().await?.map(|item| item.key).filter(|key| *key < end.as_bytes());
            has_ended = key.is_none();
            keys.extend(key.filter(|key| kept.is_none_or(|kept| !key.starts_with(kept.as_bytes()))));
            if keys.len() == DELETES_MAX || (has_ended && !keys.is_empty()) {
                keys.drain(..).fold(self.client.transaction(), TransactionBuilder::delete).commit().await?;
            }
        }
        Ok(())
    }

    /// Deletes all keys of a namespace whose removal has begun. The head goes last, so this can be repeated.
    pub(super) async fn erase(&self, head: &Head) -> Result<(), Error> {
        let prefix = self.key(&format!("{:016x}/", head.id));
        self.delete_before(&prefix, &format!("{prefix}~"), None).await?;
        let stored = head.stored.as_ref().map(|stored| stored.value.clone()).unwrap_or_default();
        let last = self.client.transaction().if_value(self.key("head"), stored);
        last.delete(self.key("head")).delete(self.key("contended")).commit().await?;
        Ok(())
    }
}
