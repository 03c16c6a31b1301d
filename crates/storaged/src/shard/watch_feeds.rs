//! Sends committed changes to the watchers of a shard's partitions, and tracks each watcher's position in the log.
//!
//! A partition's log is read once for all its watchers. The entries committed since the last burst are decoded, and each change
//! goes to the watchers of its key or of a prefix of it. A watcher whose queue is full falls behind. Once its client has emptied
//! part of the queue, the shard reads the log from that watcher's position until the watcher has caught up. If the log does not
//! reach back that far, the subscription ends.
//!
//! Invariants: each part begins where the one before it ended; a part holds the changes of whole entries; a subscription
//! ends with a reason.

use crate::basics::clock::Clock;
use crate::messaging::outbox::watcher::{Filter, Push, Subscription, WatcherOutbox};
use bytes::Bytes;
use replcore::{ChangedKey, CommittedChanges, FeedError, Replica, VersionOffset};
use rustc_hash::FxHashMap;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{ErrorCode, PartitionId, Seq};

/// The most bytes of a log that are read at a time.
const READ_BYTES: usize = 256 << 10;
/// A watcher whose keys don't change is sent its position after this many bytes of other changes.
const SILENT_BYTES_MAX: usize = 64 << 10;

/// The watched partitions of a shard, by slot.
#[derive(Debug, Default)]
pub(crate) struct WatchFeeds {
    slots: BTreeMap<usize, Feed>,
    /// Slots with a watcher that is behind and whose queue is not full.
    behind: Vec<usize>,
    /// The shard was asked to call [`WatchFeeds::catch_up`] again.
    waking: bool,
}

/// One watched partition.
#[derive(Debug)]
struct Feed {
    partition: PartitionId,
    /// Subscribers that are up to date have all changes of their keys through this seq.
    fed: Seq,
    /// Bytes of changes since all subscribers were last sent their position.
    silent_bytes: usize,
    /// Subscribers that are up to date and watch one key, by that key.
    keys: FxHashMap<Bytes, Vec<Subscriber>>,
    /// Subscribers that are up to date and watch a prefix.
    prefixes: Vec<Subscriber>,
    /// Subscribers that are behind. The log is read separately for each of them.
    lagging: Vec<Subscriber>,
}

#[derive(Debug)]
struct Subscriber {
    watcher: Arc<WatcherOutbox>,
    number: u64,
    /// The subscriber has been sent all changes of its keys through this seq.
    told: Seq,
    /// Its queue is full.
    full: bool,
}

impl Subscriber {
    fn subscription(&self, partition: PartitionId) -> Subscription {
        Subscription { number: self.number, partition, after: self.told }
    }

    fn tell(&mut self, partition: PartitionId, changes: Vec<&ChangedKey>, through: Seq) -> Push {
        let push = self.watcher.tell(self.subscription(partition), changes, through);
        if push == Push::Taken {
            self.told = through;
        }
        push
    }

    fn end(&self, partition: PartitionId, why: FeedError) {
        self.watcher.end(self.subscription(partition), why);
    }
}

impl WatchFeeds {
    /// Whether the shard must call [`WatchFeeds::catch_up`] again soon. True only once until [`WatchFeeds::woken`].
    pub(crate) fn wants_to_wake(&mut self) -> bool {
        let wants = !self.behind.is_empty() && !self.waking;
        self.waking |= wants;
        wants
    }

    pub(crate) fn woken(&mut self) {
        self.waking = false;
    }

    /// Adds a subscriber, which reads the log from where it wants to start.
    pub(crate) fn subscribe(&mut self, slot: usize, watcher: &Arc<WatcherOutbox>, wanted: Subscription) {
        let Subscription { number, partition, after } = wanted;
        let feed = self.slots.entry(slot).or_insert_with(|| Feed {
            partition,
            fed: Seq(0),
            silent_bytes: 0,
            keys: FxHashMap::default(),
            prefixes: Vec::new(),
            lagging: Vec::new(),
        });
        feed.lagging.push(Subscriber { watcher: watcher.clone(), number, told: after, full: false });
        self.behind.push(slot);
    }

    /// Lets a watcher catch up, because its queue can take changes again.
    pub(crate) fn has_room(&mut self, watcher: &Arc<WatcherOutbox>) {
        let behind = &mut self.behind;
        self.slots.retain(|slot, feed| {
            feed.lagging.retain(|subscriber| !subscriber.watcher.is_gone());
            for subscriber in feed.lagging.iter_mut().filter(|s| Arc::ptr_eq(&s.watcher, watcher)) {
                subscriber.full = false;
                behind.push(*slot);
            }
            !feed.is_empty()
        });
    }

    /// Sends this watcher its position, and drops watchers whose clients have gone.
    pub(crate) fn report_progress(&mut self, watcher: &Arc<WatcherOutbox>) {
        self.slots.retain(|_, feed| {
            let chosen = |subscriber: &Subscriber| Arc::ptr_eq(&subscriber.watcher, watcher);
            feed.send_progress(chosen);
            !feed.is_empty()
        });
    }

    /// Ends all subscriptions of a replica that does not serve any more.
    pub(crate) fn end(&mut self, slot: usize, code: ErrorCode) {
        if let Some(feed) = self.slots.remove(&slot) {
            feed.end_all(code);
        }
    }

    pub(crate) fn end_all(&mut self, code: ErrorCode) {
        std::mem::take(&mut self.slots).into_values().for_each(|feed| feed.end_all(code));
    }

    /// Gives what was committed since the last call to the subscribers that are up to date.
    pub(crate) fn feed(&mut self, slot: usize, replica: &Replica, reader: LogReader<'_>) {
        let Some(feed) = self.slots.get_mut(&slot) else { return };
        if feed.keys.is_empty() && feed.prefixes.is_empty() {
            return;
        }
        while reader.offset.serves_through(replica).is_some_and(|committed| committed > feed.fed) {
            match reader.read(replica, feed.fed) {
                Ok(fed) => feed.give(&fed),
                Err(why) => {
                    // The log was trimmed within this burst, or the replica is not the primary any more.
                    let feed = self.slots.remove(&slot);
                    feed.into_iter().for_each(|feed| feed.subscribers().for_each(|s| s.end(feed.partition, why)));
                    return;
                }
            }
        }
    }

    /// Sends a piece of the log to each subscriber that is behind and whose queue is not full. `replica_of` finds a slot's replica.
    pub(crate) fn catch_up<'a>(&mut self, reader: LogReader<'_>, replica_of: impl Fn(usize) -> Option<&'a Replica>) {
        let mut behind = std::mem::take(&mut self.behind);
        behind.sort_unstable();
        behind.dedup();
        for slot in behind {
            let (Some(feed), Some(replica)) = (self.slots.get_mut(&slot), replica_of(slot)) else { continue };
            if feed.catch_up(replica, reader) {
                self.behind.push(slot);
            }
            if feed.is_empty() {
                self.slots.remove(&slot);
            }
        }
    }
}

impl Feed {
    fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.prefixes.is_empty() && self.lagging.is_empty()
    }

    fn subscribers(&self) -> impl Iterator<Item = &Subscriber> {
        self.keys.values().flatten().chain(&self.prefixes).chain(&self.lagging)
    }

    /// Sends the last positions first: the next primary may come from a snapshot, and have no entries before it.
    fn end_all(mut self, code: ErrorCode) {
        self.send_progress(|_| true);
        self.subscribers().for_each(|subscriber| subscriber.end(self.partition, FeedError::Refused(code)));
    }

    /// Gives new changes to the subscribers that are up to date.
    fn give(&mut self, fed: &CommittedChanges) {
        let (partition, lagging) = (self.partition, &mut self.lagging);
        if !self.keys.is_empty() {
            let mut by_key: BTreeMap<&Bytes, Vec<&ChangedKey>> = BTreeMap::new();
            for change in fed.changes.iter().filter(|change| self.keys.contains_key(&change.key)) {
                by_key.entry(&change.key).or_default().push(change);
            }
            for (key, changes) in by_key {
                let Some(subscribers) = self.keys.get_mut(key) else { continue };
                tell(partition, subscribers, lagging, |_| changes.clone(), fed.through);
                if subscribers.is_empty() {
                    self.keys.remove(key);
                }
            }
        }
        let wanted = |watcher: &WatcherOutbox| -> Vec<_> {
            fed.changes.iter().filter(|change| watcher.wants(&change.key)).collect()
        };
        tell(partition, &mut self.prefixes, lagging, wanted, fed.through);
        self.fed = fed.through;
        self.silent_bytes += fed.changes.iter().map(bytes_of).sum::<usize>();
        if self.silent_bytes > SILENT_BYTES_MAX {
            self.silent_bytes = 0;
            self.send_progress(|_| true);
        }
    }

    /// Sends their position to the chosen subscribers that are up to date, and drops subscribers whose clients have gone.
    fn send_progress(&mut self, chosen: impl Fn(&Subscriber) -> bool) {
        let Feed { partition, fed, keys, prefixes, lagging, .. } = self;
        let told = |subscriber: &mut Subscriber| {
            if subscriber.watcher.is_gone() {
                return false;
            }
            // A subscriber whose queue is full gets its position later.
            if subscriber.told < *fed && chosen(subscriber) {
                let _full = subscriber.tell(*partition, Vec::new(), *fed);
            }
            true
        };
        prefixes.retain_mut(told);
        lagging.retain(|subscriber| !subscriber.watcher.is_gone());
        keys.retain(|_, subscribers| {
            subscribers.retain_mut(told);
            !subscribers.is_empty()
        });
    }

    /// Sends a piece of the log to each subscriber that is behind and whose queue is not full. Returns whether there is more to read.
    fn catch_up(&mut self, replica: &Replica, reader: LogReader<'_>) -> bool {
        let mut again = false;
        for mut subscriber in std::mem::take(&mut self.lagging) {
            if subscriber.full {
                self.lagging.push(subscriber);
                continue;
            }
            let fed = match reader.read(replica, subscriber.told) {
                Ok(fed) => fed,
                Err(why) => {
                    subscriber.end(self.partition, why);
                    continue;
                }
            };
            let wanted = fed.changes.iter().filter(|change| subscriber.watcher.wants(&change.key));
            let changes: Vec<_> = wanted.collect();
            // Send a part even if it has no changes, so that the client knows that the watch has begun.
            match subscriber.tell(self.partition, changes, fed.through) {
                Push::Gone => {}
                Push::Full => {
                    subscriber.full = true;
                    self.lagging.push(subscriber);
                }
                Push::Taken if reader.offset.serves_through(replica) == Some(fed.through) => {
                    self.up_to_date(subscriber);
                }
                Push::Taken => {
                    again = true;
                    self.lagging.push(subscriber);
                }
            }
        }
        again
    }

    /// Marks a subscriber that has all committed changes as up to date. The other subscribers that are up to date have them too,
    /// because [`WatchFeeds::feed`] runs first.
    fn up_to_date(&mut self, subscriber: Subscriber) {
        self.fed = subscriber.told;
        match subscriber.watcher.filter() {
            Filter::Key(key) => self.keys.entry(key.clone()).or_default().push(subscriber),
            Filter::Prefix(_) | Filter::Ends(..) => self.prefixes.push(subscriber),
        }
    }
}

/// Reads logs as clients see them: with their versions, and with what is left of each TTL by the agreed time.
#[derive(Clone, Copy)]
pub(crate) struct LogReader<'a> {
    pub(crate) clock: &'a Clock,
    pub(crate) offset: VersionOffset,
}

impl LogReader<'_> {
    fn read(self, replica: &Replica, after: Seq) -> Result<CommittedChanges, FeedError> {
        let (mut fed, now_ms) = (self.offset.committed_after(replica, after, READ_BYTES)?, self.clock.agreed_ms());
        fed.changes.iter_mut().for_each(|change| change.lifetime = change.lifetime.map(|it| it.left_at(now_ms)));
        Ok(fed)
    }
}

/// Gives each subscriber the changes that it `wanted`. A subscriber whose queue is full moves to `lagging`. A subscriber whose
/// client has gone is dropped.
fn tell<'a>(
    partition: PartitionId,
    subscribers: &mut Vec<Subscriber>,
    lagging: &mut Vec<Subscriber>,
    wanted: impl Fn(&WatcherOutbox) -> Vec<&'a ChangedKey>,
    through: Seq,
) {
    let refused = subscribers.extract_if(.., |subscriber| {
        let changes = wanted(&subscriber.watcher);
        if changes.is_empty() {
            return false;
        }
        let push = subscriber.tell(partition, changes, through);
        subscriber.full = push == Push::Full;
        push != Push::Taken
    });
    lagging.extend(refused.filter(|subscriber| subscriber.full));
}

fn bytes_of(change: &ChangedKey) -> usize {
    change.key.len() + change.value.as_ref().map_or(0, Bytes::len)
}
