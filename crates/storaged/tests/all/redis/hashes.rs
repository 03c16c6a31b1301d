//! Hashes, and how they get along with strings.

use crate::support::redis::{Redis, cluster};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use types::hash::MAGIC;
use wire::v1;
use wire::v1::request::Operation;

const WRONG_TYPE: &str = "(WRONGTYPE Operation against a key holding the wrong kind of value)";

/// Replies to commands, one after the other. They leave no key behind.
const REPLIES: &[(&str, &str)] = &[
    ("HGETALL h", "[]"),
    ("HLEN h", "0"),
    ("HDEL h a", "0"),
    ("HSET h b 2 a 0 a 1", "2"),
    ("EXPIREAT h 4000000000", "1"),
    ("HSET h b two c 3", "1"),
    ("HMSET h c 4", "OK"),
    ("HSETNX h c 5", "0"),
    ("HSETNX h d 0.1", "1"),
    ("HGET h a", "1"),
    ("HGET h x", "nil"),
    ("HMGET h c x a c", "[4, nil, 1, 4]"),
    ("HEXISTS h b", "1"),
    ("HEXISTS h x", "0"),
    ("HSTRLEN h b", "3"),
    ("HLEN h", "4"),
    ("HINCRBY h a -3", "-2"),
    ("HINCRBY h b 1", "(ERR hash value is not an integer)"),
    ("HINCRBY h c 9223372036854775807", "(ERR increment or decrement would overflow)"),
    ("HINCRBYFLOAT h d 0.2", "0.3"),
    ("HINCRBYFLOAT h b 1", "(ERR hash value is not a float)"),
    ("HKEYS h", "[a, b, c, d]"),
    ("HVALS h", "[-2, two, 4, 0.3]"),
    ("HSCAN h 0 MATCH [bc] COUNT 1", "[0, [b, two, c, 4]]"),
    ("HDEL h c d d x", "2"),
    ("HSCAN h 0 NOVALUES", "[0, [a, b]]"),
    ("RENAME h g", "OK"),
    ("COPY g h", "1"),
    ("TYPE h", "hash"),
    ("EXPIRETIME h", "4000000000"),
    ("HDEL h a b", "2"),
    ("EXISTS h", "0"),
    ("HINCRBY h a 1", "1"),
    ("TTL h", "-1"),
    ("HGETALL g", "[a, -2, b, two]"),
    ("SET g text", "OK"),
    ("MGET g h", "[text, nil]"),
    ("DEL g h", "2"),
];

#[tokio::test(flavor = "multi_thread")]
async fn commands_answer_the_same_alone_and_in_a_transaction() {
    let (_cluster, addresses) = cluster(3, 8).await;
    let (commands, replies): (Vec<_>, Vec<_>) = REPLIES.iter().copied().unzip();
    for address in &addresses {
        let mut redis = Redis::connect(address).await;
        redis.expect(REPLIES).await;
        assert_eq!(redis.transact(&commands).await, format!("[{}]", replies.join(", ")));
        assert_eq!(redis.ask("HSET h a 1 b").await, "(ERR wrong number of arguments for 'hset' command)");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hgetall_is_a_map_in_resp3() {
    let (_cluster, addresses) = cluster(1, 1).await;
    let mut stream = TcpStream::connect(&addresses[0]).await.unwrap();
    stream.write_all(b"HSET h a b\r\nHELLO 3\r\nHGETALL h\r\nHKEYS h\r\nQUIT\r\n").await.unwrap();
    let mut replies = String::new();
    stream.read_to_string(&mut replies).await.unwrap();
    assert!(replies.replace("\r\n", " ").ends_with("%1 $1 a $1 b *1 $1 a +OK "), "{replies}");
}

/// Guards against a command that reports the wrong type but changes the key anyway.
#[tokio::test(flavor = "multi_thread")]
async fn commands_for_the_wrong_type_change_nothing() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    redis.expect(&[("HSET h a 1", "1"), ("SET s 1", "OK")]).await;
    let commands = "GET h, STRLEN h, GETRANGE h 0 1, GETBIT h 0, BITCOUNT h, SETBIT h 0 0, APPEND h x, SETRANGE h 0 x, \
                    INCR h, INCRBYFLOAT h 1, GETSET h x, SET h x XX GET, GETDEL h, GETEX h EX 99, \
                    HGET s a, HMGET s a, HGETALL s, HLEN s, HSCAN s 0, HSET s a 1, HMSET s a 1, HDEL s a, HINCRBY s a 1";
    for command in commands.split(", ") {
        assert_eq!(redis.ask(command).await, WRONG_TYPE, "{command}");
        assert_eq!(redis.transact(&[command]).await, format!("[{WRONG_TYPE}]"), "{command}");
    }
    redis.expect(&[("HGETALL h", "[a, 1]"), ("TTL h", "-1"), ("GET s", "1")]).await;
    for (kind, keys) in [("HASH", "h"), ("string", "s"), ("list", "")] {
        assert_eq!(redis.ask(&format!("SCAN 0 TYPE {kind}")).await, format!("[0, [{keys}]]"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_string_cannot_be_turned_into_a_hash() {
    let (_cluster, addresses) = cluster(1, 1).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    let last = MAGIC.len() - 1;
    assert_eq!(redis.ask(&format!("SET s \"{}\"", MAGIC[..last].escape_ascii())).await, "OK");
    for command in [
        format!("SET s \"{}\"", MAGIC.escape_ascii()),
        r#"APPEND s "\x01""#.to_owned(),
        format!(r#"SETRANGE s {last} "\x01""#),
        format!("SETBIT s {} 1", 8 * last + 7),
    ] {
        assert!(redis.ask(&command).await.starts_with("(ERR a string cannot begin"), "{command}");
    }
    assert_eq!(redis.ask("STRLEN s").await, last.to_string());
}

/// Exports and backups copy values like this.
#[tokio::test(flavor = "multi_thread")]
async fn other_protocols_can_copy_a_hash_or_store_a_malformed_one() {
    let (cluster, addresses) = cluster(1, 1).await;
    let (mut redis, mut grpc) = (Redis::connect(&addresses[0]).await, cluster.asker(1));
    assert_eq!(redis.ask("HSET h a 1").await, "1");
    let found = grpc.insist(Operation::Get(v1::Get { key: "h".into() })).await;
    let v1::response::Result::Found(v1::Found { value, .. }) = found else { panic!("{found:?}") };
    for (key, value) in [("cut", value.slice(..value.len() - 1)), ("copy", value)] {
        let put = v1::Put { key: key.into(), value, request: Some(grpc.request_id()), ..Default::default() };
        grpc.insist(Operation::Put(put)).await;
    }
    for command in ["HGET cut a", "HGETALL cut", "HSET cut a 1"] {
        assert!(redis.ask(command).await.contains("malformed hash"), "{command}");
        assert!(redis.transact(&[command]).await.contains("malformed hash"), "{command}");
    }
    redis.expect(&[("HGETALL copy", "[a, 1]"), ("DEL cut", "1")]).await;
}

/// Guards against a hash that is too large to rename, or to read in a transaction that writes.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_hash_stays_usable() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    let value = "x".repeat(52_000);
    for field in 0..10 {
        assert_eq!(redis.ask(&format!("HSET h {field} {value}")).await, "1");
    }
    assert!(redis.ask(&format!("HSET h n 5 more {value}")).await.starts_with("(ERR hash exceeds"));
    assert_eq!(redis.transact(&["HINCRBY h n 1", "HGET h n", "HLEN h", "TYPE h"]).await, "[1, 1, 11, hash]");
    assert!(redis.ask("HMGET h 0 0 0").await.starts_with("(ERR the reply would be too large"));
    redis.expect(&[("RENAME h g", "OK"), ("HSTRLEN g 9", "52000")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_increments_all_succeed() {
    let (_cluster, addresses) = cluster(3, 1).await;
    let clients = addresses.iter().cycle().take(12).zip(0..).map(|(address, client)| async move {
        let mut redis = Redis::connect(address).await;
        for _ in 0..25 {
            let reply = redis.ask(&format!("HINCRBY hot {} 1", client % 2)).await;
            assert!(reply.parse::<u32>().is_ok(), "{reply}");
        }
    });
    futures::future::join_all(clients).await;
    assert_eq!(Redis::connect(&addresses[0]).await.ask("HVALS hot").await, "[150, 150]");
}

/// Guards against edits in a row that decode the hash each time, or that differ from single ones.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_fills_a_hash_field_by_field() {
    let (_cluster, addresses) = cluster(1, 1).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    redis.expect(&[("HSET h old 1", "1"), ("EXPIRE h 1000", "1")]).await;
    let sets: Vec<String> = (0..=10_000).map(|field| format!("HSET h {field} 5")).collect();
    let sets = sets.iter().map(String::as_str);
    let commands: Vec<_> = ["HDEL h old"].into_iter().chain(sets).chain(["HINCRBY h 7 1", "HLEN h", "TTL h"]).collect();
    let reply = redis.transact(&commands).await.replace("1, ", "");
    assert_eq!(reply, "[(ERR hash exceeds maximum allowed size (10000 fields, 512 KiB)), 6, 10000, -1]");
}
