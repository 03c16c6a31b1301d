//! Sends the events of one request.
//!
//! An event stream normally listens to a [feed](dispatcher::feeds). If it needs anything from before, such as the current values, it first *catches up*
//! with a watch of its own. Only a few do that at a time.

use super::burst::Burst;
use super::event_id::Watched;
use super::feed::{Behind, Changes, Listening, Taken, is_through};
use crate::turns;
use bytes::Bytes;
use client::json::watch_event;
use client::{Error, LogPosition, WatchEvent, WatchFrom, WatchTarget};
use daemon::connections::ConnectionHandle;
use daemon::gate::Principal;
use dispatcher::ClusterClient;
use dispatcher::feeds::{Feeds, event_bytes, ready_events};
use serde_json::json;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

/// Each has a watch of its own, which can hold a few mebibytes.
const CATCHING_UP_MAX: usize = 32;
/// How long an event stream waits for a permit to catch up.
const PERMIT_WAIT_MAX: Duration = Duration::from_secs(120);
/// How often it looks whether it has caught up.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// For the bursts of all listeners, until the connections have taken them. Small bursts don't count.
const SENDING_BYTES_MAX: usize = 16 << 20;
const SMALL_BYTES: usize = 1 << 10;
/// A client that leaves its events unread for this long is cut off.
const UNREAD_MAX: Duration = Duration::from_secs(15);
/// How often something is sent when nothing changes. It keeps the connection open, and shows whether the client is there.
pub(crate) const ALIVE_EVERY: Duration = Duration::from_secs(10);

/// What all event streams of a node share.
pub(crate) struct Watches {
    cluster: Arc<ClusterClient>,
    feeds: Feeds<Changes>,
    catching_up: Semaphore,
    sending_bytes: Semaphore,
}

impl Watches {
    pub(crate) fn new(cluster: Arc<ClusterClient>) -> Watches {
        Watches {
            feeds: Feeds::new(cluster.clone()),
            cluster,
            catching_up: Semaphore::new(CATCHING_UP_MAX),
            sending_bytes: Semaphore::new(SENDING_BYTES_MAX),
        }
    }
}

pub(super) struct EventStream {
    pub(super) all: Arc<Watches>,
    pub(super) principal: Principal,
    pub(super) target: WatchTarget,
    pub(super) watched: Watched,
    pub(super) with_current: bool,
    pub(super) body: mpsc::Sender<Bytes>,
    pub(super) connection: ConnectionHandle,
    pub(super) sent_at: Instant,
}

/// Why no more events come.
enum End {
    /// The client has gone or does not read.
    Unread,
    /// The watch can't continue exactly.
    Lost(String),
    Failed(String),
}

impl From<Error> for End {
    fn from(error: Error) -> End {
        if let Error::Compacted { .. } = error { End::Lost(error.to_string()) } else { End::Failed(error.to_string()) }
    }
}

impl EventStream {
    pub(super) async fn run(mut self, mut last_id: Option<String>) {
        loop {
            let Err(end) = match last_id.take().map(|id| self.watched.parse(&self.target, &id)).transpose() {
                Err(why) => Err(End::Lost(why)),
                Ok(after) => self.follow(after).await,
            };
            // With an empty ID, the client does not come back to the same place.
            let (event, id, goes_on) = match end {
                End::Unread => return self.connection.close(),
                End::Lost(_) if self.with_current => (json!({ "event": "restarted" }), Some(""), true),
                End::Lost(why) => (json!({ "event": "ended", "error": why }), Some(""), false),
                End::Failed(why) => (json!({ "event": "ended", "error": why }), None, false),
            };
            if self.send(Burst::of(&event).end(id)).await.is_err() || !goes_on {
                return;
            }
        }
    }

    async fn follow(&mut self, mut after: Option<Vec<LogPosition>>) -> Result<Infallible, End> {
        let mut is_new = true;
        loop {
            // Boxed, so that an event stream takes little memory while it listens.
            let (listening, mut positions) = Box::pin(self.join(after, is_new)).await?;
            let Behind = self.listen(&listening, &mut positions).await?;
            (after, is_new) = (Some(positions), false);
        }
    }

    /// Returns when the feed has all that the client lacks.
    async fn join(
        &mut self,
        after: Option<Vec<LogPosition>>,
        is_new: bool,
    ) -> Result<(Listening, Vec<LogPosition>), End> {
        let joined = match self.all.feeds.covering(&mut self.principal, &self.target) {
            Some(feed) => self.waiting_for(Listening::join(feed, self.target.clone(), self.watched)).await?,
            None => None,
        };
        match joined {
            Some((listening, start)) if after.as_ref().map_or(!self.with_current, |after| *after == start) => {
                if is_new {
                    self.send_events(Burst::of(&watch_event(&WatchEvent::Watching)), Some(&start)).await?;
                }
                Ok((listening, start))
            }
            joined => self.catch_up(joined, after, is_new).await,
        }
    }

    /// Without a feed, this goes on for ever.
    async fn catch_up(
        &mut self,
        mut joined: Option<(Listening, Vec<LogPosition>)>,
        after: Option<Vec<LogPosition>>,
        is_new: bool,
    ) -> Result<(Listening, Vec<LogPosition>), End> {
        let all = self.all.clone();
        let too_many = |_| End::Failed("too many watches are catching up at this node; try again".to_owned());
        let _permit = self.waiting_for(timeout(PERMIT_WAIT_MAX, all.catching_up.acquire())).await?.map_err(too_many)?;
        let client = match &joined {
            Some((listening, _)) => listening.client(),
            None => all.cluster.client(self.principal.sender()).await?,
        };
        let from = match &after {
            Some(positions) => WatchFrom::After(self.watched.cursor(&self.target, positions)),
            None if self.with_current => WatchFrom::Current,
            None => WatchFrom::Now,
        };
        let (mut watch, mut is_watching) = (client.watch(self.target.clone(), from)?, false);
        loop {
            let mut burst = Burst::default();
            let events =
                self.waiting_for(ready_events(&mut watch, client.view().partition_count, LOOK_EVERY)).await??;
            turns::wait(events.iter().map(event_bytes).sum()).await;
            for event in events {
                is_watching |= event == WatchEvent::Watching;
                match event {
                    WatchEvent::Restarted { .. } => return Err(End::Lost(String::new())),
                    WatchEvent::Watching if !is_new => {}
                    event => burst.add(&watch_event(&event)),
                }
            }
            let positions = self.watched.positions(watch.cursor());
            if positions.is_none() && self.with_current && !burst.0.is_empty() {
                // A client that comes back with this ID is told to forget the values that it has.
                self.send(burst.end(Some(&watch.cursor().to_string()))).await?;
            } else {
                self.send_events(burst, positions.as_deref()).await?;
            }
            let Some(positions) = positions.filter(|_| is_watching) else { continue };
            // Only the primaries can refuse an ID from the future, or from another history.
            let has_caught_up = |(listening, start): &mut (Listening, Vec<LogPosition>)| {
                is_through(&positions, start)
                    && after
                        .as_ref()
                        .is_none_or(|after| listening.has_reached(after) && listening.has_same_boots(&positions))
            };
            if let Some((listening, _)) = joined.take_if(has_caught_up) {
                return Ok((listening, positions));
            }
        }
    }

    async fn listen(&mut self, listening: &Listening, positions: &mut [LogPosition]) -> Result<Behind, End> {
        let all = self.all.clone();
        let (mut bytes_max, mut memory) = (SMALL_BYTES, None);
        loop {
            match listening.take(positions, bytes_max) {
                Err(behind) => return Ok(behind),
                Ok(Taken::TooLarge(bytes)) => {
                    drop(memory.take());
                    // More may arrive meanwhile.
                    bytes_max = 2 * bytes;
                    let room = all.sending_bytes.acquire_many(bytes_max.min(SENDING_BYTES_MAX / 4) as u32);
                    memory = Some(self.waiting_for(room).await?);
                }
                Ok(Taken::Events(burst)) => {
                    self.send_events(burst, Some(positions)).await?;
                    (bytes_max, memory) = (SMALL_BYTES, None);
                    self.waiting_for(listening.news()).await?;
                }
            }
        }
    }

    /// Keeps the connection alive until `event`.
    async fn waiting_for<T>(&mut self, event: impl Future<Output = T>) -> Result<T, End> {
        let mut event = pin!(event);
        loop {
            let outcome = tokio::select! {
                outcome = timeout_at(self.sent_at + ALIVE_EVERY, &mut event) => outcome,
                () = self.body.closed() => return Err(End::Unread),
            };
            match outcome {
                Ok(happened) => return Ok(happened),
                Err(_) => self.send(Bytes::from_static(b":\n\n")).await?,
            }
        }
    }

    async fn send_events(&mut self, burst: Burst, positions: Option<&[LogPosition]>) -> Result<(), End> {
        if burst.0.is_empty() {
            return Ok(());
        }
        let text =
            burst.end(positions.map(|positions| self.watched.cursor(&self.target, positions).to_string()).as_deref());
        self.send(text).await
    }

    /// Returns when the text has left this process.
    async fn send(&mut self, text: Bytes) -> Result<(), End> {
        let (_dropped, has_left) = oneshot::channel();
        self.body.try_send(Bytes::from_owner(Leaving { text, _dropped })).map_err(|_gone| End::Unread)?;
        if timeout(UNREAD_MAX, has_left).await.is_err() {
            tracing::warn!("a client does not read the events that it watches; the watch ends");
            return Err(End::Unread);
        }
        self.sent_at = Instant::now();
        Ok(())
    }
}

struct Leaving {
    text: Bytes,
    _dropped: oneshot::Sender<()>,
}

impl AsRef<[u8]> for Leaving {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}
