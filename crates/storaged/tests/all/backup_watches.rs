//! The watch with which a backup follows all keys.

use crate::support::cluster::TestCluster;
use client::{Client, Cursor, Options, WatchEvent};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use types::{Condition, NodeId, ProtocolLevel};

const PATIENCE: Duration = Duration::from_secs(30);

async fn connect_at(cluster: &TestCluster, level: ProtocolLevel) -> Client {
    let node = [cluster.leaders.view().nodes[&NodeId(1)].address.clone()];
    loop {
        match Client::connect(&node, Options { timeout: PATIENCE }).await {
            Ok(client) if client.view().level == level && client.view().has_map() => return client,
            _ => sleep(Duration::from_millis(10)).await,
        }
    }
}

/// Guards against a backup that loses changes or stalls after it has left more than a window of them unread. The protocol level
/// decides which call carries its watch.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_reads_late_gets_every_change() {
    let cluster = TestCluster::start(1, 1).await;
    for level in [ProtocolLevel::V0_7, ProtocolLevel::V0_8] {
        cluster.leaders.set_level(level);
        let client = timeout(PATIENCE, connect_at(&cluster, level)).await.unwrap();
        let mut watch = client.watch_for_backup(Cursor::default()).unwrap();
        let mut next_events = async || timeout(PATIENCE, watch.next_batch()).await.unwrap().unwrap().1;
        while next_events().await != [WatchEvent::Watching] {}
        let written: Vec<String> = (0..40).map(|number| format!("{level}/{number}")).collect();
        for key in &written {
            client.put(key.clone(), vec![7; 64 << 10], Condition::None).await.unwrap();
        }
        let mut changed = Vec::new();
        while changed.len() < written.len() {
            for event in next_events().await {
                let WatchEvent::Changed { key, .. } = event else { panic!("{event:?} at level {level}") };
                changed.push(key);
            }
        }
        assert_eq!(changed, written);
    }
}
