//! A network cut that never ends, with one node that reaches both sides.

use crate::support::cluster::TestCluster;
use crate::support::leaders::FakeLeaders;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use storaged::Config;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use types::NodeId;
use wire::v1;
use wire::v1::diagnosis_client::DiagnosisClient;

/// The address of a node's machine. Nodes are counted from 0.
fn machine(index: usize) -> IpAddr {
    [127, 0, 0, 11 + index as u8].into()
}

/// What a proxy in front of a server holds back.
#[derive(Clone, Copy)]
enum Blocks {
    /// Everything from this machine, once the cut has begun.
    Machine(IpAddr),
    /// The streams of peers, always. The server can relay, but not replicate.
    PeerStreams,
}

async fn proxy(listener: TcpListener, server: SocketAddr, blocks: Blocks, cut: CancellationToken) {
    while let Ok((mut caller, from)) = listener.accept().await {
        let cut = cut.clone();
        tokio::spawn(async move {
            let mut first = [0];
            caller.peek(&mut first).await.ok()?;
            let mut server = TcpStream::connect(server).await.ok()?;
            caller.set_nodelay(true).and(server.set_nodelay(true)).ok()?;
            tokio::select! {
                biased;
                () = cut.cancelled(), if matches!(blocks, Blocks::Machine(blocked) if blocked == from.ip()) => {}
                () = async {}, if matches!(blocks, Blocks::PeerStreams) && first == *b"R" => {}
                _ = tokio::io::copy_bidirectional(&mut caller, &mut server) => return None,
            }
            // Like a cut cable, this closes nothing.
            std::future::pending::<Option<()>>().await
        });
    }
}

/// P19 (failover). Guards against a peer stream, a session or a forwarded request that waits for the end of a partial cut.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_goes_around_a_partial_cut() {
    let (leaders, cut) = (FakeLeaders::new(3, 8), CancellationToken::new());
    let leader: SocketAddr = leaders.serve().await.0.parse().unwrap();
    // Node 1 loses node 2 and the viewleader. The last proxy is the viewleader's.
    let blocks =
        [Blocks::Machine(machine(1)), Blocks::Machine(machine(0)), Blocks::PeerStreams, Blocks::Machine(machine(0))];
    let mut addresses = Vec::new();
    for (index, blocks) in blocks.into_iter().enumerate() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let public = listener.local_addr().unwrap();
        let server = if index == 3 { leader } else { SocketAddr::new(machine(index), public.port()) };
        addresses.push((public.to_string(), server.to_string()));
        tokio::spawn(proxy(listener, server, blocks, cut.clone()));
    }
    let public_leader = addresses[3].0.clone();
    let cluster = TestCluster::start_with(leaders, 3, move |index, mut config| {
        config.environment.local_address = Some(machine(index));
        let (public, listen) = addresses[index].clone();
        Config { listen, advertise: Some(public), leaders: vec![addresses[3].0.clone()], ..config }
    })
    .await;
    cluster.leaders.depose(NodeId(3));
    let mut asker = cluster.asker(1);
    let story = async {
        for key in 0..40 {
            asker.put(&format!("key-{key}"), "before").await;
        }
        cut.cancel();
        for key in 0..40 {
            asker.put(&format!("key-{key}"), "during").await;
        }
        // Node 1 has to hear of its new partitions.
        cluster.leaders.depose(NodeId(2));
        cluster.leaders.depose(NodeId(3));
        for key in 0..40 {
            assert_eq!(asker.get(&format!("key-{key}")).await.as_deref(), Some("during"));
        }
        assert!(cluster.leaders.view().configurations.iter().all(|partition| partition.primary() == Some(NodeId(1))));
        while asker.sizes().await.iter().map(|size| size.keys).sum::<u64>() < 40 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        // `dhtctl doctor` learns of it.
        let address = cluster.leaders.view().nodes[&NodeId(1)].address.clone();
        let mut diagnosis = DiagnosisClient::connect(format!("http://{address}")).await.unwrap();
        let detours = diagnosis.examine(v1::ExamineRequest {}).await.unwrap().into_inner().detours;
        assert!(detours.iter().any(|detour| detour.target == public_leader), "{detours:?}");
    };
    tokio::time::timeout(Duration::from_secs(60), story).await.unwrap();
}
