//! Clients that ask too much, or read nothing, get an error and cost little.

use super::support::*;
use super::tenants::{create, ports};
use anyhow::{Result, ensure};
use e2e::Role;
use e2e::dhtctl_commands::{exit_code, run_refused};
use e2e::http_client::{ask, open};
use e2e::playground::await_condition;
use etcd_front::api::maintenance_client::MaintenanceClient;
use etcd_front::api::request_op::Request;
use etcd_front::api::*;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

fn transaction(requests: impl IntoIterator<Item = Request>) -> TxnRequest {
    TxnRequest {
        success: requests.into_iter().map(|it| RequestOp { request: Some(it) }).collect(),
        ..TxnRequest::default()
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn requests_past_the_limits_are_refused() -> Result<()> {
    let playground = small_playground(&[])?;
    let ([front, _], pid) = (fronts(&playground)?, playground.of(Role::Etcd)?[0].pid.cast_unsigned());
    let idle_mib = memory_mib(pid, "VmHWM")?;
    ensure_refused(&front.put("a", vec![0; 1_600_000]).await, "etcdserver: request is too large")?;
    ensure_refused(&front.put("a", vec![0; 50_000_000]).await, "larger than max")?;
    let deep = (0..120).fold(TxnRequest::default(), |inner, _| transaction([Request::RequestTxn(inner)]));
    let wide = TxnRequest { success: vec![RequestOp::default(); 900_000], ..TxnRequest::default() };
    for request in [deep, wide] {
        ensure_refused(&front.kv().txn(request).await, "etcdserver: too many operations")?;
    }
    front.put("a", vec![0; 1_000_000]).await?;
    ensure_refused(&front.kv().txn(transaction(vec![Request::RequestRange(all_keys()); 128])).await, "too often")?;

    let deep = format!("{}{{}}{}", r#"{"success":[{"request_txn":"#.repeat(5000), "}]}".repeat(5000));
    let wide = format!(r#"{{"success":[{}{{}}]}}"#, "{},".repeat(1_000_000));
    for body in [
        &deep,
        &wide,
        "{",
        "[]",
        "{}{}",
        r#"{"compare": [{"key": "%"}]}"#,
        r#"{"compare": [{"key": "YQ==", "target": 9}]}"#,
    ] {
        let answer = ask(&front.address, "POST", "/v3/kv/txn", &[], body).await?;
        ensure!(answer.status == 400 && answer.json()?["code"] == 3, "{body:.50}: {answer:?}");
    }
    ensure!(ask(&front.address, "POST", "/v3/kv/txn", &[("origin", "http://example.org")], "{}").await?.status == 403);
    ensure!(ask(&front.address, "POST", "/v3/watch", &[], "{").await?.status == 400);
    ensure!(ask(&front.address, "POST", "/v3/cluster/member/add", &[], "{}").await?.status == 501);

    ensure!(front.put("a", "").await? == 3, "a refused request has made a revision");
    let more_mib = memory_mib(pid, "VmHWM")? - idle_mib;
    ensure!(more_mib < 80, "the front has taken {more_mib} MiB more");
    run_refused(&playground.leaders()?, "etcd --listen 0.0.0.0:0", exit_code::USAGE, &["--cert-file", "--insecure"])?;
    run_refused(&playground.leaders()?, "etcd --namespace a,b", exit_code::USAGE, &["b=PORT"])
}

/// Guards against a queue for each watcher, and against connections that keep their memory for good.
#[tokio::test]
#[ignore = "slow"]
async fn watchers_that_never_read_are_dropped() -> Result<()> {
    let playground = small_playground(&[])?;
    let ([front, _], mut deaf) = (fronts(&playground)?, Vec::new());
    let body = r#"{"create_request": {"key": "YQ==", "start_revision": 1}}"#;
    for _ in 0..8 {
        let mut socket = TcpStream::connect(&front.address).await?;
        let request = format!("POST /v3/watch HTTP/1.1\r\nhost: a\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        socket.write_all(request.as_bytes()).await?;
        deaf.push(socket);
    }
    let (mut deaf_grpc, mut attentive) =
        (Etcd::at(&front.address)?.watch(watch_all_from(1)).await?, front.watch(watch_all_from(1)).await?);
    for _ in 0..30 {
        let revision = front.put("a", vec![0; 1_000_000]).await?;
        ensure!(attentive.revisions_until(revision).await? == [revision]);
    }
    let log = playground.directory().join("e1.log");
    let closed = || std::fs::read_to_string(&log).unwrap_or_default().matches("reads nothing").count();
    eventually("the connections are closed", async || closed() == deaf.len() + 1).await?;
    ensure!(deaf_grpc.revisions_until(31).await.is_err());
    for mut socket in deaf {
        tokio::time::timeout(PATIENCE, socket.read_to_end(&mut Vec::new())).await??;
    }
    // The other front has the same keys and no watchers. Queues would take 9 times 30 MB.
    let peak = |front: usize| memory_mib(playground.of(Role::Etcd)?[front].pid.cast_unsigned(), "VmHWM");
    ensure!(peak(0)? < peak(1)? + 200, "the fronts have taken {} and {} MiB", peak(0)?, peak(1)?);
    ensure!(attentive.revisions_until(front.put("a", "").await?).await? == [32]);
    Ok(())
}

/// Puts 1 MB as scripts do: they send the whole body before they read. Returns whether the put was done.
async fn put_as_json(address: &str, body: &str) -> Result<bool> {
    let mut socket = TcpStream::connect(address).await?;
    let head = format!("POST /v3/kv/put HTTP/1.1\r\nhost: a\r\ncontent-length: {}\r\n\r\n", body.len());
    socket.write_all(head.as_bytes()).await?;
    for piece in body.as_bytes().chunks(body.len() / 4) {
        // Loopback would take all of it before the front has looked at it.
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        socket.write_all(piece).await?;
    }
    let mut status = [0; 12];
    socket.read_exact(&mut status).await?;
    ensure!(status.ends_with(b"200") || status.ends_with(b"429"), "{}", status.escape_ascii());
    Ok(status.ends_with(b"200"))
}

/// Guards against a flood that takes the front's memory or stops another namespace, and against refusals that get lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_flood_gets_errors_and_stops_no_neighbour() -> Result<()> {
    let playground = small_playground(&[])?;
    let (flooded, quiet) = (e2e::free_address()?, e2e::free_address()?);
    let front = Front::start_with(&playground, &flooded, &format!("a,b={}", port_of(&quiet)), "", "--memory 384MiB")?;
    let body = format!(r#"{{"key": "YQ==", "value": "{}"}}"#, "AAAA".repeat(333_333));
    let put = async |number: usize| {
        if number.is_multiple_of(2) {
            return put_as_json(&flooded, &body).await;
        }
        let answer = Etcd::at(&flooded)?.put("a", vec![0; 1_000_000]).await;
        answer.as_ref().map(|_| true).or_else(|_| ensure_refused(&answer, "too many requests").map(|()| false))
    };
    let flood = futures::future::try_join_all((0..400).map(put));
    let (done, neighbour) =
        tokio::try_join!(flood, async { Ok(Etcd::at(&quiet)?.put("a", vec![0; 1_000_000]).await?) })?;
    let done = done.into_iter().filter(|done| *done).count();
    ensure!((1..400).contains(&done) && neighbour == 2, "{done} puts were done");
    ensure!(Etcd::at(&flooded)?.put("a", "").await? == done as i64 + 2, "a refused put has made a revision");
    let peak_mib = memory_mib(front.0.id(), "VmHWM")?;
    ensure!(peak_mib < 384, "the front has taken {peak_mib} MiB");
    Ok(())
}

/// Guards against a list that takes a copy of the namespace, or the room for all other answers, until its client reads it.
#[tokio::test]
#[ignore = "slow"]
async fn stalled_lists_delay_no_other_client() -> Result<()> {
    let playground = small_playground(&[])?;
    let ([front, _], pid) = (fronts(&playground)?, playground.of(Role::Etcd)?[0].pid.cast_unsigned());
    for number in 0..6 {
        front.put(&format!("key-{number}"), vec![7; 1_000_000]).await?;
    }
    let (before_mib, all, mut stalled) =
        (memory_mib(pid, "RssAnon")?, r#"{"key": "AA==", "range_end": "AA=="}"#, Vec::new());
    let lists = async {
        for _ in 0..20 {
            stalled.push(open(&front.address, "POST", "/v3/kv/range", &[], all).await?);
        }
        anyhow::Ok(front.range(all_keys()).await?.kvs)
    };
    // A stalled connection is closed only after 30 s.
    let listed = tokio::time::timeout(PATIENCE / 3, lists).await??;
    ensure!(listed.len() == 6 && listed.iter().all(|version| version.value == vec![7; 1_000_000]));
    let more_mib = memory_mib(pid, "RssAnon")?.saturating_sub(before_mib);
    ensure!(more_mib < 60, "the front has taken {more_mib} MiB more");
    Ok(())
}

/// Guards against connections that hang, while most of the open files are kept for idle namespaces.
#[tokio::test]
#[ignore = "slow"]
async fn a_busy_namespace_gets_the_files_of_idle_ones() -> Result<()> {
    let (playground, log) = (small_playground(&[])?, tempfile::NamedTempFile::new()?);
    let addresses = (0..8).map(|_| e2e::free_address()).collect::<Result<Vec<_>>>()?;
    let names: Vec<_> = addresses.iter().map(|address| format!("n{0}={0}", port_of(address))).collect();
    let mut start = std::process::Command::new("sh");
    start.args(["-c", r#"ulimit -n 256 && exec "$0" "$@""#]).arg(e2e::playground::dhtctl());
    start.args(["etcd", "--leaders", &playground.leaders()?[0], "--namespace", &names.join(",")]);
    let _front = Front(start.stderr(log.reopen()?).spawn()?);
    addresses.iter().try_for_each(|address| await_loaded(address))?;
    let mut clients = Vec::new();
    while let client = Etcd::at(&addresses[0])?
        && tokio::time::timeout(PATIENCE, client.get("a")).await?.is_ok()
    {
        clients.push(client);
    }
    ensure!((150..230).contains(&clients.len()), "{} connections", clients.len());
    Etcd::at(&addresses[1])?.put("a", "").await?;
    await_condition("it is logged", || Ok(std::fs::read_to_string(log.path())?.contains("limit of connections")))
}

/// Guards against snapshots that take the threads or the memory that a neighbour's writes need.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn stalled_snapshots_are_refused_and_delay_no_neighbour() -> Result<()> {
    let playground = small_playground(&[])?;
    let port = ports(&playground)?.remove(0);
    let (loud_files, quiet_files) = (create(&playground, "loud", "")?, create(&playground, "quiet", "")?);
    let (loud, quiet) = (Etcd::of_tenant(&port, &loud_files).await?, Etcd::of_tenant(&port, &quiet_files).await?);
    for number in 0..12 {
        loud.put(&number.to_string(), vec![7; 1 << 20]).await?;
    }
    let mut stalled = Vec::new();
    for _ in 0..30 {
        let channel = Etcd::of_tenant(&port, &loud_files).await?.channel;
        let begin = async || {
            let mut pieces = MaintenanceClient::new(channel.clone()).snapshot(SnapshotRequest {}).await?.into_inner();
            pieces.message().await.map(|_| pieces)
        };
        stalled.extend(futures::future::join_all((0..10).map(|_| begin())).await);
    }
    let refused: Vec<_> = stalled.iter().filter(|answer| answer.is_err()).collect();
    ensure!(refused.len() == stalled.len() - 2, "{} were refused", refused.len());
    refused.into_iter().try_for_each(|answer| ensure_refused(answer, "too many requests"))?;
    let mut waits = Vec::new();
    for _ in 0..21 {
        let began = Instant::now();
        quiet.put("key", "value").await?;
        waits.push(began.elapsed());
    }
    waits.sort();
    ensure!(waits[10] < Duration::from_secs(1), "{waits:?}");
    Ok(())
}
