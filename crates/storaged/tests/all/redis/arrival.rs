//! How commands arrive, in pieces or while others run, must not matter.

use crate::support::redis::{Redis, cluster, request};

/// Guards against a value that is carried out as a command, because it has arrived by itself.
#[tokio::test(flavor = "multi_thread")]
async fn a_string_that_looks_like_a_command_is_none() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    let value = request("SET other 1");
    // The reply to `PING` shows that the node has read what came with it.
    redis.send(format!("PING\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", value.len()).as_bytes()).await;
    assert_eq!(redis.reply().await, "PONG");
    redis.send(value.as_bytes()).await;
    // The node has a turn, in which it can read the value.
    assert_eq!(Redis::connect(&addresses[0]).await.ask("GET other").await, "nil");
    redis.send(b"\r\n").await;
    assert_eq!(redis.reply().await, "OK");
    redis.expect(&[("GET other", "nil"), ("STRLEN k", &value.len().to_string())]).await;
}

/// Guards against a command that is lost, repeated or overtaken when another one arrives while it waits.
#[tokio::test(flavor = "multi_thread")]
async fn later_commands_wait_for_earlier_ones() {
    let (_cluster, addresses) = cluster(3, 4).await;
    let (mut redis, mut other) = (Redis::connect(&addresses[0]).await, Redis::connect(&addresses[0]).await);
    for round in 0..50 {
        let set = format!("SET k{} {round}", round % 8);
        for command in [set, format!("GET k{}", round % 8), format!("INCR k{}", round % 8)] {
            redis.send(request(&command).as_bytes()).await;
            // It is answered long before a write, and the node reads the command meanwhile.
            other.ask("PING").await;
        }
        let replies = [redis.reply().await, redis.reply().await, redis.reply().await];
        assert_eq!(replies, ["OK", &round.to_string(), &(round + 1).to_string()]);
    }
    redis.send(request("SET k 1").as_bytes()).await;
    redis.finish().await;
    assert_eq!([redis.reply().await, redis.reply().await], ["OK", ""]);
}
