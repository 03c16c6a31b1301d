//! The vocabulary that all parts of Ringleader share.
//!
//! - [`ids`]: nodes, partitions, terms and other numbers
//! - [`position`]: which partition a key belongs to
//! - [`view`]: the nodes of the cluster, and which of them replicate a partition; [`shared_list`] and [`shared_map`] let
//!   many views share their memory
//! - [`protocol_level`]: what all servers of a cluster understand
//! - [`entry`] and [`record`]: what a partition's log and its state contain
//! - [`request`], [`transaction`], [`transaction_outcome`], [`page`] and [`range`]: what clients ask for, and the answers
//! - [`edit`]: changes that depend on the current value; [`decimal`] adds fractions exactly
//! - [`hash`]: values with named fields; [`excerpt`] reads some of them
//! - [`expiry`]: values with a limited lifetime; [`clocks`]: what time it is, if some clocks may be wrong
//! - [`operation`] and [`rebalance`]: what operators can change, and the moves of replicas that follow
//! - [`caller`]: who sends a request; [`access`]: who may do what
//! - [`namespaces`]: the keys that belong to etcd fronts; [`idempotency`]: those that remember requests
//! - [`receipt`]: how a client confirms its own reads
//! - [`trust`]: whose certificates are accepted
//! - [`log_mark`]: how far a storage node has got with its log
//! - [`started_by`]: how to start a server again
//! - [`health`]: what servers and other programs report about themselves
//! - [`witnesses`]: which nodes notice that another one has fallen silent
//! - [`error`] and [`limits`]: error codes, and the limits that servers and clients agree on
//! - [`encoding`]: how numbers are stored
//!
//! Nothing here performs I/O, reads a clock, draws a random number or knows protobuf. Values of these types are
//! well-formed, because the `wire` crate checks messages when they arrive.

#![warn(missing_docs)]

pub mod access;
pub mod caller;
pub mod clocks;
pub mod decimal;
pub mod edit;
pub mod encoding;
pub mod ended_grants;
pub mod entry;
pub mod error;
pub mod excerpt;
pub mod expiry;
pub mod grant_question;
pub mod hash;
pub mod health;
pub mod idempotency;
pub mod ids;
pub mod limits;
pub mod log_mark;
pub mod namespaces;
pub mod operation;
pub mod page;
mod panic_text;
pub mod placement;
pub mod position;
pub mod protocol_level;
pub mod range;
pub mod rebalance;
pub mod receipt;
pub mod record;
pub mod request;
pub mod shared_list;
pub mod shared_map;
pub mod started_by;
pub mod transaction;
pub mod transaction_outcome;
pub mod trust;
pub mod view;
pub mod witnesses;

pub use caller::Caller;
pub use clocks::Time;
pub use decimal::Decimal;
pub use edit::{Edit, EditError, HashEdit, NewLifetime, OnlyIf};
pub use encoding::MalformedBatch;
pub use ended_grants::EndedGrants;
pub use entry::{Batch, Change, Entry, EntryId, Remembered};
pub use error::ErrorCode;
pub use excerpt::Excerpt;
pub use expiry::{Expiry, Lifetime};
pub use grant_question::{GrantAnswer, GrantQuestion};
pub use ids::{
    BootId, BootNonce, ClusterId, DirectoryKey, Epoch, FencingToken, Generation, Incarnation, LeaseId, NodeId,
    PartitionId, RangeSnapshotId, Seq, Term,
};
pub use log_mark::LogMark;
pub use operation::{Configure, Operation};
pub use page::{Page, PageItem};
pub use panic_text::panic_text;
pub use position::{PartitionCount, Position};
pub use protocol_level::ProtocolLevel;
pub use range::{KeyRange, ListedRange, RangePart, RangePurpose, RangeQuery};
pub use record::{Record, RecordKey, RecordKind};
pub use request::{Condition, Fence, Mutation, MutationKind, RequestId, Stamp, WriteOutcome};
pub use shared_list::SharedList;
pub use shared_map::SharedMap;
pub use started_by::StartedBy;
pub use transaction::{
    AttemptId, InvalidTransaction, OnFailure, Rank, Transaction, TransactionOperation, TransactionPart,
};
pub use transaction_outcome::{OperationResult, TransactionOutcome};
pub use trust::Trust;
pub use view::{Configuration, ConfigurationChange, Duty, NodeInfo, View, ViewDelta, ViewError};
