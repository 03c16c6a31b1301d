//! One watch for many listeners: see [`door::feeds`].
//!
//! The feed keeps the latest changes as text, once for all listeners. A listener only remembers where its unread ones begin and
//! end. The feed never waits: a listener that is too slow is told that it is [`Behind`].

use super::burst::{BURST_BYTES, Burst, ready_events};
use super::event_id::Watched;
use bytes::Bytes;
use client::{Client, Error, Sender, WatchEvent, WatchFrom, WatchTarget};
use door::ClusterClient;
use door::feeds::{self, covers, names_of};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio_util::task::AbortOnDropHandle;
use types::{PartitionId, Seq};

/// Of changes that some listener has not read.
const KEPT_BYTES_MAX: usize = 2 << 20;
/// Positions also move without events.
const LOOK_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Feed {
    /// `None` until the watch is set up. The channel closes when it ends.
    source: watch::Receiver<Option<(Client, Watched)>>,
    changes: Arc<Mutex<Changes>>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Default)]
struct Changes {
    kept: VecDeque<Change>,
    kept_bytes: usize,
    /// How many changes came before `kept`.
    dropped: usize,
    /// After all changes.
    positions: Arc<[Seq]>,
    /// By key or prefix, and a number.
    seats: BTreeMap<(Bytes, u64), Seat>,
    last_number: u64,
    prefix_lengths: BTreeSet<usize>,
    seats_with_unread: usize,
}

struct Change {
    key: WatchTarget,
    entry: (PartitionId, Seq),
    text: String,
}

impl Change {
    fn bytes(&self) -> usize {
        size_of::<Change>() + names_of(&self.key).len() + self.text.len()
    }
}

struct Seat {
    is_prefix: bool,
    /// With the feed's positions before them.
    unread: Option<(Range<usize>, Arc<[Seq]>)>,
    news: Arc<Notify>,
}

/// The feed no longer has what the listener needs.
pub(super) struct Behind;

fn lock(changes: &Mutex<Changes>) -> MutexGuard<'_, Changes> {
    changes.lock().unwrap_or_else(PoisonError::into_inner)
}

impl feeds::Feed for Feed {
    const MAX: usize = 256;

    fn has_ended(&self) -> bool {
        self.source.has_changed().is_err()
    }
}

impl Feed {
    pub(super) fn start(cluster: Arc<ClusterClient>, sender: Sender, target: WatchTarget) -> Feed {
        let ((announce, source), changes) = (watch::channel(None), Arc::<Mutex<Changes>>::default());
        let published = changes.clone();
        let follow = async move {
            let client = cluster.client(sender).await?;
            let (watched, count) = (Watched::of(&target, &client.view()), client.view().partition_count);
            let mut watch = client.watch(target, WatchFrom::Now)?;
            loop {
                let events = ready_events(&mut watch, count, LOOK_EVERY).await?;
                let Some(positions) = watched.positions(watch.cursor()) else { continue };
                lock(&published).publish(&events, |key| count.partition_of(key), positions);
                announce
                    .send_if_modified(|source| source.is_none() && source.replace((client.clone(), watched)).is_none());
                tokio::task::yield_now().await;
            }
        };
        let task = tokio::spawn(async {
            let Err::<Infallible, Error>(error) = follow.await;
            tracing::debug!(%error, "a shared watch has ended");
        });
        Feed { source, changes, _task: AbortOnDropHandle::new(task) }
    }

    /// The listener gets every change after the positions beside it. `None` if the feed's watch has failed.
    pub(super) async fn listen(self: Arc<Self>, target: WatchTarget, watched: Watched) -> Option<(Listener, Vec<Seq>)> {
        let (client, of_feed) = self.source.clone().wait_for(Option::is_some).await.ok()?.clone()?;
        let (news, is_prefix) = (Arc::new(Notify::new()), matches!(target, WatchTarget::Prefix(_)));
        let mut changes = lock(&self.changes);
        changes.last_number += 1;
        let seat = (names_of(&target).clone(), changes.last_number);
        changes.prefix_lengths.extend(is_prefix.then_some(seat.0.len()));
        changes.seats.insert(seat.clone(), Seat { is_prefix, unread: None, news: news.clone() });
        let offset = of_feed.index(watched.first);
        let start = changes.positions[offset..][..watched.count as usize].to_vec();
        drop(changes);
        Some((Listener { feed: self, client, target, watched, offset, seat, news }, start))
    }
}

impl Changes {
    fn publish(&mut self, events: &[WatchEvent], partition_of: impl Fn(&[u8]) -> PartitionId, positions: Vec<Seq>) {
        let bytes_max = if self.seats_with_unread == 0 { 0 } else { KEPT_BYTES_MAX };
        while let Some(oldest) = self.kept.pop_front_if(|_| self.kept_bytes > bytes_max) {
            (self.kept_bytes, self.dropped) = (self.kept_bytes - oldest.bytes(), self.dropped + 1);
        }
        for event in events {
            if let WatchEvent::Changed { key, version, .. } = event
                && self.tell_listeners(key)
            {
                let (entry, text) = ((partition_of(key), *version), client::json::watch_event(event).to_string());
                // A copy, because the key would keep the whole message that it arrived in.
                let change = Change { key: WatchTarget::Key(Bytes::copy_from_slice(key)), entry, text };
                self.kept_bytes += change.bytes();
                self.kept.push_back(change);
            }
        }
        self.positions = positions.into();
    }

    /// The next change concerns this key. Returns whether anybody listens.
    fn tell_listeners(&mut self, key: &Bytes) -> bool {
        let (number, mut is_wanted) = (self.dropped + self.kept.len(), false);
        for &length in self.prefix_lengths.range(..key.len()).chain([&key.len()]) {
            let seats = self.seats.range_mut((key.slice(..length), 0)..(key.slice(..length), u64::MAX));
            for (_, seat) in seats.filter(|(_, seat)| seat.is_prefix || length == key.len()) {
                let (unread, _) = seat.unread.get_or_insert_with(|| {
                    self.seats_with_unread += 1;
                    seat.news.notify_one();
                    (number..number, self.positions.clone())
                });
                (unread.end, is_wanted) = (number + 1, true);
            }
        }
        is_wanted
    }

    /// The first of these changes that belong to `target`, with whole entries, and the number after them.
    fn next_burst(&self, unread: &Range<usize>, target: &WatchTarget) -> Result<(Vec<&Change>, usize), Behind> {
        let (mut burst, mut bytes) = (Vec::<&Change>::new(), 0);
        let kept = self.kept.range(unread.start.checked_sub(self.dropped).ok_or(Behind)?..);
        for (number, change) in unread.clone().zip(kept).filter(|(_, change)| covers(target, &change.key)) {
            if bytes >= BURST_BYTES && burst.last().is_some_and(|last| last.entry != change.entry) {
                return Ok((burst, number));
            }
            bytes += change.text.len();
            burst.push(change);
        }
        Ok((burst, unread.end))
    }
}

pub(super) struct Listener {
    feed: Arc<Feed>,
    /// Acts for the feed's user.
    pub(super) client: Client,
    target: WatchTarget,
    watched: Watched,
    /// Where its positions begin among those of the feed.
    offset: usize,
    seat: (Bytes, u64),
    news: Arc<Notify>,
}

/// What [`Listener::take`] has found.
pub(super) enum Taken {
    Events(Burst),
    /// The next events have so many bytes.
    TooLarge(usize),
}

impl Listener {
    /// Waits until there may be something to take.
    pub(super) async fn news(&self) {
        let mut source = self.feed.source.clone();
        tokio::select! {
            () = self.news.notified() => {}
            _ended = source.wait_for(|_| false) => {}
        }
    }

    /// Whether the feed has come as far as these positions.
    pub(super) fn has_reached(&self, positions: &[Seq]) -> bool {
        is_through(&lock(&self.feed.changes).positions[self.offset..], positions)
    }

    /// The unread changes after `positions`, which move on. They must not be before those of [`Feed::listen`].
    pub(super) fn take(&self, positions: &mut [Seq], bytes_max: usize) -> Result<Taken, Behind> {
        let advance = |positions: &mut [Seq], to: &[Seq]| {
            positions.iter_mut().zip(&to[self.offset..]).for_each(|(at, to)| *at = (*at).max(*to));
        };
        let (mut changes, mut burst) = (lock(&self.feed.changes), Burst::default());
        let Some((unread, before)) = changes.seats[&self.seat].unread.clone() else {
            advance(positions, &changes.positions);
            return if feeds::Feed::has_ended(&*self.feed) { Err(Behind) } else { Ok(Taken::Events(burst)) };
        };
        advance(positions, &before);
        let (mut taken, next) = changes.next_burst(&unread, &self.target)?;
        taken.retain(|Change { entry: (partition, seq), .. }| *seq > positions[self.watched.index(*partition)]);
        let bytes = taken.iter().map(|change| change.text.len()).sum();
        if bytes > bytes_max {
            return Ok(Taken::TooLarge(bytes));
        }
        for Change { entry: (partition, seq), text, .. } in taken {
            burst.add(text);
            positions[self.watched.index(*partition)] = *seq;
        }
        let rest = (next < unread.end).then_some((next..unread.end, before));
        if rest.is_some() {
            self.news.notify_one();
        } else {
            changes.seats_with_unread -= 1;
            advance(positions, &changes.positions);
        }
        changes.seats.entry(self.seat.clone()).and_modify(|seat| seat.unread = rest);
        Ok(Taken::Events(burst))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let mut changes = lock(&self.feed.changes);
        let had_unread = changes.seats.remove(&self.seat).is_some_and(|seat| seat.unread.is_some());
        changes.seats_with_unread -= usize::from(had_unread);
    }
}

/// Whether `positions` are at or after `goal` in every partition.
pub(super) fn is_through(positions: &[Seq], goal: &[Seq]) -> bool {
    positions.iter().zip(goal).all(|(at, goal)| at >= goal)
}
