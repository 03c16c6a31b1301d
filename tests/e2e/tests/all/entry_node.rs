//! Primaries move to the node that all Redis clients use.

use anyhow::{Context, Result, ensure};
use client::Leaders;
use e2e::{Playground, Role, insist};
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

const KEYS: usize = 64;
/// Reads of each key after each increment. They are cheap, so even a slow machine reaches a heavy load.
const READS: usize = 8;

/// Guards against arrivals that never reach the leader, and against commands that get lost, take effect twice or read old
/// values while the primaries move.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn primaries_follow_redis_clients() -> Result<()> {
    let playground = Playground::start(&[], &[("DHT_FOLLOW_CLIENTS", "true")])?;
    let result = count_until_primaries_have_moved(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn count_until_primaries_have_moved(playground: &Playground) -> Result<()> {
    let leaders = Leaders::new(&playground.leaders()?)?;
    let node = playground.of(Role::Storaged)?.remove(1);
    let mut redis = BufReader::new(TcpStream::connect(node.redis.context("no Redis port")?).await?);
    let mut counters = [Counter::default(); KEYS];
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        count(&mut redis, &mut counters).await?;
        let status = insist(|| leaders.status()).await?;
        let entry = status.nodes.iter().find(|it| it.info.address == node.grpc).context("the node is unknown")?;
        if entry.primaries == entry.partitions {
            break;
        }
        ensure!(Instant::now() < deadline, "the node leads only {} partitions", entry.primaries);
    }
    // Now the node forwards nothing, and has to ask for receipts.
    for _ in 0..5 {
        count(&mut redis, &mut counters).await?;
    }
    Ok(())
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
        if reply.starts_with("-LOADING") {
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
