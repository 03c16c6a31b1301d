//! A node that is started with `--preferred-primary` leads all of its partitions.

use anyhow::{Context, Result, ensure};
use client::Leaders;
use e2e::playground::signal;
use e2e::{Playground, Process, Role, insist};
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

const KEYS: usize = 64;
/// Reads of each key after each increment. They must not see an older value.
const READS: usize = 8;

/// Guards against a flag that never reaches the leader, against a playground that is ready too early, and against commands that
/// get lost, take effect twice or read old values while all primaries move at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_preferred_node_leads_everything_again_after_a_crash() -> Result<()> {
    let playground = Playground::start(&["--preferred-primary", "--restart"], &[])?;
    let result = count_during_a_crash(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn count_during_a_crash(playground: &Playground) -> Result<()> {
    let leaders = Leaders::new(&playground.leaders()?)?;
    let nodes = playground.of(Role::Storaged)?;
    let (preferred, other) = (&nodes[0], &nodes[1]);
    ensure!(leads_everything(&leaders, preferred).await?, "the playground was ready before the primaries had moved");
    let mut counters = [Counter::default(); KEYS];
    count(&mut connect(preferred).await?, &mut counters).await?;

    let mut redis = connect(other).await?;
    // If it were killed at once, it might be back before the others have taken over.
    signal(preferred.pid, "STOP")?;
    let deadline = Instant::now() + Duration::from_secs(120);
    for is_leading in [false, true] {
        while leads_everything(&leaders, preferred).await? != is_leading {
            ensure!(Instant::now() < deadline, "the primaries do not move; wanted at the preferred node: {is_leading}");
            count(&mut redis, &mut counters).await?;
        }
        if !is_leading {
            playground.kill(preferred)?;
        }
    }
    // This node forwards nothing, so it gets no receipts.
    let mut redis = connect(preferred).await?;
    for _ in 0..5 {
        count(&mut redis, &mut counters).await?;
    }
    Ok(())
}

async fn connect(node: &Process) -> Result<BufReader<TcpStream>> {
    Ok(BufReader::new(TcpStream::connect(node.redis.as_ref().context("no Redis port")?).await?))
}

async fn leads_everything(leaders: &Leaders, node: &Process) -> Result<bool> {
    let status = insist(|| leaders.status()).await?;
    let node = status.nodes.iter().find(|it| it.info.address == node.grpc).context("the node is unknown")?;
    Ok(node.primaries == node.partitions)
}

/// The values that a key may have. They differ after an increment with an unknown outcome.
#[derive(Clone, Copy, Default, Debug)]
struct Counter {
    least: u64,
    most: u64,
}

/// Increments and reads all keys, in one pipeline.
async fn count(redis: &mut BufReader<TcpStream>, counters: &mut [Counter; KEYS]) -> Result<()> {
    let commands = || (0..=READS).flat_map(|round| (0..KEYS).map(move |key| (round == 0, key)));
    let line = |(increments, key)| format!("{} key{key}\r\n", if increments { "INCR" } else { "GET" });
    redis.write_all(commands().map(line).collect::<String>().as_bytes()).await?;
    for (increments, key) in commands() {
        let (counter, mut reply) = (&mut counters[key], String::new());
        redis.read_line(&mut reply).await?;
        if reply.starts_with("-UNAVAILABLE") {
            continue;
        }
        counter.most += u64::from(increments);
        if reply.starts_with("-UNKNOWN") {
            continue;
        }
        counter.least += u64::from(increments);
        if reply == "$-1\r\n" {
            reply = "0".to_owned();
        } else if reply.starts_with('$') {
            reply.clear();
            redis.read_line(&mut reply).await?;
        }
        let value: u64 = reply.trim_matches([':', '\r', '\n']).parse().with_context(|| reply.clone())?;
        ensure!((counter.least..=counter.most).contains(&value), "key{key} is {value}, not {counter:?}");
    }
    Ok(())
}
