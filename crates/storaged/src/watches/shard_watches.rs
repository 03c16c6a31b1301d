//! Sends committed changes to the watches of a shard's partitions.
//!
//! A partition's log is read once for all its live [subscriptions](super::subscription): the entries committed since the last burst
//! are decoded, and each change goes to the watches of its key or of a prefix of it. For a subscription that is behind, the log is
//! read separately until it has caught up. If the log does not reach back that far, the subscription ends.

use super::index::Index;
use super::live::LivePartitions;
use super::log_reader::LogReader;
use super::subscription::{NewSubscription, State, Subscription, end_of};
use super::watch::Watch;
use replcore::{ChangedKey, ChangesError, CommittedChanges, Replica};
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use types::{BootId, ErrorCode, KeyRange, PartitionId, Seq};

/// How many watches catch up in one burst. After a failover, thousands may be behind.
const CATCHING_UP_MAX: usize = 32;

/// What streams tell the shards.
#[derive(Clone, Debug)]
pub enum WatchInput {
    /// Only for the shard of these partitions.
    Subscribe(Arc<Watch>, Vec<NewSubscription>),
    /// The watches with these IDs can take changes again.
    HaveRoom(Arc<[u64]>),
    /// The watches with these IDs have ended.
    Close(Arc<[u64]>),
    /// Send the positions that have moved to the outbox with this ID.
    ReportPositions(u64),
}

/// The watches of one shard.
#[derive(Debug, Default)]
pub struct ShardWatches {
    /// By their IDs.
    watches: FxHashMap<u64, Subscribed>,
    index: Index,
    live: LivePartitions,
    /// The watches with a subscription that is behind.
    behind: VecDeque<u64>,
    /// The shard was asked to call [`ShardWatches::catch_up`] again.
    waking: bool,
}

/// A watch with its subscriptions in this shard.
#[derive(Debug)]
struct Subscribed {
    watch: Arc<Watch>,
    /// Ordered by partition, and at most one for each.
    subscriptions: Vec<Subscription>,
    /// The boot IDs of new subscriptions, until the log is first read for them.
    claimed_boots: BTreeMap<PartitionId, BootId>,
    /// It is in [`ShardWatches::behind`].
    is_queued: bool,
}

impl Subscribed {
    /// Where the partition's subscription is, or where it belongs.
    fn place_of(&self, partition: PartitionId) -> Result<usize, usize> {
        self.subscriptions.binary_search_by_key(&partition, |subscription| subscription.partition)
    }

    /// Returns the subscription that the new one replaces.
    fn insert(&mut self, new: NewSubscription) -> Option<Subscription> {
        self.claimed_boots.insert(new.partition, new.boot);
        match self.place_of(new.partition) {
            Ok(place) => Some(std::mem::replace(&mut self.subscriptions[place], new.begin())),
            Err(place) => {
                self.subscriptions.insert(place, new.begin());
                None
            }
        }
    }

    fn remove(&mut self, partition: PartitionId) -> Option<Subscription> {
        let place = self.place_of(partition).ok()?;
        Some(self.subscriptions.remove(place))
    }

    fn partitions_in(&self, state: State) -> impl Iterator<Item = PartitionId> {
        self.subscriptions.iter().filter(move |it| it.state == state).map(|it| it.partition)
    }
}

impl ShardWatches {
    /// Whether the shard must call [`ShardWatches::catch_up`] again soon. True only once until [`ShardWatches::woken`].
    pub fn wants_to_wake(&mut self) -> bool {
        let wants = !self.behind.is_empty() && !self.waking;
        self.waking |= wants;
        wants
    }

    pub fn woken(&mut self) {
        self.waking = false;
    }

    // ------------------------------------------------------------------------------------------------ inputs of streams

    /// Call [`ShardWatches::catch_up`] after it.
    pub fn on_input(&mut self, input: WatchInput) {
        match input {
            WatchInput::Subscribe(watch, subscriptions) => self.subscribe(watch, subscriptions),
            WatchInput::HaveRoom(watches) => watches.iter().for_each(|id| self.resume(*id)),
            WatchInput::Close(watches) => watches.iter().for_each(|id| self.close(*id)),
            WatchInput::ReportPositions(outbox_id) => self.live.report_positions(outbox_id),
        }
    }

    fn subscribe(&mut self, watch: Arc<Watch>, subscriptions: Vec<NewSubscription>) {
        let id = watch.id;
        let subscribed = self.watches.entry(id).or_insert_with(|| {
            self.index.insert(&watch.filter, id);
            let subscriptions = Vec::with_capacity(subscriptions.len());
            Subscribed { watch, subscriptions, claimed_boots: BTreeMap::new(), is_queued: false }
        });
        for new in subscriptions {
            let replaced = subscribed.insert(new);
            if replaced.is_some_and(|replaced| replaced.state == State::Live) {
                self.live.leave(new.partition, &subscribed.watch.outbox);
            }
        }
        self.queue_if_behind(id);
    }

    fn resume(&mut self, id: u64) {
        let Some(subscribed) = self.watches.get_mut(&id) else { return };
        for subscription in subscribed.subscriptions.iter_mut().filter(|it| it.state == State::Paused) {
            subscription.state = State::Behind;
        }
        self.queue_if_behind(id);
    }

    fn close(&mut self, id: u64) {
        let Some(subscribed) = self.watches.remove(&id) else { return };
        self.index.remove(&subscribed.watch.filter, id);
        for partition in subscribed.partitions_in(State::Live) {
            self.live.leave(partition, &subscribed.watch.outbox);
        }
    }

    // ------------------------------------------------------------------------------------------------ live subscriptions

    /// Sends what was committed since the last call to the live subscriptions.
    pub fn send_committed(&mut self, replica: &Replica, reader: LogReader<'_>) {
        let partition = replica.partition();
        while let Some(after) = self.live.position(partition)
            && reader.offset.serves_through(replica).is_some_and(|committed| committed > after)
        {
            match reader.read(replica, after, &KeyRange::default()) {
                Ok(piece) => self.send_piece(partition, after, &piece),
                // The log was trimmed within this burst.
                Err(why) => self.end_one_by_one(partition, why),
            }
        }
    }

    fn send_piece(&mut self, partition: PartitionId, after: Seq, piece: &CommittedChanges) {
        for (id, mut changes) in self.changes_by_watch(piece) {
            let Some(subscribed) = self.watches.get_mut(&id) else { continue };
            let Ok(place) = subscribed.place_of(partition) else { continue };
            let (watch, subscription) = (&subscribed.watch, &mut subscribed.subscriptions[place]);
            changes.retain(|change| watch.filter.wants(&change.key));
            if subscription.state != State::Live || changes.is_empty() {
                continue;
            }
            if !subscription.offer_changes(watch, &changes, piece.through) {
                subscription.pause(watch, after);
                self.live.leave(partition, &watch.outbox);
            }
        }
        self.live.advance(partition, piece);
    }

    fn changes_by_watch<'a>(&self, piece: &'a CommittedChanges) -> BTreeMap<u64, Vec<&'a ChangedKey>> {
        let mut by_watch: BTreeMap<u64, Vec<&ChangedKey>> = BTreeMap::new();
        for change in &piece.changes {
            for id in self.index.watches_of(&change.key) {
                by_watch.entry(id).or_default().push(change);
            }
        }
        by_watch
    }

    // ------------------------------------------------------------------------------------------------ subscriptions that are behind

    fn queue_if_behind(&mut self, id: u64) {
        let Some(subscribed) = self.watches.get_mut(&id) else { return };
        if !subscribed.is_queued && subscribed.partitions_in(State::Behind).next().is_some() {
            subscribed.is_queued = true;
            self.behind.push_back(id);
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
            let Some(subscribed) = self.watches.get_mut(&id) else { continue };
            subscribed.is_queued = false;
            let claimed_boots = std::mem::take(&mut subscribed.claimed_boots);
            let partitions: Vec<PartitionId> = subscribed.partitions_in(State::Behind).collect();
            for partition in partitions {
                let claimed = claimed_boots.get(&partition).copied().unwrap_or(BootId::UNKNOWN);
                let replica = replica_of(partition).map_err(ChangesError::Refused);
                if let Err(why) = replica.and_then(|replica| self.catch_up_in(replica, id, reader, claimed)) {
                    self.end_subscription(id, partition, why);
                }
            }
            self.queue_if_behind(id);
        }
    }

    fn catch_up_in(
        &mut self,
        replica: &Replica,
        id: u64,
        reader: LogReader<'_>,
        claimed: BootId,
    ) -> Result<(), ChangesError> {
        // A subscription becomes live at the end of the log, so the other live ones must be there too.
        self.send_committed(replica, reader);
        let Some(subscribed) = self.watches.get_mut(&id) else { return Ok(()) };
        let Ok(place) = subscribed.place_of(replica.partition()) else { return Ok(()) };
        let (watch, subscription) = (&subscribed.watch, &mut subscribed.subscriptions[place]);
        subscription.catch_up(watch, replica, reader, claimed)?;
        if subscription.state == State::Live {
            self.live.join(subscription.partition, &watch.outbox, subscription.sent);
        }
        Ok(())
    }

    // ------------------------------------------------------------------------------------------------ ends

    /// Ends the subscriptions of a replica that does not serve any more. The live ones learn their last position: the next primary
    /// may come from a snapshot, and have no entries before it.
    pub fn end(&mut self, partition: PartitionId, code: ErrorCode) {
        let end = end_of(partition, ChangesError::Refused(code));
        self.live.end(partition, &end);
        for subscribed in self.watches.values_mut() {
            if let Some(subscription) = subscribed.remove(partition)
                && subscription.state != State::Live
            {
                subscription.end(&subscribed.watch, end.clone());
            }
        }
    }

    pub fn end_all(&mut self, code: ErrorCode) {
        let subscriptions = self.watches.values().flat_map(|subscribed| &subscribed.subscriptions);
        let partitions: BTreeSet<PartitionId> = subscriptions.map(|subscription| subscription.partition).collect();
        for partition in partitions {
            self.end(partition, code);
        }
    }

    /// Ends the subscriptions of a partition whose log can't be read. Each gets a part of its own, because a client takes an end
    /// for the whole stream to mean that another node is primary.
    fn end_one_by_one(&mut self, partition: PartitionId, why: ChangesError) {
        let ids: Vec<u64> = self.watches.keys().copied().collect();
        for id in ids {
            self.end_subscription(id, partition, why);
        }
    }

    fn end_subscription(&mut self, id: u64, partition: PartitionId, why: ChangesError) {
        let Some(subscribed) = self.watches.get_mut(&id) else { return };
        let Some(mut subscription) = subscribed.remove(partition) else { return };
        let watch = &subscribed.watch;
        if subscription.state == State::Live
            && let Some(position) = self.live.position(partition)
        {
            subscription.pause(watch, position);
            self.live.leave(partition, &watch.outbox);
        }
        subscription.end(watch, end_of(partition, why));
    }
}
