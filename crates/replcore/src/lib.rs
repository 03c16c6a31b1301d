//! One replica of one partition: how writes become durable, and how they survive the failure of nodes.
//!
//! A [`Replica`] is a state machine without I/O, clock or randomness. The storage node passes it one [`Event`] at a
//! time: a client's request, a message from another replica, "this record is on disk now". The replica returns
//! [`Effect`]s: write this, send that, answer this client. So the simulator can run thousands of clusters per minute
//! with the same code, and a test can compare everything that a replica does with a script.
//!
//! # The protocol in one page
//!
//! The *viewleaders* decide which nodes store a partition, and which of its replicas is the *primary*. Each such
//! decision begins a new *term*. The replicas themselves only move data. `docs/internals/protocol.md` explains the whole
//! protocol; its rules are cited where the code keeps them.
//!
//! **A write** takes one round trip and one fsync. The primary checks the request against everything in its log,
//! appends an entry, and sends it to the other replicas while its own disk is still busy. As soon as a majority has the
//! entry on disk, it is *committed*: the client gets its answer, and no failure of a minority can undo the write.
//!
//! **A takeover** makes sure that the next primary knows all committed entries. It asks the other replicas to *seal*
//! their logs: to promise that they will no longer obey earlier terms, and to tell where their logs end. Among the logs
//! of a majority, the most advanced one contains every committed entry. The new primary adopts that log and appends an
//! entry of its own term. Once that is committed, it serves clients. The old primary can do no harm: to commit a
//! write or to confirm a read, it needs a replica that has promised to refuse it.
//!
//! **A read** returns committed data only, and never from a deposed primary: before it answers, the primary asks a
//! majority whether they have promised a later term. All reads that wait share one such question, and so do the
//! partitions of a node.
//!
//! **A replica that was away** gets the entries that it lacks. If they are no longer in the log, it gets a snapshot,
//! while writes continue.
//!
//! **A retry** never takes effect twice. The entry that carries out a request also contains the request's ID and its
//! answer, so every later primary knows them. Another request with the same ID is refused (`request_digest.rs`).
//!
//! # Where to find what
//!
//! | | |
//! | --- | --- |
//! | `replica.rs` | receives all events, and passes them to the part that they concern |
//! | `membership.rs` | views, promises and damage: everything that changes a replica's role |
//! | `local_replica.rs` | what a replica keeps in any role; `partition_data.rs` is its log and all that follows from it |
//! | `outbox.rs` | holds answers back until what they promise is on disk |
//! | `follower.rs` | how a replica answers a primary |
//! | `early_answers.rs` | how a follower confirms a write before the primary can |
//! | `takeover.rs` | how a replica becomes the primary |
//! | `primary/` | writes, replication, reads, scans, lifetimes, fencing, transactions, snapshots |
//! | `delays.rs` | how much longer a replica waits on slow lines |
//! | `early_messages.rs` | keeps messages about transactions until the replica serves |
//! | `message_check.rs` | which messages a replica may see at all |
//! | `memory_budget.rs` | what the replicas of a node may keep in memory, and what they give up first |
//! | `snapshot_queue.rs` | in which order, and how fast, a node reads for the snapshots that it sends |
//! | `stamp_window.rs` | which timestamps of requests a partition accepts |
//! | `starts.rs` | whether a node runs on a stale copy of its data directory |
//! | `gathering.rs` | how the pages of many partitions become one answer |
//! | `grant_questions.rs` | how the partitions of a node share their questions about locks and leases |
//! | `salvage.rs` | what the disks of a stopped cluster contain |
//! | `version_offset.rs` | how versions begin anew after a restore |
//! | `read_confirmation/` | the two rules by which a read is confirmed |
//! | `event.rs`, `effect.rs`, `answer.rs`, `message.rs` | what goes in, what comes out, and what replicas say to each other |
//!
//! # What is left out
//!
//! - Time. A driver sends ticks while [`Replica::needs_tick`] says so. They only cause repetitions and reports, and
//!   have no influence on safety. The time of day comes from the driver too, and only ends TTLs.
//! - Snapshots for a new primary. If it lacks trimmed entries, it asks the viewleaders to choose a replica that has
//!   them.

mod answer;
mod boots;
mod committed_changes;
mod delays;
mod early_answers;
mod early_messages;
mod effect;
mod event;
mod follower;
mod gathering;
mod grant_questions;
mod history;
mod local_replica;
mod log;
mod membership;
mod memory_budget;
mod message;
mod message_check;
mod outbox;
mod overlay;
mod partition_data;
mod primary;
mod read_confirmation;
mod recovery;
mod refills;
mod remembered_requests;
mod replica;
mod request_digest;
mod request_list;
mod salvage;
mod settings;
mod snapshot_queue;
mod snapshot_receiver;
mod stable_hash;
mod stamp_window;
mod starts;
mod state;
mod takeover;
mod transaction_message;
mod version_offset;
mod wal_record;

#[cfg(test)]
mod tests;

pub use answer::{Answer, FailedStep, KeyVersion};
pub use committed_changes::{ChangedKey, ChangesError, CommittedChanges};
pub use delays::{Delays, RecentDelay};
pub use effect::{Apply, Effect, PersistIndex, RequestHandle};
pub use event::{Event, Proposal, TransactionProposal};
pub use gathering::Gathering;
pub use grant_questions::GrantQuestions;
pub use memory_budget::{MemoryBudget, MemoryUse, even_limit};
pub use message::{Body, Chunk, Early, Message, PromiseCount, SnapshotId, Ticket};
pub use message_check::{Verdict, check_message};
pub use primary::filling::Hindrance;
pub use primary::transactions::{DoubtStage, InDoubt, KeyState};
pub use read_confirmation::{CountAnswer, Glances, NodeRounds, VouchingNode, believed};
pub use recovery::{Recovered, Recovery};
pub use refills::{Refills, Wish};
pub use replica::{Replica, RoleSummary, Unsettled};
pub use request_digest::RequestDigest;
pub use salvage::{AdoptedLog, has_all_committed};
pub use settings::Settings;
pub use snapshot_queue::{NextPage, SnapshotQueue};
pub use stamp_window::{StampClock, StampWindow};
pub use starts::Starts;
pub use state::{Forwarder, State, StateDamaged};
pub use transaction_message::{Age, PartResult, TransactionBody, TransactionMessage};
pub use version_offset::VersionOffset;
pub use wal_record::{MalformedRecord, Membership, PersistRecord, ReplicaMeta};
