//! The HTTP interface of storage nodes, compared with its description, and used as by people with curl and Python.

use anyhow::{Context, Result, ensure};
use client::Leaders;
use e2e::dhtctl_commands::json;
use e2e::http_client::{Answer, ask, open};
use e2e::openapi::Description;
use e2e::storage_node::StorageNode;
use e2e::{Load, Playground, Role, insist};
use http_body_util::BodyExt;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use types::Duty;

/// So that less has to move.
const SMALL: &[(&str, &str)] = &[("DHT_SEGMENT_SIZE", "4MiB"), ("DHT_PARTITIONS", "16")];

fn http_addresses(playground: &Playground) -> Result<Vec<String>> {
    Ok(playground.of(Role::Storaged)?.into_iter().map(|node| node.http).collect())
}

/// Status, method, path and body, in this order. `NODES` stands for the addresses of all nodes.
const REQUESTS: &[(u16, &str, &str, &str)] = &[
    (200, "GET", "/livez", ""),
    (200, "GET", "/readyz?verbose", ""),
    (200, "GET", "/metrics", ""),
    (200, "GET", "/version", ""),
    (200, "GET", "/openapi.json", ""),
    (201, "PUT", "/kvs/keys/a", r#"{"value": "1"}"#),
    (200, "PUT", "/kvs/keys/a", r#"{"value": "2", "causal-context": {"n1": 3}}"#),
    (201, "PUT", "/kvs/keys/b", r#"{"value": {"some": ["json", 1.5, null]}, "ttl_ms": 600000}"#),
    (412, "PUT", "/kvs/keys/a", r#"{"value": "3", "if_absent": true}"#),
    (412, "PUT", "/kvs/keys/a", r#"{"value": "3", "if_value": 1}"#),
    (412, "PUT", "/kvs/keys/none", r#"{"value": "3", "if_version": 7}"#),
    (200, "PUT", "/kvs/keys/a", r#"{"value": "1", "if_value": 2}"#),
    (400, "PUT", "/kvs/keys/a", r#"{"value": "3", "if_absent": true, "if_version": 7}"#),
    (400, "PUT", "/kvs/keys/a", "value=3"),
    (400, "PUT", "/kvs/keys/a?ttl_ms=5", r#"{"value": "3"}"#),
    (400, "PUT", "/kvs/keys/a", r#"{"value": "3", "fence": "jobs"}"#),
    (400, "PUT", "/kvs/keys/%ff", r#"{"value": "3"}"#),
    (200, "GET", "/kvs/keys/a", ""),
    (200, "GET", "/kvs/keys/a", r#"{"causal-context": {}}"#),
    (400, "GET", "/kvs/keys/a", r#"{"value": "3"}"#),
    (404, "GET", "/kvs/keys/none", ""),
    (200, "GET", "/kvs/keys?limit=1", ""),
    (400, "GET", "/kvs/keys?limit=none", ""),
    (200, "GET", "/kvs/list", ""),
    (200, "GET", "/kvs/list?prefix=&after=a&before=z&limit=1&descending=true&keys_only=true", ""),
    (400, "GET", "/kvs/list?limit=-1", ""),
    (400, "GET", "/kvs/list?cursor=61", ""),
    (200, "GET", "/kvs/list?limit=1&page=first", ""),
    (400, "GET", "/kvs/list?page=2", ""),
    (201, "POST", "/kvs/leases", r#"{"ttl_ms": 600000}"#),
    (400, "POST", "/kvs/leases", r#"{"ttl_ms": 10}"#),
    (200, "PUT", "/kvs/leases/1", ""),
    (200, "PUT", "/kvs/locks/leader", r#"{"lease": 1, "value": "ann"}"#),
    (409, "PUT", "/kvs/locks/leader", r#"{"ttl_ms": 5000}"#),
    (400, "PUT", "/kvs/locks/leader", r#"{"lease": 1, "ttl_ms": 5000}"#),
    (400, "PUT", "/kvs/locks/leader?wait_ms=5", r#"{"lease": 1}"#),
    (200, "GET", "/kvs/locks/leader", ""),
    (200, "GET", "/kvs/leases/1", ""),
    (200, "DELETE", "/kvs/locks/leader?token=1", ""),
    (400, "DELETE", "/kvs/locks/leader", ""),
    (404, "GET", "/kvs/locks/leader", ""),
    (200, "DELETE", "/kvs/leases/1", ""),
    (404, "PUT", "/kvs/leases/1", ""),
    (400, "PUT", "/kvs/leases/undefined", ""),
    (410, "PUT", "/kvs/locks/leader", r#"{"lease": 1}"#),
    (200, "GET", "/kvs/count?prefix=a", ""),
    (400, "GET", "/kvs/count?prefx=a", ""),
    (200, "DELETE", "/kvs/keys?prefix=a&dry_run=true", ""),
    (400, "DELETE", "/kvs/keys?prefix=", ""),
    (400, "DELETE", "/kvs/keys?prefix=a", r#"{"dry_run": true}"#),
    (200, "PUT", "/kvs/ttl/a", r#"{"ttl_ms": 600000}"#),
    (400, "PUT", "/kvs/ttl/a", r#"{"ttl_ms": 0}"#),
    (200, "GET", "/kvs/ttl/a", ""),
    (200, "DELETE", "/kvs/ttl/a", ""),
    (404, "DELETE", "/kvs/ttl/none", ""),
    (201, "PUT", "/kvs/keys/c", r#"{"value": {"base64": "/w=="}}"#),
    (200, "POST", "/kvs/transactions", r#"{"then": [{"set": "c", "value": "x", "ttl_ms": 600000}]}"#),
    (400, "POST", "/kvs/transactions", r#"{"then": [{"incr": "a"}, {"incr": "c"}], "all_or_nothing": true}"#),
    (400, "POST", "/kvs/transactions", r#"{"then": [{"incr": "a"}, {"incr": "c"}]}"#),
    (200, "GET", "/kvs/key-count", ""),
    (200, "GET", "/kvs/shards", ""),
    (200, "GET", "/kvs/shards/7", ""),
    (404, "GET", "/kvs/shards/99999", ""),
    (
        200,
        "POST",
        "/kvs/transactions",
        r#"{"if": [{"key": "a", "value": "1"}, {"key": "none", "absent": true}],
            "then": [{"set": "odd", "value": {"base64": "/w=="}}, {"get": "a"}, {"get": "none"}, {"delete": "b"}]}"#,
    ),
    (200, "POST", "/kvs/transactions", r#"{"if": [{"key": "a", "absent": true}], "else": [{"get": "odd"}]}"#),
    (
        200,
        "POST",
        "/kvs/transactions",
        r#"{"then": [{"incr": "n", "by": 2}, {"append": "n", "value": "x"}, {"incr": "n"}], "all_or_nothing": false}"#,
    ),
    (400, "POST", "/kvs/transactions", r#"{"then": [{"set": "a"}]}"#),
    (400, "POST", "/kvs/transactions", "{}"),
    (200, "GET", "/kvs/keys/odd", ""),
    (412, "DELETE", "/kvs/keys/a", r#"{"if_version": 0}"#),
    (412, "DELETE", "/kvs/keys/none", r#"{"if_version": 7}"#),
    (200, "DELETE", "/kvs/keys/a", ""),
    (404, "DELETE", "/kvs/keys/a", "{}"),
    (400, "DELETE", "/kvs/keys/a", "[]"),
    (400, "GET", "/kvs/watch", ""),
    (400, "GET", "/kvs/watch?key=a&prefix=b", ""),
    (400, "GET", "/kvs/watch?key=", ""),
    (400, "GET", "/kvs/watch?key=a&lock=a", ""),
    (400, "GET", "/kvs/watch?key=a&cursor=undefined", ""),
    (200, "PUT", "/kvs/view-change", r#"{"view": "NODES", "repl-factor": 3}"#),
    (400, "PUT", "/kvs/view-change", r#"{"view": ""}"#),
    (400, "PUT", "/kvs/view-change", r#"{"view": ["127.0.0.1:1"]}"#),
    (409, "PUT", "/kvs/view-change", r#"{"view": "127.0.0.1:1"}"#),
    (409, "PUT", "/kvs/view-change", r#"{"view": "NODES", "repl-factor": 4}"#),
];

/// The paths of the router in a source file. Only the source names them all.
fn routes_in(file: &str) -> Result<Vec<String>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../crates").join(file);
    let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    let product = text.split("#[cfg(test)]").next().unwrap_or_default();
    Ok(product.split(".route(").skip(1).filter_map(|rest| Some(rest.split('"').nth(1)?.replace('*', ""))).collect())
}

/// Guards against a description that programs can't rely on: with routes that are missing or gone, or with answers that are
/// different.
#[tokio::test(flavor = "multi_thread")]
async fn every_answer_is_as_described() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], SMALL)?;
    let nodes = http_addresses(&playground)?;
    let node = &nodes[0];
    let description = Description(ask(node, "GET", "/openapi.json", &[], "").await?.json()?);
    let mut exercised = BTreeSet::new();
    let mut check = |status: u16, method: &str, path: &str, what: &str, answer: &Answer| -> Result<()> {
        let at = || format!("{method} {path} {what}: {}: {}", answer.status, String::from_utf8_lossy(&answer.body));
        ensure!(answer.status == status, "expected {status} of {}", at());
        exercised.insert(description.check(method, path, answer).with_context(at)?);
        Ok(())
    };
    for (status, method, path, body) in REQUESTS {
        let body = body.replace("NODES", &nodes.join(","));
        check(*status, method, path, &body, &ask(node, method, path, &[], &body).await?)?;
    }

    // Conditions in headers.
    let key = "/kvs/keys/counter";
    let put = async |headers: &[(&str, &str)]| ask(node, "PUT", key, headers, r#"{"value": "1"}"#).await;
    check(201, "PUT", key, "if absent", &put(&[("if-none-match", "*")]).await?)?;
    check(412, "PUT", key, "if absent", &put(&[("if-none-match", "*")]).await?)?;
    let tag = ask(node, "GET", key, &[], "").await?.headers["etag"].to_str()?.to_owned();
    check(304, "GET", key, &tag, &ask(node, "GET", key, &[("if-none-match", &tag)], "").await?)?;
    check(200, "PUT", key, &tag, &put(&[("if-match", &tag)]).await?)?;
    check(412, "PUT", key, &tag, &put(&[("if-match", &tag)]).await?)?;
    check(200, "GET", key, &tag, &ask(node, "GET", key, &[("if-none-match", &tag)], "").await?)?;
    check(403, "GET", key, "of another host", &ask(node, "GET", key, &[("host", "evil.example")], "").await?)?;

    let once = [("idempotency-key", "first")];
    check(200, "PUT", key, "once", &put(&once).await?)?;
    check(200, "PUT", key, "repeated", &put(&once).await?)?;
    check(422, "DELETE", key, "reused", &ask(node, "DELETE", key, &once, "").await?)?;

    // An old fencing token.
    let leaders = playground.leaders()?;
    let old = &json(&leaders, "lock_get jobs ann")?["token"];
    e2e::dhtctl_commands::run(&leaders, "lock_release jobs ann", 0)?;
    let new = &json(&leaders, "lock_get jobs bob")?["token"];
    for (status, token) in [(200, new), (409, old)] {
        let body = format!(r#"{{"value": "1", "fence": "jobs:{token}"}}"#);
        check(status, "PUT", key, &body, &ask(node, "PUT", key, &[], &body).await?)?;
    }

    // A stream that does not end.
    let watch = "/kvs/watch?prefix=&with_current=true";
    let (head, mut body) = open(node, "GET", watch, &[], "").await?.into_parts();
    let first = body.frame().await.context("an event")??.into_data().ok().context("data")?;
    check(200, "GET", watch, "", &Answer { status: head.status.as_u16(), headers: head.headers, body: first })?;

    let missing: Vec<String> = description.operations().difference(&exercised).cloned().collect();
    ensure!(missing.is_empty(), "this test exercises no {missing:?}");
    let mut served = BTreeSet::new();
    for path in [routes_in("http-front/src/lib.rs")?, routes_in("daemon/src/network/admin.rs")?].concat() {
        let answer = ask(node, "OPTIONS", &path.replace(['{', '}'], ""), &[], "").await?;
        let methods = answer.headers.get("allow").with_context(|| path.clone())?.to_str()?;
        served.extend(methods.split(',').filter(|method| *method != "HEAD").map(|method| format!("{method} {path}")));
    }
    ensure!(served == description.operations(), "served: {served:?}\ndescribed: {:?}", description.operations());
    let unknown = ask(node, "GET", "/kvs/nothing", &[], "").await?;
    ensure!(unknown.status == 404 && unknown.json()?["error"].is_string(), "{unknown:?}");
    Ok(())
}

/// Asks a node to make these nodes the members. Returns the sum of their keys.
async fn change_view(node: &str, members: &[String]) -> Result<u64> {
    let body = format!(r#"{{"view": "{}"}}"#, members.join(","));
    let answer = ask(node, "PUT", "/kvs/view-change", &[], &body).await?;
    ensure!(answer.status == 200, "{answer:?}");
    let answer = answer.json()?;
    let shards = answer["shards"].as_array().context("there are no shards")?;
    let named: Vec<&str> = shards.iter().filter_map(|shard| shard["address"].as_str()).collect();
    ensure!(named == members, "{answer}");
    Ok(shards.iter().filter_map(|shard| shard["key-count"].as_u64()).sum())
}

/// Guards against writes that are lost while the members change, against nodes that can't come back, and against a change that
/// stops when its client disconnects.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_view_changes_from_three_nodes_to_five_and_back() -> Result<()> {
    let playground = Playground::start(&[], SMALL)?;
    let result = change_views(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn change_views(playground: &Playground) -> Result<()> {
    let addresses = playground.leaders()?;
    let client = client::Client::connect(&addresses, client::Options::default()).await?;
    let leaders = Leaders::new(&addresses)?;
    let three = http_addresses(playground)?;
    let mut load = Load::start(&client, 4);
    load.progress(300).await?;
    let (mut new, mut five) = (Vec::new(), three.clone());
    for name in ["s4", "s5"] {
        let node = StorageNode::start(&addresses, playground.directory().join(name), SMALL)?;
        five.push(node.registered(&leaders).await?.info.http_address);
        new.push(node);
    }
    change_view(&three[0], &five).await.context("from three nodes to five")?;
    load.progress(100).await?;

    // The client disconnects once the order is given. The nodes that answer are leaving themselves.
    let (leaving, wanted) = (five[3].clone(), three.clone());
    let first = tokio::spawn(async move { change_view(&leaving, &wanted).await });
    for node in &new {
        while node.registered(&leaders).await?.info.duty != Duty::Draining {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    first.abort();
    let keys = change_view(&five[4], &three).await.context("from five nodes to three")?;
    // Four writers have 50 keys each, with three replicas.
    ensure!(keys == 3 * 200, "the members have {keys} keys");
    for node in &new {
        ensure!(node.registered(&leaders).await?.partitions == 0, "{} still has data", node.address);
    }
    load.progress(100).await?;

    let four = &five[..4];
    change_view(&five[3], four).await.context("a node that had left comes back")?;
    ensure!(insist(|| leaders.status()).await?.nodes.iter().filter(|node| node.partitions > 0).count() == 4);
    load.stop_and_check(&client).await?;
    Ok(())
}

/// Guards against an interface that works with our own client only.
#[test]
#[ignore = "slow: needs Python's requests"]
fn python_requests() -> Result<()> {
    let has_requests = |python: &&str| {
        Command::new(python).args(["-c", "import requests"]).output().is_ok_and(|run| run.status.success())
    };
    let python = ["python3", "/usr/bin/python3"].into_iter().find(has_requests);
    let python = python.context("Python's requests are missing; install them: apt install python3-requests")?;
    let playground = Playground::start(&["--leaders", "1"], SMALL)?;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../ancestors/python_client.py");
    let output = Command::new(python).arg(script).args(http_addresses(&playground)?).output()?;
    let (said, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{said}\n{errors}\n{}", playground.log_tails());
    Ok(())
}
