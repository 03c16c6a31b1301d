//! Bad input, and commands that are too large.

use super::connect_as_ann;
use crate::permissions::token;
use crate::support::redis::{Redis, cluster, configured_cluster};
use std::time::Duration;
use storaged::Config;
use tokio::time::timeout;
use types::limits::VALUE_BYTES_MAX;

/// The keys `k0`, `k1` and so on, each followed by `suffix`.
fn keys(count: usize, suffix: &str) -> String {
    (0..count).map(|n| format!(" k{n}{suffix}")).collect()
}

/// Guards against clients that take a node's memory or stop it, by mistake or on purpose.
#[tokio::test(flavor = "multi_thread")]
async fn bad_input_is_refused() {
    let (_cluster, addresses) = cluster(1, 4).await;
    for (input, expected) in [
        ("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$99999999999\r\n".to_owned(), "(ERR Protocol error: invalid bulk length)"),
        ("*99999999999\r\n".to_owned(), "(ERR Protocol error: invalid multibulk length)"),
        ("x".repeat(1 << 20), "(ERR Protocol error: a line is too long)"),
        ("POST / HTTP/1.1\r\n".to_owned(), "(ERR Protocol error: this port speaks Redis, not HTTP)"),
    ] {
        let mut redis = Redis::connect(&addresses[0]).await;
        redis.send(input.as_bytes()).await;
        assert_eq!(redis.reply().await, expected);
        assert_eq!(redis.reply().await, "", "the connection has ended");
    }
    let mut redis = Redis::connect(&addresses[0]).await;
    let long = "x".repeat(VALUE_BYTES_MAX + 1);
    redis.send(format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n${}\r\n{long}\r\n", long.len()).as_bytes()).await;
    assert_eq!(redis.reply().await, "(ERR string exceeds maximum allowed size (1 MiB))");
    assert!(redis.ask(&format!("GET {}", "k".repeat(1025))).await.contains("the limit is 1024"));
    assert!(redis.ask(&format!("KEYS {}", "?".repeat(2049))).await.contains("at most 2048"));

    // A client that sends and never reads is not read from.
    let mut greedy = Redis::connect(&addresses[0]).await;
    assert_eq!(greedy.ask(&format!("SETRANGE big {} x", VALUE_BYTES_MAX - 1)).await, VALUE_BYTES_MAX.to_string());
    let commands = "GET big\r\n".repeat(10_000);
    let sending = async {
        for _ in 0..100 {
            greedy.send(commands.as_bytes()).await;
        }
    };
    assert!(timeout(Duration::from_secs(1), sending).await.is_err(), "a million commands were taken");
    assert_eq!(redis.ask("GET nothing").await, "nil", "others are served");
}

/// Guards against a connection that collects watched keys without end.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_watches_no_more_keys_than_a_transaction_has() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    redis.expect(&[(&format!("WATCH{}", keys(10_000, "")), "OK"), ("WATCH k0", "OK")]).await;
    assert!(redis.ask("WATCH more").await.contains("at most 10000"));
    assert_eq!(redis.transact(&["SET k0 1"]).await, "nil");
}

/// Guards against a short command whose reply takes all of the node's memory.
#[tokio::test(flavor = "multi_thread")]
async fn replies_have_a_limit() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    for n in 0..9 {
        redis.ask(&format!("SETRANGE k{n} {} x", VALUE_BYTES_MAX - 1)).await;
    }
    for keys in [keys(9, ""), " k0 k1 k2 k3".repeat(3), format!(" k0{}", " none".repeat(127)).repeat(9)] {
        let reply = redis.insist(&format!("MGET{keys}")).await;
        assert!(reply.starts_with("(ERR") && reply.contains("8 MiB"), "{reply:.80}");
    }
    assert_eq!(redis.insist(&format!("WATCH{}", keys(9, ""))).await, "OK", "WATCH keeps no values");
    assert_eq!(redis.ask("EXISTS k0").await, "1");
}

/// Guards against a large session that can be stored, but not be read and renewed. The answer to a write can't hold it.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_can_return_the_largest_value() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let (mut redis, value) = (Redis::connect(&addresses[0]).await, "x".repeat(VALUE_BYTES_MAX));
    for (command, check, expected) in
        [("GETEX a EX 100", "PERSIST a", "1"), ("GETSET a 1", "GET a", "1"), ("GETDEL a", "EXISTS a", "0")]
    {
        redis.send(format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n${VALUE_BYTES_MAX}\r\n{value}\r\n").as_bytes()).await;
        assert_eq!(redis.reply().await, "OK");
        redis.expect(&[("MULTI", "OK"), ("GET a", "QUEUED"), (&format!("INCR n{}", command.len()), "QUEUED")]).await;
        assert!(redis.ask("EXEC").await.contains(&value), "EXEC");
        assert!(redis.ask(command).await == value, "{command}");
        redis.expect(&[(check, expected), (&format!("GET n{}", command.len()), "1")]).await;
    }
}

/// Guards against a transaction that is too large and takes effect in part.
#[tokio::test(flavor = "multi_thread")]
async fn only_some_commands_are_carried_out_in_parts() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    assert!(redis.ask(&format!("MSET{}", keys(10_001, " x"))).await.contains("the limit is 10000"));
    assert_eq!(redis.ask("MULTI").await, "OK");
    redis.expect(&[(format!("MSET{}", keys(10_000, " x")).as_str(), "QUEUED"); 4]).await;
    assert!(redis.ask("INCR k0").await.contains("too large"));
    assert!(redis.ask("EXEC").await.starts_with("(EXECABORT"));
    assert_eq!(redis.ask("MSET k1 x k10299 x").await, "OK");
    assert_eq!(redis.ask(&format!("MGET{}", keys(10_300, ""))).await.matches("nil").count(), 10_298);
    assert_eq!(redis.ask(&format!("EXISTS{}", keys(10_300, ""))).await, "2");
    assert_eq!(redis.ask(&format!("DEL{}", keys(10_300, ""))).await, "2");
}

/// Guards against a message or a record that has no room for the largest transaction, spread out or in one partition.
#[tokio::test(flavor = "multi_thread")]
async fn the_largest_transaction_is_stored() {
    let (_cluster, addresses) = cluster(3, 8).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    let spread = keys(9_999, &format!(" {}", "v".repeat(825)));
    for (pairs, count) in [(spread.replace(" k", " {t}k"), "10000"), (spread, "19999")] {
        assert_eq!(redis.insist_on_idempotent(&format!("MSET home x{pairs}")).await, "OK");
        assert_eq!(redis.insist("DBSIZE").await, count);
    }
    assert!(redis.insist("SCAN 0").await.split(['[', ',']).nth(1).unwrap().parse::<u64>().unwrap() < 1 << 53);
}

/// Guards against a transaction that goes on without its oversized command.
#[tokio::test(flavor = "multi_thread")]
async fn an_oversized_value_keeps_the_connection() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    redis.expect(&[("MULTI", "OK"), ("SET a 1", "QUEUED")]).await;
    assert!(redis.ask(&format!("SET b {}", "x".repeat(10 << 20))).await.contains("maximum allowed size"));
    assert!(redis.ask("EXEC").await.starts_with("(EXECABORT"));
}

/// Guards against an error that means "nothing was done" although keys are gone.
#[tokio::test(flavor = "multi_thread")]
async fn a_delete_that_fails_halfway_says_so() {
    let (cluster, addresses) = cluster(1, 4).await;
    let mut redis = connect_as_ann(&cluster, &addresses[0], "read write:k").await;
    let delete = format!("DEL{} forbidden", keys(10_000, ""));
    assert!(redis.ask(&delete).await.starts_with("(NOPERM"));
    assert_eq!(redis.ask("SET k0 x").await, "OK");
    let reply = redis.ask(&delete).await;
    assert!(reply.starts_with("(UNKNOWN some keys were deleted"), "{reply}");
}

/// Guards against anonymous clients who queue transactions, or reserve the memory that users need for large writes.
#[tokio::test(flavor = "multi_thread")]
async fn anonymous_clients_get_no_memory_before_auth() {
    let (cluster, addresses) = cluster(1, 4).await;
    connect_as_ann(&cluster, &addresses[0], "read write").await;
    let large_set = "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$100000\r\n";
    for beginning in [large_set.to_owned(), format!("*9999\r\n{}", "$0\r\n\r\n".repeat(1_000))] {
        let mut redis = Redis::connect(&addresses[0]).await;
        redis.send(beginning.as_bytes()).await;
        let reply = timeout(Duration::from_secs(10), redis.reply()).await.expect("the node waits for the rest");
        assert!(reply.starts_with("(NOAUTH"), "{reply}");
        assert_eq!(redis.reply().await, "", "the connection has ended");
    }
    let mut redis = Redis::connect(&addresses[0]).await;
    for command in ["MULTI", "COMMAND", "ECHO x"] {
        assert!(redis.ask(command).await.starts_with("(NOAUTH"), "{command}");
    }
    redis.expect(&[("PING", "PONG"), ("RESET", "RESET")]).await;
    redis.send(format!("AUTH {}\r\n{large_set}{}\r\n", token(2).reveal(), "x".repeat(100_000)).as_bytes()).await;
    assert_eq!([redis.reply().await, redis.reply().await], ["OK", "OK"]);
}

/// Guards against a client that keeps its memory by sending a byte now and then, and against a deadline that ends a
/// pipeline of many commands.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn each_command_has_one_deadline() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let (mut slow, mut busy) = (Redis::connect(&addresses[0]).await, Redis::connect(&addresses[0]).await);
    busy.send(b"PI").await;
    slow.send(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$100000\r\n").await;
    for _ in 0..12 {
        let ended = timeout(Duration::from_secs(2), slow.reply()).await;
        busy.send(b"NG\r\nPI").await;
        assert_eq!(busy.reply().await, "PONG");
        if ended.is_ok() {
            return;
        }
        slow.send(b"x").await;
    }
    panic!("the node still waits for the rest of the command");
}

/// Guards against a full disk that clients can't tell from other errors, or that stops reads and deletes.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_answers_oom() {
    // A disk counts as full when it has less free space than the reserve.
    let disk = rustix::fs::statvfs(std::env::temp_dir()).unwrap();
    let disk_reserve_bytes = Some(3 * disk.f_bavail * disk.f_frsize);
    let (_cluster, addresses) = configured_cluster(1, 4, move |config| Config { disk_reserve_bytes, ..config }).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    for command in ["SET a 1", "INCR a", "MSET a 1 b 2"] {
        let reply = redis.insist(command).await;
        assert!(reply.starts_with("(OOM "), "{command}: {reply}");
    }
    assert_eq!([redis.insist("GET a").await, redis.insist("DEL a").await], ["nil", "0"]);
}

/// Guards against reads that wait for an unavailable partition, and meanwhile hold what all other reads need.
#[tokio::test(flavor = "multi_thread")]
async fn an_unavailable_partition_delays_no_other_read() {
    let (mut cluster, addresses) = cluster(3, 4).await;
    let view = cluster.leaders.view();
    let keys_on = |node| {
        let view = view.clone();
        let is_there = move |key: &String| view.primary(view.partition_of(key.as_bytes())).unwrap().id.0 == node;
        (0..).map(|number: u32| number.to_string()).filter(is_there)
    };
    cluster.take(2).stop().await;
    let mut redis = Redis::connect(&addresses[0]).await;
    let served = format!("GET {}", keys_on(1).next().unwrap());
    assert_eq!(redis.insist(&served).await, "nil");
    let mut waiting = Vec::new();
    for _ in 0..50 {
        let mut other = Redis::connect(&addresses[0]).await;
        assert_eq!(other.ask("PING").await, "PONG");
        waiting.push(other);
    }
    let reads: String = keys_on(2).take(4).map(|key| format!("GET {key}\r\n")).collect();
    for other in &mut waiting {
        other.send(reads.as_bytes()).await;
    }
    // The others give up after a second and a half.
    let reading = async {
        // The node must have begun their reads. Otherwise these five would simply be first.
        tokio::time::sleep(Duration::from_millis(200)).await;
        for _ in 0..5 {
            assert_eq!(redis.ask(&served).await, "nil");
        }
    };
    tokio::select! {
        biased;
        () = reading => {}
        reply = waiting[0].reply() => panic!("the read has waited for this: {reply}"),
    }
}
