//! The locks that a process holds or waits for.

use super::renewals::LeaseState;
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;

/// The names of a lock and of its client.
pub(super) type Names = (String, String);

/// A claim replaces an earlier one with the same names, so giving it up must not release a
/// lock that another call holds or is about to get.
#[derive(Debug, Default)]
pub(super) struct WantedLocks(Mutex<HashMap<Names, Wanted>>);

#[derive(Debug, Default)]
pub(super) struct Wanted {
    pub(super) calls: usize,
    /// The lease with which a call has got it.
    pub(super) held_with: Option<watch::Receiver<LeaseState>>,
}

impl Wanted {
    fn is_wanted(&self) -> bool {
        self.calls > 0 || self.held_with.as_ref().is_some_and(|lease| lease.has_changed().is_ok())
    }
}

impl WantedLocks {
    fn lock(&self) -> MutexGuard<'_, HashMap<Names, Wanted>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn change(&self, names: &Names, change: impl FnOnce(&mut Wanted)) {
        let mut claims = self.lock();
        // Locks that have ended with their leases are only removed here.
        if claims.len() == claims.capacity() {
            claims.retain(|_, wanted| wanted.is_wanted());
            let left = claims.len();
            claims.reserve(left);
        }
        let wanted = claims.entry(names.clone()).or_default();
        change(wanted);
        if !wanted.is_wanted() {
            claims.remove(names);
        }
    }

    pub(super) fn contains(&self, names: &Names) -> bool {
        self.lock().get(names).is_some_and(Wanted::is_wanted)
    }

    pub(super) fn released(&self, names: &Names) {
        self.change(names, |wanted| wanted.held_with = None);
    }
}
