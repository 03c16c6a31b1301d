//! The streams on which nodes report changes.
//!
//! P77 (shared watch streams): all watches of a client share one stream to each node. A watch has a stream of its own only at nodes
//! before 0.7, or if it follows the whole cluster for a backup or for tenants.

mod batches;
mod shared;
mod single;

pub(crate) use batches::{NodeEvent, Positions};
pub(crate) use shared::{Seat, WatchStreams};
pub(crate) use single::SingleStream;
