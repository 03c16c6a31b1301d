//! One watch, and its listeners. The feed never waits for a listener.

use super::targets::covers;
use crate::ClusterClient;
use bytes::Bytes;
use client::{Client, Cursor, Error, Sender, Watch, WatchEvent, WatchFrom, WatchTarget};
use futures::FutureExt;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use types::PartitionCount;

/// A burst of events ends after about this many bytes.
pub const BURST_BYTES: usize = 64 << 10;
/// Positions also move without events.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// What a front keeps for all listeners of one feed, and how it hands them changes.
pub trait Audience: Default + Send + 'static {
    /// How many feeds a node may have. Each can hold a few mebibytes of changes.
    const FEEDS_MAX: usize;

    type Listener: Send;

    /// `cursor` is after the events, and has a position for each watched partition.
    fn publish(
        &mut self,
        to: &mut Listeners<Self::Listener>,
        events: &[WatchEvent],
        cursor: &Cursor,
        count: PartitionCount,
    );

    /// The listener has given up its seat.
    fn leave(&mut self, _: Self::Listener) {}

    /// The watch has ended.
    fn end(_: &Self::Listener, _: &Error) {}
}

pub struct Feed<A: Audience> {
    shared: Arc<Shared<A>>,
    _task: AbortOnDropHandle<()>,
}

/// The part of a feed that its task uses.
struct Shared<A: Audience> {
    /// `None` until the watch is set up, and an error once it has ended.
    state: watch::Sender<Option<Result<Client, Error>>>,
    audience: Mutex<(A, Listeners<A::Listener>)>,
}

/// Listeners, sorted so that a change finds its own without looking at the others.
pub struct Listeners<L> {
    /// By key or prefix, and a number.
    seated: BTreeMap<(Bytes, u64), (WatchTarget, L)>,
    prefix_lengths: BTreeSet<usize>,
    last_number: u64,
}

impl<L> Listeners<L> {
    /// Calls `tell` for each listener whose target includes the key.
    pub fn of_key(&mut self, key: &Bytes, mut tell: impl FnMut(&mut L)) {
        let changed = WatchTarget::Key(key.clone());
        for &length in self.prefix_lengths.range(..key.len()).chain([&key.len()]) {
            let seated = self.seated.range_mut((key.slice(..length), 0)..(key.slice(..length), u64::MAX));
            seated.filter(|(_, (target, _))| covers(target, &changed)).for_each(|(_, (_, listener))| tell(listener));
        }
    }
}

impl<A: Audience> Feed<A> {
    pub(super) fn start(cluster: Arc<ClusterClient>, sender: Sender, target: WatchTarget) -> Feed<A> {
        let listeners = Listeners { seated: BTreeMap::new(), prefix_lengths: BTreeSet::new(), last_number: 0 };
        let shared =
            Arc::new(Shared { state: watch::Sender::new(None), audience: Mutex::new((A::default(), listeners)) });
        let own = shared.clone();
        let task = tokio::spawn(async move {
            let Err(error) = own.follow(&cluster, sender, target).await;
            tracing::debug!(%error, "a shared watch has ended");
            own.state.send_replace(Some(Err(error.clone())));
            own.audience.lock().1.seated.values().for_each(|(_, listener)| A::end(listener, &error));
        });
        Feed { shared, _task: AbortOnDropHandle::new(task) }
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(*self.shared.state.borrow(), Some(Err(_)))
    }

    /// The listener gets every change of `target` that is acknowledged after this returns.
    ///
    /// # Errors
    /// If the feed's watch has failed.
    pub async fn join(self: Arc<Self>, target: WatchTarget, listener: A::Listener) -> Result<Seat<A>, Error> {
        // The feed holds the sender, so the channel stays open.
        let _is_open = self.shared.state.subscribe().wait_for(Option::is_some).await.is_ok();
        let listeners = &mut self.shared.audience.lock().1;
        // Under the lock, so that a feed that is ending either refuses the listener or tells it.
        let client = self.shared.state.borrow().clone().expect("the watch is set up or has ended")?;
        listeners.last_number += 1;
        let place = (target.names().clone(), listeners.last_number);
        listeners.prefix_lengths.extend(matches!(target, WatchTarget::Prefix(_)).then_some(place.0.len()));
        listeners.seated.insert(place.clone(), (target, listener));
        Ok(Seat { feed: self.clone(), client, place })
    }
}

impl<A: Audience> Shared<A> {
    async fn follow(&self, cluster: &ClusterClient, sender: Sender, target: WatchTarget) -> Result<Infallible, Error> {
        let client = cluster.client(sender).await?;
        let (mut watch, count) = (client.watch(target, WatchFrom::Now)?, client.view().partition_count);
        while watch.next().await? != WatchEvent::Watching {}
        let mut events = Vec::new();
        loop {
            {
                let (audience, listeners) = &mut *self.audience.lock();
                audience.publish(listeners, &std::mem::take(&mut events), watch.cursor(), count);
            }
            self.state.send_if_modified(|state| state.is_none() && state.replace(Ok(client.clone())).is_none());
            // Lets the listeners take what they got.
            tokio::task::yield_now().await;
            events = ready_events(&mut watch, count, LOOK_EVERY).await?;
        }
    }
}

/// A listener gets changes until this is dropped.
pub struct Seat<A: Audience> {
    feed: Arc<Feed<A>>,
    /// Acts for the feed's user.
    pub client: Client,
    place: (Bytes, u64),
}

impl<A: Audience> Seat<A> {
    /// The feed publishes nothing during the call.
    pub fn with<T>(&self, call: impl FnOnce(&mut A, &mut A::Listener) -> T) -> T {
        let (audience, listeners) = &mut *self.feed.shared.audience.lock();
        call(audience, &mut listeners.seated.get_mut(&self.place).expect("only its drop removes a seat").1)
    }

    pub fn has_ended(&self) -> bool {
        self.feed.has_ended()
    }

    pub async fn ended(&self) {
        let _is_open = self.feed.shared.state.subscribe().wait_for(|state| matches!(state, Some(Err(_)))).await.is_ok();
    }
}

impl<A: Audience> Drop for Seat<A> {
    fn drop(&mut self) {
        let (audience, listeners) = &mut *self.feed.shared.audience.lock();
        if let Some((_, listener)) = listeners.seated.remove(&self.place) {
            audience.leave(listener);
        }
    }
}

/// The events that are ready, or arrive within `patience`. The changes of one log entry stay together, because a position can't
/// point between them.
///
/// # Errors
/// If the watch has ended. Events from before that come first.
pub async fn ready_events(
    watch: &mut Watch,
    count: PartitionCount,
    patience: Duration,
) -> Result<Vec<WatchEvent>, Error> {
    let (mut events, mut bytes) = (Vec::new(), 0);
    let mut next = tokio::time::timeout(patience, watch.next()).await.ok().transpose()?;
    while let Some(event) = next {
        let is_within_entry = match &event {
            WatchEvent::Changed { key, version, .. } => {
                watch.cursor().positions.get(&count.partition_of(key)).is_some_and(|at| at < version)
            }
            _ => false,
        };
        bytes += event_bytes(&event);
        events.push(event);
        next = (bytes < BURST_BYTES || is_within_entry).then(|| watch.next().now_or_never()?.ok()).flatten();
    }
    Ok(events)
}

/// The memory that an event takes, about.
pub fn event_bytes(event: &WatchEvent) -> usize {
    let variable = match event {
        WatchEvent::Present { key, value, .. } => key.len() + value.len(),
        WatchEvent::Changed { key, value, .. } => key.len() + value.as_ref().map_or(0, Bytes::len),
        WatchEvent::Watching | WatchEvent::Restarted { .. } => 0,
    };
    size_of::<WatchEvent>() + variable
}
