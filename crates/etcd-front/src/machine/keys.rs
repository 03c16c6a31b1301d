//! All versions of all keys since the last compaction, by key for reads and by revision for watchers.

use super::key_range::KeyRange;
use crate::api::KeyValue;
use bytes::Bytes;
use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

/// The memory that a version takes besides its key and value.
const VERSION_OVERHEAD_BYTES: u64 = 400;

#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) version: Arc<KeyValue>,
    /// The key at the revision before, unless it was absent.
    pub(super) previous: Option<Arc<KeyValue>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Keys {
    /// The newest version of each key, which may be a deletion.
    latest: Map<Bytes, Arc<KeyValue>>,
    /// Older versions, by key, revision and serial number.
    replaced: Map<(Bytes, i64, u64), Arc<KeyValue>>,
    /// By revision and serial number.
    events: Map<(i64, u64), Event>,
    /// Lease IDs with their keys.
    attached: Set<(i64, Bytes)>,
    /// Orders the versions within a revision.
    serial: u64,
    /// Reads before this revision fail. As in etcd, it is -1 before the first compaction.
    compacted: i64,
    /// Events before this revision are gone. They outlive a compaction for a while, so that it doesn't cancel watchers that keep up.
    events_from: i64,
    bytes: u64,
}

impl Default for Keys {
    fn default() -> Keys {
        Keys {
            latest: Map::new_sync(),
            replaced: Map::new_sync(),
            events: Map::new_sync(),
            attached: Set::new_sync(),
            serial: 0,
            compacted: -1,
            events_from: -1,
            bytes: 0,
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
        self.bytes
    }

    pub(super) fn get(&self, key: &Bytes) -> Option<&Arc<KeyValue>> {
        self.latest.get(key).filter(|version| !version.is_deletion())
    }

    /// One item for each key that has a history: its version at the revision, unless it was absent then.
    pub(super) fn scan(&self, range: KeyRange, revision: i64) -> impl Iterator<Item = Option<&Arc<KeyValue>>> {
        self.latest.range(range).map(move |(_, latest)| self.at(latest, revision))
    }

    fn at<'a>(&'a self, latest: &'a Arc<KeyValue>, revision: i64) -> Option<&'a Arc<KeyValue>> {
        let version = match latest.mod_revision <= revision {
            true => latest,
            false => self.replaced.range(until(&latest.key, revision)).next_back()?.1,
        };
        (!version.is_deletion()).then_some(version)
    }

    pub(super) fn events_since(&self, revision: i64) -> impl Iterator<Item = &Event> {
        self.events.range((revision, 0)..).map(|(_, event)| event)
    }

    pub(super) fn attached_to(&self, lease: i64) -> impl Iterator<Item = &Bytes> {
        self.attached.range((lease, Bytes::new())..).take_while(move |(id, _)| *id == lease).map(|(_, key)| key)
    }

    /// Recording these versions, and compacting again, gives the same keys.
    pub(super) fn history(&self) -> impl Iterator<Item = &Arc<KeyValue>> {
        let old = self.latest.values().chain(self.replaced.values()).filter(|it| it.mod_revision < self.compacted);
        old.chain(self.events_since(self.compacted).map(|event| &event.version))
    }

    /// Makes this the newest version of its key.
    pub(super) fn record(&mut self, mut version: KeyValue) {
        self.serial += 1;
        let older = self.latest.get(&version.key).cloned();
        let previous = older.as_ref().and_then(|older| self.at(older, version.mod_revision - 1)).cloned();
        if let Some(older) = older {
            version.key = older.key.clone();
            if older.lease != 0 {
                self.attached.remove_mut(&(older.lease, older.key.clone()));
            }
            self.replaced.insert_mut((older.key.clone(), older.mod_revision, self.serial), older);
        }
        if version.lease != 0 {
            self.attached.insert_mut((version.lease, version.key.clone()));
        }
        self.bytes += bytes_of(&version);
        let version = Arc::new(version);
        self.latest.insert_mut(version.key.clone(), version.clone());
        self.events.insert_mut((version.mod_revision, self.serial), Event { version, previous });
    }

    /// Drops the versions that no read at this revision or later can see.
    pub(super) fn compact(&mut self, revision: i64) {
        if revision <= self.compacted {
            return;
        }
        let newly_compacted = (Bound::Excluded((self.compacted, u64::MAX)), Bound::Included((revision, u64::MAX)));
        for (_, event) in self.events.clone().range(newly_compacted) {
            self.compact_key(&event.version.key, revision);
        }
        self.compacted = revision;
    }

    fn compact_key(&mut self, key: &Bytes, revision: i64) {
        let Some(latest) = self.latest.get(key).cloned() else { return };
        let visible = self.at(&latest, revision).cloned();
        let is_hidden = |version: &Arc<KeyValue>| visible.as_ref().is_none_or(|visible| !Arc::ptr_eq(visible, version));
        let hidden = self.replaced.range(until(key, revision)).filter(|(_, version)| is_hidden(version));
        for (place, bytes) in hidden.map(|(place, version)| (place.clone(), bytes_of(version))).collect::<Vec<_>>() {
            self.replaced.remove_mut(&place);
            self.bytes -= bytes;
        }
        if latest.mod_revision <= revision && is_hidden(&latest) {
            self.latest.remove_mut(key);
            self.bytes -= bytes_of(&latest);
        }
    }

    /// Frees what only watchers could still see before a compacted revision.
    pub(crate) fn forget_events(&mut self, revision: i64) {
        let revision = revision.min(self.compacted);
        for (place, event) in self.events.clone().range(..=(revision, u64::MAX)) {
            if place.0 < revision {
                self.events.remove_mut(place);
            } else {
                self.events.insert_mut(*place, Event { version: event.version.clone(), previous: None });
            }
        }
        self.events_from = self.events_from.max(revision);
    }
}
