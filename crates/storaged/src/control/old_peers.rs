//! P83 (protocol level): a node that has just started ends if a server of its cluster runs a release before 0.7.

use tls::Identity;
use types::{NodeId, ProtocolLevel, View};
use wire::old_servers::{self, OldServer};
use wire::{Connector, connection};

/// Asks the `viewleaders`, and the live storage nodes except `own`.
///
/// # Errors
/// If one of them is old.
pub(crate) async fn check_cluster(
    connector: Connector,
    own: NodeId,
    view: &View,
    viewleaders: Vec<String>,
) -> Result<(), OldServer> {
    // A new node with only its host's certificate may not ask.
    if view.level > ProtocolLevel::V0_7 || matches!(connector.credentials.identity(), Some(Identity::Host(_))) {
        return Ok(());
    }
    let nodes = view.nodes.values().filter(|node| node.alive && node.id != own).map(|node| node.address.clone());
    let with_channel = |address: String| {
        let channel = connector.connect_lazy(&connection::endpoint(&address).ok()?);
        Some((address, channel))
    };
    let servers = viewleaders.into_iter().chain(nodes).filter_map(with_channel).collect();
    old_servers::check(view.cluster, servers).await
}
