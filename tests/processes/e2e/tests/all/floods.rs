//! Clients that ask for much and read nothing, all at once, against one storage node.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use client::{Client, Connector, Leaders, Options, WatchEvent, WatchFrom, WatchTarget};
use e2e::http_client::open;
use e2e::{Playground, Process, Role};
use futures::future::{poll_fn, try_join_all};
use futures::{StreamExt, stream};
use http_body_util::BodyExt;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use types::Condition;
use types::limits::{MESSAGE_BYTES_MAX, VALUE_BYTES_MAX};
use wire::v1;
use wire::v1::kv_client::KvClient;
use wire::v1::request::Operation;

/// For the whole process, with everything that it needs without a flood.
const MEMORY_KIB_MAX: u64 = 1 << 20;
/// For all unfinished handshakes together.
const HANDSHAKES_KIB_MAX: u64 = 200 << 10;
/// Of each kind of flood.
const STREAMS: usize = 4;
const REQUESTS: u64 = 4_000;
const PUTS: usize = 100;
/// On each connection.
const UNFINISHED: usize = 100;

/// Guards against clients that make a node run out of memory, or stop it from serving others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn floods_neither_fill_the_memory_nor_stop_others() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1", "--storage", "1"], &[("DHT_PARTITIONS", "4")])?;
    let result = flood(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn flood(playground: &Playground) -> Result<()> {
    let node = playground.of(Role::Storaged)?.remove(0);
    let client = Client::connect(&playground.leaders()?, Options::default()).await?;
    let keys: Vec<String> = (0..16).map(|number| format!("large-{number}")).collect();
    let value = Bytes::from(vec![b'\n'; VALUE_BYTES_MAX]);
    try_join_all(keys.iter().map(|key| client.put(key.clone(), value.clone(), Condition::None))).await?;

    let mut held = Vec::new();
    for _ in 0..STREAMS {
        held.push(unread_reads(&node, &keys).await?);
        held.push(unread_refusals(&node).await?);
        held.push(unread_calls(&node, &keys).await?);
        held.push(unfinished_messages(&node).await?);
    }
    let connections = unread_http(&node, &keys)?;

    // The floods go on, while another client works.
    for number in 0..PUTS {
        client.put("counter", number.to_string(), Condition::None).await?;
        let found = client.get("counter").await?.context("the key is gone")?;
        ensure!(found.value == number.to_string(), "{found:?}");
    }
    let peak = peak_memory_kib(&node)?;
    ensure!(peak < MEMORY_KIB_MAX, "the node took {} MiB", peak >> 10);
    drop((held, connections));
    Ok(())
}

/// Guards against small requests that wait until the node disconnects the clients that have used up its memory for answers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn small_answers_leave_when_unread_ones_fill_the_memory() -> Result<()> {
    /// Each holds at least one value, and the node has 16 MiB for all streams.
    const UNREAD: usize = 24;
    let environment = [("DHT_PARTITIONS", "4"), ("DHT_MEMORY", "256MiB")];
    let playground = Playground::start(&["--leaders", "1", "--storage", "1"], &environment)?;
    let node = playground.of(Role::Storaged)?.remove(0);
    let client = Client::connect(&playground.leaders()?, Options::default()).await?;
    let keys = ["large".to_owned()];
    client.put(keys[0].clone(), vec![b'v'; VALUE_BYTES_MAX], Condition::None).await?;
    let mut watch = client.watch(WatchTarget::Key("small".into()), WatchFrom::Now)?;
    while watch.next().await? != WatchEvent::Watching {}
    let mut held = Vec::new();
    for number in 0..UNREAD {
        held.push(unread_reads(&node, &keys).await?);
        client.put("small", number.to_string(), Condition::None).await?;
        let found = client.get("small").await.with_context(|| format!("beside {} unread streams", held.len()))?;
        ensure!(found.is_some_and(|found| found.value == number.to_string()));
        let event = tokio::time::timeout(Duration::from_secs(10), watch.next()).await.context("the watch waits")??;
        ensure!(matches!(event, WatchEvent::Changed { .. }), "{event:?}");
    }
    // Otherwise each new stream could take memory beyond the limit. The unread streams may need a moment to fill it.
    let until = Instant::now() + Duration::from_secs(60);
    while answers_a_scan(&node).await? {
        ensure!(Instant::now() < until, "scans get memory although none is free");
    }
    drop(held);
    ensure!(client.get(keys[0].clone()).await.context("after the unread streams have ended")?.is_some());
    Ok(())
}

/// Guards against a node that encodes all large answers over HTTP in one go, and meanwhile sends no heartbeat and no other answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn small_requests_pass_between_large_http_answers() -> Result<()> {
    const LARGE: usize = 30;
    let environment = [("DHT_PARTITIONS", "4"), ("DHT_SHARDS", "1")];
    let playground = Playground::start(&["--leaders", "1", "--storage", "1"], &environment)?;
    let node = playground.of(Role::Storaged)?.remove(0);
    let client = Client::connect(&playground.leaders()?, Options::default()).await?;
    // JSON escapes each byte.
    client.put("large", vec![b'\n'; VALUE_BYTES_MAX], Condition::None).await?;
    let mut waiting = (0..LARGE).map(|_| TcpStream::connect(&node.http)).collect::<Result<Vec<_>, _>>()?;
    for connection in &mut waiting {
        connection.write_all(b"GET /kvs/keys/large HTTP/1.1\r\nhost: localhost\r\n\r\n")?;
        connection.set_nonblocking(true)?;
    }
    while !waiting.is_empty() {
        ensure!(client.get("small").await?.is_none());
        let mut status = [0; 12];
        let mut answered = 0;
        for connection in waiting.extract_if(.., |connection| connection.peek(&mut [0]).is_ok()) {
            (&connection).read_exact(&mut status)?;
            ensure!(&status == b"HTTP/1.1 200", "{}", status.escape_ascii());
            answered += 1;
        }
        ensure!(answered < LARGE / 3, "a small get has waited for {answered} large answers");
    }
    Ok(())
}

/// Guards against watches over HTTP that nobody reads: they take memory, and keep others from watching.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn unread_watches_make_room_for_others() -> Result<()> {
    const CATCHING_UP_MAX: usize = 32;
    let playground = Playground::start(&["--leaders", "1", "--storage", "1"], &[("DHT_PARTITIONS", "4")])?;
    let node = playground.of(Role::Storaged)?.remove(0);
    let client = Client::connect(&playground.leaders()?, Options::default()).await?;
    let value = Bytes::from(vec![b'v'; VALUE_BYTES_MAX]);
    let puts = (0..16).map(|number| client.put(format!("large-{number}"), value.clone(), Condition::None));
    try_join_all(puts).await?;
    let mut unread = Vec::new();
    let watch = async || open(&node.http, "GET", "/kvs/watch?prefix=&with_current=true", &[], "").await;
    for _ in 0..CATCHING_UP_MAX {
        let answer = watch().await?;
        ensure!(answer.status() == 200, "{answer:?}");
        unread.push(answer);
    }
    // The node waits 15 seconds for a client to read.
    let mut events = watch().await?.into_body().into_data_stream();
    while !events.next().await.context("the watch has ended")??.windows(6).any(|text| text == b"large-") {}
    let peak = peak_memory_kib(&node)?;
    ensure!(peak < MEMORY_KIB_MAX, "the node took {} MiB", peak >> 10);
    drop(unread);
    Ok(())
}

/// Guards against clients that begin thousands of handshakes and never end them: they would take the memory of a server, or all
/// the connections that it may have.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn unfinished_handshakes_neither_fill_the_memory_nor_stop_others() -> Result<()> {
    let playground = Playground::start(&["--secure", "--leaders", "1", "--storage", "1"], &[("DHT_PARTITIONS", "4")])?;
    let result = begin_handshakes(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn begin_handshakes(playground: &Playground) -> Result<()> {
    const CONNECTIONS: u64 = 10_000;
    /// What the test may have open besides those connections.
    const OTHER_FILES: u64 = 1_000;
    /// A TLS record with the first bytes of a `ClientHello`, which should have 512.
    const BEGINNING: [u8; 11] = [0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3];
    let files_max = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: files_max, maximum: files_max })?;
    let connections = files_max.map_or(CONNECTIONS, |files| CONNECTIONS.min(files.saturating_sub(OTHER_FILES)));
    if connections < CONNECTIONS {
        let files = CONNECTIONS + OTHER_FILES;
        doubles::report_skipped(
            "floods::unfinished_handshakes_neither_fill_the_memory_nor_stop_others",
            &format!("a limit of {files} open files (it opens only {connections} of {CONNECTIONS} connections)"),
        );
    }
    let (node, leaders) = (playground.of(Role::Storaged)?.remove(0), playground.leaders()?);
    let through =
        || Leaders::through(Connector::new(None, playground.credentials()?), &leaders).map_err(anyhow::Error::from);
    let before = Client::connect_through(through()?, Options::default()).await?;
    before.put("k", "v", Condition::None).await?;
    let before_kib = peak_memory_kib(&node)?;

    let (mut unfinished, address) = (Vec::new(), node.grpc.parse()?);
    for number in 0..connections {
        // The system refuses connections while too many wait for the node.
        let mut connection = loop {
            if let Ok(connection) = TcpStream::connect_timeout(&address, Duration::from_millis(50)) {
                break connection;
            }
            ensure!(node.is_running(), "the node has ended");
        };
        // The node may need its place already.
        let _closed = connection.write_all(&BEGINNING);
        unfinished.push(connection);
        if number % 1_000 == 0 {
            let new = Client::connect_through(through()?, Options::default()).await?;
            new.put("k", number.to_string(), Condition::None).await?;
            ensure!(before.get("k").await?.is_some_and(|found| found.value == number.to_string()));
        }
    }
    let more_kib = peak_memory_kib(&node)? - before_kib;
    ensure!(more_kib < HANDSHAKES_KIB_MAX, "{connections} unfinished handshakes took {} MiB", more_kib >> 10);
    let open = std::fs::read_dir(format!("/proc/{}/fd", node.pid))?.count() as u64;
    ensure!(open < connections * 9 / 10, "the node keeps {open} of {connections} connections open");
    drop(unfinished);
    Ok(())
}

/// Something that is kept open and never read.
type Unread = Box<dyn std::any::Any + Send>;

async fn connect(node: &Process) -> Result<KvClient<tonic::transport::Channel>> {
    Ok(KvClient::new(tonic::transport::Endpoint::from_shared(format!("http://{}", node.grpc))?.connect().await?))
}

/// Small requests with large answers.
async fn unread_reads(node: &Process, keys: &[String]) -> Result<Unread> {
    let request = |number: u64| {
        let key = keys[number as usize % keys.len()].clone().into();
        v1::Request { number, operation: Some(Operation::Get(v1::Get { key })), ..Default::default() }
    };
    let batch = v1::RequestBatch { requests: (0..REQUESTS).map(request).collect(), ..Default::default() };
    // The stream stays open for as long as requests can follow, even if the answers are dropped.
    let (open, closed) = tokio::sync::oneshot::channel::<()>();
    let batches = stream::iter([batch]).chain(stream::pending()).take_until(closed);
    Ok(Box::new((connect(node).await?.stream(batches).await?, open)))
}

/// Whether a scan on a new stream is answered within a second. It has to reserve memory for a page.
async fn answers_a_scan(node: &Process) -> Result<bool> {
    let scan = v1::Scan { records_max: 1, ..Default::default() };
    let request = v1::Request { operation: Some(Operation::Scan(scan)), ..Default::default() };
    let batch = v1::RequestBatch { requests: vec![request], ..Default::default() };
    let mut answers = connect(node).await?.stream(stream::iter([batch])).await?.into_inner();
    Ok(tokio::time::timeout(Duration::from_secs(1), answers.message()).await.is_ok())
}

/// Subscriptions to partitions that don't exist: each is refused with a message.
async fn unread_refusals(node: &Process) -> Result<Unread> {
    let subscription = v1::Subscription { number: 1, partition: 9_999, after: 0, boot: 0 };
    let request = v1::WatchRequest { subscriptions: vec![subscription; 20_000], ..Default::default() };
    let requests = stream::repeat(request).take(200).chain(stream::pending());
    Ok(Box::new(connect(node).await?.watch(requests).await?))
}

/// Single calls whose answers don't fit into the client's window.
async fn unread_calls(node: &Process, keys: &[String]) -> Result<Unread> {
    let client = connect(node).await?;
    let calls = (0..200).map(|number: usize| {
        let (mut client, key) = (client.clone(), keys[number % keys.len()].clone().into());
        tokio::spawn(async move {
            let request = v1::Request { operation: Some(Operation::Get(v1::Get { key })), ..Default::default() };
            client.call(request).await
        })
    });
    Ok(Box::new(calls.collect::<Vec<_>>()))
}

/// Long messages of which the last byte never comes. Only the number of connections may limit how many there are.
async fn unfinished_messages(node: &Process) -> Result<Unread> {
    let (requests, connection) = h2::client::handshake(tokio::net::TcpStream::connect(&node.grpc).await?).await?;
    tokio::spawn(connection);
    let uri = format!("http://{}/ringleader.v1.Kv/Stream", node.grpc);
    let mut streams = Vec::new();
    for number in 0..UNFINISHED {
        let mut requests = requests.clone().ready().await?;
        let request = http::Request::post(&uri).header("content-type", "application/grpc").header("te", "trailers");
        let (answer, mut stream) = requests.send_request(request.body(())?, false)?;
        streams.push(tokio::spawn(async move {
            let length = u32::try_from(MESSAGE_BYTES_MAX)?.to_be_bytes();
            // Zeros are millions of tiny fields, unless they are the content of one long field.
            let long_field: &[u8] = if number % 4 == 0 { &[] } else { &[0x0a, 0xfb, 0xff, 0xff, 0x07] };
            stream.send_data([&[0], &length[..], long_field].concat().into(), false)?;
            let mut missing = MESSAGE_BYTES_MAX - long_field.len() - 1;
            while missing > 0 {
                stream.reserve_capacity(missing.min(1 << 16));
                let bytes = poll_fn(|context| stream.poll_capacity(context)).await.context("it was closed")??;
                stream.send_data(vec![0; bytes].into(), false)?;
                missing -= bytes.min(missing);
            }
            answer.await?;
            anyhow::Ok(())
        }));
    }
    Ok(Box::new((requests, streams)))
}

/// Large answers that nobody reads, lists of keys, and uploads that never end.
fn unread_http(node: &Process, keys: &[String]) -> Result<Vec<TcpStream>> {
    let mut connections = Vec::new();
    for number in 0..30 {
        let key = &keys[number % keys.len()];
        for request in [
            format!("GET /kvs/keys/{key} HTTP/1.1\r\nhost: localhost\r\n\r\n"),
            "GET /kvs/keys?limit=4096 HTTP/1.1\r\nhost: localhost\r\n\r\n".to_owned(),
            format!("PUT /kvs/keys/{key} HTTP/1.1\r\nhost: localhost\r\ncontent-length: 6000000\r\n\r\n{{"),
            "GET /".to_owned(),
        ] {
            let mut connection = TcpStream::connect(&node.http)?;
            connection.write_all(request.as_bytes())?;
            connections.push(connection);
        }
    }
    Ok(connections)
}

fn peak_memory_kib(node: &Process) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("VmHWM is missing")?;
    Ok(peak.trim().trim_end_matches(" kB").parse()?)
}
