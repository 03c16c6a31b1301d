//! `WATCH`, `MULTI` and `EXEC`.

use super::connect_as_ann;
use crate::support::redis::{Redis, cluster};

/// Guards against a transaction of which another client sees a part, or whose commands don't see each other.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_is_atomic_over_any_keys() {
    let (_cluster, addresses) = cluster(3, 8).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    let mut other = Redis::connect(&addresses[1]).await;
    let mut queue = async |commands: &[&str], expected: &str| {
        assert_eq!(redis.ask("MULTI").await, "OK");
        for command in commands {
            assert_eq!(redis.ask(command).await, "QUEUED", "{command}");
        }
        assert_eq!(redis.ask("EXEC").await, expected, "{commands:?}");
    };
    let commands =
        ["SET a 1 EX 100", "INCR a", "APPEND b x", "INCR b", "GET a", "MGET a b", "TTL a", "PING", "DEL a b"];
    let text = "(ERR value is not an integer or out of range)";
    queue(&commands, &format!("[OK, 2, 1, {text}, 2, [2, x], 100, PONG, 2]")).await;
    queue(&["GET a"], "[nil]").await;
    queue(&[], "[]").await;

    assert_eq!(redis.ask("WATCH a c").await, "OK");
    assert_eq!(other.ask("SET c 1").await, "OK");
    assert_eq!(redis.ask("MULTI").await, "OK");
    assert_eq!(redis.ask("SET a changed").await, "QUEUED");
    assert_eq!(redis.ask("EXEC").await, "nil", "a watched key has changed");
    assert_eq!(redis.ask("GET a").await, "nil");
    assert_eq!(redis.ask("WATCH a c").await, "OK");
    assert_eq!(redis.ask("MULTI").await, "OK");
    assert_eq!(redis.ask("SET a changed").await, "QUEUED");
    assert_eq!(redis.ask("EXEC").await, "[OK]");

    assert_eq!(redis.ask("MULTI").await, "OK");
    assert!(redis.ask("GET").await.starts_with("(ERR"));
    assert_eq!(redis.ask("SET a again").await, "QUEUED");
    assert!(redis.ask("EXEC").await.starts_with("(EXECABORT"));
    assert_eq!(redis.ask("GET a").await, "changed");
}

/// Guards against a lost update: in a transaction, `UNWATCH` only runs after the watched keys were checked.
#[tokio::test(flavor = "multi_thread")]
async fn a_queued_unwatch_keeps_the_watches() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    redis.expect(&[("WATCH a", "OK"), ("SET a 1", "OK")]).await;
    assert_eq!(redis.transact(&["UNWATCH", "SET a 2"]).await, "nil");
    redis.expect(&[("WATCH a", "OK"), ("SET a 1", "OK"), ("UNWATCH", "OK")]).await;
    assert_eq!(redis.transact(&["SET a 2"]).await, "[OK]");
}

/// Guards against an unguarded transaction: a client that pipelines sees the error of `WATCH` too late.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_watch_stops_the_transaction() {
    let (cluster, addresses) = cluster(1, 4).await;
    let mut redis = connect_as_ann(&cluster, &addresses[0], "write read:a").await;
    for watch in ["WATCH secret", "WATCH a ''"] {
        assert!(redis.ask(watch).await.starts_with('('));
        assert_eq!(redis.transact(&["SET a 1"]).await, "nil", "{watch}");
    }
    assert_eq!(redis.transact(&["INCR a"]).await, "[1]");
}

/// Guards against a transaction that writes what it has computed from a value that no longer exists.
#[tokio::test(flavor = "multi_thread")]
async fn watch_notices_a_key_that_came_and_went() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    redis.expect(&[("WATCH {a}", "OK"), ("SET {a} 5", "OK"), ("GET {a}", "5"), ("DEL {a}", "1")]).await;
    assert_eq!(redis.transact(&["SET {a} 6"]).await, "nil");
    redis.expect(&[("WATCH {a}", "OK"), ("SET {a}2 5", "OK"), ("DEL {a}2", "1"), ("DEL {a}", "0")]).await;
    assert_eq!(redis.transact(&["SET {a} 6"]).await, "[OK]", "only a neighbour has changed");
}

/// Guards against commands that decide on the values from before the transaction.
#[tokio::test(flavor = "multi_thread")]
async fn commands_that_read_before_they_write_see_earlier_ones() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    let commands = ["SET a 1", "MSETNX a 2 b 2", "GET b", "DEL a", "MSETNX a 3 b 3", "MSETNX b 4", "MGET a b"];
    assert_eq!(redis.transact(&commands).await, "[OK, 0, nil, 1, 1, 0, [3, 3]]");
    let commands = ["INCR a", "EXPIREAT a 4000000000", "RENAME a c", "RENAME a d", "SETBIT c 7 1", "COPY c d", "GET d"];
    assert_eq!(redis.transact(&commands).await, "[4, 1, OK, (ERR no such key), 0, 1, 5]");
    redis.expect(&[("EXPIRETIME d", "4000000000"), ("WATCH b", "OK"), ("SET b 9", "OK")]).await;
    assert_eq!(redis.transact(&["RENAME c e"]).await, "nil");
    assert_eq!(redis.ask("MGET a c e").await, "[nil, 5, nil]");
}

/// Guards against a command that overwrites what another client wrote after the command had read the key.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_transactions_lose_no_bits() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    let set_bits = async |client: usize| {
        let mut redis = Redis::connect(&addresses[0]).await;
        for bit in (client..32).step_by(4) {
            let reply = loop {
                match redis.transact(&[&format!("SETBIT bits {bit} 1")]).await {
                    error if error.starts_with('(') => {}
                    reply => break reply,
                }
            };
            assert_ne!(reply, "nil", "no key was watched");
        }
    };
    futures::future::join_all((0..4).map(set_bits)).await;
    assert_eq!(redis.ask("BITCOUNT bits").await, "32");
}

/// Guards against a reader that sees only a part of an `MSET`.
#[tokio::test(flavor = "multi_thread")]
async fn mget_and_mset_happen_at_one_instant() {
    let (_cluster, addresses) = cluster(3, 8).await;
    let (mut writer, mut reader) = (Redis::connect(&addresses[0]).await, Redis::connect(&addresses[1]).await);
    let writing = tokio::spawn(async move {
        for n in 0..30 {
            writer.insist(&format!("MSET a {n} b {n} c {n} d {n}")).await;
        }
    });
    while !writing.is_finished() {
        let reply = reader.insist("MGET a b c d").await;
        let values: Vec<_> = reply.trim_matches(['[', ']']).split(", ").collect();
        assert_eq!(values, [values[0]; 4]);
    }
}
