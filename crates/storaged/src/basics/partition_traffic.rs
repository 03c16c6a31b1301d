//! Counts the recent requests of each partition, and notices a key or hash tag that gets most of them.
//!
//! Each shard counts into a table of its own, so its lock is free unless somebody asks for the figures. The tables have no timer:
//! the next request or question drops old counts.
//!
//! The key comes from a majority vote (Boyer and Moore), which needs one candidate for each partition and one comparison for
//! each request. A key that is named did get more than half of the requests. One with little more than half may be missed.

use crate::basics::clock::Moment;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use types::{PartitionCount, PartitionId};
use wire::requests::ClientOperation;

/// Rates cover the current window and the one before it.
const WINDOW_MS: u64 = 2_000;

#[derive(Debug)]
pub(crate) struct PartitionTraffic {
    shards: Vec<Mutex<Windows>>,
}

/// A partition's requests per second, rounded up.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Rates {
    pub(crate) reads: u64,
    pub(crate) writes: u64,
    /// The key that got most of the requests, alone or together with the others of its hash tag.
    pub(crate) hot_key: Option<Bytes>,
}

#[derive(Debug, Default)]
struct Windows {
    /// The number of the current window since the node's start.
    number: u64,
    current: BTreeMap<PartitionId, Tally>,
    previous: BTreeMap<PartitionId, Tally>,
}

/// One partition's requests in one window.
#[derive(Debug, Default)]
struct Tally {
    reads: u64,
    writes: u64,
    /// A copy, because a request's key shares its memory with the whole batch.
    candidate: Vec<u8>,
    /// The requests for the candidate, and for other keys, since it became the candidate.
    votes_for: u64,
    votes_against: u64,
}

impl PartitionTraffic {
    pub(crate) fn new(shards: usize) -> PartitionTraffic {
        PartitionTraffic { shards: (0..shards).map(|_| Mutex::default()).collect() }
    }

    /// Counts a request that the shard with this index hands to a replica.
    pub(crate) fn count(
        &self,
        shard: usize,
        now: Moment,
        partition: PartitionId,
        operation: &ClientOperation,
        partitions: PartitionCount,
    ) {
        let mut windows = Windows::at(&self.shards[shard], now);
        let tally = windows.current.entry(partition).or_default();
        *if operation.changes() { &mut tally.writes } else { &mut tally.reads } += 1;
        if let Some(key) = key_of(operation, partitions) {
            tally.vote(key, partitions);
        }
    }

    /// The rates of all partitions that had requests lately.
    pub(crate) fn rates(&self, now: Moment) -> BTreeMap<PartitionId, Rates> {
        let per_second = |count: u64| (count * 1000).div_ceil(WINDOW_MS + now.0 % WINDOW_MS);
        let (mut rates, idle) = (BTreeMap::new(), Tally::default());
        for shard in &self.shards {
            let windows = Windows::at(shard, now);
            for partition in windows.previous.keys().chain(windows.current.keys()) {
                let [old, new] = [&windows.previous, &windows.current].map(|it| it.get(partition).unwrap_or(&idle));
                rates.entry(*partition).or_insert_with(|| Rates {
                    reads: per_second(old.reads + new.reads),
                    writes: per_second(old.writes + new.writes),
                    hot_key: if old.requests() > new.requests() { old.winner() } else { new.winner() },
                });
            }
        }
        rates
    }
}

impl Windows {
    /// Locks a shard's windows, and moves them on to `now`.
    fn at(shard: &Mutex<Windows>, now: Moment) -> MutexGuard<'_, Windows> {
        let mut windows = shard.lock();
        let number = now.0 / WINDOW_MS;
        if number > windows.number {
            let ended = std::mem::take(&mut windows.current);
            windows.previous = if number == windows.number + 1 { ended } else { BTreeMap::new() };
            windows.number = number;
        }
        windows
    }
}

impl Tally {
    fn requests(&self) -> u64 {
        self.reads + self.writes
    }

    fn vote(&mut self, key: &[u8], partitions: PartitionCount) {
        let tag_or_key = |key| partitions.tag_of_prefix(key).unwrap_or(key);
        if tag_or_key(key) == tag_or_key(&self.candidate) {
            self.votes_for += 1;
        } else if self.votes_against < self.votes_for {
            self.votes_against += 1;
        } else {
            key.clone_into(&mut self.candidate);
            (self.votes_for, self.votes_against) = (1, 0);
        }
    }

    fn winner(&self) -> Option<Bytes> {
        (2 * self.votes_for > self.requests()).then(|| Bytes::copy_from_slice(&self.candidate))
    }
}

/// The key that has brought a request to its partition. A list has one only if its prefix contains a hash tag.
fn key_of(operation: &ClientOperation, partitions: PartitionCount) -> Option<&Bytes> {
    let has_tag = |prefix: &&Bytes| partitions.tag_of_prefix(prefix).is_some();
    match operation {
        ClientOperation::Get(key) => Some(key),
        ClientOperation::Mutate(mutation, ..) => Some(&mutation.key),
        ClientOperation::Transact(transaction, ..) => transaction.first_key(),
        ClientOperation::Collect(keys) => keys.first(),
        ClientOperation::ReadRange(read) => Some(&read.query.range.prefix).filter(has_tag),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTITION: PartitionId = PartitionId(1);

    fn read(traffic: &PartitionTraffic, at_ms: u64, keys: impl Iterator<Item = String>) {
        let partitions = PartitionCount::new(2).unwrap().with_hash_tags();
        keys.for_each(|key| traffic.count(1, Moment(at_ms), PARTITION, &ClientOperation::Get(key.into()), partitions));
    }

    /// Guards against a partition that stays the busiest long after its last request, and against rates that dip with each window.
    #[test]
    fn rates_cover_the_last_seconds() {
        let traffic = PartitionTraffic::new(2);
        let reads_at = |at_ms| traffic.rates(Moment(at_ms)).get(&PARTITION).map(|rates| rates.reads);
        for second in 0..8 {
            read(&traffic, second * 1000, (0..100).map(|n| n.to_string()));
            assert!(second < 2 || reads_at(second * 1000 + 1000) == Some(100), "in second {second}");
        }
        assert_eq!([reads_at(9_000), reads_at(10_000)], [Some(67), None]);
        read(&traffic, 10_000, (0..100).map(|n| n.to_string()));
        assert_eq!(reads_at(14_000), None);
    }

    /// Guards against blaming a key that only came last, and against missing a hash tag whose keys all differ.
    #[test]
    fn only_a_key_or_tag_with_most_requests_is_named() {
        let hot_key = |key: fn(u32) -> String| {
            let traffic = PartitionTraffic::new(2);
            read(&traffic, 0, (0..1000).map(key));
            // A window that has just begun doesn't decide.
            read(&traffic, WINDOW_MS, ["late".to_owned()].into_iter());
            traffic.rates(Moment(WINDOW_MS))[&PARTITION].hot_key.clone()
        };
        assert_eq!(hot_key(|n| format!("user/{n}")), None);
        assert_eq!(hot_key(|n| if n < 600 { format!("user/{n}") } else { "warm".into() }), None);
        assert_eq!(hot_key(|n| if n % 3 == 0 { format!("user/{n}") } else { "hot".into() }).unwrap(), "hot");
        let tagged = hot_key(|n| if n % 3 == 0 { format!("user/{n}") } else { format!("{{jobs}}/{n}") });
        assert!(tagged.unwrap().starts_with(b"{jobs}/"));
    }
}
