//! Followers that answer, but lack committed entries: P56 (all right).

use crate::support::{Cluster, Node, Watcher, copy_directory, soon};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};
use tower::ServiceExt;
use viewleader::{HostNetwork, Network};
use wire::v1;

/// Registers a new storage node, and returns the epoch that contains it.
async fn change_view(cluster: &Cluster, nonce: u64) -> types::Epoch {
    Node::new(nonce).await.join(cluster).await.view.unwrap().epoch
}

/// Guards against a leader that sends nothing more to a follower that has lost entries. Nothing is proposed while it catches up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_on_an_old_copy_catches_up_in_an_idle_group() {
    let mut cluster = Cluster::started(3);
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let (data, copy) = (cluster.data_dir(follower), cluster.directory.path().join("copy"));
    Watcher::new(&cluster.members[follower]).await.view_where(|_| true).await;
    cluster.members[follower].kill().await;
    copy_directory(&data, &copy);
    cluster.members[follower].start();
    // After two changes, the leader has surely heard that the follower has the first one.
    let mut epoch = types::Epoch(0);
    for nonce in 1..=2 {
        epoch = change_view(&cluster, nonce).await;
        Watcher::new(&cluster.members[follower]).await.view_where(|view| view.epoch >= epoch).await;
    }
    cluster.members[follower].kill().await;
    copy_directory(&copy, &data);
    cluster.members[follower].start();
    Watcher::new(&cluster.members[follower]).await.view_where(|view| view.epoch >= epoch).await;
    // In a debug build, an assertion of openraft would end the leader, and the next one would help the follower.
    cluster.members[leader].client().status(v1::StatusRequest {}).await.expect("the leader runs");
}

/// Reaches one member through a proxy.
struct Detour {
    member: String,
    proxy: String,
}

impl Network for Detour {
    fn channel(&self, address: &str) -> Result<Channel, String> {
        HostNetwork::default().channel(if address == self.member { &self.proxy } else { address })
    }
}

/// Starts a proxy that passes on all calls to this member, but no entries while `blocks_entries` is set.
async fn detour(member: &str, blocks_entries: Arc<AtomicBool>) -> Detour {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = listener.local_addr().unwrap().to_string();
    let channel = HostNetwork::default().channel(member).unwrap();
    let forward = tower::service_fn(move |request: Request<Body>| {
        let is_blocked = blocks_entries.load(Ordering::SeqCst) && request.uri().path().ends_with("/AppendEntries");
        let channel = channel.clone();
        async move {
            if is_blocked {
                return Ok(tonic::Status::unavailable("blocked").into_http::<Body>());
            }
            channel.oneshot(request).await
        }
    });
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    tokio::spawn(Server::builder().serve_with_incoming(forward, incoming));
    Detour { member: member.to_owned(), proxy }
}

/// Waits for a status in which the member at `place` has this role.
async fn status_with_role(cluster: &Cluster, place: usize, role: &str) -> v1::StatusReply {
    let address = &cluster.members[place].config.advertise;
    soon(role, async {
        loop {
            let leader = cluster.leader().await;
            let status = cluster.members[leader].client().status(v1::StatusRequest {}).await.unwrap().into_inner();
            if status.members.iter().any(|member| member.address == *address && member.role == role) {
                return status;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await
}

/// Guards against counting on a follower only because it answers, in the status and in a change of the members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_follower_that_stays_behind_is_an_alarm_and_does_not_count() {
    const BEHIND: usize = 2;
    let mut cluster = Cluster::new(3);
    let (address, blocks_entries) = (cluster.members[BEHIND].config.advertise.clone(), Arc::<AtomicBool>::default());
    let network = Arc::new(detour(&address, blocks_entries.clone()).await);
    for member in &mut cluster.members[..BEHIND] {
        member.network = network.clone();
        member.start();
    }
    cluster.leader().await;
    cluster.members[BEHIND].start();
    status_with_role(&cluster, BEHIND, "follower").await;

    blocks_entries.store(true, Ordering::SeqCst);
    change_view(&cluster, 1).await;
    let is_named =
        |status: &v1::StatusReply| status.alarms.iter().any(|it| it.contains(&format!("({address}) is behind")));
    let status = status_with_role(&cluster, BEHIND, "behind").await;
    assert!(is_named(&status), "{:?}", status.alarms);

    let request = v1::RemoveMemberRequest { member: cluster.id_of(0).await };
    soon("a refused removal", async {
        loop {
            let reply = cluster.members[cluster.leader().await].client().remove_member(request).await.unwrap();
            if reply.into_inner().error.unwrap().message.contains(&format!("{address} has caught up")) {
                return;
            }
        }
    })
    .await;

    blocks_entries.store(false, Ordering::SeqCst);
    assert!(!is_named(&status_with_role(&cluster, BEHIND, "follower").await));
}
