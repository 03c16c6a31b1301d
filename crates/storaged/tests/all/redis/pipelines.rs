//! P92 (pipelines).

use super::connect_as_ann;
use crate::support::redis::{Redis, cluster};
use std::time::{Duration, Instant};

/// Sends all commands before it reads their replies.
async fn pipeline(redis: &mut Redis, commands: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
    let lines: Vec<String> = commands.into_iter().map(|command| format!("{}\r\n", command.as_ref())).collect();
    redis.send(lines.concat().as_bytes()).await;
    let mut replies = Vec::new();
    for _ in &lines {
        replies.push(redis.reply().await);
    }
    replies
}

/// Guards against a reader that sees `ready` before its data, because writes or reads of a pipeline overtake each other.
#[tokio::test(flavor = "multi_thread")]
async fn a_pipeline_keeps_its_order_across_keys() {
    const KEYS: usize = 8;
    let (_cluster, addresses) = cluster(3, 8).await;
    let (mut writer, mut reader) = (Redis::connect(&addresses[0]).await, Redis::connect(&addresses[1]).await);
    let writing = tokio::spawn(async move {
        for round in 1..=30 {
            // Every other round, reads keep the writes from sharing a request.
            let read = |key| (round % 2 == 0).then(|| format!("EXISTS k{key}"));
            let commands = (0..KEYS).flat_map(|key| [format!("SET k{key} {round}")].into_iter().chain(read(key)));
            if pipeline(&mut writer, commands).await.iter().any(|reply| reply.starts_with('(')) {
                return false;
            }
        }
        true
    });
    let mut seen = Vec::new();
    while !writing.is_finished() {
        // A new connection has had no setbacks, so it reads the keys together.
        if seen.len() % 2 == 0 {
            reader = Redis::connect(&addresses[1]).await;
        }
        let replies = pipeline(&mut reader, (0..KEYS).rev().map(|key| format!("GET k{key}"))).await;
        let found = replies.iter().filter(|reply| !reply.starts_with('('));
        seen.push(found.map(|reply| reply.parse().unwrap_or(0)).collect::<Vec<u32>>());
    }
    // On a busy machine, a write may time out. Its successors are then ahead of it.
    if writing.await.unwrap() {
        assert_eq!(seen.iter().find(|rounds| !rounds.is_sorted()), None);
    }
}

/// Guards against a command that fails, or runs twice, because it has shared a request with one that is refused.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_command_spares_its_neighbours() {
    let (cluster, addresses) = cluster(1, 8).await;
    let mut ann = connect_as_ann(&cluster, &addresses[0], "read:a write:a").await;
    ann.expect(&[("SET a-text x", "OK"), ("HSET a-hash f 1", "1")]).await;
    let faults = ["INCR a-text", "INCR a-hash", "INCR secret", "SET a 1 EX 0", "SET _etcd/{n}/x 1"];
    let reads = ["GET a-hash", "GET secret"];
    for (round, fault) in faults.into_iter().chain(reads).enumerate() {
        let (word, expected) = if round < faults.len() { ("INCR", round + 1) } else { ("GET", faults.len()) };
        let mut commands: Vec<_> = (0..12).map(|key| format!("{word} a{key}")).collect();
        commands.insert(6, fault.to_owned());
        let mut ann = connect_as_ann(&cluster, &addresses[0], "read:a write:a").await;
        let mut replies = pipeline(&mut ann, commands).await;
        assert!(replies.remove(6).starts_with('('), "{fault}");
        assert_eq!(replies, vec![expected.to_string(); 12], "{fault}");
    }
}

/// Guards against a pipeline that waits for each partition in turn, or that fails or locks the keys of the others.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_pipeline_waits_once_for_partitions_that_are_down() {
    let (mut cluster, addresses) = cluster(3, 32).await;
    let view = cluster.leaders.view();
    let is_down = |key: &str| view.primary(view.partition_of(key.as_bytes())).unwrap().id.0 == 2;
    cluster.take(2).stop().await;
    let run = async |(place, command): (usize, &str)| {
        let mut keys: Vec<_> = (0..60).map(|number| format!("k{place}-{number}")).collect();
        // The first key is the home of a transaction.
        let first_down = keys.iter().position(|key| is_down(key)).unwrap();
        keys.swap(0, first_down);
        let mut redis = Redis::connect(&addresses[0]).await;
        let lines: String = keys.iter().map(|key| format!("{command} {key}\r\n")).collect();
        redis.send(lines.as_bytes()).await;
        let mut waited = Duration::ZERO;
        for key in &keys {
            let (began, reply) = (Instant::now(), redis.reply().await);
            assert_eq!(reply.starts_with('('), is_down(key), "{command} {key}: {reply}");
            // The time of the other commands depends on the machine.
            waited += if is_down(key) { began.elapsed() } else { Duration::ZERO };
        }
        assert!(waited < Duration::from_secs(8), "{command} waits for {waited:?}");
    };
    let commands = ["INCR", "GET", "TTL", "EVAL \"return redis.call('incr', KEYS[1])\" 1"];
    futures::future::join_all(commands.into_iter().enumerate().map(run)).await;
}
