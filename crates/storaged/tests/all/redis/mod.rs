//! The Redis port: what docs/build/redis.md promises.

mod arrival;
mod databases;
mod hashes;
mod limits;
mod notifications;
mod pipelines;
mod scripts;
mod transactions;

use crate::permissions::{token, user};
use crate::support::cluster::TestCluster;
use crate::support::nodes::{await_audit_line, metrics_of};
use crate::support::redis::{Redis, cluster, cluster_with};
use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use types::NodeId;
use wire::v1;

const RELEASE: &str = "EVAL 'if redis.call(\"get\", KEYS[1]) == ARGV[1] then return redis.call(\"del\", KEYS[1]) else return 0 end' 1 x 6";
const RELEASE_OTHER: &str =
    "EVAL 'if redis.call(\"get\",KEYS[1]) == ARGV[1] then return redis.call(\"del\",KEYS[1]) else return 0 end' 1 x 3";

/// Replies to commands, one after the other.
const REPLIES: &[(&str, &str)] = &[
    ("PING", "PONG"),
    ("ECHO \"a b\"", "a b"),
    ("SET a 1", "OK"),
    ("GET a", "1"),
    ("GET b", "nil"),
    ("SET a 2 NX", "nil"),
    ("SET b 2 XX", "nil"),
    ("SET a 2 XX GET", "1"),
    ("SET a 3 IFEQ 1", "nil"),
    ("SET a 3 IFEQ 2", "OK"),
    ("SET a 3 NX XX", "(ERR syntax error)"),
    ("SET a 3 EX 0", "(ERR invalid expire time in 'set' command)"),
    ("SETNX a 4", "0"),
    ("GETSET a 4", "3"),
    ("INCR a", "5"),
    ("DECRBY a 7", "-2"),
    ("INCRBY a 9223372036854775807", "9223372036854775805"),
    ("INCRBY a 3", "(ERR increment or decrement would overflow)"),
    ("INCRBYFLOAT f 0.1", "0.1"),
    ("INCRBYFLOAT f 0.2", "0.3"),
    ("INCR f", "(ERR value is not an integer or out of range)"),
    ("APPEND s hello", "5"),
    ("SETRANGE s 7 !", "8"),
    ("GETRANGE s 0 -1", "hello\\x00\\x00!"),
    ("STRLEN s", "8"),
    ("SETRANGE s 1048576 x", "(ERR string exceeds maximum allowed size (1 MiB))"),
    ("MSET x 1 y 2 x 3", "OK"),
    ("MGET x y z x", "[3, 2, nil, 3]"),
    ("MSETNX y 1 z 1", "0"),
    ("MSETNX z 1 w 1", "1"),
    ("EXISTS x y nothing x", "3"),
    ("TYPE x", "string"),
    ("TYPE nothing", "none"),
    ("SETBIT x 5 1", "0"),
    ("SETBIT x 5 1", "1"),
    ("GET x", "7"),
    ("SETBIT x 7 0", "1"),
    ("GETBIT x 7", "0"),
    ("GETBIT x 99", "0"),
    ("BITCOUNT x", "4"),
    ("BITCOUNT x 2 3 BIT", "2"),
    ("EXPIRE x 100", "1"),
    ("RENAME x x2", "OK"),
    ("TTL x2", "100"),
    ("RENAME x x2", "(ERR no such key)"),
    ("RENAMENX x2 y", "0"),
    ("RENAMENX x2 x", "1"),
    ("COPY x y", "0"),
    ("COPY x y REPLACE", "1"),
    ("GET y", "6"),
    ("TTL y", "100"),
    ("EVAL \"return 1\" 1 x", "1"),
    ("EVALSHA 436c6eb9061c0fd6bb5eb9f0ccd80873a070bd03 1 x 2", "(NOSCRIPT No matching script. Please use EVAL.)"),
    (RELEASE_OTHER, "0"),
    (RELEASE, "1"),
    ("SET x 1", "OK"),
    ("DEL x y nothing", "2"),
    ("GETDEL z", "1"),
    ("GET z", "nil"),
    ("DELEX w IFEQ 2", "0"),
    ("DELEX w IFEQ 1", "1"),
    ("TTL a", "-1"),
    ("TTL nothing", "-2"),
    ("EXPIRE a 100", "1"),
    ("TTL a", "100"),
    ("EXPIRE a 50 GT", "0"),
    ("EXPIRE a 50 NX", "0"),
    ("EXPIRE a 200 XX GT", "1"),
    // Edits keep the lifetime, and a new value ends it.
    ("DECR a", "9223372036854775804"),
    ("TTL a", "200"),
    ("SET a 1 KEEPTTL", "OK"),
    ("TTL a", "200"),
    ("SET a 1", "OK"),
    ("TTL a", "-1"),
    ("EXPIREAT a 4000000000", "1"),
    ("EXPIRETIME a", "4000000000"),
    ("GETEX a PERSIST", "1"),
    ("PERSIST a", "0"),
    ("EXPIRE a -1", "1"),
    ("EXISTS a", "0"),
    ("SETEX a 10 1", "OK"),
    ("TTL a", "10"),
    ("SELECT 0", "OK"),
    ("SELECT 16", "(ERR DB index is out of range)"),
    ("SET e 1", "OK"),
    ("EXPIRE e 100 XX LT", "0"),
    ("EXPIRE e -1 XX", "0"),
    ("EXPIRE e 200", "1"),
    ("EXPIRE e 100 XX LT", "1"),
    ("EXPIRE e -1 GT", "0"),
    ("EXPIRE e -1 LT", "1"),
    ("GET e", "nil"),
    ("CLIENT SETNAME me", "OK"),
    ("CLIENT GETNAME", "me"),
    ("CONFIG GET appendfsync", "[appendfsync, always]"),
    ("WAIT 1 100", "1"),
    ("GET", "(ERR wrong number of arguments for 'get' command)"),
    ("XADD s * a 1", "(ERR unknown command 'XADD', with args beginning with: 's' '*' 'a' '1' )"),
    ("MULTI", "OK"),
    ("EXEC now", "(EXECABORT Transaction discarded because EXEC takes no arguments)"),
    ("FLUSHALL", "OK"),
    ("DBSIZE", "0"),
    ("RANDOMKEY", "nil"),
    ("SET only 1", "OK"),
    ("RANDOMKEY", "only"),
    ("DBSIZE", "1"),
    ("QUIT", "OK"),
];

/// Guards against clients that get other replies than from Redis, whichever node they ask.
#[tokio::test(flavor = "multi_thread")]
async fn commands_answer_as_in_redis() {
    let (_cluster, addresses) = cluster(3, 8).await;
    for address in &addresses {
        let mut redis = Redis::connect(address).await;
        let begun = Instant::now();
        for (command, expected) in REPLIES {
            let reply = redis.ask(command).await;
            if command.starts_with("TTL")
                && let (Ok(left), Ok(whole)) = (reply.parse::<u64>(), expected.parse())
            {
                assert!(left.abs_diff(whole) <= begun.elapsed().as_secs() + 1, "{command}: {reply}");
            } else {
                assert_eq!(&reply, expected, "{command}");
            }
        }
        assert_eq!(redis.reply().await, "", "QUIT ends the connection");
        let mut redis = Redis::connect(address).await;
        let slots = redis.ask("CLUSTER SLOTS").await;
        assert!(slots.starts_with(&format!("[[0, 16383, [{}, ", address.replace(':', ", "))), "{slots}");
        while redis.ask("CLUSTER NODES").await.matches(" connected").count() < addresses.len() {}
        assert_eq!(redis.ask("CLIENT SETINFO lib-name SE.Redis").await, "OK");
        assert!(redis.ask("CLUSTER NODES").await.contains("cluster support disabled"));
        assert!(redis.ask("HELLO 3").await.contains("proto, 3"));
        assert_eq!(redis.ask("FLUSHALL").await, "OK");
    }
}

/// Guards against related keys that are stored in different partitions, whichever protocol is used.
#[tokio::test(flavor = "multi_thread")]
async fn keys_with_the_same_hash_tag_are_neighbours() {
    let (cluster, addresses) = cluster(3, 8).await;
    let keys: Vec<String> = (0..20).map(|n| format!("{n}:{{user:7}}")).collect();
    let pairs: String = keys.iter().map(|key| format!(" {key} x")).collect();
    assert_eq!(Redis::connect(&addresses[0]).await.ask(&format!("MSET{pairs}")).await, "OK");
    // This request is refused unless all keys belong to one partition.
    let collect = v1::Collect { keys: keys.into_iter().map(Into::into).collect() };
    let found = cluster.asker(2).insist(v1::request::Operation::Collect(collect)).await;
    assert!(matches!(&found, v1::response::Result::Collected(found) if found.keys.len() == 20), "{found:?}");
}

/// Guards against pipelined commands that overtake each other, and against replies in another order.
#[tokio::test(flavor = "multi_thread")]
async fn pipelined_commands_take_effect_in_order() {
    let (_cluster, addresses) = cluster(3, 8).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    let commands: String = (0..300).map(|n| format!("SET k{n} {n}\r\nINCR same\r\nGET k{n}\r\nDEL k{n}\r\n")).collect();
    redis.send(commands.as_bytes()).await;
    for n in 0..300 {
        let replies = [redis.reply().await, redis.reply().await, redis.reply().await, redis.reply().await];
        assert_eq!(replies, ["OK", &(n + 1).to_string(), &n.to_string(), "1"]);
    }
}

/// Guards against a scan that misses a key because a node has died, or because keys were written meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn a_scan_misses_no_key_when_a_node_dies() {
    let (mut cluster, addresses) = cluster(3, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    for chunk in 0..40 {
        let pairs: String = (0..100).map(|n| format!(" key:{} x", chunk * 100 + n)).collect();
        assert_eq!(redis.ask(&format!("MSET{pairs}")).await, "OK");
    }
    let (mut found, mut cursor, mut pages) = (BTreeSet::new(), "0".to_owned(), 0);
    loop {
        let reply = redis.ask(&format!("SCAN {cursor} MATCH key:*")).await;
        if reply.starts_with("(UNAVAILABLE") {
            continue;
        }
        let (next, keys) = reply.trim_matches(['[', ']']).split_once(", [").unwrap();
        found.extend(keys.split(", ").filter(|key| !key.is_empty()).map(str::to_owned));
        (cursor, pages) = (next.to_owned(), pages + 1);
        if cursor == "0" {
            break;
        }
        assert_eq!(redis.ask(&format!("SET new:{pages} x")).await, "OK");
        if pages == 2 {
            cluster.take(3).crash().await;
            cluster.leaders.depose(NodeId(3));
            redis = Redis::connect(&addresses[1]).await;
            while redis.ask("SET key:0 y").await != "OK" {}
        }
    }
    assert!(pages > 3, "the scan has {pages} pages, too few to be interrupted");
    assert!((0..4_000).all(|n| found.contains(&format!("key:{n}"))), "{} of 4000 keys were found", found.len());
}

/// Guards against an increment that is lost or happens twice, and against a lifetime that starts over, when the primary dies.
#[tokio::test(flavor = "multi_thread")]
async fn increments_and_lifetimes_survive_a_failover() {
    let (mut cluster, addresses) = cluster(3, 4).await;
    let mut first = Redis::connect(&addresses[0]).await;
    let now_ms = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let mut long_lived = Vec::new();
    for n in 0..8 {
        assert_eq!(first.insist(&format!("SET long:{n} x EX 1000")).await, "OK");
        long_lived.push(first.insist(&format!("PEXPIRETIME long:{n}")).await.parse::<u64>().unwrap());
    }
    let mut short_lived = Vec::new();
    for n in 0..8 {
        short_lived.push((format!("short:{n}"), now_ms() + 1_500));
        assert_eq!(first.ask(&format!("SET short:{n} x PX 1500")).await, "OK");
    }
    let end_ms = now_ms() + 1_500;
    let counting = addresses[..2].iter().cloned().map(|address| {
        tokio::spawn(async move {
            let mut redis = Redis::connect(&address).await;
            let (mut done, mut unknown) = (0, 0);
            while done < 200 {
                match redis.ask(&format!("INCR counter:{}", done % 4)).await {
                    reply if reply.parse::<u64>().is_ok() => done += 1,
                    reply if reply.starts_with("(UNKNOWN") => (done, unknown) = (done + 1, unknown + 1),
                    reply => assert!(reply.starts_with("(UNAVAILABLE"), "{reply}"),
                }
            }
            (done, unknown)
        })
    });
    let counting: Vec<_> = counting.collect();
    cluster.take(3).crash().await;
    cluster.leaders.depose(NodeId(3));
    let (mut done, mut unknown) = (0, 0);
    for counting in counting {
        let (more, more_unknown) = counting.await.unwrap();
        (done, unknown) = (done + more, unknown + more_unknown);
    }
    let mut sum = 0;
    for counter in 0..4 {
        sum += first.ask(&format!("GET counter:{counter}")).await.parse::<u64>().unwrap();
    }
    assert!((done - unknown..=done).contains(&sum), "{done} increments, {unknown} of them unknown, make {sum}");
    for (n, end_ms) in long_lived.iter().enumerate() {
        assert_eq!(first.insist(&format!("PEXPIRETIME long:{n}")).await, end_ms.to_string());
    }
    for (key, earliest_end_ms) in &short_lived {
        while first.ask(&format!("EXISTS {key}")).await != "0" {
            assert!(now_ms() < end_ms + 1_000, "{key} should be gone");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert!(now_ms() + 50 > *earliest_end_ms, "{key} is gone too early");
    }
}

/// Guards against a Redis client that reads what its user may not, also by adding 0 to it, against a password that stays
/// valid after `RESET`, and against wrong passwords that are not logged.
#[tokio::test(flavor = "multi_thread")]
async fn clients_have_the_permissions_of_their_user() {
    let (cluster, addresses) = cluster(1, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    assert_eq!(redis.ask("SET secret 7").await, "OK");
    assert!(redis.ask("AUTH anything").await.contains("without any password configured"));
    cluster.leaders.change_user(&user("root", "operate", 1));
    cluster.leaders.change_user(&user("ann", "write read:app/", 2));
    let password = token(2).reveal().to_owned();
    let knows_ann = async {
        while !redis.ask("GET secret").await.starts_with("(NOAUTH") {}
        // The node may hear of Ann a moment after it has heard of root.
        while redis.ask(&format!("AUTH {password}")).await != "OK" {}
    };
    tokio::time::timeout(Duration::from_secs(10), knows_ann).await.expect("the node never hears of its users");
    for (command, reply) in [
        (format!("AUTH bob {password}"), "(WRONGPASS"),
        ("AUTH short".to_owned(), "(WRONGPASS"),
        (format!("AUTH ann {password}"), "OK"),
        ("SET app/x 1".to_owned(), "OK"),
        ("INCR app/x".to_owned(), "2"),
        ("GET secret".to_owned(), "(NOPERM"),
        ("INCRBY secret 0".to_owned(), "(NOPERM"),
        ("KEYS *".to_owned(), "(NOPERM"),
        ("HSET app/h f 1".to_owned(), "1"),
        ("HSET secret f 1".to_owned(), "(NOPERM"),
        ("HDEL secret f".to_owned(), "(NOPERM"),
        ("HINCRBY secret f 0".to_owned(), "(NOPERM"),
        ("HGET secret f".to_owned(), "(NOPERM"),
        ("HLEN secret".to_owned(), "(NOPERM"),
        ("SET secret 8".to_owned(), "OK"),
        ("RESET".to_owned(), "RESET"),
        ("DBSIZE".to_owned(), "(NOAUTH"),
        ("CLUSTER NODES".to_owned(), "(NOAUTH"),
        ("CLUSTER INFO".to_owned(), "(NOAUTH"),
        (format!("HELLO 3 AUTH default {password}"), "["),
        ("GET app/x".to_owned(), "2"),
    ] {
        let found = redis.ask(&command).await;
        assert!(found.starts_with(reply), "{command}: {found}");
    }
    await_audit_line(cluster.directories[0].path(), "Redis AUTH").await;
}

/// Gives the cluster users, and connects as Ann with these permissions.
async fn connect_as_ann(cluster: &TestCluster, address: &str, permissions: &str) -> Redis {
    cluster.leaders.change_user(&user("root", "operate read write", 1));
    cluster.leaders.change_user(&user("ann", permissions, 2));
    let mut redis = Redis::connect(address).await;
    while redis.ask(&format!("AUTH {}", token(2).reveal())).await != "OK" {}
    redis
}

/// Guards against an error that makes a client repeat an increment that takes effect later.
#[tokio::test(flavor = "multi_thread")]
async fn an_increment_without_a_majority_is_answered_honestly() {
    let (mut cluster, addresses) = cluster(3, 4).await;
    let keys: Vec<String> = (0..16).map(|n| format!("n{n}")).collect();
    let mut redis = Redis::connect(&addresses[0]).await;
    for key in &keys {
        assert_eq!(redis.insist(&format!("GET {key}")).await, "nil");
    }
    cluster.take(2).crash().await;
    cluster.take(3).crash().await;
    let increment = async |key| Redis::connect(&addresses[0]).await.ask(&format!("INCR {key}")).await;
    let replies = futures::future::join_all(keys.iter().map(increment)).await;
    cluster.restart(2).await;
    cluster.restart(3).await;
    for (key, reply) in keys.iter().zip(replies) {
        let value = redis.insist(&format!("GET {key}")).await;
        let outcome = (reply.split(' ').next().unwrap(), value.as_str());
        assert!(
            matches!(outcome, ("(UNAVAILABLE", "nil") | ("(UNKNOWN", "nil" | "1")),
            "{key} is {value} after {reply}"
        );
    }
}

/// Guards against a command that overtakes the `RENAME` that creates its key.
#[tokio::test(flavor = "multi_thread")]
async fn commands_wait_for_a_rename_to_their_key() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    redis.send(b"SET a 1\r\nRENAME a b\r\nGET b\r\n").await;
    assert_eq!([redis.reply().await, redis.reply().await, redis.reply().await], ["OK", "OK", "1"]);
}

/// Guards against commands and replies that are lost because the client has closed its side, as `nc` does.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_stops_sending_gets_all_replies() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    redis.send("INCR n\r\n".repeat(20).as_bytes()).await;
    redis.finish().await;
    for sum in 1..=20 {
        assert_eq!(redis.reply().await, sum.to_string());
    }
    assert_eq!(redis.reply().await, "");
}

/// Guards against a `FLUSHALL` that works without its switch, and against unknown commands that the metrics don't name.
#[tokio::test(flavor = "multi_thread")]
async fn flushall_is_off_and_unknown_commands_are_counted() {
    let (cluster, addresses) = cluster_with(1, 4, false).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    assert_eq!(redis.insist("SET kept 1").await, "OK");
    assert!(redis.ask("FLUSHALL").await.contains("--redis-flushall"));
    assert_eq!(redis.ask("GET kept").await, "1");

    for command in ["GEOADD a", "geoadd b"] {
        assert!(redis.ask(command).await.starts_with("(ERR unknown command"));
    }
    let address = cluster.leaders.view().nodes[&NodeId(1)].http_address.clone();
    let metrics = metrics_of(&address).await;
    assert!(metrics.contains("storaged_redis_unknown_commands_total{command=\"geoadd\"} 2\n"), "{metrics}");
}
