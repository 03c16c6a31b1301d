//! The streams on which nodes report changes.
//!
//! ```text
//! node ──► batches ──► seats ──► inbox of each watch
//!   ▲                                  │
//!   └─────────orders─────── Seat ◄─────┘
//! ```
//!
//! P77 (shared watch streams): all watches of a client share one stream to each node. Each has a [`Seat`] on it.

mod batches;
mod seats;
mod shared;
mod unshared;

pub(crate) use batches::{Destination, NodeEvent, Positions};
pub(crate) use seats::{Arrival, Inbox, Rank};
pub(crate) use shared::{Seat, WatchStreams};
