//! etcd as a state machine: values in, values out.
//!
//! A [`Draft`] answers requests, and notes the [`Change`](change::Change)s that they make. Applying these changes gives every front
//! the same [`State`]. A state is made of persistent trees, so a copy costs nothing: readers keep the committed one while a draft
//! builds the next, and a draft that can't be committed is dropped.

mod accounts;
mod audience;
mod change;
pub(crate) mod checks;
mod draft;
mod effort;
mod key_range;
mod keys;
mod leases;
mod listing;
mod management;
mod queue;
mod range;
mod rights;
mod snapshot;
mod state;
#[cfg(test)]
mod tests;
mod watchers;

pub(crate) use accounts::Accounts;
pub(crate) use audience::{Audience, StreamId};
pub(crate) use change::{Change, Kind, NUMBER_MAX, Replay};
pub(crate) use draft::Draft;
pub(crate) use leases::TTL_MAX_S;
pub(crate) use listing::Listing;
pub(crate) use management::Management;
pub(crate) use queue::{Joined, Next, Place, Queue, Ticket, Withdrawal};
pub(crate) use rights::Rights;
pub(crate) use snapshot::{HashCheck, Snapshot, read_snapshot};
pub(crate) use state::State;
pub(crate) use watchers::{Step, Watchers};
