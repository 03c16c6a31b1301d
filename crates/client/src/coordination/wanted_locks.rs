//! The locks that a process holds or waits for.

use super::renewals::LeaseState;
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;
use types::LeaseId;

/// The names of a lock and of its client.
pub(super) type Names = (String, String);

/// A claim replaces an earlier one with the same names and lease, so giving it up must not release a lock that another call holds or is
/// about to get.
#[derive(Debug, Default)]
pub(super) struct WantedLocks(Mutex<HashMap<Names, Wanted>>);

#[derive(Debug, Default)]
pub(super) struct Wanted {
    /// The lease of each call that is under way.
    pub(super) calls: Vec<LeaseId>,
    /// The lease with which a call has got it.
    pub(super) held_with: Option<(LeaseId, watch::Receiver<LeaseState>)>,
}

impl Wanted {
    fn leases(&self) -> impl Iterator<Item = LeaseId> {
        let held_with = self.held_with.iter().filter(|(_, state)| state.has_changed().is_ok());
        self.calls.iter().copied().chain(held_with.map(|(lease, _)| *lease))
    }

    fn is_wanted(&self) -> bool {
        self.leases().next().is_some()
    }

    pub(super) fn end_call(&mut self, lease: LeaseId) {
        if let Some(place) = self.calls.iter().position(|other| *other == lease) {
            self.calls.swap_remove(place);
        }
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

    pub(super) fn contains(&self, names: &Names, lease: LeaseId) -> bool {
        self.lock().get(names).is_some_and(|wanted| wanted.leases().any(|other| other == lease))
    }

    pub(super) fn released(&self, names: &Names) {
        self.change(names, |wanted| wanted.held_with = None);
    }
}
