//! Sends committed changes to the watches of a shard's partitions, and tracks their positions in the logs.
//!
//! A subscription that has caught up is *live*. A partition's log is read once for all of those: the entries committed since the
//! last burst are decoded, and each change goes to the watches of its key or of a prefix of it. A subscription whose watch can take
//! no more is *paused*. When it can again, it is *behind*, and the log is read for it alone until it has caught up. If the log does
//! not reach back that far, the subscription ends.
//!
//! Invariants: each part of a subscription begins where the one before it ended; a part holds the changes of whole entries; a
//! subscription ends with a reason.

use super::index::Index;
use super::outbox::Outbox;
use super::watcher::{Subscription, Watcher, end_of};
use replcore::{ChangedKey, CommittedChanges, FeedError, Replica, VersionOffset};
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use types::{BootId, ErrorCode, PartitionId, Seq};
use wire::v1;

/// The most bytes of a log that are read at a time.
const READ_BYTES: usize = 256 << 10;
/// A stream is sent a partition's position after this many bytes of changes.
const SILENT_BYTES_MAX: usize = 64 << 10;
/// How many watches catch up in one burst. After a failover, thousands may be behind.
const CATCHING_UP_MAX: usize = 32;

/// What streams tell the shards.
#[derive(Clone, Debug)]
pub enum FeedInput {
    /// Only for the shard of these partitions.
    Subscribe(Arc<Watcher>, Vec<Subscription>),
    /// The watches with these IDs can take changes again.
    HaveRoom(Arc<[u64]>),
    /// The watches with these IDs have ended.
    Close(Arc<[u64]>),
    /// Send the stream with this ID the positions that have moved.
    ReportPositions(u64),
}

/// The watches of one shard.
#[derive(Debug, Default)]
pub struct WatchFeeds {
    /// The partitions that have live subscriptions.
    feeds: FxHashMap<PartitionId, Feed>,
    watches: FxHashMap<u64, Watch>,
    index: Index,
    /// The watches with a subscription that is behind.
    behind: VecDeque<u64>,
    /// The shard was asked to call [`WatchFeeds::catch_up`] again.
    waking: bool,
}

#[derive(Debug, Default)]
struct Feed {
    /// Live subscriptions have all their changes through here.
    fed: Seq,
    /// Bytes of changes since all streams were last sent the position.
    silent_bytes: usize,
    /// The streams with live subscriptions, by their IDs.
    listeners: FxHashMap<u64, Listener>,
}

#[derive(Debug)]
struct Listener {
    outbox: Arc<Outbox>,
    live: usize,
    /// The last position that all those subscriptions know.
    told: Seq,
}

#[derive(Debug)]
struct Watch {
    watcher: Arc<Watcher>,
    /// Ordered by partition.
    subscribers: Vec<Subscriber>,
    /// The boot IDs of new subscriptions, by partition and number, until the log is first read for them.
    unchecked: BTreeMap<(PartitionId, u64), BootId>,
    is_queued: bool,
}

#[derive(Debug)]
struct Subscriber {
    partition: PartitionId,
    number: u64,
    /// Where its last part has ended.
    told: Seq,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Behind,
    Live,
    Paused,
}

impl Subscriber {
    fn subscription(&self) -> Subscription {
        Subscription { number: self.number, partition: self.partition, after: self.told, boot: BootId::UNKNOWN }
    }

    fn tell(&mut self, watcher: &Watcher, changes: &[&ChangedKey], through: Seq, is_live: bool, boot: BootId) -> bool {
        let is_taken = watcher.tell(Subscription { boot, ..self.subscription() }, changes, through, is_live);
        if is_taken {
            self.told = through;
        }
        is_taken
    }

    fn tell_last_position(&mut self, watcher: &Watcher, through: Seq) {
        if self.told < through || watcher.outbox.is_shared {
            watcher.tell_last_position(self.subscription(), through);
            self.told = through;
        }
    }
}

/// Where the subscribers of a partition are. There are several only on a stream that is not shared.
fn places_of(subscribers: &[Subscriber], partition: PartitionId) -> std::ops::Range<usize> {
    subscribers.partition_point(|it| it.partition < partition)
        ..subscribers.partition_point(|it| it.partition <= partition)
}

fn live_of(subscribers: &mut [Subscriber], partition: PartitionId) -> impl Iterator<Item = &mut Subscriber> {
    let places = places_of(subscribers, partition);
    subscribers[places].iter_mut().filter(|subscriber| subscriber.state == State::Live)
}

/// A subscription is live no longer.
fn leave(feeds: &mut FxHashMap<PartitionId, Feed>, partition: PartitionId, stream: u64) {
    let Some(feed) = feeds.get_mut(&partition) else { return };
    let Some(listener) = feed.listeners.get_mut(&stream) else { return };
    listener.live -= 1;
    if listener.live == 0 && feed.listeners.remove(&stream).is_some() && feed.listeners.is_empty() {
        feeds.remove(&partition);
    }
}

impl WatchFeeds {
    /// Whether the shard must call [`WatchFeeds::catch_up`] again soon. True only once until [`WatchFeeds::woken`].
    pub fn wants_to_wake(&mut self) -> bool {
        let wants = !self.behind.is_empty() && !self.waking;
        self.waking |= wants;
        wants
    }

    pub fn woken(&mut self) {
        self.waking = false;
    }

    /// Call [`WatchFeeds::catch_up`] after it.
    pub fn on_input(&mut self, input: FeedInput) {
        match input {
            FeedInput::Subscribe(watcher, subscriptions) => self.subscribe(watcher, subscriptions),
            FeedInput::HaveRoom(watches) => watches.iter().for_each(|id| self.resume(*id)),
            FeedInput::Close(watches) => watches.iter().for_each(|id| self.close(*id)),
            FeedInput::ReportPositions(stream) => {
                for (partition, feed) in &mut self.feeds {
                    if let Some(listener) = feed.listeners.get_mut(&stream) {
                        listener.report(*partition, feed.fed, &mut self.watches);
                    }
                }
            }
        }
    }

    fn subscribe(&mut self, watcher: Arc<Watcher>, subscriptions: Vec<Subscription>) {
        let id = watcher.id;
        let Watch { watcher, subscribers, unchecked, .. } = self.watches.entry(id).or_insert_with(|| {
            self.index.insert(&watcher.filter, id);
            let subscribers = Vec::with_capacity(subscriptions.len());
            Watch { watcher, subscribers, unchecked: BTreeMap::new(), is_queued: false }
        });
        for Subscription { number, partition, after, boot } in subscriptions {
            unchecked.insert((partition, number), boot);
            let same = places_of(subscribers, partition);
            let replaced = if watcher.outbox.is_shared { same } else { same.end..same.end };
            let new = Subscriber { partition, number, told: after, state: State::Behind };
            for _ in subscribers.splice(replaced, [new]).filter(|earlier| earlier.state == State::Live) {
                leave(&mut self.feeds, partition, watcher.outbox.id);
            }
        }
        self.queue(id);
    }

    fn resume(&mut self, id: u64) {
        let subscribers = self.watches.get_mut(&id).into_iter().flat_map(|watch| &mut watch.subscribers);
        subscribers.filter(|it| it.state == State::Paused).for_each(|it| it.state = State::Behind);
        self.queue(id);
    }

    fn queue(&mut self, id: u64) {
        if let Some(watch) = self.watches.get_mut(&id)
            && watch.subscribers.iter().any(|subscriber| subscriber.state == State::Behind)
            && !std::mem::replace(&mut watch.is_queued, true)
        {
            self.behind.push_back(id);
        }
    }

    fn close(&mut self, id: u64) {
        let Some(Watch { watcher, subscribers, .. }) = self.watches.remove(&id) else { return };
        self.index.remove(&watcher.filter, id);
        for subscriber in subscribers.iter().filter(|subscriber| subscriber.state == State::Live) {
            leave(&mut self.feeds, subscriber.partition, watcher.outbox.id);
        }
    }

    /// Ends the subscriptions of a replica that does not serve any more.
    pub fn end(&mut self, partition: PartitionId, code: ErrorCode) {
        self.end_because(partition, FeedError::Refused(code));
    }

    pub fn end_all(&mut self, code: ErrorCode) {
        let subscribers = self.watches.values().flat_map(|watch| &watch.subscribers);
        let partitions: std::collections::BTreeSet<_> = subscribers.map(|subscriber| subscriber.partition).collect();
        partitions.into_iter().for_each(|partition| self.end(partition, code));
    }

    /// Sends the last positions first: the next primary may come from a snapshot, and have no entries before it.
    fn end_because(&mut self, partition: PartitionId, why: FeedError) {
        let Feed { fed, listeners, .. } = self.feeds.remove(&partition).unwrap_or_default();
        let ends_as_one = |outbox: &Outbox| outbox.is_shared && matches!(why, FeedError::Refused(_));
        for Listener { outbox, .. } in listeners.values().filter(|listener| ends_as_one(&listener.outbox)) {
            outbox.push(v1::WatchPart { end: Some(end_of(partition, why)), ..position(partition, fed) });
        }
        for Watch { watcher, subscribers, .. } in self.watches.values_mut() {
            for mut subscriber in subscribers.drain(places_of(subscribers, partition)) {
                match subscriber.state {
                    State::Live if ends_as_one(&watcher.outbox) => continue,
                    State::Live => subscriber.tell_last_position(watcher, fed),
                    State::Behind | State::Paused => {}
                }
                watcher.end(subscriber.subscription(), why);
            }
        }
    }

    /// Gives what was committed since the last call to the live subscriptions.
    pub fn feed(&mut self, replica: &Replica, reader: LogReader<'_>) {
        let partition = replica.partition();
        while let Some(after) = self.feeds.get(&partition).map(|feed| feed.fed)
            && reader.offset.serves_through(replica).is_some_and(|committed| committed > after)
        {
            match reader.read(replica, after) {
                Ok(fed) => self.give(partition, after, &fed),
                // The log was trimmed within this burst.
                Err(why) => self.end_because(partition, why),
            }
        }
    }

    fn give(&mut self, partition: PartitionId, after: Seq, fed: &CommittedChanges) {
        let mut by_watch: BTreeMap<u64, Vec<&ChangedKey>> = BTreeMap::new();
        for change in &fed.changes {
            self.index.watches_of(&change.key).for_each(|id| by_watch.entry(id).or_default().push(change));
        }
        for (id, mut changes) in by_watch {
            let Some(Watch { watcher, subscribers, .. }) = self.watches.get_mut(&id) else { continue };
            changes.retain(|change| watcher.filter.wants(&change.key));
            for subscriber in live_of(subscribers, partition).filter(|_| !changes.is_empty()) {
                if !subscriber.tell(watcher, &changes, fed.through, true, BootId::UNKNOWN) {
                    // P77 (shared watch streams): the stream's next positions must not count for it.
                    subscriber.tell_last_position(watcher, after);
                    subscriber.state = State::Paused;
                    leave(&mut self.feeds, partition, watcher.outbox.id);
                }
            }
        }
        let Some(feed) = self.feeds.get_mut(&partition) else { return };
        feed.fed = fed.through;
        feed.silent_bytes += fed.changes.iter().map(bytes_of).sum::<usize>();
        if feed.silent_bytes > SILENT_BYTES_MAX {
            feed.silent_bytes = 0;
            feed.listeners.values_mut().for_each(|listener| listener.report(partition, fed.through, &mut self.watches));
        }
    }

    /// Sends a piece of the log to subscriptions that are behind. `replica_of` finds a partition's replica, or tells why not.
    pub fn catch_up<'a>(
        &mut self,
        reader: LogReader<'_>,
        replica_of: impl Fn(PartitionId) -> Result<&'a Replica, ErrorCode>,
    ) {
        for _ in 0..self.behind.len().min(CATCHING_UP_MAX) {
            let Some(id) = self.behind.pop_front() else { break };
            let subscribers = self.watches.get(&id).into_iter().flat_map(|watch| &watch.subscribers);
            let behind = subscribers.filter(|subscriber| subscriber.state == State::Behind);
            // A subscription becomes live at the end of the log, so the others must be there too.
            let replicas: Vec<_> = behind.filter_map(|subscriber| replica_of(subscriber.partition).ok()).collect();
            replicas.into_iter().for_each(|replica| self.feed(replica, reader));
            let Some(Watch { watcher, subscribers, unchecked, is_queued }) = self.watches.get_mut(&id) else {
                continue;
            };
            *is_queued = false;
            let unchecked = std::mem::take(unchecked);
            subscribers.retain_mut(|subscriber| {
                if subscriber.state != State::Behind {
                    return true;
                }
                let replica = replica_of(subscriber.partition).map_err(FeedError::Refused);
                let claimed = unchecked.get(&(subscriber.partition, subscriber.number)).copied().unwrap_or_default();
                let read = replica.and_then(|replica| subscriber.read_on(watcher, replica, reader, claimed));
                if subscriber.state == State::Live {
                    let feed = self.feeds.entry(subscriber.partition).or_default();
                    let new = || Listener { outbox: watcher.outbox.clone(), live: 0, told: subscriber.told };
                    feed.listeners.entry(watcher.outbox.id).or_insert_with(new).live += 1;
                    feed.fed = subscriber.told;
                }
                read.map_err(|why| watcher.end(subscriber.subscription(), why)).is_ok()
            });
            self.queue(id);
        }
    }
}

impl Subscriber {
    /// Sends a part even if it has no changes, so that the client knows that the subscription has begun. The client has got its
    /// position with the `claimed` boot ID.
    fn read_on(
        &mut self,
        watcher: &Watcher,
        replica: &Replica,
        reader: LogReader<'_>,
        claimed: BootId,
    ) -> Result<(), FeedError> {
        let fed = reader.read(replica, self.told)?;
        if !reader.offset.continues(replica, self.told, claimed) {
            return Err(FeedError::Diverged(replica.boot()));
        }
        let changes: Vec<_> = fed.changes.iter().filter(|change| watcher.filter.wants(&change.key)).collect();
        let is_live = reader.offset.serves_through(replica) == Some(fed.through);
        self.state = match self.tell(watcher, &changes, fed.through, is_live, replica.boot()) {
            false => State::Paused,
            true if is_live => State::Live,
            true => State::Behind,
        };
        Ok(())
    }
}

impl Listener {
    /// Sends the partition's position if it has moved. A stream whose queue is full gets it later.
    fn report(&mut self, partition: PartitionId, fed: Seq, watches: &mut FxHashMap<u64, Watch>) {
        let is_told = match watches.get_mut(&self.outbox.id) {
            _ if self.told == fed => true,
            Some(Watch { watcher, subscribers, .. }) => live_of(subscribers, partition)
                .all(|it| it.told == fed || it.tell(watcher, &[], fed, true, BootId::UNKNOWN)),
            None => self.outbox.offer(position(partition, fed), None, || ()),
        };
        if is_told {
            self.told = fed;
        }
    }
}

/// The part for all live subscriptions of a shared stream.
fn position(partition: PartitionId, through: Seq) -> v1::WatchPart {
    v1::WatchPart { partition: partition.0, through: through.0, ..Default::default() }
}

/// Reads logs as clients see them: with their versions, and with what is left of each TTL by the agreed time.
#[derive(Clone, Copy)]
pub struct LogReader<'a> {
    pub agreed_ms: &'a dyn Fn() -> u64,
    pub offset: VersionOffset,
}

impl LogReader<'_> {
    fn read(self, replica: &Replica, after: Seq) -> Result<CommittedChanges, FeedError> {
        let mut fed = self.offset.committed_after(replica, after, READ_BYTES)?;
        for lifetime in fed.changes.iter_mut().filter_map(|change| change.lifetime.as_mut()) {
            *lifetime = lifetime.left_at((self.agreed_ms)());
        }
        Ok(fed)
    }
}

fn bytes_of(change: &ChangedKey) -> usize {
    change.key.len() + change.value.as_ref().map_or(0, |value| value.len())
}
