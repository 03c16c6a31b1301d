//! The client library: reads, writes, transactions, scans, watches, leases and locks.
//!
//! A [`Client`] caches the view that the viewleaders publish. It hashes each key to a partition and sends the request
//! on its one stream to that partition's primary. Requests that wait for the same node leave as one batch, and answers
//! arrive in any order.
//!
//! ```text
//! get, put, delete ──► retry ──► routes ──► node_stream ──► storage node
//!                                  ▲
//!                              view_cache ◄── leaders ◄── viewleaders
//! ```
//!
//! Invariants:
//! - A request takes effect at most once: all attempts carry the same request ID (P28, request IDs).
//! - The caller hears "done" or "not done" only if that is certain, and [`Error::Unknown`] otherwise (P29, honest
//!   outcomes). If the answer to one attempt was lost, only a retry's success settles the outcome. A retry's failed
//!   condition does not, because the lost attempt may still take effect.
//! - A new view ends every wait for a node that is no longer the primary.
//!
//! Leases, locks and elections are managed by the viewleaders; see [`Coordination`].
//!
//! In an encrypted cluster, a [`Connector`] has the client's certificate: see [`Leaders::through`]. In a cluster with users,
//! give [`Leaders::on_behalf_of`] a token, and create the other clients from it.

#![warn(missing_docs)]

mod address_cache;
mod audit;
mod batch_pacer;
mod client;
mod coordination;
mod deprecated;
mod error;
mod examination;
mod hedged_call;
pub mod json;
mod leaders;
mod node_stream;
mod node_streams;
mod one_instant;
mod orders;
mod outcome;
mod pending;
mod prefixes;
mod rebalancing;
mod receipts;
mod reporter;
mod request_clock;
mod restoration;
mod retry;
mod routes;
mod scan;
mod scratch;
mod security;
mod server_list;
mod status;
mod transaction;
mod ttls;
mod verification;
mod view_cache;
mod watch;

pub use audit::Denial;
pub use client::{Client, Options};
pub use coordination::{Coordination, HeldLock, Lease, LeaseStatus, LockObserver, LockRequest, LockStatus};
#[allow(deprecated, reason = "this is where they are offered")]
pub use deprecated::{Claimed, Item, LockGuard, Observed, Sent, WatchViews, WatchWhat};
pub use error::{Error, Unanswered, UnansweredCause};
pub use examination::{Examination, Examined};
pub use leaders::Leaders;
pub use node_stream::PendingReceipt;
pub use node_streams::{NodeStreams, PendingResponse};
pub use outcome::{DeleteOutcome, Found, PutOutcome, Route, Transacted, Written};
pub use reporter::Reporter;
pub use scan::{Scan, ScanItem, ScanOptions};
pub use scratch::Scratch;
pub use security::SecurityStep;
pub use status::{ClusterStatus, MemberStatus, NodeStatus, StatusDetails, TrafficSecond, Verdict, VerifiedAt};
pub use transaction::TransactionBuilder;
pub use ttls::Ttl;
pub use types::access::{Sender, Token};
pub use types::rebalance::{Move, Moves, NodeMoves, Stranded};
pub use types::{Configure, Operation};
pub use verification::{CompactReply, Repair, Verification, VerifyProgress};
pub use watch::{Cursor, ViewWatch, Watch, WatchEvent, WatchFrom, WatchTarget};
pub use wire::Connector;
