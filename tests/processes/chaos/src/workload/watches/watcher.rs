//! A watcher. From time to time it interrupts its watch and resumes it from the cursor, sometimes seconds later. If it
//! is told to, it starts over. At the end it waits until it has received the last changes.

use super::records::{KEYS, WatchesWorkload};
use crate::workload::WorkloadClient;
use bytes::Bytes;
use check::watches::{Event, Watch as Piece};
use client::{Cursor, Error, Watch, WatchEvent, WatchFrom, WatchTarget};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use types::{PartitionId, Seq};

/// How long to follow a watch before interrupting it.
const LIFE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_millis(4_000));
/// Percentage of interruptions that last for a while.
const SLEEPERS_PERCENT: u64 = 25;
const SLEEP: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(6));
/// The pause after an error.
const REST: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How long to wait for the last changes. The cluster is healthy then, so a missing change is lost.
const PATIENCE: Duration = Duration::from_secs(30);
/// The time from which all changes must be received, if that is not known yet.
const NEVER: u64 = u64::MAX;

/// Why a watch ended.
enum WatchEnd {
    /// Interrupted, to be resumed later.
    GivenUp,
    Failed(Error),
    /// The load has ended and the watcher has waited long enough.
    Over,
}

pub(super) struct Watcher<'a> {
    shared: &'a WatchesWorkload,
    worker: WorkloadClient,
    what: WatchTarget,
    keys: Vec<Bytes>,
    /// Whether to begin with the current values.
    current: bool,
    /// Everything up to this position has been received. `None`: start over.
    cursor: Option<Cursor>,
    /// Partitions whose current values are being received, with their positions in the cursor before that.
    behind: BTreeMap<PartitionId, Option<Seq>>,
    /// Whether the watch has been set up, so that all later changes must be received.
    watching: bool,
    /// Changes of each key since the last gap.
    open: BTreeMap<Bytes, Piece>,
    /// Set when only the last changes are missing.
    ending: Option<Instant>,
}

impl<'a> Watcher<'a> {
    pub(super) fn new(shared: &'a WatchesWorkload, worker: WorkloadClient) -> Watcher<'a> {
        let number = worker.number as usize;
        let key = |which: usize| Bytes::from(shared.key(which));
        // There are three kinds of watchers: all keys from now on, all keys with their current values, and a single
        // key.
        let (what, keys) = match number % 3 {
            2 => (WatchTarget::Key(key(number % KEYS)), vec![key(number % KEYS)]),
            _ => (WatchTarget::Prefix(shared.prefix.clone().into()), (0..KEYS).map(key).collect()),
        };
        let (current, open) = (number % 3 == 1, BTreeMap::new());
        Watcher {
            shared,
            worker,
            what,
            keys,
            current,
            cursor: None,
            behind: BTreeMap::new(),
            watching: false,
            open,
            ending: None,
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            let resumes = self.cursor.is_some();
            let from = match (&self.cursor, self.current) {
                (Some(cursor), _) => WatchFrom::After(cursor.clone()),
                (None, true) => WatchFrom::Current,
                (None, false) => WatchFrom::Now,
            };
            let ended = match self.worker.client.watch(self.what.clone(), from) {
                Ok(watch) => {
                    self.shared.heard.lock().resumed += u64::from(resumes);
                    self.follow(watch).await
                }
                Err(error) => WatchEnd::Failed(error),
            };
            match ended {
                WatchEnd::Over => break,
                WatchEnd::GivenUp if self.worker.random.percent(SLEEPERS_PERCENT) && self.ending.is_none() => {
                    tokio::time::sleep(self.worker.random.between(SLEEP.0, SLEEP.1)).await;
                }
                WatchEnd::GivenUp => {}
                WatchEnd::Failed(Error::Compacted { .. }) => self.start_over(),
                WatchEnd::Failed(_) if self.is_over() => break,
                WatchEnd::Failed(_) => {
                    if self.cursor.is_none() {
                        self.start_over();
                    }
                    tokio::time::sleep(REST).await;
                }
            }
        }
        self.end();
    }

    async fn follow(&mut self, mut watch: Watch) -> WatchEnd {
        let given_up_at = Instant::now() + self.worker.random.between(LIFE.0, LIFE.1);
        let mut looks = tokio::time::interval(POLL_INTERVAL);
        looks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                event = watch.next() => match event {
                    Ok(event) => self.hear(event, watch.cursor()),
                    Err(error) => return WatchEnd::Failed(error),
                },
                _ = looks.tick() => {
                    if self.is_over() {
                        return WatchEnd::Over;
                    }
                    if Instant::now() > given_up_at && self.ending.is_none() && self.cursor.is_some() {
                        return WatchEnd::GivenUp;
                    }
                }
            }
            let at = |partition: &PartitionId| watch.cursor().positions.get(partition).copied();
            self.behind.retain(|partition, before| at(partition) == *before);
            let reaches = self.watching && self.behind.is_empty();
            // Without a position for each partition, changes could be missed.
            let whole = watch.cursor().positions.len() == self.partitions();
            self.cursor = (reaches && whole).then(|| watch.cursor().clone());
        }
    }

    fn partitions(&self) -> usize {
        match self.what {
            WatchTarget::Key(_) => 1,
            WatchTarget::Prefix(_) => self.worker.client.view().configurations.len(),
        }
    }

    fn hear(&mut self, event: WatchEvent, cursor: &Cursor) {
        let at = self.worker.load.now_us();
        let view = self.worker.client.view();
        let told_anew = match &event {
            WatchEvent::Present { key, .. } => Some(view.partition_of(key)),
            WatchEvent::Restarted { partition } => Some(*partition),
            WatchEvent::Watching | WatchEvent::Changed { .. } => None,
        };
        if let Some(partition) = told_anew {
            self.behind.entry(partition).or_insert_with(|| cursor.positions.get(&partition).copied());
        }
        match event {
            WatchEvent::Watching => {
                if !std::mem::replace(&mut self.watching, true) {
                    for key in self.keys.clone() {
                        self.piece(key).from = at;
                    }
                }
            }
            WatchEvent::Present { key, value, version, .. } => self.change(at, key, Some(value), version.0),
            WatchEvent::Changed { key, value, version, .. } => self.change(at, key, value, version.0),
            WatchEvent::Restarted { partition } => self.gap(|key| view.partition_of(key) == partition),
        }
    }

    fn change(&mut self, at: u64, key: Bytes, value: Option<Bytes>, version: u64) {
        let from = if self.watching { at } else { NEVER };
        let piece = self.piece(key.clone());
        // The first change after a gap. All later ones must be received.
        piece.from = piece.from.min(from);
        piece.events.push(Event { at, key, version, value });
    }

    fn piece(&mut self, key: Bytes) -> &mut Piece {
        let (client, prefix) = (self.worker.number, key.clone());
        self.open.entry(key).or_insert_with(|| Piece { client, prefix, from: NEVER, until: 0, events: Vec::new() })
    }

    /// Starts over with the current values.
    fn start_over(&mut self) {
        self.gap(|_| true);
        self.behind.clear();
        (self.cursor, self.current, self.watching) = (None, true, false);
    }

    /// Handles a gap in the history of some keys. Changes before the next received one may be missing.
    fn gap(&mut self, of: impl Fn(&Bytes) -> bool) {
        let mut heard = self.shared.heard.lock();
        heard.started_over += 1;
        for key in self.keys.iter().filter(|key| of(key)) {
            // The last changes before the gap may be missing, so this record ends here.
            heard.pieces.extend(self.open.remove(key));
        }
    }

    /// Whether the load has ended and there is nothing left to wait for.
    fn is_over(&mut self) -> bool {
        if !self.worker.load.has_ended() || !self.shared.all_writes_answered() {
            return false;
        }
        let since = *self.ending.get_or_insert_with(Instant::now);
        self.missing().is_empty() || since.elapsed() > PATIENCE
    }

    /// The newest changes that have not been received yet.
    fn missing(&self) -> Vec<check::watches::Write> {
        let newest = self.keys.iter().filter_map(|key| self.shared.newest(key));
        let is_missing = |write: &check::watches::Write| match self.open.get(&write.key) {
            Some(piece) => {
                let last = piece.events.last().map_or(0, |event| event.version);
                write.called_at >= piece.from && write.version > Some(last)
            }
            // Nothing has been received since a gap, which is correct if the key does not exist.
            None => write.value.is_some() && write.version.is_some(),
        };
        newest.filter(is_missing).collect()
    }

    fn end(mut self) {
        for write in self.missing() {
            if !self.open.contains_key(&write.key) {
                self.piece(write.key.clone()).from = write.called_at;
            }
        }
        let until = self.worker.load.now_us();
        let mut heard = self.shared.heard.lock();
        heard.pieces.extend(std::mem::take(&mut self.open).into_values().map(|piece| Piece { until, ..piece }));
    }
}
