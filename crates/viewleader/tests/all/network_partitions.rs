//! A group of real members whose connections to each other are cut.
//!
//! Members are isolated, cut off in one direction, and killed, while an operator keeps changing the view. Time is real
//! here, so every run is different. `simulated_network.rs` tests more faults in less time.

use crate::support::client_history::{self, Seen};
use crate::support::cuttable_links::Links;
use crate::support::{Cluster, Node, client, soon};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use types::NodeId;
use wire::v1;

const ROUNDS: u64 = 8;
/// Changes that must be acknowledged during each fault.
const CHANGES: u64 = 2;

/// Waits until more changes are acknowledged. Fails if a watcher has failed.
async fn more_changes(seen: &Seen, tasks: &[JoinHandle<()>]) {
    let wanted = seen.changes() + CHANGES;
    soon("changes by a majority", async {
        while seen.changes() < wanted {
            assert!(tasks.iter().all(|task| !task.is_finished()), "a watcher has failed, see its panic above");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
}

/// Three members whose connections to each other can be cut.
async fn connected(delay: Duration) -> (Cluster, Vec<String>, Links) {
    let mut cluster = Cluster::new(3);
    let addresses: Vec<String> = cluster.members.iter().map(|member| member.config.advertise.clone()).collect();
    let links = Links::new(&addresses, delay).await;
    for (place, member) in cluster.members.iter_mut().enumerate() {
        member.network = Arc::new(links.network_of(place, &addresses));
        member.start();
    }
    (cluster, addresses, links)
}

/// Guards against a new connection for each read. With encryption, a busy group then does nothing but handshakes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_keep_their_connections() {
    let (cluster, _, links) = connected(Duration::ZERO).await;
    for _ in 0..20 {
        cluster.leader().await;
    }
    assert!(links.channels() <= 12, "each member needs two for each other one, not {} in all", links.channels());
}

/// Guards against a group that commits nothing because each answer takes longer than a heartbeat. A slow disk, a large
/// entry or a distant member has this effect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_answers_still_count() {
    let (cluster, _, _links) = connected(Duration::from_millis(120)).await;
    // An impatient leader commits now and then too, if it is woken so late that the answer is there.
    let mut nodes = futures::future::join_all((1..=5).map(Node::new)).await;
    let _sessions = soon("five registrations", cluster.join_all(&mut nodes)).await;
}

/// Guards against two different views with the same epoch, and against losing an acknowledged change when leaders are
/// isolated, killed, or deposed without noticing it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn faults_never_split_the_view_or_lose_a_change() {
    let (mut cluster, addresses, links) = connected(Duration::ZERO).await;
    let mut node = Node::new(1).await;
    let _session = node.join(&cluster).await;
    let node_id = NodeId(node.register.node);

    let seen = Arc::new(Seen::default());
    let mut tasks: Vec<JoinHandle<()>> = Vec::new();
    for (place, address) in addresses.iter().enumerate() {
        tasks.push(tokio::spawn(client_history::watch(client(address), place, seen.clone())));
    }
    let members = addresses.iter().map(|address| client(address)).collect();
    tasks.push(tokio::spawn(client_history::operate(members, node_id, seen.clone())));

    let members = addresses.iter().map(|address| client(address)).collect();
    tasks.insert(0, tokio::spawn(client_history::read(members, seen.clone())));

    more_changes(&seen, &tasks).await;
    let mut leaders = Vec::new();
    for round in 0..ROUNDS {
        let leader = cluster.leader().await;
        leaders.push(leader);
        // Cutting incoming connections has an effect only on a follower, because the leader calls the others.
        let follower = round % 4 == 1 || round % 3 == 2;
        let (met, victim) = (links.held(), if follower { (leader + 1) % 3 } else { leader });
        match round % 4 {
            // The leader is isolated, and deposed without noticing it.
            0 => links.cut_only(|from, to| from == victim || to == victim),
            // The victim can send but not receive.
            1 => links.cut_only(|_, to| to == victim),
            // The victim can receive but not send.
            2 => links.cut_only(|from, _| from == victim),
            _ => cluster.members[victim].kill().await,
        }
        more_changes(&seen, &tasks).await;
        if round % 4 == 3 {
            cluster.members[victim].start();
        } else {
            soon("the cut meets a connection", async {
                while links.held() <= met {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            })
            .await;
        }
        links.cut_only(|_, _| false);
        more_changes(&seen, &tasks).await;
    }
    assert!(leaders.windows(2).any(|pair| pair[0] != pair[1]), "no leader was ever deposed: {leaders:?}");

    tasks.pop().unwrap().abort();
    let leader = cluster.leader().await;
    let last = soon("the last view", client_history::last_view(cluster.members[leader].client())).await;
    for (place, address) in addresses.iter().enumerate() {
        let request = v1::GetViewRequest { have_epoch: 0, linearizable: true };
        let reply = soon("the last view", client(address).get_view(request)).await.unwrap().into_inner();
        assert_eq!(reply.error, None);
        assert!(reply.epoch >= last.epoch.0, "member {place} lacks committed changes");
    }
    seen.check_weights(node_id, &last);
    tasks.iter().for_each(JoinHandle::abort);
}
