//! Which clients of a front share a watch.
//!
//! A watch has a connection to every primary, so a node can't afford one for each client. A shared watch is a *feed*. It belongs
//! to one user, and ends with its last listener.

use client::WatchTarget;
use daemon::gate::Visitor;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use types::access::{Action, Sender};

/// A user with this many feeds gets wider ones from then on.
const NARROW_FEEDS_MAX: usize = 16;

pub trait Feed {
    /// How many a node may have. Each can hold a few mebibytes of changes.
    const MAX: usize;

    fn has_ended(&self) -> bool;
}

pub struct Feeds<F>(Mutex<Vec<(Sender, WatchTarget, Weak<F>)>>);

impl<F> Default for Feeds<F> {
    fn default() -> Self {
        Feeds(Mutex::default())
    }
}

impl<F: Feed> Feeds<F> {
    /// A feed that covers `target`. `None` if there are too many to `start` another one.
    pub fn covering(
        &self,
        visitor: &mut Visitor,
        target: &WatchTarget,
        start: impl FnOnce(Sender, WatchTarget) -> F,
    ) -> Option<Arc<F>> {
        let sender = visitor.sender();
        let mut feeds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        feeds.retain(|(.., feed)| feed.upgrade().is_some_and(|feed| !feed.has_ended()));
        let own = feeds.iter().filter(|(owner, ..)| *owner == sender);
        let existing = own.clone().filter(|(_, whole, _)| covers(whole, target)).find_map(|(.., feed)| feed.upgrade());
        if existing.is_some() || feeds.len() >= F::MAX {
            return existing;
        }
        let names = names_of(target);
        let common = own.map(|(_, other, _)| names.iter().zip(names_of(other)).take_while(|(a, b)| a == b).count());
        let shortest = common.clone().min().filter(|_| common.count() >= NARROW_FEEDS_MAX).unwrap_or(names.len());
        let allowed = (shortest..names.len()).find(|length| visitor.may_see(&Action::Watch(&names[..*length])));
        let target = allowed.map_or_else(|| target.clone(), |length| WatchTarget::Prefix(names.slice(..length)));
        let feed = Arc::new(start(sender.clone(), target.clone()));
        feeds.push((sender, target, Arc::downgrade(&feed)));
        Some(feed)
    }
}

/// The key or the prefix.
pub fn names_of((WatchTarget::Key(names) | WatchTarget::Prefix(names)): &WatchTarget) -> &bytes::Bytes {
    names
}

/// Whether all keys of `part` belong to `whole`.
pub fn covers(whole: &WatchTarget, part: &WatchTarget) -> bool {
    match whole {
        WatchTarget::Prefix(prefix) => names_of(part).starts_with(prefix),
        WatchTarget::Key(_) => whole == part,
    }
}
