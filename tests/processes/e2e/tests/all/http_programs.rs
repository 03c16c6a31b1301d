//! What a program that has only HTTP relies on: repeated requests, leases and locks, conditions on lists, and pages.

use anyhow::{Context, Result, ensure};
use client::{Client, ListOptions, Options, WatchEvent, WatchFrom, WatchTarget};
use e2e::dhtctl_commands as dhtctl;
use e2e::http_client::{ask, open};
use e2e::{Playground, Role};
use futures::future::try_join_all;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use types::Condition;

/// Sends each request to the next node.
struct Cluster {
    playground: Playground,
    nodes: Vec<String>,
    turn: AtomicUsize,
}

impl Cluster {
    fn start() -> Result<Cluster> {
        let playground =
            Playground::start(&["--leaders", "1"], &[("DHT_SEGMENT_SIZE", "4MiB"), ("DHT_PARTITIONS", "16")])?;
        let nodes = playground.of(Role::Storaged)?.into_iter().map(|node| node.http).collect();
        Ok(Cluster { playground, nodes, turn: AtomicUsize::new(0) })
    }

    fn node(&self) -> &str {
        &self.nodes[self.turn.fetch_add(1, Relaxed) % self.nodes.len()]
    }

    async fn client(&self) -> Result<Client> {
        Ok(Client::connect(&self.playground.leaders()?, Options::default()).await?)
    }

    /// `request` is a method and a path. The answer has `repeated` if its header says so, and no `address`.
    async fn send(&self, status: u16, request: &str, headers: &[(&str, &str)], body: &Value) -> Result<Value> {
        let (method, path) = request.split_once(' ').context("a method and a path")?;
        let text = if body.is_null() { String::new() } else { body.to_string() };
        let answer = ask(self.node(), method, path, headers, &text).await?;
        ensure!(answer.status == status, "{request} {text}: expected {status}, got {answer:?}");
        let mut json = answer.json()?;
        json.as_object_mut().context("an object")?.remove("address");
        if answer.headers.contains_key("idempotent-replayed") {
            json["repeated"] = true.into();
        }
        Ok(json)
    }

    async fn call(&self, status: u16, request: &str, body: Value) -> Result<Value> {
        self.send(status, request, &[], &body).await
    }

    async fn get(&self, path: &str) -> Result<Value> {
        self.call(200, &format!("GET {path}"), Value::Null).await
    }

    async fn once(&self, status: u16, key: &str, request: &str, body: &Value) -> Result<Value> {
        self.send(status, request, &[("idempotency-key", key)], body).await
    }

    /// The same request again, which must get the same answer.
    async fn repeat(&self, status: u16, key: &str, request: &str, body: &Value, first: &Value) -> Result<()> {
        let mut expected = first.clone();
        expected["repeated"] = true.into();
        let again = self.once(status, key, request, body).await?;
        ensure!(again == expected, "{request} {body}: first {first}, then {again}");
        Ok(())
    }

    async fn lease(&self) -> Result<u64> {
        self.call(201, "POST /kvs/leases", json!({ "ttl_ms": 60_000 })).await?["lease"].as_u64().context("a lease")
    }

    async fn await_waiting(&self, lock: &str, count: u64) -> Result<()> {
        let began = Instant::now();
        while self.get(&format!("/kvs/locks/{lock}")).await?["waiting"] != count {
            ensure!(began.elapsed() < Duration::from_secs(20), "the queue never had {count} claims");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }
}

/// Server-sent events.
struct Events(Incoming, String);

impl Events {
    async fn open(cluster: &Cluster, query: &str, headers: &[(&str, &str)]) -> Result<Events> {
        let response = open(cluster.node(), "GET", &format!("/kvs/watch?{query}"), headers, "").await?;
        ensure!(response.status() == 200, "{response:?}");
        Ok(Events(response.into_body(), String::new()))
    }

    /// The next one that is not `watching`.
    async fn next(&mut self) -> Result<Value> {
        loop {
            let Some((line, rest)) = self.1.split_once('\n') else {
                let frame =
                    tokio::time::timeout(Duration::from_secs(20), self.0.frame()).await?.context("the end")??;
                self.1 += str::from_utf8(&frame.into_data().unwrap_or_default())?;
                continue;
            };
            let event = line.strip_prefix("data: ").map(serde_json::from_str::<Value>).transpose()?;
            self.1 = rest.to_owned();
            if let Some(event) = event.filter(|event| event["event"] != "watching") {
                return Ok(event);
            }
        }
    }
}

const TRANSACT: &str = "POST /kvs/transactions";

/// Guards P113 against a second effect, against another answer, and against records that programs see.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_write_takes_effect_once() -> Result<()> {
    let cluster = Cluster::start()?;
    let client = cluster.client().await?;
    let mut watch = client.watch(WatchTarget::Prefix("".into()), WatchFrom::Now)?;
    ensure!(watch.next().await? == WatchEvent::Watching);

    let add = json!({ "then": [{ "incr": "n" }, { "set": "other", "value": "x" }, { "get": "n" }] });
    let answers = try_join_all((0..6).map(|_| cluster.once(200, "add", TRANSACT, &add))).await?;
    ensure!(answers.iter().filter(|it| it["repeated"].is_null()).count() == 1, "{answers:?}");
    ensure!(answers.iter().all(|it| it["results"] == answers[0]["results"]), "{answers:?}");
    ensure!(cluster.get("/kvs/keys/n").await?["value"] == "1");
    cluster.once(422, "add", TRANSACT, &json!({ "then": [{ "incr": "elsewhere" }] })).await?;
    cluster.once(422, "add", "PUT /kvs/keys/n", &json!({ "value": "7" })).await?;

    // Each answer stays, although the key has changed since.
    let writes = [
        (201, "PUT /kvs/keys/k", json!({ "value": "1", "ttl_ms": 600_000, "if_absent": true })),
        (200, "PUT /kvs/keys/k", json!({ "value": "2" })),
        (200, "PUT /kvs/ttl/k", json!({ "ttl_ms": 600_000 })),
        (200, "DELETE /kvs/keys/k", Value::Null),
        (404, "DELETE /kvs/keys/k", Value::Null),
        (412, "PUT /kvs/keys/k", json!({ "value": "3", "if_value": "last" })),
        (200, TRANSACT, json!({ "if": [{ "key": "k", "present": true }], "else": [{ "incr": "missed" }] })),
        (200, TRANSACT, json!({ "then": [{ "incr": "other" }, { "incr": "missed" }], "all_or_nothing": false })),
    ];
    let mut firsts = Vec::new();
    for (number, (status, request, body)) in writes.iter().enumerate() {
        firsts.push(cluster.once(*status, &number.to_string(), request, body).await?);
        if number == 0 {
            ensure!(firsts[0]["version"] == cluster.get("/kvs/keys/k").await?["version"]);
            ensure!(cluster.get("/kvs/ttl/k").await?["ttl_ms"].is_u64());
        }
    }
    client.put("k", "last", Condition::None).await?;
    for (number, ((status, request, body), first)) in writes.iter().zip(&firsts).enumerate() {
        match request.contains("/ttl/") {
            true => ensure!(cluster.once(200, &number.to_string(), request, body).await?["repeated"] == true),
            false => cluster.repeat(*status, &number.to_string(), request, body, first).await?,
        }
    }
    ensure!(
        cluster.get("/kvs/keys/k").await?["value"] == "last" && cluster.get("/kvs/ttl/k").await?["ttl_ms"].is_null()
    );
    ensure!(cluster.get("/kvs/keys/missed").await?["value"] == "2");

    // So does that of a write whose lock and lease have ended.
    let held = cluster.call(200, "PUT /kvs/locks/jobs", json!({ "ttl_ms": 60_000 })).await?;
    let fenced = json!({ "value": "v", "fence": held["fence"], "lease": held["lease"] });
    let first = cluster.once(201, "fenced", "PUT /kvs/keys/f", &fenced).await?;
    cluster.call(200, &format!("DELETE /kvs/leases/{}", held["lease"]), Value::Null).await?;
    cluster.repeat(201, "fenced", "PUT /kvs/keys/f", &fenced, &first).await?;
    cluster.once(409, "late", "PUT /kvs/keys/f", &json!({ "value": "v", "fence": held["fence"] })).await?;

    for request in ["DELETE /kvs/keys?prefix=k", "POST /kvs/leases", "PUT /kvs/locks/jobs", "PUT /kvs/view-change"] {
        ensure!(
            cluster.once(400, "new", request, &Value::Null).await?["error"].to_string().contains("Idempotency-Key")
        );
    }

    let keys = ["k", "missed", "n", "other"];
    for options in [ListOptions::prefix(""), ListOptions::prefix("").descending()] {
        ensure!(client.list(options).await?.items.len() == keys.len());
    }
    ensure!(client.count("").await? == 4 && cluster.get("/kvs/keys").await?["keys"] == json!(keys));
    ensure!(cluster.get("/kvs/key-count").await?["key-count"] == 4);
    while let Ok(event) = tokio::time::timeout(Duration::from_millis(300), watch.next()).await {
        ensure!(matches!(event?, WatchEvent::Changed { key, .. } if key.is_ascii()));
    }
    Ok(())
}

/// Guards P113 against a restore after which a request takes effect again, and against one user's key that meets another's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn idempotency_keys_belong_to_their_user_and_survive_a_restore() -> Result<()> {
    let cluster = Cluster::start()?;
    let leaders = cluster.playground.leaders()?;
    let add = json!({ "then": [{ "incr": "app/n" }] });
    let first = cluster.once(200, "k", TRANSACT, &add).await?;
    let backup = cluster.playground.directory().join("backup");
    dhtctl::run(&leaders, &format!("backup {}", backup.display()), 0)?;
    let restored = Cluster::start()?;
    dhtctl::run(&restored.playground.leaders()?, &format!("restore {} --yes", backup.display()), 0)?;
    restored.repeat(200, "k", TRANSACT, &add, &first).await?;

    let token_of = |user: &str, allowed: &str| -> Result<String> {
        let added = dhtctl::run(&leaders, &format!("user add {user} --allow {allowed} --output raw"), 0)?;
        Ok(format!("Bearer {}", String::from_utf8(added.stdout)?.trim()))
    };
    token_of("anyone", "operate")?;
    let (ann, bob) = (token_of("ann", "read,write,lock:app/")?, token_of("bob", "read,write,lock:app/")?);
    for (token, sum) in [(&ann, "2"), (&bob, "3"), (&ann, "2"), (&bob, "3")] {
        let headers = [("authorization", token.as_str()), ("idempotency-key", "k")];
        // A node may not know the new user yet.
        let answer =
            e2e::insist(|| async { cluster.send(200, TRANSACT, &headers, &add).await.map_err(unavailable) }).await?;
        ensure!(answer["results"][0]["value"] == sum, "{answer}");
    }

    // Locks and leases have the rights that they have everywhere.
    let [ann, bob] = [&ann, &bob].map(|token| [("authorization", token.as_str())]);
    let new_lease = json!({ "ttl_ms": 60_000 });
    cluster.send(403, "PUT /kvs/locks/other", &ann, &new_lease).await?;
    cluster.send(403, "GET /kvs/watch?lock=other", &ann, &Value::Null).await?;
    cluster.send(403, "PUT /kvs/locks/app/l", &[], &new_lease).await?;
    let held = cluster.send(200, "PUT /kvs/locks/app/l", &ann, &new_lease).await?;
    for method in ["PUT", "DELETE", "GET"] {
        cluster.send(403, &format!("{method} /kvs/leases/{}", held["lease"]), &bob, &Value::Null).await?;
    }
    cluster.send(403, "PUT /kvs/locks/app/l", &bob, &json!({ "lease": held["lease"] })).await?;
    cluster.send(200, &format!("PUT /kvs/leases/{}", held["lease"]), &ann, &Value::Null).await?;
    Ok(())
}

fn unavailable(error: impl std::fmt::Display) -> client::Error {
    client::Error::NotDone { code: types::ErrorCode::Unavailable, message: format!("{error:#}") }
}

/// Sends a request for the lock `a/b`, and reads no answer.
async fn begin_to_wait(node: &str, body: &Value) -> Result<TcpStream> {
    let (mut socket, body) = (TcpStream::connect(node).await?, body.to_string());
    let head = format!("PUT /kvs/locks/a/b HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}", body.len());
    socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await?;
    Ok(socket)
}

/// Guards P114 against a repeated request that ends its own grant, and against a caller that stays in the queue after it has left.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_the_same_at_every_node() -> Result<()> {
    let cluster = Cluster::start()?;
    let mut holders = Events::open(&cluster, "lock=a/b", &[]).await?;
    ensure!(holders.next().await?["event"] == "free");
    let (ann, bob) = (cluster.lease().await?, cluster.lease().await?);
    let take = json!({ "lease": ann, "holder": "ann", "value": "10.0.0.1" });
    let held = cluster.call(200, "PUT /kvs/locks/a/b", take.clone()).await?;
    ensure!(held["valid_ms"].as_u64().is_some_and(|ms| (56_000..60_000 * 2).contains(&ms)), "{held}");
    for _ in 0..3 {
        ensure!(cluster.call(200, "PUT /kvs/locks/a/b", take.clone()).await?["token"] == held["token"]);
    }
    ensure!(holders.next().await?["value"] == "10.0.0.1");
    dhtctl::run(&cluster.playground.leaders()?, "lock_get a/b cid --wait 0s", 1)?;
    ensure!(cluster.call(409, "PUT /kvs/locks/a/b", json!({ "lease": bob, "wait_ms": 50 })).await?["holder"] == "ann");

    for wait in [json!({ "lease": bob, "wait_ms": 60_000 }), json!({ "ttl_ms": 60_000, "wait_ms": 60_000 })] {
        let socket = begin_to_wait(cluster.node(), &wait).await?;
        cluster.await_waiting("a/b", 1).await?;
        drop(socket);
        cluster.await_waiting("a/b", 0).await?;
    }

    // The time of a wait counts towards `valid_ms`.
    let release = async {
        cluster.await_waiting("a/b", 1).await?;
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        cluster.call(200, &format!("DELETE /kvs/locks/a/b?token={}", held["token"]), Value::Null).await
    };
    let wait = cluster.call(200, "PUT /kvs/locks/a/b", json!({ "ttl_ms": 2_000, "wait_ms": 60_000 }));
    let began = Instant::now();
    let (next, released) = tokio::try_join!(wait, release)?;
    let valid = Duration::from_millis(next["valid_ms"].as_u64().context("valid_ms")?);
    ensure!(released["was_held"] == true && valid > Duration::from_millis(2_500), "{next}");
    ensure!(valid < began.elapsed() + Duration::from_secs(2), "{next}");
    cluster.call(409, "PUT /kvs/keys/k", json!({ "value": "late", "fence": held["fence"] })).await?;
    ensure!(holders.next().await?["token"] == next["token"]);
    // No node renews a lease for its caller.
    ensure!(holders.next().await?["event"] == "free");
    cluster.call(404, &format!("PUT /kvs/leases/{}", next["lease"]), Value::Null).await?;
    cluster.call(410, "PUT /kvs/locks/a/b", json!({ "lease": next["lease"] })).await?;

    // A request for a lock renews its lease.
    let remaining =
        async || cluster.get(&format!("/kvs/leases/{ann}")).await?["remaining_ms"].as_u64().context("a time");
    let before = remaining().await?;
    cluster.call(200, "PUT /kvs/locks/other", json!({ "lease": ann })).await?;
    ensure!(remaining().await? > before);

    // Each node numbers the claims of a lease by itself.
    let busy = &cluster.nodes[0];
    try_join_all((0..200).map(|_| ask(busy, "GET", "/kvs/locks/a/b", &[], ""))).await?;
    let commits = async || anyhow::Ok(cluster.client().await?.leaders().status().await?.members[0].last_applied);
    let before = commits().await?;
    for _ in 0..6 {
        let held = cluster.call(200, "PUT /kvs/locks/a/b", json!({ "lease": bob })).await?;
        ask(busy, "DELETE", &format!("/kvs/locks/a/b?token={}", held["token"]), &[], "").await?;
        cluster.node();
    }
    ensure!(commits().await? < before + 100, "a node has tried one number after the other");

    let steps = json!({ "then": [{ "set": "alive", "value": "x", "lease": bob }, { "expire": "k", "lease": bob }] });
    cluster.call(201, "PUT /kvs/keys/k", json!({ "value": "v" })).await?;
    cluster.call(200, TRANSACT, steps).await?;
    cluster.call(200, &format!("DELETE /kvs/leases/{bob}"), Value::Null).await?;
    ensure!(cluster.get("/kvs/count").await?["count"] == 0);

    // A node that dies leaves its caller's claim in the queue, until the caller repeats its request.
    cluster.call(200, "PUT /kvs/locks/a/b", json!({ "ttl_ms": 60_000 })).await?;
    let _socket = begin_to_wait(busy, &json!({ "lease": ann, "wait_ms": 60_000 })).await?;
    cluster.await_waiting("a/b", 1).await?;
    cluster.playground.kill(&cluster.playground.of(Role::Storaged)?[0])?;
    let cluster = Cluster { nodes: cluster.nodes[1..].to_vec(), ..cluster };
    cluster.call(409, "PUT /kvs/locks/a/b", json!({ "lease": ann })).await?;
    ensure!(cluster.get("/kvs/locks/a/b").await?["waiting"] == 0);
    Ok(())
}

/// Guards P76 against a transaction that misses a change of its list, or fails for one beyond it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_depends_on_a_list() -> Result<()> {
    let cluster = Cluster::start()?;
    let client = cluster.client().await?;
    for key in ["{q}/b", "{q}/d"] {
        client.put(key, "", Condition::None).await?;
    }
    let is_done_after = async |limit: Option<u64>, change: Value| {
        let query = limit.map(|limit| format!("&limit={limit}")).unwrap_or_default();
        let cursor = cluster.get(&format!("/kvs/list?prefix=%7Bq%7D/{query}")).await?["cursor"].clone();
        cluster.call(200, TRANSACT, json!({ "then": [change] })).await?;
        let unchanged = json!({ "unchanged": "{q}/", "cursor": cursor, "limit": limit });
        let steps = json!({ "if": [unchanged], "then": [{ "incr": "done" }], "else": [{ "incr": "failed" }] });
        anyhow::Ok(cluster.call(200, TRANSACT, steps).await?["outcome"] == "done")
    };
    ensure!(is_done_after(None, json!({ "incr": "{q}-beside" })).await?);
    ensure!(!is_done_after(None, json!({ "incr": "{q}/e" })).await?);
    ensure!(is_done_after(Some(1), json!({ "incr": "{q}/c" })).await?);
    ensure!(!is_done_after(Some(1), json!({ "incr": "{q}/a" })).await?);
    ensure!(!is_done_after(Some(1), json!({ "delete": "{q}/a" })).await?);
    ensure!(
        cluster.get("/kvs/keys/done").await?["value"] == "2" && cluster.get("/kvs/keys/failed").await?["value"] == "3"
    );
    let cursor = cluster.get("/kvs/list?prefix=").await?["cursor"].clone();
    cluster.call(400, TRANSACT, json!({ "if": [{ "unchanged": "", "cursor": cursor }] })).await?;
    Ok(())
}

/// Guards P96 against pages of different instants, and against a browser that gets its list's changes twice or never.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_show_one_instant_and_a_watch_continues_them() -> Result<()> {
    let cluster = Cluster::start()?;
    let client = cluster.client().await?;
    let key = |number: usize| format!("p/{number:02}");
    // The long ones don't fit into one page.
    let value = |number: usize| "v".repeat(if number < 6 { 1_000_000 } else { 1 });
    try_join_all((0..20).map(|number| client.put(key(number), value(number), Condition::None))).await?;
    let (mut page, mut seen, mut cursor) = ("first".to_owned(), Vec::new(), Value::Null);
    while !page.is_empty() {
        let path = format!("/kvs/list?prefix=p/&limit=7&page={page}");
        let answer = cluster.get(&path).await?;
        if page == "first" {
            ensure!(answer["items"].as_array().is_some_and(|items| items.len() < 7));
            client.delete(key(19), Condition::None).await?;
            client.put(key(20), "new", Condition::None).await?;
        } else if answer["next"].is_string() {
            ensure!(cluster.get(&path).await? == answer, "a page can be repeated");
        } else {
            cluster.call(410, &format!("GET {path}"), Value::Null).await?;
        }
        seen.extend(
            answer["items"].as_array().into_iter().flatten().map(|it| (it["key"].clone(), it["value"].clone())),
        );
        (page, cursor) = (answer["next"].as_str().unwrap_or_default().to_owned(), answer["cursor"].clone());
    }
    ensure!(seen.into_iter().eq((0..20).map(|number| (json!(key(number)), json!(value(number))))));

    let query = format!("prefix=p/&cursor={}", cursor.as_str().context("a cursor")?);
    let mut events = Events::open(&cluster, &query, &[]).await?;
    let mut keys = [events.next().await?["key"].to_string(), events.next().await?["key"].to_string()];
    keys.sort();
    ensure!(keys == ["\"p/19\"", "\"p/20\""]);
    // A browser connects again with the same URL, and its last ID.
    let last_id = cluster.get("/kvs/list?prefix=p/&keys_only=true").await?["cursor"].clone();
    let mut events =
        Events::open(&cluster, &query, &[("last-event-id", last_id.as_str().context("a cursor")?)]).await?;
    client.put(key(21), "newer", Condition::None).await?;
    ensure!(events.next().await?["key"] == "p/21");
    Ok(())
}
