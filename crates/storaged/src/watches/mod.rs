//! Watches, from a client's stream to the logs of the partitions.
//!
//! ```text
//! client ──orders──► streams ──FeedInput──► feeds, in each shard ──► watcher ──► outbox ──parts──► client
//! ```
//!
//! P77 (shared watch streams): an idle watch costs only memory. A change finds its watches through the `index`, and positions
//! advance once for each stream. A stream of `Kv.Watch` has one watch, and one of `Kv.WatchMany` any number.
//!
//! This folder knows nothing else of the node, so the simulator of clients runs it too.

mod feeds;
mod index;
mod outbox;
mod streams;
mod watcher;

pub use feeds::{FeedInput, LogReader, WatchFeeds};
pub use streams::{WatchHost, WatchStream};
pub use watcher::Subscription;
