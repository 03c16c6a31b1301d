//! The leases and locks that this member has applied.
//!
//! They are not published as copies like the view, because they change hundreds of times per second. Readers lock the
//! table for a moment. Clients that wait for a lock are woken only when that lock changes.

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use tokio::sync::watch;
use viewcore::{ClusterState, Coordination, Outcome, coordination};

/// Names without watchers are removed whenever the number of watched names is a multiple of this.
const PRUNE_INTERVAL: usize = 256;

/// The table of one member. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct LockTable {
    inner: Arc<Inner>,
}

#[derive(Default)]
struct Inner {
    applied: RwLock<Coordination>,
    watched: Mutex<HashMap<String, watch::Sender<()>>>,
    leftovers: watch::Sender<()>,
    tokens: watch::Sender<()>,
}

impl LockTable {
    pub(super) fn new(coordination: Coordination) -> LockTable {
        LockTable { inner: Arc::new(Inner { applied: RwLock::new(coordination), ..Inner::default() }) }
    }

    /// The present leases and locks. The guard must not be held across an `await`.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Coordination> {
        self.inner.applied.read()
    }

    /// Signals every change of the lock's holder or queue from now on.
    pub(crate) fn watch(&self, name: &str) -> watch::Receiver<()> {
        let mut watched = self.inner.watched.lock();
        if watched.len().is_multiple_of(PRUNE_INTERVAL) {
            watched.retain(|_, watchers| watchers.receiver_count() > 0);
        }
        watched.entry(name.to_owned()).or_default().subscribe()
    }

    /// P89 (keys of leases): signals whenever the leftovers of ended leases may have changed.
    pub(crate) fn watch_leftovers(&self) -> watch::Receiver<()> {
        self.inner.leftovers.subscribe()
    }

    /// Signals whenever a command has issued fencing tokens.
    pub(crate) fn watch_tokens(&self) -> watch::Receiver<()> {
        self.inner.tokens.subscribe()
    }

    pub(super) fn apply(&self, state: &ClusterState, requests: &[coordination::Request]) -> Outcome {
        let mut touched = BTreeSet::new();
        let mut applied = self.inner.applied.write();
        let had_leftovers = !applied.key_places().leftovers().is_empty();
        let newest_token = applied.locks().tokens_issued();
        let outcome = state.coordinate(&mut applied, requests, &mut touched);
        let has_leftovers = !applied.key_places().leftovers().is_empty();
        let has_new_tokens = applied.locks().tokens_issued() > newest_token;
        drop(applied);
        if has_new_tokens {
            self.inner.tokens.send_replace(());
        }
        if had_leftovers || has_leftovers {
            self.inner.leftovers.send_replace(());
        }
        let mut watched = self.inner.watched.lock();
        for name in touched {
            // Sending fails if there are no watchers left.
            if watched.get(&name).is_some_and(|watchers| watchers.send(()).is_err()) {
                watched.remove(&name);
            }
        }
        outcome
    }

    /// Replaces everything with the content of a snapshot, and signals a change to all watchers.
    pub(super) fn replace(&self, coordination: Coordination) {
        *self.inner.applied.write() = coordination;
        self.inner.leftovers.send_replace(());
        let mut watched = self.inner.watched.lock();
        watched.retain(|_, watchers| watchers.send(()).is_ok());
    }
}
