//! P17 (confirmed reads), P103 (early answers): a client is beside node 1, and all primaries are far away.

use crate::support::cluster::TestCluster;
use crate::support::leaders::FakeLeaders;
use bytes::Bytes;
use client::{Client, Options, Tx};
use std::net::SocketAddr;
use std::time::Duration;
use storaged::Config;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use types::{Condition, NodeId, ProtocolLevel};

const ROUND_TRIP: Duration = Duration::from_millis(60);

async fn delay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
    let (line, mut travelling) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    tokio::spawn(async move {
        while let Some((due, bytes)) = travelling.recv().await {
            sleep_until(due).await;
            to.write_all(&bytes).await.ok();
        }
    });
    let mut buffer = vec![0; 64 << 10];
    while let Ok(bytes @ 1..) = from.read(&mut buffer).await {
        line.send((Instant::now() + ROUND_TRIP / 2, buffer[..bytes].to_vec())).ok();
    }
}

async fn proxy(listener: TcpListener, server: SocketAddr) {
    while let Ok((caller, _)) = listener.accept().await {
        let Ok(server) = TcpStream::connect(server).await else { continue };
        caller.set_nodelay(true).and(server.set_nodelay(true)).unwrap();
        let ((from_caller, to_caller), (from_server, to_server)) = (caller.into_split(), server.into_split());
        tokio::spawn(delay(from_caller, to_server));
        tokio::spawn(delay(from_server, to_caller));
    }
}

/// Of two nodes, the one with the lower ID connects. So delays before nodes 2 and 3 are between all three.
async fn start() -> (TestCluster, Client) {
    let mut addresses = vec![None];
    for machine in 32..34 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let public = listener.local_addr().unwrap();
        let server = SocketAddr::from(([127, 0, 0, machine], public.port()));
        addresses.push(Some((public.to_string(), server.to_string())));
        tokio::spawn(proxy(listener, server));
    }
    let configure = move |index: usize, config| match addresses[index].clone() {
        Some((public, listen)) => Config { listen, advertise: Some(public), ..config },
        None => config,
    };
    let cluster = TestCluster::start_with(FakeLeaders::new(3, 4), 3, configure).await;
    cluster.leaders.depose(NodeId(1));
    cluster.leaders.set_level(ProtocolLevel::V0_8);
    let near = [cluster.leaders.view().nodes[&NodeId(1)].address.clone()];
    loop {
        match Client::connect(&near, Options::default()).await {
            Ok(client) if client.view().level == ProtocolLevel::V0_8 => return (cluster, client),
            _ => sleep(Duration::from_millis(10)).await,
        }
    }
}

/// Repeats a call until it takes no more round trips than these. The first ones measure the distances.
async fn reaches<T>(what: &str, round_trips: u32, call: impl AsyncFn() -> T) {
    for _ in 0..60 {
        sleep(2 * ROUND_TRIP).await;
        let began = Instant::now();
        call().await;
        assert!(began.elapsed() >= ROUND_TRIP, "{what} has asked no majority");
        if began.elapsed() < round_trips * ROUND_TRIP + ROUND_TRIP * 3 / 4 {
            return;
        }
    }
    panic!("{what} takes more than {round_trips} round trips");
}

/// Guards against shortcuts that are never taken, and against a client that depends on its near follower.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_near_follower_saves_a_round_trip() {
    let (mut cluster, client) = start().await;
    let view = client.view();
    let at = |node| {
        let keys = (0..).map(|number| Bytes::from(format!("plain/{number}")));
        keys.take(100).find(|key| view.primary(view.partition_of(key)).unwrap().id == NodeId(node)).unwrap()
    };
    let apart = [at(2), at(3)];
    let transfer = async |keys: &[Bytes]| {
        let function = |tx: Tx| async move {
            tx.get_many(keys).await?;
            keys.iter().try_for_each(|key| tx.put(key.clone(), "moved"))
        };
        client.run_transaction(function).await.unwrap();
    };
    let story = async {
        reaches("a put", 1, async || client.put("{a}/1", "1", Condition::None).await.unwrap()).await;
        reaches("a failed condition", 1, async || client.put("{a}/1", "2", Condition::Absent).await).await;
        reaches("a get", 1, async || client.get("{a}/1").await.unwrap().unwrap()).await;
        reaches("a list of a tag", 1, async || client.list("{a}/").await.unwrap()).await;
        reaches("a function of a tag", 2, async || transfer(&["{a}/1".into(), "{a}/2".into()]).await).await;
        reaches("a function of two partitions", 3, async || transfer(&apart).await).await;
        reaches("a read of two partitions", 2, async || client.read_together(&apart).await.unwrap()).await;
        reaches("a list without a tag", 2, async || assert_eq!(client.list("plain/").await.unwrap().items.len(), 2))
            .await;

        cluster.take(1).crash().await;
        client.put("{a}/1", "alone", Condition::None).await.unwrap();
        assert_eq!(client.get("{a}/1").await.unwrap().unwrap().value, "alone");
    };
    timeout(Duration::from_secs(120), Box::pin(story)).await.unwrap();
}
