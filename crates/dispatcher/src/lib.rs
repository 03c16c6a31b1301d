//! The dispatcher of a storage node: all that a front, such as HTTP or Redis, knows of the node.
//!
//! A front hands in an [`Operation`] and gets an [`Answer`] or a [`Failure`]. [`Dispatcher::call`] does everything between: request
//! IDs, stamps, memory for the answer, retries, and honest outcomes. It is the only retry loop of the node. gRPC clients
//! retry by themselves, so their requests skip it.
//!
//! [`Dispatcher::call_once`] is for a request that its client may repeat. [`Dispatcher::range_reader`] lists, counts and pages through ranges with such calls.
//!
//! The node is behind the trait [`Node`], and makes one attempt at a time.

mod call;
mod cluster_client;
mod database;
pub mod feeds;
mod held_body;
mod hot_keys;
pub mod memory;
mod node;
mod once;
mod operation;
mod ranges;
mod response;

pub use call::{Answered, Backoff, Dispatcher, Patience};
pub use client::ranges::{Pager, RangeReader};
pub use cluster_client::ClusterClient;
pub use database::Database;
pub use held_body::HeldBody;
pub use node::{KeyCount, Node, Peer, Status};
pub use once::{Idempotency, ReusedKey};
pub use operation::{Operation, answer_bytes_max, is_repeatable_read};
pub use replcore::{Answer, KeyState, KeyVersion};
pub use response::{Failure, Response, ResponseSlot, answer_bytes};
pub use wire::error_texts::breaks_a_limit;
pub use wire::requests::check_key;
