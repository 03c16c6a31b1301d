//! Watches, from a client's stream to the logs of the partitions.
//!
//! ```text
//! client ──orders──► streams ──WatchInput──► shard_watches ──► subscription ──► watch ──► outbox ──parts──► client
//! ```
//!
//! A stream carries any number of *watches*. A watch has a *subscription* for each partition that it follows at this node.
//!
//! P77 (shared watch streams): an idle watch costs only memory. A change finds its watches through the `index`, and positions
//! advance once for each stream (`live`). That is the stream of `Kv/WatchMany`. `single` translates `Kv/Watch` to it.
//!
//! This folder knows nothing else of the node, so the simulator of clients runs it too.

mod filter;
mod index;
mod live;
mod log_reader;
mod outbox;
mod shard_watches;
mod single;
mod streams;
mod subscription;
mod watch;

pub use log_reader::LogReader;
pub use shard_watches::{ShardWatches, WatchInput};
pub use single::SingleWatchStream;
pub use streams::{WatchHost, WatchStream};
pub use subscription::NewSubscription;
