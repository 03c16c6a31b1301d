//! What the listeners of a [feed](dispatcher::feeds) get over HTTP.
//!
//! The latest changes are kept as text, once for all listeners. A listener only remembers where its unread ones begin and
//! end. One that is too slow is told that it is [`Behind`].

use super::burst::Burst;
use super::event_id::Watched;
use bytes::Bytes;
use client::{Client, Cursor, LogPosition, WatchEvent, WatchTarget};
use dispatcher::feeds::{Audience, BURST_BYTES, Feed, Listeners, Seat, covers};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::Notify;
use types::{BootId, PartitionCount, PartitionId};

/// Of changes that some listener has not read.
const KEPT_BYTES_MAX: usize = 2 << 20;

#[derive(Default)]
pub(super) struct Changes {
    kept: VecDeque<Change>,
    kept_bytes: usize,
    /// How many changes came before `kept`.
    dropped: usize,
    /// After all changes, in the partitions from `first` on.
    positions: Arc<[LogPosition]>,
    first: PartitionId,
    listeners_with_unread: usize,
}

struct Change {
    key: WatchTarget,
    entry: (PartitionId, LogPosition),
    /// A JSON object without `more`, which depends on the listener.
    text: String,
}

impl Change {
    fn bytes(&self) -> usize {
        size_of::<Change>() + self.key.names().len() + self.text.len()
    }
}

pub(super) struct Listener {
    /// With the feed's positions before them.
    unread: Option<(Range<usize>, Arc<[LogPosition]>)>,
    news: Arc<Notify>,
}

/// The feed no longer has what the listener needs.
pub(super) struct Behind;

impl Audience for Changes {
    const FEEDS_MAX: usize = 256;

    type Listener = Listener;

    fn publish(&mut self, to: &mut Listeners<Listener>, events: &[WatchEvent], cursor: &Cursor, count: PartitionCount) {
        let bytes_max = if self.listeners_with_unread == 0 { 0 } else { KEPT_BYTES_MAX };
        while let Some(oldest) = self.kept.pop_front_if(|_| self.kept_bytes > bytes_max) {
            (self.kept_bytes, self.dropped) = (self.kept_bytes - oldest.bytes(), self.dropped + 1);
        }
        for event in events {
            let WatchEvent::Changed { key, version, .. } = event else { continue };
            let (number, mut is_wanted) = (self.dropped + self.kept.len(), false);
            to.of_key(key, |listener| {
                let (unread, _) = listener.unread.get_or_insert_with(|| {
                    self.listeners_with_unread += 1;
                    listener.news.notify_one();
                    (number..number, self.positions.clone())
                });
                (unread.end, is_wanted) = (number + 1, true);
            });
            if is_wanted {
                let partition = count.partition_of(key);
                let position = LogPosition { seq: *version, ..cursor.position(partition).unwrap_or_default() };
                let mut object = client::json::watch_event(event);
                object.as_object_mut().and_then(|fields| fields.remove("more"));
                let (entry, text) = ((partition, position), object.to_string());
                // A copy, because the key would keep the whole message that it arrived in.
                let change = Change { key: WatchTarget::Key(Bytes::copy_from_slice(key)), entry, text };
                self.kept_bytes += change.bytes();
                self.kept.push_back(change);
            }
        }
        self.first = cursor.positions.keys().next().copied().unwrap_or_default();
        self.positions = cursor.positions.keys().filter_map(|partition| cursor.position(*partition)).collect();
    }

    fn leave(&mut self, listener: Listener) {
        self.listeners_with_unread -= usize::from(listener.unread.is_some());
    }
}

impl Changes {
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

/// An event stream's place at a feed. It gets changes until this is dropped.
pub(super) struct Listening {
    seat: Seat<Changes>,
    target: WatchTarget,
    watched: Watched,
    /// Where its positions begin among those of the feed.
    offset: usize,
    news: Arc<Notify>,
}

/// What [`Listening::take`] has found.
pub(super) enum Taken {
    Events(Burst),
    /// The next events have so many bytes.
    TooLarge(usize),
}

impl Listening {
    /// The listener gets every change after the positions beside it. `None` if the feed's watch has failed.
    pub(super) async fn join(
        feed: Arc<Feed<Changes>>,
        target: WatchTarget,
        watched: Watched,
    ) -> Option<(Listening, Vec<LogPosition>)> {
        let news = Arc::new(Notify::new());
        let seat = feed.join(target.clone(), Listener { unread: None, news: news.clone() }).await.ok()?;
        let (offset, start) = seat.with(|changes, _| {
            let offset = (watched.first.0 - changes.first.0) as usize;
            (offset, changes.positions[offset..][..watched.count as usize].to_vec())
        });
        Some((Listening { seat, target, watched, offset, news }, start))
    }

    /// Acts for the feed's user.
    pub(super) fn client(&self) -> Client {
        self.seat.client.clone()
    }

    /// Waits until there may be something to take.
    pub(super) async fn news(&self) {
        tokio::select! {
            () = self.news.notified() => {}
            () = self.seat.ended() => {}
        }
    }

    /// Whether the feed has come as far as these positions.
    pub(super) fn has_reached(&self, positions: &[LogPosition]) -> bool {
        self.seat.with(|changes, _| is_through(&changes.positions[self.offset..], positions))
    }

    /// P84 (cursors know their history): whether these positions are from the same primaries as those of the feed.
    pub(super) fn has_same_boots(&self, positions: &[LogPosition]) -> bool {
        let agree = |(one, other): (&LogPosition, &LogPosition)| {
            one.boot == other.boot || [one.boot, other.boot].contains(&BootId::UNKNOWN)
        };
        self.seat.with(|changes, _| changes.positions[self.offset..].iter().zip(positions).all(agree))
    }

    /// The unread changes after `positions`, which move on. They must not be before those of [`Listening::join`].
    pub(super) fn take(&self, positions: &mut [LogPosition], bytes_max: usize) -> Result<Taken, Behind> {
        let advance = |positions: &mut [LogPosition], to: &[LogPosition]| {
            positions.iter_mut().zip(&to[self.offset..]).for_each(|(at, to)| *at = (*at).max(*to));
        };
        self.seat.with(|changes, listener| {
            let mut burst = Burst::default();
            let Some((unread, before)) = listener.unread.clone() else {
                advance(positions, &changes.positions);
                return if self.seat.has_ended() { Err(Behind) } else { Ok(Taken::Events(burst)) };
            };
            advance(positions, &before);
            let (mut taken, next) = changes.next_burst(&unread, &self.target)?;
            taken
                .retain(|Change { entry: (partition, at), .. }| at.seq > positions[self.watched.index(*partition)].seq);
            let bytes = taken.iter().map(|change| change.text.len()).sum();
            if bytes > bytes_max {
                return Ok(Taken::TooLarge(bytes));
            }
            for (place, Change { entry: entry @ (partition, at), text, .. }) in taken.iter().enumerate() {
                match text.strip_suffix('}').filter(|_| taken.get(place + 1).is_some_and(|next| next.entry == *entry)) {
                    Some(fields) => burst.add(&format_args!("{fields},\"more\":true}}")),
                    None => burst.add(text),
                }
                positions[self.watched.index(*partition)] = *at;
            }
            listener.unread = (next < unread.end).then_some((next..unread.end, before));
            if listener.unread.is_some() {
                self.news.notify_one();
            } else {
                changes.listeners_with_unread -= 1;
                advance(positions, &changes.positions);
            }
            Ok(Taken::Events(burst))
        })
    }
}

/// Whether `positions` are at or after `goal` in every partition.
pub(super) fn is_through(positions: &[LogPosition], goal: &[LogPosition]) -> bool {
    positions.iter().zip(goal).all(|(at, goal)| at.seq >= goal.seq)
}
