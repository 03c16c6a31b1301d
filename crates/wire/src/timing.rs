//! Timeouts that must fit those of another program. Each group ends with its relation, which the compiler checks.

use std::time::Duration;
use types::limits::HEARTBEAT_EVERY;

/// Whether `short`, this many times, ends before `long`.
pub const fn fits(times: u128, short: Duration, long: Duration) -> bool {
    times * short.as_millis() < long.as_millis()
}

/// A storage node looks for another session if the viewleader is silent for this long.
pub const SESSION_SILENCE_MAX: Duration = Duration::from_millis(350);
/// The same on a machine that was slow lately.
pub const PATIENT_SESSION_SILENCE_MAX: Duration = Duration::from_millis(1000);
/// The least `--node-timeout`.
pub const NODE_TIMEOUT_MIN: Duration = HEARTBEAT_EVERY.saturating_mul(5);
const _: () = assert!(fits(3, HEARTBEAT_EVERY, SESSION_SILENCE_MAX), "one late heartbeat would end the session");
const _: () = assert!(fits(1, SESSION_SILENCE_MAX, NODE_TIMEOUT_MIN), "a new leader would count the node as dead");

/// How often a node tells a watching client how far it is.
pub const WATCH_PROGRESS_EVERY: Duration = Duration::from_secs(1);
/// The client gives up a node that is silent for this long.
pub const WATCH_SILENCE_MAX: Duration = Duration::from_secs(4);
const _: () = assert!(fits(3, WATCH_PROGRESS_EVERY, WATCH_SILENCE_MAX), "a busy node would lose its watchers");

/// How long a backup waits for the nodes to hold their writes. The writes of all clients wait for the slowest node.
pub const HOLD_ANSWER_MAX: Duration = Duration::from_millis(500);
/// A node holds writes for at most this long, whatever becomes of the backup.
pub const HOLD_MAX_MS: u64 = 1_000;
const _: () = assert!(2 * HOLD_ANSWER_MAX.as_millis() <= HOLD_MAX_MS as u128, "a hold would end before its release");

/// How long a node waits for a busy engine before it reports the sizes of its partitions.
pub const SIZES_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long the viewleader waits for them.
pub const SIZES_ANSWER_MAX: Duration = Duration::from_millis(1500);
const _: () = assert!(fits(1, SIZES_WAIT_MAX, SIZES_ANSWER_MAX), "a busy node's sizes would be missing");

/// How long the leader waits for a majority to commit a request. It may still be committed later.
pub const COMMIT_WAIT_MAX: Duration = Duration::from_secs(4);
/// How long another viewleader waits for the leader's answer.
pub const FORWARD_MAX: Duration = Duration::from_secs(5);
/// How long a new member or host waits for any viewleader's answer.
pub const JOIN_ANSWER_MAX: Duration = Duration::from_secs(6);
const _: () = assert!(fits(1, COMMIT_WAIT_MAX, FORWARD_MAX), "the leader's reason would not reach the caller");
const _: () = assert!(fits(1, FORWARD_MAX, JOIN_ANSWER_MAX), "the caller would give up before the viewleader");

/// A node is *distant* if a round trip to it takes longer than this. Clients and nodes then spend a message to save a round trip.
pub const DISTANT_FROM: Duration = Duration::from_millis(1);
