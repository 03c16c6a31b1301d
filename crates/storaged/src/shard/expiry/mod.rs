//! Keeps the timers of keys, and proposes to delete the keys that have expired.

pub(super) mod state;

use super::worker::Shard;
use crate::basics::clock::Moment;
use bytes::Bytes;
use engine::{EngineError, Keyspace};
use replcore::Event;
use types::{RecordKey, RecordKind, Seq};

impl Shard {
    pub(super) fn start_timer(&mut self, slot: usize, key: &Bytes, expiry: types::Expiry) {
        // Counted from now, not from the burst's beginning, and rounded up: a key never expires early.
        self.expiry.timers.begin(slot, key, expiry, self.context.clock.now().after_ms(1));
        self.expiry.pace.lifetime_begins();
        self.make_room_for_timers();
    }

    /// P30 (agreed time): a TTL ends only when its end time has certainly passed.
    pub(super) fn next_expiry(&self) -> Option<Moment> {
        let due = self.expiry.timers.next(self.now, || self.context.clock.time().earliest_ms);
        due.map(|due| self.expiry.pace.next_check(due))
    }

    /// Proposes to delete the keys whose timers have fired. Their replicas decide.
    pub(super) fn propose_expired(&mut self) {
        if let Err(source) = self.read_distant_timers() {
            let path = self.context.data_dir.clone();
            return self.fail(EngineError::Io { action: "read the timers of TTLs in", path, source }.into());
        }
        if self.next_expiry().is_none_or(|due| due > self.now) || self.requests.is_stopping() {
            return;
        }
        if !self.expiry.pace.allows(self.now, self.context.memory.is_busy() || self.checkpoints.backlog().is_large()) {
            return;
        }
        for (slot, keys) in self.expiry.timers.take_due(self.now, self.context.clock.time().earliest_ms) {
            self.expiry.pace.deleted(self.now, keys.len());
            self.step(slot, Event::KeysExpired { keys });
        }
    }

    fn make_room_for_timers(&mut self) {
        let keys = || self.context.engine.statistics().keyspaces.values().map(|it| it.user_records as usize).sum();
        self.expiry.timers.make_room(self.now, keys);
    }

    /// Drops replaced timers from the file, and loads the timers that are due.
    fn read_distant_timers(&mut self) -> std::io::Result<()> {
        let is_replaced = |slot, key: &Bytes, version| {
            let Some(replica) = self.replicas.get(slot).map(|hosted| &hosted.replica) else { return true };
            let keyspace = Keyspace { partition: replica.partition(), generation: replica.meta().generation };
            let hidden = RecordKey { kind: RecordKind::Expiry, name: key.clone() };
            let is_other = |stored: Option<Seq>| stored.is_none_or(|stored| stored > version);
            match replica.unapplied_version(&hidden) {
                Some(committed) => is_other(committed),
                None => self.context.engine.version(keyspace, &hidden).is_ok_and(is_other),
            }
        };
        self.expiry.timers.prune_file(self.now, is_replaced)?;
        self.make_room_for_timers();
        if self.next_expiry().is_some_and(|due| due <= self.now) {
            self.expiry.timers.fetch_due(self.now, self.context.clock.time().earliest_ms)?;
        }
        Ok(())
    }
}
