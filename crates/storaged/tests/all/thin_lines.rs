//! Nodes whose lines to each other carry 1 MB a second.

use crate::support::cluster::TestCluster;
use crate::support::leaders::FakeLeaders;
use crate::support::nodes::Asker;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use storaged::Config;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use types::NodeId;
use wire::v1::node_message::Message as Up;

const VALUE_BYTES: usize = 1_000_000;

async fn trickle(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, carried: Arc<AtomicUsize>) -> Option<()> {
    let mut buffer = vec![0; 10_000];
    loop {
        let bytes = from.read(&mut buffer).await.ok().filter(|bytes| *bytes > 0)?;
        sleep(Duration::from_micros(bytes as u64)).await;
        to.write_all(&buffer[..bytes]).await.ok()?;
        carried.fetch_add(bytes, Relaxed);
    }
}

async fn proxy(listener: TcpListener, server: SocketAddr, carried: Arc<AtomicUsize>) {
    while let Ok((caller, _)) = listener.accept().await {
        let Ok(server) = TcpStream::connect(server).await else { continue };
        caller.set_nodelay(true).and(server.set_nodelay(true)).unwrap();
        let ((from_caller, to_caller), (from_server, to_server)) = (caller.into_split(), server.into_split());
        tokio::spawn(trickle(from_caller, to_server, carried.clone()));
        tokio::spawn(trickle(from_server, to_caller, carried.clone()));
    }
}

/// P78 (slow is not dead), P79 (far nodes). Guards against a long value that is sent again, or makes nodes look silent or stuck, on a
/// stream that its sender has dialled and on one that it has accepted. Also against round trips that never reach the leader.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_long_value_crosses_each_line_once() {
    let (carried, mut addresses) = (Arc::new(AtomicUsize::new(0)), Vec::new());
    for machine in 21..24 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let public = listener.local_addr().unwrap();
        let server = SocketAddr::from(([127, 0, 0, machine], public.port()));
        addresses.push((public.to_string(), server.to_string()));
        tokio::spawn(proxy(listener, server, carried.clone()));
    }
    let mut asker = Asker::new(&addresses[1].1);
    let cluster = TestCluster::start_with(FakeLeaders::new(3, 1), 3, move |index, config| {
        let (public, listen) = addresses[index].clone();
        Config { listen, advertise: Some(public), ..config }
    })
    .await;
    let leaders = &cluster.leaders;
    while let Some(other) = leaders.view().configurations[0].primary().filter(|node| *node != NodeId(2)) {
        leaders.depose(other);
    }
    let story = async {
        asker.put("key", "short").await;
        leaders.heard(|up| matches!(up, Up::Heartbeat(heartbeat) if heartbeat.round_trips.len() == 2)).await;
        let is_complaint = |up: &Up| match up {
            Up::Heartbeat(heartbeat) => !heartbeat.silent_peers.is_empty(),
            other => matches!(other, Up::Stuck(_)),
        };
        let (before, value) = (carried.load(Relaxed), "x".repeat(VALUE_BYTES));
        let (has_complained, _) =
            tokio::join!(leaders.hears_within(Duration::from_secs(4), is_complaint), asker.put("key", &value));
        assert!(!has_complained, "a node was reported as silent or stuck");
        let copies = (carried.load(Relaxed) - before) as f64 / VALUE_BYTES as f64;
        assert!((1.0..2.6).contains(&copies), "{copies}");
    };
    timeout(Duration::from_secs(60), story).await.unwrap();
}
