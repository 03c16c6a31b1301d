//! Keyspace notifications and `CLIENT TRACKING … BCAST`, built on watches.
//!
//! ```text
//! primaries ──watch──► hub ──► mailbox of each interested connection ──► subscriptions ──► messages
//! ```
//!
//! A client gets every change that is acknowledged after its subscription was confirmed, or it loses its connection. Redis
//! clients take a lost connection to mean that they have missed messages, and empty their caches.
//!
//! There is no `PUBLISH`, and no tracking of the keys that a client has read.

mod hub;
mod mailbox;
mod subscriptions;
mod topic;

pub(super) use hub::Hub;
pub(super) use subscriptions::Subscriptions;
pub(super) use topic::Kind;
