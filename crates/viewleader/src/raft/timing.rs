//! The times of heartbeats and elections, which depend on each other.

use std::ops::Range;
use std::time::Duration;
use wire::timing::fits;

pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(75);
/// How long a member may take to answer a heartbeat. Reads are confirmed with heartbeats, too.
pub(super) const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a member may take to receive entries and write them to its disk.
pub(super) const ENTRIES_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a member may take to receive a chunk of a snapshot, and after the last one to write the snapshot to its disk.
pub(super) const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a candidate waits for votes.
pub(super) const VOTE_TIMEOUT: Duration = Duration::from_millis(250);
/// If openraft takes longer than this to handle a message, it is assumed to be waiting for the disk.
pub(super) const BLOCKED_AFTER: Duration = Duration::from_millis(150);
/// Members refuse pre-votes and votes for this long after they have heard from a leader.
pub(super) const LEADER_HEARD: Duration = Duration::from_millis(300);
/// How long a member waits without a leader. The time is random, so that members rarely ask for pre-votes together.
pub(super) const SILENCE_MS: Range<u64> = 300..500;

const _: () = assert!(fits(3, HEARTBEAT_INTERVAL, LEADER_HEARD), "two lost heartbeats would allow an election");
const _: () = assert!(fits(1, BLOCKED_AFTER, HEARTBEAT_TIMEOUT), "a member with a busy disk would not answer in time");
const _: () = assert!(LEADER_HEARD.as_millis() <= SILENCE_MS.start as u128, "the first pre-vote would be refused");
