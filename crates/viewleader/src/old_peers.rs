//! P83 (protocol level): keeps this member apart from programs before release 0.7.
//!
//! Of an old server and a new one, the one that starts later is refused. So a cluster that runs is never stopped by the check.

use crate::member_channels::MemberChannels;
use crate::raft::Group;
use std::time::Duration;
use tls::Identity;
use types::ProtocolLevel;
use wire::old_servers::{self, OldServer};

/// A storage node that waits for its registration gives up after 700 ms.
const NODE_ANSWER_MAX: Duration = Duration::from_millis(200);

/// Asks the other members and the live storage nodes, once this member knows its cluster.
///
/// # Errors
/// If one of them is old. This member must end then.
pub(crate) async fn check_cluster(group: &Group, members: &MemberChannels) -> Result<(), OldServer> {
    let mut states = group.state();
    let Ok(state) = states.wait_for(|state| state.view().is_some()).await.map(|state| state.clone()) else {
        return Ok(());
    };
    let network = group.network();
    // A new member with only its host's certificate may not ask.
    if state.level() > ProtocolLevel::V0_7 || matches!(network.identity(), Some(Identity::Host(_))) {
        return Ok(());
    }
    let mut servers = Vec::new();
    for address in group.addresses().into_values().filter(|address| address != group.address()) {
        servers.extend(members.channel(&address).map(|channel| (address, channel)));
    }
    for node in state.nodes().filter(|node| node.alive) {
        servers.extend(network.node_channel(&node.address).map(|channel| (node.address.clone(), channel)));
    }
    old_servers::check(state.cluster(), servers).await
}

/// Whether the storage node at `address`, which has announced `level`, is old.
pub(crate) async fn is_old_node(group: &Group, address: &str, level: ProtocolLevel) -> bool {
    if level > ProtocolLevel::V0_7 {
        return false;
    }
    let Ok(channel) = group.network().node_channel(address) else { return false };
    old_servers::is_old(channel, group.cluster(), NODE_ANSWER_MAX).await
}
