//! Storage nodes of an encrypted cluster, and others who want to replicate data as one of them.

use crate::support::leaders::{CLUSTER, FakeLeaders};
use crate::support::nodes::{TestNode, await_audit_line, config};
use std::time::Duration;
use tls::{Authority, Credentials, Identity, fingerprint, now_s};
use types::{NodeId, Trust};
use wire::convert::cluster_to_wire;
use wire::v1::peer_client::PeerClient;
use wire::{Connector, connection, v1};

/// The stand-in for the viewleaders does not encrypt, so this is a cluster that is being moved to TLS.
fn credentials(authority: &Authority, identity: &Identity) -> Credentials {
    let (trust, key, chain) =
        authority.credentials(identity, Duration::from_secs(1000), now_s()).unwrap().read().unwrap();
    let credentials = Credentials::default();
    credentials.install(Trust { accepts_plain: true, ..trust }, key, chain).unwrap();
    credentials
}

/// Whether node 2 answers someone who claims to be node 1.
async fn is_taken_for_node_1(address: &str, credentials: &Credentials) -> bool {
    let channel = Connector::new(None, credentials.clone()).connect(&connection::endpoint(address).unwrap()).await;
    let greeting = v1::PeerBatch {
        cluster: cluster_to_wire(CLUSTER),
        from_node: 1,
        from_incarnation: 1_000,
        to_node: 2,
        ..Default::default()
    };
    PeerClient::new(channel.unwrap()).exchange(tokio_stream::once(greeting)).await.is_ok()
}

/// Guards against any holder of a certificate changing replicas.
#[tokio::test(flavor = "multi_thread")]
async fn only_node_1_speaks_for_node_1() {
    let authority = Authority::create(CLUSTER, now_s()).unwrap();
    let (leaders, directory) = (FakeLeaders::new(2, 8), tempfile::tempdir().unwrap());
    let (leaders_address, _stop) = leaders.serve().await;
    let mut nodes = Vec::new();
    for node in 1..=2 {
        let mut config = config(&directory.path().join(node.to_string()), std::slice::from_ref(&leaders_address));
        config.environment.credentials = credentials(&authority, &Identity::Node(NodeId(node)));
        nodes.push(TestNode::start_with(config));
        leaders.view_with(|view| view.nodes.len() == node as usize).await;
    }
    let view = leaders.view_with(|view| view.has_map()).await;
    let address = &view.nodes[&NodeId(2)].address;
    let own = credentials(&authority, &Identity::Node(NodeId(1)));
    // Node 2 may not know node 1 yet.
    while !is_taken_for_node_1(address, &own).await {}
    let others = [Identity::Node(NodeId(3)), Identity::User("ann".into()), Identity::Host("3f".into())];
    for other in others {
        assert!(!is_taken_for_node_1(address, &credentials(&authority, &other)).await, "{other}");
    }
    let anonymous = Credentials::pinned(fingerprint(authority.certificate())).unwrap();
    assert!(!is_taken_for_node_1(address, &anonymous).await, "without a certificate");
    await_audit_line(&directory.path().join("2"), "can't speak for n1").await;
}
