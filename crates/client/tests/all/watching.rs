//! Watches while primaries change.

use crate::fake_servers::{Act, refused, storage_node, view, viewleader};
use client::{Client, Cursor, Options, WatchFrom, WatchTarget};
use std::time::Duration;
use tokio::sync::watch;
use types::{ErrorCode, PartitionId, ProtocolLevel, Seq};

/// How often the view changes while a node sends without a pause.
const VIEW_CHANGES: u64 = 20;
/// Reached only if the test fails.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Guards against a watch that stays with a deposed primary because the view changed while other events were handled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_follows_the_primary_even_if_events_never_stop() {
    let mut nodes = [storage_node(1, |_| Act::Silence), storage_node(1, |_| Act::Silence)];
    let addresses = nodes.each_ref().map(|node| node.address().to_owned());
    let view_of = |epoch: u64| {
        let mut listed = [(1, addresses[0].as_str()), (2, addresses[1].as_str())];
        listed.rotate_left(epoch as usize % 2);
        view(epoch, &listed)
    };
    let (views, _) = watch::channel(view_of(2));
    let leader = viewleader(&views);
    let options = Options { timeout: TIMEOUT };
    let client = Client::connect(std::slice::from_ref(&leader.address), options).await.unwrap();
    let cursor = Cursor::at([(PartitionId(0), Seq(5))]);
    let mut watch = client.watch(WatchTarget::Prefix("".into()), WatchFrom::After(cursor)).unwrap();
    // Without a caller that takes events, the watch would stop. No key ever changes here.
    let taking = tokio::spawn(async move { while watch.next().await.is_ok() {} });
    for epoch in 2..2 + VIEW_CHANGES {
        views.send_replace(view_of(epoch));
        let subscriptions = &mut nodes[epoch as usize % 2].subscriptions;
        let subscribed = tokio::time::timeout(TIMEOUT, subscriptions.recv()).await;
        let subscribed =
            subscribed.unwrap_or_else(|_| panic!("no subscription at the primary of epoch {epoch}")).unwrap();
        assert_eq!((subscribed.partition, subscribed.after), (0, 5));
    }
    taking.abort();
}

/// Guards against a watch that waits for ever, because its client has a view from before a cold copy was put back.
#[tokio::test]
async fn a_watch_finds_the_primary_of_a_cluster_that_is_behind_its_view() {
    let (former, mut primary) =
        (storage_node(3, |_| refused(ErrorCode::NotPrimary)), storage_node(3, |_| Act::Silence));
    let (views, _) = watch::channel(view(9, &[(1, former.address()), (2, primary.address())]));
    let leader = viewleader(&views);
    let client = Client::connect(std::slice::from_ref(&leader.address), Options { timeout: TIMEOUT }).await.unwrap();
    let cursor = Cursor::at([(PartitionId(0), Seq(5))]);
    let _watch = client.watch(WatchTarget::Prefix("".into()), WatchFrom::After(cursor)).unwrap();
    let subscribed = tokio::time::timeout(TIMEOUT, primary.subscriptions.recv()).await;
    assert_eq!(subscribed.expect("no subscription at the primary").unwrap().after, 5);
}

/// Guards against a backup that finds no room at a node whose memory is full of other watches. Below protocol level 0.8, only
/// `Kv/Watch` gets the reserve.
#[tokio::test]
async fn a_backup_claims_the_reserve_in_a_way_that_all_nodes_understand() {
    for (level, is_shared) in [(ProtocolLevel::V0_7, false), (ProtocolLevel::V0_8, true)] {
        let mut node = storage_node(1, |_| Act::Silence);
        let mut view = view(1, &[(1, node.address())]);
        view.level = level;
        let (views, _) = watch::channel(view);
        let leader = viewleader(&views);
        let options = Options { timeout: TIMEOUT };
        let client = Client::connect(std::slice::from_ref(&leader.address), options).await.unwrap();
        let cursor = Cursor::at([(PartitionId(0), Seq(5))]);
        let mut next_subscription = async || {
            let subscribed = tokio::time::timeout(TIMEOUT, node.subscriptions.recv()).await.unwrap().unwrap();
            (subscribed.is_shared, subscribed.is_essential)
        };
        let _backup = client.watch_for_backup(cursor.clone()).unwrap();
        assert_eq!(next_subscription().await, (is_shared, true), "{level}");
        let _ordinary = client.watch(WatchTarget::Prefix("".into()), WatchFrom::After(cursor)).unwrap();
        assert_eq!(next_subscription().await, (true, false), "{level}");
    }
}
