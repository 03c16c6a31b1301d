//! The 16 databases.

use super::connect_as_ann;
use crate::support::redis::{Redis, cluster};

#[tokio::test(flavor = "multi_thread")]
async fn databases_are_apart() {
    let (cluster, addresses) = cluster(3, 4).await;
    let (mut zero, mut one) = (Redis::connect(&addresses[0]).await, Redis::connect(&addresses[1]).await);
    assert_eq!(zero.insist("DBSIZE").await, "0");
    one.expect(&[("SELECT 1", "OK"), ("MSET a one b one", "OK"), ("COPY b c DB 15", "1"), ("DBSIZE", "2")]).await;
    zero.expect(&[("RANDOMKEY", "nil"), ("SET a zero", "OK"), ("KEYS *", "[a]"), ("SCAN 0", "[0, [a]]")]).await;
    zero.expect(&[("MULTI", "OK"), ("SELECT 1", "QUEUED"), ("DISCARD", "OK"), ("GET a", "zero")]).await;
    zero.expect(&[("DBSIZE", "1"), ("FLUSHDB", "OK"), ("GET a", "nil"), ("GET __redis_db__/1/a", "one")]).await;
    one.expect(&[("SCAN 0 MATCH a* TYPE string", "[0, [a]]"), ("FLUSHDB", "OK"), ("KEYS *", "[]")]).await;
    assert_eq!(one.transact(&["SELECT 15", "GET c"]).await, "[OK, one]");
    one.expect(&[("RANDOMKEY", "c"), ("RESET", "RESET"), ("GET c", "nil")]).await;

    let mut ann = connect_as_ann(&cluster, &addresses[0], "read:c").await;
    ann.expect(&[("DBSIZE", "0"), ("SELECT 15", "OK")]).await;
    assert!(ann.ask("GET c").await.starts_with("(NOPERM"));
}

#[tokio::test(flavor = "multi_thread")]
async fn notifications_name_their_database() {
    let (_cluster, addresses) = cluster(1, 1).await;
    let mut writer = Redis::connect(&addresses[0]).await;
    let mut listeners = Vec::new();
    for (subscription, first_message) in [
        ("SUBSCRIBE __keyevent@0__:set", ">[message, __keyevent@0__:set, zero]"),
        ("SUBSCRIBE __keyspace@2__:two", ">[message, __keyspace@2__:two, set]"),
        ("PSUBSCRIBE __keyspace@*__:t*", ">[pmessage, __keyspace@*__:t*, __keyspace@2__:two, set]"),
        ("CLIENT TRACKING ON BCAST PREFIX t", ">[invalidate, [two]]"),
    ] {
        let mut listener = Redis::connect(&addresses[0]).await;
        listener.ask("HELLO 3").await;
        assert!(!listener.ask(subscription).await.starts_with('('), "{subscription}");
        listeners.push((listener, first_message));
    }
    for command in ["SELECT 2", "SET other x", "SET two x", "SELECT 0", "SET zero x"] {
        assert_eq!(writer.ask(command).await, "OK");
    }
    for (mut listener, first_message) in listeners {
        assert_eq!(listener.reply().await, first_message);
    }
}
