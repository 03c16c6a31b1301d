//! P32 (stale copies), where only other storage nodes can tell: the viewleaders of these tests remember no marks.

use crate::support::cluster::TestCluster;
use crate::support::nodes::TestNode;
use daemon::Exit;
use std::path::Path;
use std::time::Duration;
use storaged::Error;
use tempfile::TempDir;
use types::NodeId;

fn copy(directory: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    let copied = std::process::Command::new("cp").arg("-R").arg(directory.join(".")).arg(copy.path()).status();
    assert!(copied.unwrap().success());
    copy
}

async fn assert_refused(cluster: &TestCluster, directory: &Path) {
    let node = TestNode::start(directory, &[cluster.leaders_address().to_owned()]);
    let error = tokio::time::timeout(Duration::from_secs(30), node.ended()).await.expect("it runs").unwrap_err();
    assert!(matches!(error, Error::StaleCopy { .. }) && error.exit() == Exit::Denied, "{error}");
}

/// All nodes are stopped. Returns a copy of node 1 that lacks a write which only nodes 1 and 2 have.
async fn cluster_and_stale_copy() -> (TestCluster, TempDir) {
    let mut cluster = TestCluster::start(3, 1).await;
    let mut asker = cluster.asker(1);
    asker.put("key", "old").await;
    cluster.take(3).stop().await;
    cluster.leaders.depose(NodeId(3));
    asker.put("key", "old").await;
    let stale = copy(cluster.directories[0].path());
    asker.put("key", "new").await;
    // With this, node 2 hears that the last write is synced, even if node 1 is the primary.
    asker.put("other", "").await;
    cluster.take(1).crash().await;
    cluster.take(2).stop().await;
    (cluster, stale)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_peer_gives_away_a_copy_before_it_registers() {
    let (mut cluster, stale) = cluster_and_stale_copy().await;
    cluster.restart(2).await;
    assert_refused(&cluster, stale.path()).await;
    assert_eq!(cluster.leaders.view().nodes[&NodeId(1)].incarnation.0, 1, "the copy has registered");
    cluster.restart(1).await;
    assert_eq!(cluster.asker(1).get("key").await.as_deref(), Some("new"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_returns_later_ends_the_copy_for_good() {
    let (mut cluster, stale) = cluster_and_stale_copy().await;
    let epoch = cluster.leaders.view().epoch;
    let node = TestNode::start(stale.path(), &[cluster.leaders_address().to_owned()]);
    cluster.leaders.view_with(|view| view.epoch > epoch).await;
    cluster.restart(2).await;
    let ended = tokio::time::timeout(Duration::from_secs(30), node.ended()).await.expect("it runs");
    assert!(matches!(ended, Err(Error::StaleCopy { .. })), "{ended:?}");
    cluster.take(2).stop().await;
    assert_refused(&cluster, stale.path()).await;
}
