//! The leader's heartbeats, and how long it waits for answers.
//!
//! openraft has one setting for both. Heartbeats must be frequent, but an entry that takes longer than one heartbeat to reach
//! another member's disk would then be repeated forever, and the group would commit nothing. So openraft's setting is only
//! the timeout, and its own heartbeats are off.

use super::group_types::Raft;
use openraft::ServerState;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(75);
/// How long a member may take to answer a heartbeat. Reads are confirmed with heartbeats, too.
pub(super) const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a member may take to receive entries and write them to its disk.
pub(super) const ENTRIES_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends heartbeats whenever this member leads. Returns when openraft has stopped.
pub(super) async fn send_heartbeats(raft: Raft) {
    let mut role = raft.server_metrics();
    while role.wait_for(|role| role.state == ServerState::Leader).await.is_ok() {
        if raft.trigger().heartbeat().await.is_err() {
            return;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
