//! Finds the watchers that a change concerns, among those of all streams, without looking at the others.
//!
//! A watcher has a *seat* under the stem of its range: what all of its keys begin with. The first change that concerns it takes the
//! seat away, and wakes its stream. So a watcher that still has its seat has missed nothing.

use super::key_range::KeyRange;
use bytes::Bytes;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;

pub(crate) type StreamId = u64;

/// A stem, whether it is the watcher's only key, the stream, and the watcher's ID.
type Seat = (Bytes, bool, StreamId, i64);

#[derive(Debug, Default)]
pub(crate) struct Audience {
    /// All changes up to this revision have been announced.
    revision: i64,
    /// Some changes after `revision` have been announced, too. A new seat would miss them.
    is_announcing: bool,
    /// Each seat with its watcher's range, and the first revision that may wake the watcher.
    seats: BTreeMap<Seat, (KeyRange, i64)>,
    /// How many seats of ranges have a stem of each length.
    stem_lengths: BTreeMap<usize, usize>,
    streams: BTreeMap<StreamId, Stream>,
    to_wake: BTreeSet<StreamId>,
}

#[derive(Debug, Default)]
struct Stream {
    seats: BTreeMap<i64, Seat>,
    /// The watchers that have lost their seats, each with the first revision that may concern it.
    woken: Vec<(i64, i64)>,
}

impl Audience {
    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.seats.is_empty()
    }

    /// Call it for each change after [`Audience::revision`], in order, and then [`Audience::reach`].
    pub(crate) fn announce(&mut self, key: &Bytes, revision: i64) {
        self.is_announcing = true;
        let stems = self.stem_lengths.range(..=key.len()).map(|(length, _)| (key.slice(..*length), false));
        let candidates = stems.chain([(key.clone(), true)]).flat_map(|(stem, is_single)| {
            self.seats.range((stem.clone(), is_single, 0, i64::MIN)..=(stem, is_single, StreamId::MAX, i64::MAX))
        });
        let concerned = candidates.filter(|(_, (range, from))| *from <= revision && range.contains(key));
        let watchers: Vec<_> = concerned.map(|((.., stream, id), _)| (*stream, *id)).collect();
        for (stream, id) in watchers {
            self.wake(stream, id, revision);
        }
    }

    /// Wakes all watchers. Call it in place of changes that are no longer known.
    pub(crate) fn announce_anything(&mut self) {
        let watchers: Vec<_> = self.seats.keys().map(|(.., stream, id)| (*stream, *id)).collect();
        for (stream, id) in watchers {
            self.wake(stream, id, self.revision + 1);
        }
    }

    /// Returns the streams that should begin a round.
    pub(crate) fn reach(&mut self, revision: i64) -> BTreeSet<StreamId> {
        self.revision = revision;
        self.is_announcing = false;
        std::mem::take(&mut self.to_wake)
    }

    /// Wakes the stream with the next revision, whatever that changes.
    pub(crate) fn wake_soon(&mut self, stream: StreamId) {
        self.to_wake.insert(stream);
    }

    pub(crate) fn remove(&mut self, stream: StreamId) {
        while let Some((id, _)) = self.streams.get(&stream).and_then(|stream| stream.seats.first_key_value()) {
            self.unseat(stream, *id);
        }
        self.streams.remove(&stream);
        self.to_wake.remove(&stream);
    }

    /// `None` while a revision is being announced.
    pub(super) fn take_woken(&mut self, stream: StreamId) -> Option<Vec<(i64, i64)>> {
        if self.is_announcing {
            return None;
        }
        let stream = self.streams.entry(stream).or_default();
        Some(std::mem::take(&mut stream.woken))
    }

    pub(super) fn seat(&mut self, stream: StreamId, id: i64, range: &KeyRange, from: i64) {
        self.unseat(stream, id);
        let stem = range.stem();
        if !range.is_single() {
            *self.stem_lengths.entry(stem.len()).or_default() += 1;
        }
        let seat = (stem, range.is_single(), stream, id);
        self.seats.insert(seat.clone(), (range.clone(), from));
        self.streams.entry(stream).or_default().seats.insert(id, seat);
    }

    pub(super) fn unseat(&mut self, stream: StreamId, id: i64) {
        let Some(seat) = self.streams.get_mut(&stream).and_then(|stream| stream.seats.remove(&id)) else { return };
        self.seats.remove(&seat);
        let (stem, is_single, ..) = seat;
        if !is_single && let Entry::Occupied(mut count) = self.stem_lengths.entry(stem.len()) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    fn wake(&mut self, stream: StreamId, id: i64, revision: i64) {
        self.unseat(stream, id);
        self.streams.entry(stream).or_default().woken.push((id, revision));
        self.to_wake.insert(stream);
    }
}
