//! P30 (agreed time) and P31 (expired keys): three nodes whose wall clocks jump.

use crate::support::cluster::TestCluster;
use crate::support::redis::{Redis, configured_cluster};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};
use types::NodeId;

const KEYS: usize = 24;
const HOUR_S: i64 = 3_600;

/// How many seconds the wall clock of each node is ahead.
#[derive(Clone, Default)]
struct WallClocks(Arc<[AtomicI64; 3]>);

impl WallClocks {
    fn set(&self, ahead_s: [i64; 3]) {
        self.0.iter().zip(ahead_s).for_each(|(wall_clock, ahead_s)| wall_clock.store(ahead_s, Ordering::SeqCst));
    }
}

/// The fourth start and all later ones must be of node 1.
async fn cluster() -> (TestCluster, Vec<String>, WallClocks) {
    let (wall_clocks, starts) = (WallClocks::default(), AtomicUsize::new(0));
    let of_nodes = wall_clocks.clone();
    let (cluster, addresses) = configured_cluster(3, 8, move |mut config| {
        let (wall_clocks, start) = (of_nodes.clone(), starts.fetch_add(1, Ordering::SeqCst));
        config.environment.wall_clock = Arc::new(move || {
            let ahead_s = wall_clocks.0[if start < 3 { start } else { 0 }].load(Ordering::SeqCst);
            let shift = Duration::from_secs(ahead_s.unsigned_abs());
            if ahead_s < 0 { SystemTime::now() - shift } else { SystemTime::now() + shift }
        });
        config
    })
    .await;
    (cluster, addresses, wall_clocks)
}

/// Sends the command for each key, and expects the same reply for all.
async fn for_all(redis: &mut Redis, command: &str, reply: &str) {
    for key in 0..KEYS {
        let command = command.replace('#', &key.to_string());
        assert_eq!(redis.ask(&command).await, reply, "{command}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_wrong_clock_neither_ends_nor_prolongs_a_ttl() {
    let (mut cluster, addresses, wall_clocks) = cluster().await;
    let mut redis = Redis::connect(&addresses[0]).await;
    for_all(&mut redis, "SET before# v EX 3600", "OK").await;
    for (ahead_s, restarts) in [(48 * HOUR_S, false), (-48 * HOUR_S, false), (48 * HOUR_S, true)] {
        wall_clocks.set([ahead_s, 0, 0]);
        if restarts {
            cluster.take(1).stop().await;
            cluster.restart(1).await;
            redis = Redis::connect(&addresses[0]).await;
            while redis.ask("GET ready").await != "nil" {}
        }
        for_all(&mut redis, "GET before#", "v").await;
        for_all(&mut redis, "SET during# v EX 3600", "OK").await;
        wall_clocks.set([0; 3]);
        for key in (0..KEYS).flat_map(|key| [format!("before{key}"), format!("during{key}")]) {
            let left_s: i64 = redis.ask(&format!("TTL {key}")).await.parse().unwrap();
            assert!((HOUR_S - 300..=HOUR_S + 5).contains(&left_s), "{key} has {left_s} s after a jump of {ahead_s} s");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_that_expired_during_sleep_are_gone_for_every_request_and_stay_gone() {
    let (mut cluster, addresses, wall_clocks) = cluster().await;
    let mut redis = Redis::connect(&addresses[1]).await;
    let requests = [
        ("GET k#", "nil"),
        ("SET k# w XX", "nil"),
        ("DEL k#", "0"),
        ("PERSIST k#", "0"),
        ("DEL other# k#", "0"),
        ("EXISTS k# other#", "0"),
        ("KEYS k#", "[]"),
    ];
    for (round, (command, reply)) in (1..).zip(requests) {
        for_all(&mut redis, "SET k# v EX 3600", "OK").await;
        wall_clocks.set([2 * round * HOUR_S; 3]);
        for_all(&mut redis, command, reply).await;
    }
    wall_clocks.set([0; 3]);
    cluster.take(1).crash().await;
    cluster.leaders.depose(NodeId(1));
    for_all(&mut redis, "GET k#", "nil").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn gateways_write_again_after_all_clocks_were_ahead() {
    let (cluster, addresses, wall_clocks) = cluster().await;
    let mut redis = Redis::connect(&addresses[0]).await;
    wall_clocks.set([HOUR_S; 3]);
    // A write with a TTL waits until its primary is sure of the time.
    for _ in 0..2 {
        for_all(&mut redis, "SET k# v EX 3600", "OK").await;
    }
    wall_clocks.set([0; 3]);
    for_all(&mut redis, "SET k# v EX 3600", "OK").await;
    for_all(&mut redis, "INCR counter#", "1").await;
    let http = crate::http::Http::of(&cluster.leaders, 2).await;
    for key in 0..KEYS {
        assert_eq!(http.ask("PUT", &format!("/kvs/keys/k{key}"), r#"{"value": "w"}"#).await.0, 200);
    }
}
