//! P23 (snapshots): in which order, and how fast, a node reads the pages of all snapshots that it sends.
//!
//! The cluster's limit on the rate holds for the node as a whole. Each snapshot has at most one page waiting here. The
//! snapshot that began first is read first: a complete one can be put to use, and the receiver's engine takes neighbouring
//! records faster than a little of everything.
//!
//! P59 (known cures): urgent pages go before all others, and the limit doesn't apply to them.

use crate::message::SnapshotId;
use std::collections::BTreeMap;
use types::{NodeId, PartitionId};

const MICROS_PER_SECOND: i128 = 1_000_000;
/// After a pause, so much time's worth of the rate may be read at once.
const BURST_US: i128 = 100_000;

/// Pages that wait to be read. `P` is the driver's description of a page.
#[derive(Debug)]
pub struct SnapshotQueue<P> {
    /// By the place of their snapshots.
    urgent: BTreeMap<u64, P>,
    limited: BTreeMap<u64, P>,
    /// For each partition and receiver: the last snapshot, and its place in the order.
    places: BTreeMap<(PartitionId, NodeId), (SnapshotId, u64)>,
    begun: u64,
    /// What may be read, in millionths of a byte, and as of when. Below 0: what was read ahead of time.
    allowance: i128,
    allowance_at_us: u64,
    /// The page that was taken last counts against the rate.
    is_limited: bool,
}

/// What the driver does next.
#[derive(PartialEq, Eq, Debug)]
pub enum NextPage<P> {
    /// Read this page, and then call [`SnapshotQueue::count`].
    Read(P),
    /// Ask again after so many microseconds, or when something has changed.
    Wait(u64),
    Idle,
}

impl<P> Default for SnapshotQueue<P> {
    fn default() -> Self {
        SnapshotQueue {
            urgent: BTreeMap::new(),
            limited: BTreeMap::new(),
            places: BTreeMap::new(),
            begun: 0,
            allowance: 0,
            allowance_at_us: 0,
            is_limited: false,
        }
    }
}

impl<P> SnapshotQueue<P> {
    /// Takes an [`Effect::ReadState`](crate::Effect::ReadState).
    pub fn push(&mut self, receiver: (PartitionId, NodeId), snapshot: SnapshotId, is_urgent: bool, page: P) {
        let place = match self.places.get(&receiver).copied() {
            Some((known, place)) if known == snapshot => place,
            earlier => {
                if let Some((_, abandoned)) = earlier {
                    self.urgent.remove(&abandoned);
                    self.limited.remove(&abandoned);
                }
                self.begun += 1;
                self.places.insert(receiver, (snapshot, self.begun));
                self.begun
            }
        };
        if is_urgent { &mut self.urgent } else { &mut self.limited }.insert(place, page);
    }

    /// Takes an [`Effect::HurryRead`](crate::Effect::HurryRead).
    pub fn hurry(&mut self, receiver: (PartitionId, NodeId)) {
        let waiting = self.places.get(&receiver).and_then(|(_, place)| self.limited.remove_entry(place));
        self.urgent.extend(waiting);
    }

    /// `now_us` never goes back. A rate of 0 is no limit.
    pub fn next(&mut self, now_us: u64, bytes_per_second: u64) -> NextPage<P> {
        let rate = i128::from(bytes_per_second);
        let passed_us = now_us.saturating_sub(std::mem::replace(&mut self.allowance_at_us, now_us));
        let earned = rate.saturating_mul(passed_us.into());
        self.allowance = if rate == 0 { 0 } else { self.allowance.saturating_add(earned).min(rate * BURST_US) };
        self.is_limited = self.urgent.is_empty();
        if self.is_limited && !self.limited.is_empty() && self.allowance < 0 {
            return NextPage::Wait(u64::try_from(-self.allowance / rate + 1).unwrap_or(u64::MAX));
        }
        let first = self.urgent.pop_first().or_else(|| self.limited.pop_first());
        first.map_or(NextPage::Idle, |(_, page)| NextPage::Read(page))
    }

    /// The page that was taken last had so many bytes.
    pub fn count(&mut self, bytes: usize) {
        if self.is_limited {
            self.allowance -= bytes as i128 * MICROS_PER_SECOND;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: u64 = 1_000;

    fn push(queue: &mut SnapshotQueue<u32>, partition: u32, is_urgent: bool) {
        queue.push((PartitionId(partition), NodeId(2)), SnapshotId(1), is_urgent, partition);
    }

    /// Guards against a rate that is ignored, and against snapshots that all advance a little and end late.
    #[test]
    fn the_oldest_snapshot_is_read_at_the_rate() {
        let mut queue = SnapshotQueue::default();
        [7, 3].into_iter().for_each(|partition| push(&mut queue, partition, false));
        assert_eq!(queue.next(0, RATE), NextPage::Read(7));
        queue.count(500);
        push(&mut queue, 7, false);
        assert_eq!(queue.next(100_000, RATE), NextPage::Wait(400_001));
        assert_eq!(queue.next(500_000, RATE), NextPage::Read(7));
        queue.count(500);
        assert_eq!(queue.next(500_000, 0), NextPage::Read(3), "the operator has lifted the limit");
        assert_eq!(queue.next(500_000, RATE), NextPage::Idle);
    }

    /// P59 (known cures). Guards against clients that wait for the rate, or for the snapshots of other partitions.
    #[test]
    fn urgent_pages_wait_for_nothing() {
        let mut queue = SnapshotQueue::default();
        (1..=3).for_each(|partition| push(&mut queue, partition, false));
        assert_eq!(queue.next(0, RATE), NextPage::Read(1));
        queue.count(500);
        push(&mut queue, 4, true);
        queue.hurry((PartitionId(3), NodeId(2)));
        for partition in [3, 4] {
            assert_eq!(queue.next(0, RATE), NextPage::Read(partition));
            queue.count(9_000);
        }
        assert_eq!(queue.next(500_000, RATE), NextPage::Read(2));
    }
}
