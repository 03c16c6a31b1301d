//! The [feeds](dispatcher::feeds) behind all subscriptions at this node.

use super::mailbox::Mailbox;
use super::topic::{self, Event, Topic};
use crate::gateway::failure;
use crate::reply::Reply;
use client::{Cursor, Error, WatchEvent, WatchTarget};
use daemon::gate::Principal;
use dispatcher::ClusterClient;
use dispatcher::feeds::{Audience, Feeds, Listeners, Seat};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use types::PartitionCount;
use types::access::{Action, Sender};

/// One change may concern every listener.
const LISTENERS_MAX: usize = 10_000;

const TOO_MANY: &str = "ERR too many subscriptions at this node; use patterns, or another node";

pub(crate) struct Hub {
    feeds: Feeds<Mailboxes>,
    places: Arc<Semaphore>,
    /// By client ID: the connections that have subscribed to something, with their users.
    subscribers: Mutex<BTreeMap<u64, (Sender, Weak<Mailbox>)>>,
}

/// Each listener gets its own copy of a message, so a feed keeps nothing.
#[derive(Default)]
struct Mailboxes;

pub(super) struct Listener {
    pub(super) topic: Topic,
    pub(super) target: WatchTarget,
    pub(super) principal: Principal,
    pub(super) mailbox: Weak<Mailbox>,
}

/// A listener gets messages until this is dropped.
pub(super) struct Listening {
    _seat: Seat<Mailboxes>,
    _place: OwnedSemaphorePermit,
}

impl Listener {
    /// Checked here as well as at the primaries, because the node may watch more than its clients.
    fn check(&mut self) -> Result<(), Reply> {
        self.principal.check(&Action::Watch(self.target.names())).map_err(|denied| {
            Reply::error(format!("{} {denied}", if self.principal.is_unknown() { "NOAUTH" } else { "NOPERM" }))
        })
    }
}

impl Hub {
    pub(crate) fn new(cluster: Arc<ClusterClient>) -> Hub {
        Hub {
            feeds: Feeds::new(cluster),
            places: Arc::new(Semaphore::new(LISTENERS_MAX)),
            subscribers: Mutex::default(),
        }
    }

    /// Lets other connections of the same user redirect their invalidations to this one.
    pub(super) fn register(&self, id: u64, sender: Sender, mailbox: Weak<Mailbox>) {
        let mut subscribers = self.subscribers.lock();
        subscribers.retain(|_, (_, mailbox)| mailbox.strong_count() > 0);
        subscribers.insert(id, (sender, mailbox));
    }

    pub(super) fn mailbox_of(&self, id: u64, sender: &Sender) -> Option<Weak<Mailbox>> {
        let (owner, mailbox) = self.subscribers.lock().get(&id)?.clone();
        (owner == *sender && mailbox.strong_count() > 0).then_some(mailbox)
    }

    /// The listener gets every change that is acknowledged after this returns.
    ///
    /// # Errors
    /// If the user may not watch the keys, a limit is reached, or the watch can't begin.
    pub(super) async fn listen(&self, mut listener: Listener) -> Result<Listening, Reply> {
        listener.check()?;
        let place = self.places.clone().try_acquire_owned().map_err(|_| Reply::error(TOO_MANY))?;
        let feed =
            self.feeds.covering(&mut listener.principal, &listener.target).ok_or_else(|| Reply::error(TOO_MANY))?;
        let seat = feed.join(listener.target.clone(), listener).await.map_err(|error| refusal(&error))?;
        Ok(Listening { _seat: seat, _place: place })
    }
}

impl Audience for Mailboxes {
    const FEEDS_MAX: usize = 64;

    type Listener = Listener;

    fn publish(&mut self, to: &mut Listeners<Listener>, events: &[WatchEvent], _: &Cursor, _: PartitionCount) {
        for event in events {
            let (key, messages) = match event {
                WatchEvent::Changed { key, value: Some(_), .. } => (key, topic::messages(key, Event::Set)),
                WatchEvent::Changed { key, expired: true, .. } => (key, topic::messages(key, Event::Expired)),
                WatchEvent::Changed { key, .. } => (key, topic::messages(key, Event::Deleted)),
                _ => continue,
            };
            to.of_key(key, |listener| {
                let Some(mailbox) = listener.mailbox.upgrade() else { return };
                if let Err(denied) = listener.check() {
                    listener.mailbox = Weak::new();
                    return mailbox.close(denied);
                }
                for message in messages.iter().filter(|message| listener.topic.includes(message)) {
                    mailbox.put((listener.topic.clone(), message.clone()));
                }
            });
        }
    }

    fn end(listener: &Listener, error: &Error) {
        if let Some(mailbox) = listener.mailbox.upgrade() {
            mailbox.close(refusal(error));
        }
    }
}

fn refusal(error: &Error) -> Reply {
    match error {
        Error::NotDone { code, message } => failure(*code, message),
        other => Reply::error(format!("ERR the keys can't be watched: {other}")),
    }
}
