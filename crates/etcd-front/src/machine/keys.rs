//! All versions of all keys since the last compaction, by key for reads and by revision for watchers.
//!
//! A compaction only stores the compacted revision, however much it drops. [`Keys::prune`] frees the memory later, in small steps that change no
//! answer.

use super::key_range::KeyRange;
use crate::api::KeyValue;
use bytes::Bytes;
use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The memory that a version takes besides its key and value.
const VERSION_OVERHEAD_BYTES: u64 = 400;

#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) version: Arc<KeyValue>,
    /// The key at the revision before, unless it was absent.
    pub(super) previous: Option<Arc<KeyValue>>,
    /// What a compaction up to this event frees, together with all earlier compactions.
    garbage_bytes: u64,
}

/// An event's revision and serial number.
type Place = (i64, u64);

#[derive(Clone, Debug)]
pub(crate) struct Keys {
    /// The newest version of each key, which may be a deletion.
    latest: Map<Bytes, Arc<KeyValue>>,
    /// Older versions, by key, revision and serial number.
    replaced: Map<(Bytes, i64, u64), Arc<KeyValue>>,
    events: Map<Place, Event>,
    /// Lease IDs with their keys.
    attached: Set<(i64, Bytes)>,
    /// P57 (etcd's locks): the caller that owns a key in a queue. Each new version of the key ends that.
    pub(super) callers: Map<Bytes, i64>,
    /// Orders the versions within a revision.
    serial: u64,
    /// Reads before this revision fail. As in etcd, it is -1 before the first compaction.
    compacted: i64,
    /// Events before this revision are gone. They outlive a compaction for a while, so that it doesn't cancel watchers that keep up.
    events_from: i64,
    /// Where pruning continues, unless it has reached `events_from`.
    unpruned: Option<Place>,
    /// The size of all versions that were ever recorded.
    recorded_bytes: u64,
    /// The part of `recorded_bytes` that is replaced versions and deletions.
    garbage_bytes: u64,
    /// The part of `garbage_bytes` that compactions have dropped.
    compacted_bytes: u64,
    /// The part of `compacted_bytes` whose events are forgotten.
    forgotten_bytes: u64,
}

impl Default for Keys {
    fn default() -> Keys {
        Keys {
            latest: Map::new_sync(),
            replaced: Map::new_sync(),
            events: Map::new_sync(),
            attached: Set::new_sync(),
            callers: Map::new_sync(),
            serial: 0,
            compacted: -1,
            events_from: -1,
            unpruned: None,
            recorded_bytes: 0,
            garbage_bytes: 0,
            compacted_bytes: 0,
            forgotten_bytes: 0,
        }
    }
}

fn bytes_of(version: &KeyValue) -> u64 {
    (version.key.len() + version.value.len()) as u64 + VERSION_OVERHEAD_BYTES
}

fn until(key: &Bytes, revision: i64) -> RangeInclusive<(Bytes, i64, u64)> {
    (key.clone(), i64::MIN, 0)..=(key.clone(), revision, u64::MAX)
}

impl Keys {
    pub(crate) fn compacted(&self) -> i64 {
        self.compacted
    }

    pub(crate) fn events_from(&self) -> i64 {
        self.events_from
    }

    pub(super) fn bytes(&self) -> u64 {
        self.recorded_bytes - self.compacted_bytes
    }

    /// The bytes that compactions have dropped, but that stay in memory for watchers.
    pub(crate) fn lingering_bytes(&self) -> u64 {
        self.compacted_bytes.saturating_sub(self.forgotten_bytes)
    }

    /// How many versions have been recorded.
    pub(crate) fn serial(&self) -> u64 {
        self.serial
    }

    pub(super) fn get(&self, key: &Bytes) -> Option<&Arc<KeyValue>> {
        self.latest.get(key).filter(|version| !version.is_deletion())
    }

    /// 0 if the key has no history.
    pub(super) fn last_change_of(&self, key: &Bytes) -> i64 {
        self.latest.get(key).map_or(0, |version| version.mod_revision)
    }

    /// One item for each key that has a history: its version at the revision, unless it was absent then.
    pub(super) fn scan(&self, range: KeyRange, revision: i64) -> impl Iterator<Item = Option<&Arc<KeyValue>>> {
        self.scan_with_keys(range, revision).map(|(_, version)| version)
    }

    /// As [`Keys::scan`]. A scan that is interrupted can continue at such a key.
    pub(super) fn scan_with_keys(
        &self,
        range: KeyRange,
        revision: i64,
    ) -> impl Iterator<Item = (&Bytes, Option<&Arc<KeyValue>>)> {
        self.latest.range(range).map(move |(_, latest)| (&latest.key, self.at(latest, revision)))
    }

    fn at<'a>(&'a self, latest: &'a Arc<KeyValue>, revision: i64) -> Option<&'a Arc<KeyValue>> {
        let version = if latest.mod_revision <= revision {
            latest
        } else {
            let (_, replaced) = self.replaced.range(until(&latest.key, revision)).next_back()?;
            replaced
        };
        (!version.is_deletion()).then_some(version)
    }

    pub(super) fn events_since(&self, revision: i64) -> impl Iterator<Item = &Event> {
        self.events.range((revision, 0)..).map(|(_, event)| event)
    }

    /// The keys that have changed from this revision on, each with the revision of its change.
    pub(crate) fn changes_since(&self, revision: i64) -> impl Iterator<Item = (&Bytes, i64)> {
        self.events_since(revision).map(|event| (&event.version.key, event.version.mod_revision))
    }

    pub(super) fn attached_to(&self, lease: i64) -> impl Iterator<Item = &Bytes> {
        self.attached_from(lease, Bytes::new())
    }

    pub(super) fn attached_from(&self, lease: i64, first: Bytes) -> impl Iterator<Item = &Bytes> {
        self.attached.range((lease, first)..).take_while(move |(id, _)| *id == lease).map(|(_, key)| key)
    }

    /// Recording these versions, and compacting again, gives the same keys.
    pub(super) fn history(&self) -> impl Iterator<Item = &Arc<KeyValue>> {
        let visible = self.latest.values().filter_map(|latest| self.at(latest, self.compacted));
        let old = visible.filter(|version| version.mod_revision < self.compacted);
        old.chain(self.events_since(self.compacted).map(|event| &event.version))
    }

    /// Makes this the newest version of its key.
    pub(super) fn record(&mut self, mut version: KeyValue) {
        self.serial += 1;
        let older = self.latest.get(&version.key).cloned();
        let previous = older.as_ref().and_then(|older| self.at(older, version.mod_revision - 1)).cloned();
        if let Some(older) = older {
            if self.callers.contains_key(&older.key) {
                self.callers.remove_mut(&older.key);
            }
            version.key = older.key.clone();
            if !older.is_deletion() {
                self.garbage_bytes += bytes_of(&older);
            }
            if older.lease != 0 {
                self.attached.remove_mut(&(older.lease, older.key.clone()));
            }
            self.replaced.insert_mut((older.key.clone(), older.mod_revision, self.serial), older);
        }
        if version.lease != 0 {
            self.attached.insert_mut((version.lease, version.key.clone()));
        }
        self.recorded_bytes += bytes_of(&version);
        if version.is_deletion() {
            self.garbage_bytes += bytes_of(&version);
        }
        let version = Arc::new(version);
        self.latest.insert_mut(version.key.clone(), version.clone());
        let place = (version.mod_revision, self.serial);
        self.events.insert_mut(place, Event { version, previous, garbage_bytes: self.garbage_bytes });
    }

    /// With 0, no call owns the key.
    pub(super) fn set_caller(&mut self, key: &Bytes, caller: i64) {
        let Some(key) = self.get(key).map(|version| version.key.clone()) else { return };
        if caller == 0 {
            self.callers.remove_mut(&key);
        } else {
            self.callers.insert_mut(key, caller);
        }
    }

    /// Drops the versions that no read at this revision or later can see.
    pub(super) fn compact(&mut self, revision: i64) {
        self.compacted = self.compacted.max(revision);
        self.compacted_bytes = self.compacted_bytes.max(self.garbage_until(revision));
    }

    /// 0 if no event up to this revision is left.
    fn garbage_until(&self, revision: i64) -> u64 {
        self.events.range(..=(revision, u64::MAX)).next_back().map_or(0, |(_, last)| last.garbage_bytes)
    }

    /// Ends the watchers that have not reached a compacted revision, so that the history before it can be pruned.
    pub(crate) fn forget_events(&mut self, revision: i64) {
        let revision = revision.min(self.compacted);
        if revision > self.events_from {
            self.events_from = revision;
            self.unpruned = Some((i64::MIN, 0));
            self.forgotten_bytes = self.forgotten_bytes.max(self.garbage_until(revision));
        }
    }

    pub(crate) fn needs_pruning(&self) -> bool {
        self.unpruned.is_some()
    }

    /// Frees the memory of some forgotten events, and of the versions that they have replaced.
    pub(crate) fn prune(&mut self, events_max: usize) {
        let Some(first) = self.unpruned else { return };
        let events = self.events.clone();
        let mut forgotten = events.range(first..=(self.events_from, u64::MAX));
        for (place, event) in forgotten.by_ref().take(events_max) {
            let (revision, _) = *place;
            self.prune_key(&event.version.key, revision);
            if revision < self.events_from {
                self.events.remove_mut(place);
            } else {
                self.events.insert_mut(*place, Event { previous: None, ..event.clone() });
            }
        }
        self.unpruned = forgotten.next().map(|(place, _)| *place);
    }

    fn prune_key(&mut self, key: &Bytes, revision: i64) {
        let Some(latest) = self.latest.get(key).cloned() else { return };
        let visible = self.at(&latest, revision).cloned();
        let is_hidden = |version: &Arc<KeyValue>| visible.as_ref().is_none_or(|visible| !Arc::ptr_eq(visible, version));
        let hidden = self.replaced.range(until(key, revision)).filter(|(_, version)| is_hidden(version));
        let places: Vec<_> = hidden.map(|(place, _)| place.clone()).collect();
        for place in places {
            self.replaced.remove_mut(&place);
        }
        if latest.mod_revision <= revision && is_hidden(&latest) {
            self.latest.remove_mut(key);
        }
    }

    /// What the versions in memory take, whether or not they are compacted.
    #[cfg(test)]
    pub(super) fn resident_bytes(&self) -> u64 {
        self.latest.values().chain(self.replaced.values()).map(|version| bytes_of(version)).sum()
    }
}
