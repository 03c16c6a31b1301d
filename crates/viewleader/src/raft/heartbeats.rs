//! The leader's heartbeats. openraft's own timer is off, because a disabled leader must fall silent, so that the others replace
//! it: P37 (sick servers). So must a leader that gives way: P110 (dialling).

use super::Group;
use crate::raft::timing::HEARTBEAT_INTERVAL;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use viewcore::dialling::Standing;

/// Sends heartbeats whenever this member leads and works. Returns when openraft has stopped.
pub(super) async fn send_heartbeats(group: Group) {
    let mut role = group.raft.server_metrics();
    while role.wait_until(|role| role.state == ServerState::Leader).await.is_ok() {
        let gives_way = group.standing() == Standing::GivingWay;
        if group.check_works().is_ok() && !gives_way && group.raft.trigger().heartbeat().await.is_err() {
            return;
        }
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    }
}
