//! Transactions over several keys: one partition's part in them.
//!
//! # Within one partition
//!
//! Such a transaction is an ordinary batch: evaluated against the end of the log, written in one entry, at the cost of
//! a put. This is how a client increments a number: with a transaction of a single edit (`key_state.rs`). The entry
//! contains the new value, so only the primary computes it.
//!
//! # Over several partitions
//!
//! The *home*, the partition of the first key, coordinates (`coordinator.rs`). The others are *participants*
//! (`participant.rs`). Their primaries exchange [`TransactionMessage`](crate::TransactionMessage)s, which may be lost,
//! delayed or repeated. So each message names its attempt, and a partition that waits for an answer repeats its last
//! message: after a timeout, and at once when either side has a new primary (`resumption.rs`).
//!
//! 1. The home locks its own keys in memory, evaluates its own conditions, and sends each participant its part.
//! 2. A participant evaluates its part, locks its keys, and appends one entry: a hidden record with the locks and the
//!    staged writes. Once this is committed, the participant votes yes, and sends its results with the seq of that
//!    entry.
//! 3. With all votes, the home appends one entry: its own writes, the request's ID with its answer, and a hidden record
//!    that lists the participants. When this is committed, the transaction has happened, and the client gets its
//!    answer.
//! 4. The home tells the participants. Each writes what it has staged and releases its locks, in one entry, and reports
//!    when that is committed.
//! 5. After the last report, the home deletes its hidden record. The request's ID stays.
//!
//! # Why this is correct
//!
//! - *There is one decision.* Only the term that began an attempt can commit it. The attempt lives in the memory of
//!   that term's primary, and ends with it. A primary of a later term has every decision that was ever committed in its
//!   log. If it finds none, there is none and never will be, so "abort" is the right answer.
//! - *What was evaluated still holds at the decision.* All keys that the transaction reads or writes stay locked. A new
//!   primary of a participant finds the locks in its log before it serves. The home's locks are only in memory, but
//!   when they are lost, so is the right to commit.
//! - *Clients never see half a transaction.* Reads of a key that a participant has voted to write wait until the
//!   entry that releases it is committed. The home's keys change with the decision itself.
//! - *Nothing is written twice.* A decision contains the seq of the prepared record that it is about. If a late
//!   `Prepare` locks the keys again after the attempt has ended, that record has another seq. No decision matches it,
//!   only an abort.
//! - *There are no deadlocks.* At its home, an attempt waits for locked keys before it has locked any. At a
//!   participant, an attempt waits only for younger ones; a younger attempt is refused at once, and its client retries
//!   with the same age, so it will be the oldest some day (wait-die).
//! - *Reports are true.* A participant that finds nothing prepared has either finished, or it is a deposed primary that
//!   lacks entries. So it first confirms its term, like a read, and then reports.
//!
//! # Ranges
//!
//! P76 (ranges in transactions): a transaction may depend on ranges of its home. The home waits until no other attempt may write
//! in them, looks in its log for changes since they were listed, and locks them like its keys.
//!
//! # Fencing tokens
//!
//! Every partition of a transaction checks the token when it locks, and keeps a newer one whatever becomes of the
//! transaction. Until the transaction is over, the partition uses no newer token, so that no write with an older token
//! follows one with a newer token.
//!
//! P86 (exact fences): before the home decides, it also asks the leading viewleader whether the grant still lasts (`grant_checks.rs`).
//!
//! # What is left out
//!
//! - Transactions over several partitions that only read. Clients read twice and compare the results
//!   ([`KeyVersion`](crate::KeyVersion)). Only if the keys keep changing do they send a transaction.
//! - Shared locks for a key that only one branch writes. It is locked exclusively in any case.

mod claims;
mod coordinator;
mod durable_records;
mod evaluation;
mod grant_checks;
mod hash_edits;
mod key_state;
mod leader_says;
mod lock_table;
mod participant;
mod recent_deletes;
mod resumption;
mod routing;
pub(crate) mod settlement;
mod sums;
mod table;

pub(super) use grant_checks::Needs;
pub use key_state::KeyState;
pub(super) use key_state::{holds, holds_at};
pub(super) use leader_says::{LeaderSays, question_of_mutation};
pub(super) use lock_table::{Conflict, LockTable};
pub use table::{DoubtStage, InDoubt};
pub(super) use table::{LockWaiter, Transactions};
