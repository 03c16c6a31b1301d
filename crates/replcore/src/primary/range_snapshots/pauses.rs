//! P97 (pauses): when writers wait for a snapshot, and for how long they are left alone afterwards.
//!
//! A reader of many partitions needs all of them paused together. So one partition, the *gate*, hands out the turns: a reader asks the
//! others only when the gate has answered. The gate lets all waiting readers in at once, and rests when the last one is done.

use std::collections::BTreeMap;
use types::limits::PAUSE_TICKS_MAX;
use types::{AttemptId, PartitionId, RangeSnapshotId};

const GATE: PartitionId = PartitionId(0);
/// The gate rests for this many times as long as it was paused.
const REST_TIMES: u32 = 9;
/// After a long pause, that would starve readers. So it rests for this long at most, or else for as long as it was paused.
const REST_TICKS_MAX: u32 = 50;

#[derive(Clone, Hash, Debug, Default)]
pub(super) struct Pauses {
    /// The holder of each one's lock, and the ticks that it has left.
    running: BTreeMap<RangeSnapshotId, (AttemptId, u32)>,
    /// For how long some pause has been running. Most are shorter than a tick, so this is right on average.
    paused_ticks: u32,
    rest_ticks: u32,
    /// One has ended since the last tick. Its writers may need another flush.
    has_ended: bool,
}

impl Pauses {
    pub(super) fn len(&self) -> usize {
        self.running.len()
    }

    pub(super) fn has(&self, id: RangeSnapshotId) -> bool {
        self.running.contains_key(&id)
    }

    pub(super) fn needs_tick(&self) -> bool {
        !self.running.is_empty() || self.rest_ticks > 0 || self.has_ended
    }

    /// The readers of one turn reach the other partitions at different times, so they may join a pause there.
    pub(super) fn may_begin(&self, partition: PartitionId) -> bool {
        let may_join = partition != GATE && self.paused_ticks < PAUSE_TICKS_MAX;
        self.rest_ticks == 0 && (self.running.is_empty() || may_join)
    }

    pub(super) fn begin(&mut self, id: RangeSnapshotId, holder: AttemptId, ticks: u32) {
        self.running.insert(id, (holder, ticks.min(PAUSE_TICKS_MAX)));
    }

    /// Returns the holder of its lock, if it was running.
    pub(super) fn end(&mut self, id: RangeSnapshotId, partition: PartitionId) -> Option<AttemptId> {
        let (holder, _) = self.running.remove(&id)?;
        self.has_ended = true;
        if self.running.is_empty() {
            let paused = std::mem::take(&mut self.paused_ticks);
            // The others are ready again before the gate is.
            self.rest_ticks =
                if partition == GATE { (REST_TIMES * paused).min(REST_TICKS_MAX.max(paused)) } else { paused / 2 };
        }
        Some(holder)
    }

    /// Returns the pauses whose time is up.
    pub(super) fn tick(&mut self) -> Vec<RangeSnapshotId> {
        self.has_ended = false;
        self.rest_ticks = self.rest_ticks.saturating_sub(1);
        self.paused_ticks += u32::from(!self.running.is_empty());
        self.running.values_mut().for_each(|(_, ticks)| *ticks = ticks.saturating_sub(1));
        self.running.iter().filter(|(_, (_, ticks))| *ticks == 0).map(|(id, _)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Term;

    /// The share of 10,000 ticks in which writers wait, in percent, if readers pause for so long whenever they may.
    fn paused_percent(partition: PartitionId, ticks: u32) -> u32 {
        let (mut pauses, mut paused) = (Pauses::default(), 0);
        for number in 0..10_000 {
            if pauses.may_begin(partition) {
                pauses.begin(
                    RangeSnapshotId(number),
                    AttemptId { home: partition, term: Term(1), counter: number },
                    ticks,
                );
            }
            paused += u32::from(pauses.len() > 0);
            for id in pauses.tick() {
                pauses.end(id, partition);
            }
        }
        paused / 100
    }

    /// Guards against readers that starve writers, also if they ignore the gate.
    #[test]
    fn writers_are_left_alone_between_pauses() {
        assert_eq!([1, 5, 25, 100].map(|ticks| paused_percent(GATE, ticks)), [10, 10, 33, 50]);
        assert!(paused_percent(PartitionId(1), u32::MAX) < 70);
    }
}
