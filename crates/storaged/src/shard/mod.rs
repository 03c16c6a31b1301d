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
//! [`worker`] holds the shard's state and its loop. What it does for clients is in `requests`, for peers in `messages`, for
//! replicas in `effects`, for the engine and the log in `checkpoints`, for full disks in `disk_room`, for the node's memory in
//! `memory`, and by the clock in `ticks`. `unconfirmed_tokens` holds writes back until the viewleaders confirm their fencing tokens,
//! `paced_writes` while the engine is behind, and `prefetching` until their records are in memory.
//!
//! Invariants:
//! - Only the shard's own task touches its replicas.
//! - An idle partition costs memory only: no task, no timer, no queue.
//! - The queue from outside is bounded, and senders wait when it is full. Completions need no bound, because there are
//!   never more than the shard itself has asked for.

mod apply_backlog;
mod burst_output;
mod checkpoints;
mod disk_room;
mod effects;
mod expiry_timers;
mod held_writes;
mod hosted_replica;
mod memory;
mod messages;
mod paced_writes;
mod partition_state;
mod pending_requests;
mod prefetch_queue;
mod prefetching;
mod requests;
mod slow_requests;
#[cfg(test)]
mod test_bench;
#[cfg(test)]
mod tests;
mod ticks;
mod unconfirmed_tokens;
mod views;
mod waiting_writes;
mod watch_feeds;
mod watches;
mod withheld_data;
mod worker;

pub(crate) use worker::{RecoveredReplica, Shard, ShardContext};
