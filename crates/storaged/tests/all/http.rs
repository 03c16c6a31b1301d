//! The HTTP gateway, as curl uses it.

use crate::support::cluster::TestCluster;
use crate::support::leaders::FakeLeaders;
use futures::{StreamExt, stream};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use types::NodeId;

pub(crate) struct Http {
    address: String,
}

impl Http {
    /// Waits until the node serves.
    pub(crate) async fn of(leaders: &FakeLeaders, node: u64) -> Http {
        let http = Http { address: leaders.view().nodes[&NodeId(node)].http_address.clone() };
        while http.ask("GET", "/kvs/keys/nothing", "").await.0 != 404 {}
        http
    }

    /// Status and JSON body of the answer.
    pub(crate) async fn ask(&self, method: &str, path: &str, body: &str) -> (u16, Value) {
        let length = if body.is_empty() { String::new() } else { format!("content-length: {}\r\n", body.len()) };
        let request = format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{length}\r\n{body}");
        let address = self.address.clone();
        let answer = tokio::task::spawn_blocking(move || {
            let mut stream = TcpStream::connect(address).unwrap();
            stream.write_all(request.as_bytes()).unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).unwrap();
            answer
        });
        let answer = answer.await.unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), serde_json::from_str(body).unwrap())
    }
}

/// Guards against a client that gets a broken pipe instead of the reason for a refusal.
#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_reaches_a_client_that_is_still_sending() {
    let cluster = TestCluster::start(1, 4).await;
    let (status, answer) =
        Http::of(&cluster.leaders, 1).await.ask("PUT", "/kvs/keys/x?ttl=1", &" ".repeat(12 << 20)).await;
    assert_eq!(status, 400, "{answer}");
}

/// Guards against input that is ignored because it was not understood: `-d 'fence=jobs:7'` deleted the key without a fence.
#[tokio::test(flavor = "multi_thread")]
async fn malformed_input_is_refused_and_changes_nothing() {
    let cluster = TestCluster::start(1, 4).await;
    let http = Http::of(&cluster.leaders, 1).await;
    let (status, _) = http.ask("PUT", "/kvs/keys/x", r#"{"value": "kept"}"#).await;
    assert_eq!(status, 201);
    for (method, path, body) in [
        ("DELETE", "/kvs/keys/x", "fence=jobs:7"),
        ("DELETE", "/kvs/keys/x", r#"{"fence": "jobs"}"#),
        ("DELETE", "/kvs/keys/x", r#"{"fence": 7}"#),
        ("DELETE", "/kvs/keys/x", r#"{"fenced": "jobs:7"}"#),
        ("DELETE", "/kvs/keys/x", "[]"),
        ("DELETE", "/kvs/keys/x?fence=jobs:7", ""),
        ("PUT", "/kvs/keys/x", "value=changed"),
        ("PUT", "/kvs/keys/x", ""),
        ("PUT", "/kvs/keys/x", "{}"),
        ("PUT", "/kvs/keys/x", r#"{"value": "changed", "ttl": 5}"#),
        ("PUT", "/kvs/keys/x", r#"{"value": "changed", "ttl_ms": "5"}"#),
        ("PUT", "/kvs/keys/x", r#"{"value": "changed", "ttl_ms": 0}"#),
        ("PUT", "/kvs/keys/x", r#"{"value": "changed", "ttl_ms": 5, "lease": 7}"#),
        ("PUT", "/kvs/keys/x?ttl_ms=5", r#"{"value": "changed"}"#),
        ("GET", "/kvs/keys/x", r#"{"value": "changed"}"#),
        ("PUT", "/kvs/keys/x", r#"{"value": {"base64": "?"}}"#),
        ("DELETE", "/kvs/keys?prefix=%ff", ""),
        ("GET", "/kvs/keys?prefiks=x", ""),
        ("GET", "/kvs/keys?limit=many", ""),
        ("GET", "/kvs/keys?limit=0", ""),
    ] {
        let (status, answer) = http.ask(method, path, body).await;
        assert_eq!(status, 400, "{method} {path} {body}: {answer}");
        assert!(answer["error"].as_str().is_some_and(|error| error.len() > 10), "{answer}");
    }
    assert_eq!(http.ask("GET", "/kvs/keys/x", "").await.1["value"], "kept");
    assert_eq!(http.ask("GET", "/kvs/keys?prefix=x&limit=5", "").await.1["keys"], json!(["x"]));
    assert_eq!(http.ask("DELETE", "/kvs/keys/x", "").await.0, 200);
    assert_eq!(http.ask("GET", "/kvs/keys/x", "").await.0, 404);
}

/// Guards against an answer that takes as much memory as there are keys, and against a short answer that can't be continued.
#[tokio::test(flavor = "multi_thread")]
async fn long_lists_come_in_pages() {
    const COUNT: usize = 1_200;
    let cluster = TestCluster::start(1, 4).await;
    let http = Http::of(&cluster.leaders, 1).await;
    let key = |number: usize| format!("{number:0>1000}");
    let put = async |number| http.ask("PUT", &format!("/kvs/keys/{}", key(number)), r#"{"value": 1}"#).await.0;
    let written: Vec<u16> = stream::iter(0..COUNT).map(put).buffer_unordered(64).collect().await;
    assert!(written.into_iter().all(|status| status == 201));
    let (mut keys, mut path) = (Vec::new(), "/kvs/keys?limit=4096".to_owned());
    loop {
        let (_, mut answer) = http.ask("GET", &path, "").await;
        let page: Vec<String> = serde_json::from_value(answer["keys"].take()).unwrap();
        assert!((1..1_100).contains(&page.len()), "{} keys of 1000 bytes in one answer", page.len());
        keys.extend(page);
        if answer["more"] == false {
            break;
        }
        path = format!("/kvs/keys?limit=4096&cursor={}", answer["cursor"].as_str().unwrap());
    }
    assert!(keys.into_iter().eq((0..COUNT).map(key)), "every key once, in order");
}

/// Guards against a count that lacks writes which were just acknowledged, because the engine gets them seconds later.
#[tokio::test(flavor = "multi_thread")]
async fn every_node_counts_each_acknowledged_key_at_once() {
    let cluster = TestCluster::start(3, 8).await;
    let leaders = &cluster.leaders;
    let http = [Http::of(leaders, 1).await, Http::of(leaders, 2).await, Http::of(leaders, 3).await];
    for key in 0..15 {
        let path = format!("/kvs/keys/key-{key}");
        assert_eq!(http[key % 3].ask("PUT", &path, r#"{"value": 1}"#).await.0, 201);
        let (_, answer) = http[key % 3].ask("GET", "/kvs/key-count", "").await;
        assert_eq!(answer["key-count"], key + 1, "at node {}: {answer}", key % 3 + 1);
    }
    assert_eq!(http[0].ask("DELETE", "/kvs/keys/key-7", "").await.0, 200);
    for node in &http {
        assert_eq!(node.ask("GET", "/kvs/key-count", "").await.1["key-count"], 14);
    }
    let mut in_shards = 0;
    for shard in 0..8 {
        let (_, answer) = http[1].ask("GET", &format!("/kvs/shards/{shard}"), "").await;
        in_shards += answer["key-count"].as_u64().unwrap();
    }
    assert_eq!(in_shards, 14);
}

/// Guards against computed changes that only Redis and gRPC clients can make.
#[tokio::test(flavor = "multi_thread")]
async fn values_are_edited_in_one_request() {
    let cluster = TestCluster::start(1, 4).await;
    let http = Http::of(&cluster.leaders, 1).await;
    let run = async |steps: Value| http.ask("POST", "/kvs/transactions", &json!({ "then": steps }).to_string()).await;
    for (steps, first_result) in [
        (json!([{"expire": "a", "ttl_ms": 5}]), json!({"expire": "a", "skipped": true})),
        (json!([{"incr": "a", "by": 12}]), json!({"incr": "a", "value": "12"})),
        (json!([{"append": "a", "value": "3"}]), json!({"append": "a", "length": 3})),
        (json!([{"setrange": "a", "offset": 2, "value": "xy"}]), json!({"setrange": "a", "length": 4})),
        (json!([{"expire": "a", "ttl_ms": 3_600_000}]), json!({"expire": "a", "length": 4})),
        (json!([{"persist": "a"}]), json!({"persist": "a", "length": 4})),
        (json!([{"persist": "a"}]), json!({"persist": "a", "skipped": true})),
    ] {
        assert_eq!(run(steps).await.1["results"][0], first_result);
    }
    assert_eq!(run(json!([{"expire": "a", "ttl_ms": u64::MAX}])).await.0, 400);
    assert_eq!(run(json!([{"get": "a"}, {"set": "a", "value": "new"}])).await.1["results"][0]["value"], "12xy");
    assert_eq!(run(json!([{"get": "a"}, {"delete": "a"}])).await.1["results"][0]["value"], "new");
}

/// Guards against a transfer that debits one account and fails at the other.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_commits_in_part_only_on_request() {
    let cluster = TestCluster::start(1, 4).await;
    let http = Http::of(&cluster.leaders, 1).await;
    assert_eq!(http.ask("PUT", "/kvs/keys/bob", r#"{"value": "7.50"}"#).await.0, 201);
    let mut transfer = json!({ "then": [{"incr": "alice", "by": -5}, {"incr": "bob", "by": 5}] });
    let (status, answer) = http.ask("POST", "/kvs/transactions", &transfer.to_string()).await;
    assert!(status == 400 && answer["error"].as_str().unwrap().contains("step 2"), "{answer}");
    assert_eq!(http.ask("GET", "/kvs/keys/alice", "").await.0, 404);
    transfer["all_or_nothing"] = false.into();
    let (status, answer) = http.ask("POST", "/kvs/transactions", &transfer.to_string()).await;
    assert!(status == 200 && answer["warning"].is_string(), "{answer}");
    assert_eq!(http.ask("GET", "/kvs/keys/alice", "").await.1["value"], "-5");
}

/// Guards against a copy that holds the JSON of a listed value instead of its bytes.
#[tokio::test(flavor = "multi_thread")]
async fn listed_bytes_can_be_sent_back() {
    let cluster = TestCluster::start(1, 4).await;
    let (http, bytes) = (Http::of(&cluster.leaders, 1).await, json!({"base64": "/wA="}));
    let ask = async |method, body: Value| http.ask(method, "/kvs/keys/k", &body.to_string()).await;
    assert_eq!(ask("PUT", json!({ "value": bytes })).await.0, 201);
    assert_eq!(http.ask("GET", "/kvs/keys/k", "").await.1["value"], "/wA=");
    assert_eq!(ask("PUT", json!({ "value": "/wA=", "if_value": bytes, "encoding": "base64" })).await.0, 200);
    assert_eq!(ask("DELETE", json!({ "if_value": bytes })).await.0, 200);
    assert_eq!(ask("PUT", json!({ "value": bytes.to_string() })).await.0, 201);
    assert_eq!(http.ask("GET", "/kvs/keys/k", "").await.1["value"], bytes.to_string(), "a string stays text");
}
