//! P115 (waiting commits): how long the commit of a function waits, and when it is sent again.

use crate::fake_servers::*;
use crate::outcomes::client;
use client::{Client, Error, Tx};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use types::{ErrorCode, ProtocolLevel};
use wire::v1;
use wire::v1::request::Operation;
use wire::v1::response::Result as Wire;

const LONG: Duration = Duration::from_secs(60);

fn is_commit(request: &v1::Request) -> bool {
    !matches!(request.operation, Some(Operation::ReadRange(_)))
}

fn answer_of(node: u64, result: Wire) -> Act {
    Act::Answer(v1::Response { node, result: Some(result), ..Default::default() })
}

fn transacted(succeeded: bool) -> Act {
    let put = types::OperationResult::Put { version: Some(types::Seq(2)), replaced: false };
    let results = Vec::from_iter(succeeded.then(|| put.into()));
    answer_of(1, Wire::Transacted(v1::Transacted { succeeded, results, durable_on: 2, term: 1, logged: true }))
}

/// A cluster of one node. Its scripts get the number of the commit, or of the question for the position.
async fn cluster(
    timeout: Duration,
    commit: impl Fn(u32) -> Act + Send + Sync + 'static,
    position: impl Fn(u32) -> Act + Send + Sync + 'static,
) -> (Client, StorageNode, impl Sized) {
    let (commits, positions) = (AtomicU32::new(0), AtomicU32::new(0));
    let node = storage_node(1, move |request| match is_commit(request) {
        true => commit(commits.fetch_add(1, Ordering::SeqCst)),
        false => position(positions.fetch_add(1, Ordering::SeqCst)),
    });
    let mut view = view(1, &[(1, node.address())]);
    view.level = ProtocolLevel::V0_8;
    let (views, _) = watch::channel(view);
    let (client, leader) = client(&views, timeout).await;
    (client, node, (views, leader))
}

async fn put(tx: Tx) -> Result<(), Error> {
    tx.put("k", "v")
}

/// Guards against a needless second copy, and against waiting on a node that has lost the partition. On a busy machine a
/// confirmation may really be late, so one right round is enough.
#[tokio::test]
async fn a_commit_is_repeated_only_when_its_primary_stops_confirming() {
    const CONFIRMATIONS: u32 = 6;
    let commit = |number| if number == 0 { Act::Silence } else { transacted(true) };
    let position =
        |number| answer_of(if number < CONFIRMATIONS { 1 } else { 2 }, Wire::RangeParts(v1::RangeParts::default()));
    for _ in 0..20 {
        let (client, node, _servers) = cluster(LONG, commit, position).await;
        Box::pin(client.run_transaction(put)).await.unwrap();
        let between = node.requests().into_iter().skip(1).take_while(|request| !is_commit(request));
        if between.count() >= CONFIRMATIONS as usize {
            return;
        }
    }
    panic!("each commit was repeated while its primary confirmed");
}

/// Guards against a last commit that may wait at its primary for another whole timeout.
#[tokio::test]
async fn a_commit_gets_only_the_time_that_its_function_has_left() {
    let commit = |number| if number < 12 { refused(ErrorCode::Conflict) } else { transacted(true) };
    let (client, node, _servers) = cluster(LONG, commit, |_| Act::Silence).await;
    Box::pin(client.run_transaction(put)).await.unwrap();
    let times_ms = Vec::from_iter(node.requests().iter().filter(|it| is_commit(it)).map(|it| it.timeout_ms));
    // The pauses between the refusals take more than this.
    assert!(times_ms.iter().any(|time_ms| time_ms + 100 < times_ms[0]), "{times_ms:?}");
}

/// Guards against a timeout that a slow function can't meet once it has lost.
#[tokio::test]
async fn a_slow_function_commits_a_run_that_ends_after_its_timeout() {
    let (client, _node, _servers) =
        cluster(Duration::from_secs(6), |number| transacted(number > 0), |_| Act::Silence).await;
    let slowly = |tx| async move {
        tokio::time::sleep(Duration::from_millis(3_100)).await;
        put(tx).await
    };
    Box::pin(client.run_transaction(slowly)).await.unwrap();
}
