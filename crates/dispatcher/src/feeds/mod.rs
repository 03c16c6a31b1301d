//! Hands the changes of one watch to many clients of a front.
//!
//! A watch has a connection to every primary, so a node can't afford one for each client. A shared watch is a [`Feed`]. It belongs
//! to one user, and ends with its last listener. This file chooses which clients share one. A front says in its [`Audience`] what
//! a listener does with a change.

mod feed;
mod targets;

pub use feed::{Audience, BURST_BYTES, Feed, Listeners, Seat, event_bytes, ready_events};
pub use targets::{covers, names_of};

use crate::ClusterClient;
use client::WatchTarget;
use daemon::gate::Principal;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use types::access::{Action, Sender};

/// A user with this many feeds gets wider ones from then on.
const NARROW_FEEDS_MAX: usize = 16;

pub struct Feeds<A: Audience> {
    cluster: Arc<ClusterClient>,
    feeds: Mutex<Vec<Started<A>>>,
}

/// A feed with its user and its keys.
type Started<A> = (Sender, WatchTarget, Weak<Feed<A>>);

impl<A: Audience> Feeds<A> {
    pub fn new(cluster: Arc<ClusterClient>) -> Feeds<A> {
        Feeds { cluster, feeds: Mutex::default() }
    }

    /// A feed that covers `target`. `None` if there are too many to start another one.
    pub fn covering(&self, principal: &mut Principal, target: &WatchTarget) -> Option<Arc<Feed<A>>> {
        let sender = principal.sender();
        let mut feeds = self.feeds.lock().unwrap_or_else(PoisonError::into_inner);
        feeds.retain(|(.., feed)| feed.upgrade().is_some_and(|feed| !feed.has_ended()));
        let own = feeds.iter().filter(|(owner, ..)| *owner == sender);
        let existing = own.clone().filter(|(_, whole, _)| covers(whole, target)).find_map(|(.., feed)| feed.upgrade());
        if existing.is_some() || feeds.len() >= A::FEEDS_MAX {
            return existing;
        }
        let names = names_of(target);
        let common = own.map(|(_, other, _)| names.iter().zip(names_of(other)).take_while(|(a, b)| a == b).count());
        let shortest = common.clone().min().filter(|_| common.count() >= NARROW_FEEDS_MAX).unwrap_or(names.len());
        let wider = (shortest..names.len()).map(|length| WatchTarget::Prefix(names.slice(..length)));
        let mut allowed = wider.filter(|it| covers(it, target) && principal.may_see(&Action::Watch(names_of(it))));
        let target = allowed.next().unwrap_or_else(|| target.clone());
        let feed = Arc::new(Feed::start(self.cluster.clone(), sender.clone(), target.clone()));
        feeds.push((sender, target, Arc::downgrade(&feed)));
        Some(feed)
    }
}
