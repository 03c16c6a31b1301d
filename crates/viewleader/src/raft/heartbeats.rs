//! The leader's heartbeats, and how long it waits for answers.
//!
//! openraft has one setting for both. Heartbeats must be frequent, but an entry that takes longer than one heartbeat to reach
//! another member's disk would then be repeated forever, and the group would commit nothing. So openraft's setting is only
//! the timeout, and its own heartbeats are off.

use super::Group;
use crate::raft::timing::HEARTBEAT_INTERVAL;
use openraft::ServerState;

/// Sends heartbeats whenever this member leads and works. Returns when openraft has stopped.
pub(super) async fn send_heartbeats(group: Group) {
    let mut role = group.raft.server_metrics();
    while role.wait_for(|role| role.state == ServerState::Leader).await.is_ok() {
        if group.check_works().is_ok() && group.raft.trigger().heartbeat().await.is_err() {
            return;
        }
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    }
}
