//! P83 (protocol level) in a running group. A member that holds the level at 0.7 announces what a member of that release does.

use crate::support::{Cluster, Node, Watcher, register, soon};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use types::ProtocolLevel;
use wire::v1;

const REFUSAL: &str = "the cluster has protocol level 0.8, but this server announces 0.7";

async fn upgraded_nodes() -> Vec<Node> {
    let mut nodes = Vec::new();
    for nonce in 1..=3 {
        let mut node = Node::new(nonce).await;
        node.register.protocol_level = ProtocolLevel::V0_8.0;
        nodes.push(node);
    }
    nodes
}

/// Asks for the status until `wanted` holds. A busy machine causes elections, so the nodes register again each time.
async fn until(cluster: &Cluster, nodes: &mut [Node], wanted: impl Fn(&v1::StatusReply) -> bool) {
    soon("a status", async {
        loop {
            let _sessions = cluster.join_all(nodes).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
            let status = cluster.members[cluster.leader().await].client().status(v1::StatusRequest {}).await;
            if status.is_ok_and(|status| wanted(status.get_ref())) {
                return;
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn one_member_holds_the_level_and_afterwards_earlier_servers_are_refused() {
    let mut cluster = Cluster::new(3);
    for member in &mut cluster.members {
        member.config.environment.hold_protocol_level = Some(ProtocolLevel::V0_7);
        member.start();
    }
    let mut nodes = upgraded_nodes().await;
    until(&cluster, &mut nodes, |status| status.has_map).await;
    let format = |cluster: &Cluster, place| std::fs::read_to_string(cluster.data_dir(place).join("FORMAT")).ok();
    for place in 0..3 {
        let id = cluster.id_of(place).await;
        let held_for = |why| {
            let line = format!("viewleader {id} {why}");
            move |status: &v1::StatusReply| status.protocol_level == 0 && status.protocol_level_held_by.contains(&line)
        };
        until(&cluster, &mut nodes, held_for("announces 0.7")).await;
        cluster.members[place].stop().await.unwrap();
        until(&cluster, &mut nodes, held_for("is down")).await;
        assert!((0..3).all(|place| format(&cluster, place).is_none()));
        cluster.members[place].config.environment.hold_protocol_level = None;
        cluster.members[place].start();
    }
    until(&cluster, &mut nodes, |status| status.protocol_level == 1 && status.protocol_level_held_by.is_empty()).await;
    for place in 0..3 {
        Watcher::new(&cluster.members[place]).await.view_where(|view| view.level == ProtocolLevel::V0_8).await;
        assert_eq!(format(&cluster, place).as_deref(), Some("2\n"));
    }

    let refusal = cluster.refused(register(9, "127.0.0.1:9")).await.message;
    assert!(refusal.contains(REFUSAL), "{refusal}");
    cluster.add();
    cluster.joins(3, &[0, 1, 2]);
    cluster.members[3].config.environment.hold_protocol_level = Some(ProtocolLevel::V0_7);
    cluster.members[3].start();
    let refusal = cluster.members[3].ended().await.to_string();
    assert!(refusal.contains(REFUSAL), "{refusal}");
}

/// Guards against a founder of an earlier level that takes part because it needs no admission.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_late_founder_does_not_hold_a_new_cluster_back_and_must_have_its_level() {
    let mut cluster = Cluster::new(3);
    cluster.members[..2].iter_mut().for_each(|member| member.start());
    let mut nodes = upgraded_nodes().await;
    until(&cluster, &mut nodes, |status| status.has_map).await;
    for member in &cluster.members[..2] {
        assert_eq!(Watcher::new(member).await.view_where(|view| view.has_map()).await.level, ProtocolLevel::V0_8);
    }

    cluster.members[2].config.environment.hold_protocol_level = Some(ProtocolLevel::V0_7);
    cluster.members[2].start();
    let mut late = Watcher::new(&cluster.members[2]).await;
    tokio::time::timeout(Duration::from_millis(700), late.view_where(|_| true)).await.unwrap_err();
    cluster.members[2].stop().await.unwrap();
    cluster.members[2].config.environment.hold_protocol_level = None;
    cluster.members[2].start();
    Watcher::new(&cluster.members[2]).await.view_where(|view| view.level == ProtocolLevel::V0_8).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_console_says_what_holds_the_level_back() {
    let mut cluster = Cluster::new(1);
    let http = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = http.local_addr().unwrap();
    cluster.members[0].config.environment.hold_protocol_level = Some(ProtocolLevel::V0_7);
    cluster.members[0].start_with_http(Some(http));
    let mut nodes = upgraded_nodes().await;
    let _sessions = cluster.join_all(&mut nodes).await;
    let notice = format!("the protocol level is held back at 0.7: viewleader {} announces 0.7", cluster.id_of(0).await);
    let mut page = TcpStream::connect(address).await.unwrap();
    page.write_all(b"GET /console/events HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    let mut lines = BufReader::new(page).lines();
    soon("the notice", async { while !lines.next_line().await.unwrap().unwrap().contains(&notice) {} }).await;
}
