//! The [feeds](door::feeds) behind all subscriptions at this node.

use super::mailbox::Mailbox;
use super::topic::{self, Event, Topic};
use crate::gateway::failure;
use crate::reply::Reply;
use bytes::Bytes;
use client::{WatchEvent, WatchFrom, WatchTarget};
use daemon::gate::Visitor;
use door::ClusterClient;
use door::feeds::{self, Feeds, covers};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::task::AbortOnDropHandle;
use types::access::{Action, Sender};

/// Each change is compared with every listener of its feed.
const LISTENERS_MAX: usize = 10_000;

const TOO_MANY: &str = "ERR too many subscriptions at this node; use patterns, or another node";

pub(crate) struct Hub {
    cluster: Arc<ClusterClient>,
    feeds: Feeds<Feed>,
    places: Arc<Semaphore>,
    next_listener: AtomicU64,
    /// By client ID: the connections that have subscribed to something, with their users.
    subscribers: Mutex<BTreeMap<u64, (Sender, Weak<Mailbox>)>>,
}

struct Feed {
    audience: Arc<Audience>,
    _task: AbortOnDropHandle<()>,
}

impl feeds::Feed for Feed {
    const MAX: usize = 64;

    fn has_ended(&self) -> bool {
        self.audience.error().is_some()
    }
}

/// The part of a feed that its task uses.
#[derive(Default)]
struct Audience {
    /// `None` until the watch is set up, and an error once it has ended.
    state: watch::Sender<Option<Result<(), Reply>>>,
    listeners: Mutex<BTreeMap<u64, Listener>>,
}

pub(super) struct Listener {
    pub(super) topic: Topic,
    pub(super) target: WatchTarget,
    pub(super) visitor: Visitor,
    pub(super) mailbox: Weak<Mailbox>,
}

/// A listener gets messages until this is dropped.
pub(super) struct Listening {
    feed: Arc<Feed>,
    number: u64,
    _place: OwnedSemaphorePermit,
}

impl Drop for Listening {
    fn drop(&mut self) {
        lock(&self.feed.audience.listeners).remove(&self.number);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code under these locks leaves a collection half-changed.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Listener {
    /// Checked here as well as at the primaries, because the node may watch more than its clients.
    fn check(&mut self) -> Result<(), Reply> {
        let (WatchTarget::Key(names) | WatchTarget::Prefix(names)) = &self.target;
        self.visitor.check(&Action::Watch(names)).map_err(|denied| {
            Reply::error(format!("{} {denied}", if self.visitor.is_unknown() { "NOAUTH" } else { "NOPERM" }))
        })
    }
}

impl Hub {
    pub(crate) fn new(cluster: Arc<ClusterClient>) -> Hub {
        Hub {
            cluster,
            feeds: Feeds::default(),
            places: Arc::new(Semaphore::new(LISTENERS_MAX)),
            next_listener: AtomicU64::new(0),
            subscribers: Mutex::default(),
        }
    }

    /// Lets other connections of the same user redirect their invalidations to this one.
    pub(super) fn register(&self, id: u64, sender: Sender, mailbox: Weak<Mailbox>) {
        let mut subscribers = lock(&self.subscribers);
        subscribers.retain(|_, (_, mailbox)| mailbox.strong_count() > 0);
        subscribers.insert(id, (sender, mailbox));
    }

    pub(super) fn mailbox_of(&self, id: u64, sender: &Sender) -> Option<Weak<Mailbox>> {
        let (owner, mailbox) = lock(&self.subscribers).get(&id)?.clone();
        (owner == *sender && mailbox.strong_count() > 0).then_some(mailbox)
    }

    /// The listener gets every change that is acknowledged after this returns.
    ///
    /// # Errors
    /// If the user may not watch the keys, a limit is reached, or the watch can't begin.
    pub(super) async fn listen(&self, mut listener: Listener) -> Result<Listening, Reply> {
        listener.check()?;
        let place = self.places.clone().try_acquire_owned().map_err(|_| Reply::error(TOO_MANY))?;
        let feed = self.feed_for(&mut listener)?;
        // The feed holds the sender, so the channel stays open.
        let _is_open = feed.audience.state.subscribe().wait_for(Option::is_some).await.is_ok();
        let number = self.next_listener.fetch_add(1, Ordering::Relaxed);
        feed.audience.join(number, listener)?;
        Ok(Listening { feed, number, _place: place })
    }

    fn feed_for(&self, listener: &mut Listener) -> Result<Arc<Feed>, Reply> {
        let start = |sender, target| {
            let audience = Arc::new(Audience::default());
            let task = tokio::spawn(audience.clone().serve(self.cluster.clone(), sender, target));
            Feed { audience, _task: AbortOnDropHandle::new(task) }
        };
        self.feeds.covering(&mut listener.visitor, &listener.target, start).ok_or_else(|| Reply::error(TOO_MANY))
    }
}

impl Audience {
    fn error(&self) -> Option<Reply> {
        self.state.borrow().clone()?.err()
    }

    fn join(&self, number: u64, listener: Listener) -> Result<(), Reply> {
        // Under the lock, so that a feed that is ending either refuses the listener or closes its mailbox.
        let mut listeners = lock(&self.listeners);
        if let Some(error) = self.error() {
            return Err(error);
        }
        listeners.insert(number, listener);
        Ok(())
    }

    async fn serve(self: Arc<Self>, cluster: Arc<ClusterClient>, sender: Sender, target: WatchTarget) {
        let Err(error) = self.follow(&cluster, sender, target).await;
        let error = match error {
            client::Error::NotDone { code, message } => failure(code, &message),
            other => Reply::error(format!("ERR the keys can't be watched: {other}")),
        };
        self.state.send_replace(Some(Err(error.clone())));
        for mailbox in lock(&self.listeners).values().filter_map(|listener| listener.mailbox.upgrade()) {
            mailbox.close(error.clone());
        }
    }

    async fn follow(
        &self,
        cluster: &ClusterClient,
        sender: Sender,
        target: WatchTarget,
    ) -> Result<Infallible, client::Error> {
        let mut watch = cluster.client(sender).await?.watch(target, WatchFrom::Now)?;
        loop {
            match watch.next().await? {
                WatchEvent::Watching => drop(self.state.send_replace(Some(Ok(())))),
                WatchEvent::Changed { key, value: Some(_), .. } => self.deliver(key, Event::Set),
                WatchEvent::Changed { key, expired: true, .. } => self.deliver(key, Event::Expired),
                WatchEvent::Changed { key, .. } => self.deliver(key, Event::Deleted),
                // Only watches that begin with the current values report these.
                WatchEvent::Present { .. } | WatchEvent::Restarted { .. } => {}
            }
            // Lets connections empty their mailboxes during a burst.
            tokio::task::coop::consume_budget().await;
        }
    }

    fn deliver(&self, key: Bytes, event: Event) {
        let messages = topic::messages(&key, event);
        let key = WatchTarget::Key(key);
        for listener in lock(&self.listeners).values_mut().filter(|listener| covers(&listener.target, &key)) {
            let Some(mailbox) = listener.mailbox.upgrade() else { continue };
            if let Err(denied) = listener.check() {
                mailbox.close(denied);
                listener.mailbox = Weak::new();
                continue;
            }
            for message in messages.iter().filter(|message| listener.topic.includes(message)) {
                mailbox.put((listener.topic.clone(), message.clone()));
            }
        }
    }
}
