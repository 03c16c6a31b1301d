//! A stream with requests that the node has to forward.

use crate::support::cluster::TestCluster;
use crate::support::leaders::FakeLeaders;
use std::collections::BTreeSet;
use storaged::Config;
use tokio::net::TcpListener;
use tokio_stream::StreamExt;
use tonic::Streaming;
use types::{ErrorCode, NodeId};
use wire::ranges::RangeRead;
use wire::v1;
use wire::v1::request::Operation;
use wire::v1::response::Result as Outcome;

/// Several times as many reads as a node forwards at a time.
const FORWARDED: u64 = 100;

fn key_on(cluster: &TestCluster, node: u64) -> String {
    let view = cluster.leaders.view();
    let is_there = |key: &String| view.primary(view.partition_of(key.as_bytes())).unwrap().id == NodeId(node);
    (0..100).map(|number| number.to_string()).find(is_there).unwrap()
}

fn get(number: u64, key: &str, timeout_ms: u32) -> v1::Request {
    let operation = Some(Operation::Get(v1::Get { key: key.to_owned().into() }));
    v1::Request { number, timeout_ms, operation, ..Default::default() }
}

/// Sends the batches to node 1, and closes the stream.
async fn send(cluster: &TestCluster, batches: Vec<Vec<v1::Request>>) -> Streaming<v1::ResponseBatch> {
    let batches = tokio_stream::iter(batches).map(|requests| v1::RequestBatch { requests, ..Default::default() });
    cluster.asker(1).kv.stream(batches).await.unwrap().into_inner()
}

/// Three nodes. Node 2 advertises the address of the listener, which never answers.
async fn cluster_with_a_silent_node() -> (TestCluster, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let configure = move |index, config| Config { advertise: (index == 1).then(|| address.clone()), ..config };
    (TestCluster::start_with(FakeLeaders::new(3, 8), 3, configure).await, listener)
}

/// Guards against a client that waits for a healthy node, because its earlier requests wait for another one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_reads_delay_no_other_request() {
    let (cluster, _listener) = cluster_with_a_silent_node().await;
    let (own, other) = (key_on(&cluster, 1), key_on(&cluster, 2));
    cluster.asker(1).put(&own, "value").await;
    let forwarded = (0..FORWARDED).map(|number| get(number, &other, 60_000)).collect();
    let mut replies = send(&cluster, vec![forwarded, vec![get(FORWARDED, &own, 60_000)]]).await;
    let mut failed = 0;
    loop {
        for response in replies.message().await.unwrap().unwrap().responses {
            if response.number == FORWARDED {
                return assert!(matches!(response.result, Some(Outcome::Found(_))), "{response:?}");
            }
            failed += 1;
            assert!(failed < 3, "the node's own key waits for the forwarded reads");
        }
    }
}

/// Guards against a request that is forwarded although its client has stopped waiting, or that gets no answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_wait_for_memory_counts_toward_the_timeout() {
    let (cluster, _listener) = cluster_with_a_silent_node().await;
    let (silent, healthy) = (key_on(&cluster, 2), key_on(&cluster, 3));
    cluster.asker(1).put(&healthy, "value").await;
    let mut requests: Vec<_> = (0..FORWARDED).map(|number| get(number, &silent, 500)).collect();
    requests.extend([get(FORWARDED, &healthy, 100), get(FORWARDED + 1, &healthy, 60_000)]);
    let mut replies = send(&cluster, vec![requests]).await;
    let mut answered = BTreeSet::new();
    while let Some(batch) = replies.message().await.unwrap() {
        for v1::Response { number, result, .. } in batch.responses {
            assert!(answered.insert(number), "{number} has two answers");
            match result.unwrap() {
                Outcome::Error(error) if number == FORWARDED => {
                    assert_eq!(ErrorCode::from_number(error.code), ErrorCode::DeadlineExceeded, "{error:?}");
                }
                Outcome::Error(_) if number < FORWARDED => {}
                Outcome::Found(_) if number > FORWARDED => {}
                other => panic!("{number}: {other:?}"),
            }
        }
    }
    assert!(answered.into_iter().eq(0..FORWARDED + 2));
}

/// Guards against a scan on a stream that is answered like the read of a range which the node makes of it, or the other way round.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_gets_a_page_whichever_node_serves_it() {
    let cluster = TestCluster::start(2, 8).await;
    for node in [1, 2] {
        let key = key_on(&cluster, node);
        cluster.asker(1).put(&key, "value").await;
        let partition = cluster.leaders.view().partition_of(key.as_bytes()).0;
        let scan = v1::Scan { partition, prefix: key.clone().into(), records_max: 9, ..Default::default() };
        let operations = [Operation::Scan(scan.clone()), Operation::ReadRange(RangeRead::from(scan).into())];
        let request = |(number, operation)| v1::Request { number, operation: Some(operation), ..Default::default() };
        let mut replies = send(&cluster, vec![(0..).zip(operations).map(request).collect()]).await;
        let mut responses = Vec::new();
        while let Some(batch) = replies.message().await.unwrap() {
            responses.extend(batch.responses);
        }
        responses.sort_by_key(|response| response.number);
        let results: Vec<_> = responses.into_iter().filter_map(|response| response.result).collect();
        let [Outcome::Page(page), Outcome::RangeParts(range)] = &results[..] else { panic!("{results:?}") };
        assert_eq!(page.items.iter().map(|item| &item.key).collect::<Vec<_>>(), [&key]);
        assert_eq!(range.parts[0].page.as_ref().unwrap().items, page.items);
    }
}
