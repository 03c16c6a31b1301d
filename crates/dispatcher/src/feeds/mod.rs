//! Hands the changes of one watch to many clients of a front.
//!
//! Such a watch is a [`Feed`], and the clients are its *listeners*. It belongs to one user, and ends with its last listener. This
//! file chooses which clients share one. A front says in its [`Audience`] what a listener does with a change.
//!
//! The library's watches share their streams already, but each still has costs of its own. A front has up to 10,000
//! clients, and with a watch for each:
//!
//! - A primary would send a change once for each client that wants it. A feed gets it once, and the front formats it once.
//! - Each unread watch could hold more than a mebibyte of changes. A feed never waits for a listener, and there are few feeds.
//! - Each watch would take memory at every primary. One busy front could use up what the cluster has for watches.
//! - Each watch would begin with a request to every primary. A listener joins a running feed without any.

mod feed;
mod targets;

pub use feed::{Audience, BURST_BYTES, Feed, Listeners, Seat, event_bytes, ready_events};
pub use targets::covers;

use crate::ClusterClient;
use client::WatchTarget;
use daemon::gate::Principal;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use types::access::{Action, Sender};

/// A user with this many feeds gets wider ones from then on, so that any number of listeners needs only few.
const NARROW_FEEDS_MAX: usize = 16;

pub struct Feeds<A: Audience> {
    cluster: Arc<ClusterClient>,
    feeds: Mutex<Vec<Started<A>>>,
}

struct Started<A: Audience> {
    user: Sender,
    target: WatchTarget,
    feed: Weak<Feed<A>>,
}

impl<A: Audience> Feeds<A> {
    pub fn new(cluster: Arc<ClusterClient>) -> Feeds<A> {
        Feeds { cluster, feeds: Mutex::default() }
    }

    /// A feed that covers `target`. `None` if there are too many to start another one.
    pub fn covering(&self, principal: &mut Principal, target: &WatchTarget) -> Option<Arc<Feed<A>>> {
        let user = principal.sender();
        let mut feeds = self.feeds.lock();
        feeds.retain(|started| started.feed.upgrade().is_some_and(|feed| !feed.has_ended()));
        let own = || feeds.iter().filter(|started| started.user == user);
        let existing = own().filter(|started| covers(&started.target, target)).find_map(|it| it.feed.upgrade());
        if existing.is_some() || feeds.len() >= A::FEEDS_MAX {
            return existing;
        }
        let others: Vec<&WatchTarget> = own().map(|started| &started.target).collect();
        let target = if others.len() < NARROW_FEEDS_MAX { target.clone() } else { widened(target, &others, principal) };
        let feed = Arc::new(Feed::start(self.cluster.clone(), user.clone(), target.clone()));
        feeds.push(Started { user, target, feed: Arc::downgrade(&feed) });
        Some(feed)
    }
}

/// The prefix that `target` has in common with all `others`, so that later listeners probably fit too. If the principal may not
/// watch that much, the shortest longer prefix that it may.
fn widened(target: &WatchTarget, others: &[&WatchTarget], principal: &mut Principal) -> WatchTarget {
    let names = target.names();
    let common_length = |other: &&WatchTarget| names.iter().zip(other.names()).take_while(|(a, b)| a == b).count();
    let shortest = others.iter().map(common_length).min().unwrap_or(names.len());
    let mut prefixes = (shortest..names.len()).map(|length| WatchTarget::Prefix(names.slice(..length)));
    let allowed = prefixes.find(|prefix| covers(prefix, target) && principal.may_see(&Action::Watch(prefix.names())));
    allowed.unwrap_or_else(|| target.clone())
}
