//! A shard: one task that owns the replicas of every n-th partition, and does their work in bursts.
//!
//! ```text
//! clients' batches ─┐                    ┌─ one submission to the write-ahead log
//! peers' batches ───┼─► queue ─► burst ──┼─ one batch for each peer
//! views ────────────┘            ▲       └─ one batch for each client's stream
//!        completions (log, engine) ─┘
//! ```
//!
//! A burst takes what is in the queue, up to a bound, and steps the replica of each event. Then it flushes every replica
//! that had events, so that one fsync, one message and one wake-up serve everything that arrived together.
//!
//! [`worker`] has the shard and its loop. Seven modules implement its work. The fields in a module's `state.rs` are private to it.
//!
//! | | |
//! | --- | --- |
//! | [`requests`] | checks a client's request, passes it to its replica, and sends the answer |
//! | [`messages`] | passes messages between replicas and peers |
//! | [`effects`] | carries out what replicas ask for, and ends the burst |
//! | [`views`] | passes new views to the replicas |
//! | [`checkpoints`] | hands committed changes to the engine, and trims the log |
//! | [`expiry`] | deletes keys whose TTL or lease has ended |
//! | [`ticks`] | sends ticks to replicas, checks deadlines, and reports to the viewleader |
//!
//! Every other file is a component that has its own state and does not depend on `Shard`.
//!
//! Invariants:
//! - Only the shard's own task touches its replicas.
//! - An idle partition costs memory only: no task, no timer, no queue.
//! - The queue from outside is bounded, and senders wait when it is full. Completions need no bound, because there are
//!   never more than the shard itself has asked for.

mod apply_backlog;
mod burst_output;
mod catch_up;
mod checkpoints;
mod disk_room;
mod distant_timers;
mod effects;
mod expiry;
mod expiry_pace;
mod expiry_timers;
mod hosted_replica;
mod memory;
mod messages;
mod partition_state;
mod pending_requests;
mod replicas;
mod requests;
mod slow_requests;
#[cfg(test)]
mod test_bench;
#[cfg(test)]
mod tests;
mod ticks;
mod views;
mod waiting_room;
#[cfg(test)]
mod watch_tests;
mod withheld_data;
mod worker;

pub(crate) use worker::{RecoveredReplica, Shard, ShardContext};
