//! The client library: reads, writes, transactions, lists, scans, watches, leases and locks.
//!
//! A [`Client`] caches the view that the viewleaders publish. It hashes each key to a partition and sends the request
//! on its one stream to that partition's primary. Requests that wait for the same node leave as one batch, and answers
//! arrive in any order.
//!
//! ```text
//! keys        get, put, delete ──► retry
//!                                    │
//! transport                        routes ──► node_stream ──► storage node
//!                                    ▲
//!                                view_cache ◄── leaders ◄── viewleaders
//! ```
//!
//! | folder | its job |
//! | --- | --- |
//! | `keys` | reads, writes, transactions, lists, scans, snapshots, watches and caches |
//! | `coordination` | leases, locks and elections, which the viewleaders manage: see [`Coordination`] |
//! | `admin` | status, operators' orders, certificates and backups. No other folder uses it |
//! | `transport` | the connections and the cached view. It uses no other folder |
//! | [`json`] | requests and results in the words that `dhtctl` and HTTP share |
//!
//! Invariants:
//! - A request takes effect at most once: all attempts carry the same request ID (P28, request IDs).
//! - The caller hears "done" or "not done" only if that is certain, and [`Error::Unknown`] otherwise (P29, honest
//!   outcomes). If the answer to one attempt was lost, only a retry's success settles the outcome. A retry's failed
//!   condition does not, because the lost attempt may still take effect. But a transaction's retry has its outcome logged, which
//!   settles it (P71, settled retries).
//! - Each request ends within its timeout, and data that is still travelling is not sent again (P72, travelling data).
//! - A new view ends every wait for a node that is no longer the primary.
//!
//! In an encrypted cluster, a [`Connector`] has the client's certificate: see [`Leaders::through`]. In a cluster with users,
//! give [`Leaders::on_behalf_of`] a token, and create the other clients from it.

#![warn(missing_docs)]

mod admin;
mod coordination;
mod error;
pub mod json;
mod keys;
mod transport;
mod under_locks;

/// Reads of ranges for the fronts of a storage node, which send requests in their own way. Other programs use [`Client`].
pub mod ranges {
    pub use crate::keys::pager::Pager;
    pub use crate::keys::ranges::{RangeReader, Source};
    pub use crate::keys::snapshot::NextPage;
    pub use crate::keys::unchanged::Unchanged;
}

pub use admin::audit::Denial;
pub use admin::examination::{Examination, Examined};
pub use admin::order::Order;
pub use admin::reporter::Reporter;
pub use admin::restoration::Lineage;
pub use admin::security::SecurityStep;
pub use admin::status::{ClusterStatus, MemberStatus, NodeStatus, TrafficSecond, Verdict};
pub use admin::top_partitions::{PartitionSurvey, TopPartition, TopPartitions};
pub use admin::verification::{CompactReply, Repair, Verification, VerifyProgress};
pub use coordination::{
    BootInstant, Coordination, HeldLock, Lease, LeaseStatus, LockObserver, LockRequest, LockStatus, Renewed,
};
pub use error::{Error, Unanswered, UnansweredCause};
pub use keys::cache::Cache;
pub use keys::client::{Client, Options};
pub use keys::functions::{Attempts, Tx};
pub use keys::list::{ListOptions, Listing};
pub use keys::outcome::{DeleteOutcome, Found, PutOutcome, Route, Transacted, Written};
pub use keys::scan::{Scan, ScanItem, ScanOptions};
pub use keys::scratch::Scratch;
pub use keys::snapshot::Snapshot;
pub use keys::transaction::TransactionBuilder;
pub use keys::ttls::Ttl;
pub use keys::watch::{
    Cursor, LogPosition, ViewWatch, Watch, WatchEvent, WatchFrom, WatchStatus, WatchTarget, WatchUpdate,
};
pub use transport::leaders::Leaders;
pub use transport::node_streams::{NodeStreams, PendingResponse};
pub use types::access::{Sender, Token};
pub use types::placement::{GroupSize, MayFail, Outlook, Spread};
pub use types::rebalance::{Move, Moves, NodeMoves, Stranded};
pub use types::{Configure, Operation};
pub use wire::Connector;
