//! Keyspace notifications and `CLIENT TRACKING`.

use super::connect_as_ann;
use crate::permissions::token;
use crate::support::redis::{Redis, cluster};
use std::collections::BTreeSet;
use types::NodeId;
use types::access::UserChange;

/// Guards against messages that client libraries don't understand, or take for replies.
#[tokio::test(flavor = "multi_thread")]
async fn subscribers_hear_of_sets_deletes_and_expiries() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let (mut redis, mut writer) = (Redis::connect(&addresses[0]).await, Redis::connect(&addresses[0]).await);
    writer.expect(&[("CONFIG SET notify-keyspace-events KEA", "OK")]).await;
    for silent in ["SUBSCRIBE news", "PSUBSCRIBE news.*", "SUBSCRIBE __keyevent@0__:lpush", "SUBSCRIBE __keyspace@0__:"]
    {
        assert!(redis.ask(silent).await.starts_with("(ERR"), "{silent}");
    }
    for _twice in 0..2 {
        assert_eq!(redis.ask("SUBSCRIBE __keyspace@0__:a").await, "[subscribe, __keyspace@0__:a, 1]");
    }
    assert!(redis.ask("GET a").await.starts_with("(ERR Can't execute 'get'"));
    assert_eq!(redis.ask("PING").await, "[pong, ]");
    writer.expect(&[("SET ab 1", "OK"), ("SET a 1 EX 1000", "OK"), ("DEL a", "1"), ("SET a 1 PX 1", "OK")]).await;
    for event in ["set", "del", "set", "expired"] {
        assert_eq!(redis.reply().await, format!("[message, __keyspace@0__:a, {event}]"));
    }
    assert_eq!(redis.ask("PSUBSCRIBE __keyevent@*:del").await, "[psubscribe, __keyevent@*:del, 2]");
    assert_eq!(redis.ask("UNSUBSCRIBE").await, "[unsubscribe, __keyspace@0__:a, 1]");
    writer.expect(&[("INCR a", "1"), ("DEL a", "1")]).await;
    assert_eq!(redis.reply().await, "[pmessage, __keyevent@*:del, __keyevent@0__:del, a]");
    redis.expect(&[("RESET", "RESET"), ("DEL ab", "1"), ("PUNSUBSCRIBE", "[punsubscribe, nil, 0]")]).await;
}

/// Guards against notifications that are lost or repeated when a primary dies.
#[tokio::test(flavor = "multi_thread")]
async fn notifications_continue_after_a_failover() {
    let (mut cluster, addresses) = cluster(3, 4).await;
    let (mut redis, mut writer) = (Redis::connect(&addresses[0]).await, Redis::connect(&addresses[1]).await);
    assert!(redis.ask("SUBSCRIBE __keyevent@0__:set").await.starts_with("[subscribe"));
    let mut expected = BTreeSet::new();
    for n in 0..40 {
        if n == 20 {
            cluster.take(3).crash().await;
            cluster.leaders.depose(NodeId(3));
        }
        while writer.ask(&format!("SETNX k{n} x")).await.starts_with('(') {}
        expected.insert(format!("[message, __keyevent@0__:set, k{n}]"));
    }
    while !expected.is_empty() {
        let message = redis.reply().await;
        assert!(expected.remove(&message), "{message}");
    }
}

/// Guards against a watch for each subscription, of which a node can only afford a few.
#[tokio::test(flavor = "multi_thread")]
async fn many_subscriptions_share_watches() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let (mut redis, mut writer) = (Redis::connect(&addresses[0]).await, Redis::connect(&addresses[0]).await);
    for n in 1..=100 {
        assert!(redis.ask(&format!("SUBSCRIBE __keyspace@0__:{n}")).await.starts_with("[subscribe"));
    }
    assert!(redis.ask(&format!("PSUBSCRIBE{}", " *".repeat(1000))).await.contains("at most 1024"));
    writer.expect(&[("SET 101 x", "OK"), ("SET 100 x", "OK")]).await;
    assert_eq!(redis.reply().await, "[message, __keyspace@0__:100, set]");
}

/// Guards against a cache that keeps an old value.
#[tokio::test(flavor = "multi_thread")]
async fn tracked_keys_are_invalidated() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let (mut redis, mut writer) = (Redis::connect(&addresses[0]).await, Redis::connect(&addresses[0]).await);
    assert!(redis.ask("CLIENT TRACKING ON BCAST").await.contains("RESP3 or REDIRECT"));
    redis.ask("HELLO 3").await;
    assert!(redis.ask("CLIENT TRACKING ON").await.contains("BCAST"));
    redis.expect(&[("CLIENT TRACKING ON BCAST PREFIX user:", "OK"), ("GET user:1", "nil")]).await;
    writer.expect(&[("SET other x", "OK"), ("SET user:1 x", "OK")]).await;
    assert_eq!(redis.reply().await, ">[invalidate, [user:1]]");
    redis.expect(&[("CLIENT TRACKING OFF", "OK"), ("DEL user:1", "1"), ("RESET", "RESET")]).await;

    let redirect = format!("CLIENT TRACKING ON REDIRECT {} BCAST", redis.ask("CLIENT ID").await);
    assert!(writer.ask(&redirect).await.starts_with("(ERR"));
    assert_eq!(redis.ask("SUBSCRIBE __redis__:invalidate").await, "[subscribe, __redis__:invalidate, 1]");
    writer.expect(&[(&redirect, "OK"), ("DEL other", "1")]).await;
    assert_eq!(redis.reply().await, "[message, __redis__:invalidate, [other]]");
}

/// Guards against a client that learns the names of keys that its user may not watch, or may no longer watch.
#[tokio::test(flavor = "multi_thread")]
async fn subscribers_need_the_permission_to_watch() {
    let (cluster, addresses) = cluster(1, 4).await;
    let mut early = Redis::connect(&addresses[0]).await;
    assert_eq!(early.ask("PSUBSCRIBE *").await, "[psubscribe, *, 1]");
    let mut ann = connect_as_ann(&cluster, &addresses[0], "read watch:app/").await;
    let id = ann.ask("CLIENT ID").await;
    let track_all = format!("CLIENT TRACKING ON BCAST REDIRECT {id}");
    for command in ["SUBSCRIBE __keyspace@0__:secret", "SUBSCRIBE __keyevent@0__:set", "PSUBSCRIBE *", &track_all] {
        assert!(ann.ask(command).await.starts_with("(NOPERM"), "{command}");
    }
    assert!(ann.ask("PSUBSCRIBE __keyspace@*__:app/*").await.starts_with("[psubscribe"));

    let mut root = Redis::connect(&addresses[0]).await;
    assert!(root.ask("PSUBSCRIBE *").await.starts_with("(NOAUTH"));
    assert_eq!(root.ask(&format!("AUTH {}", token(1).reveal())).await, "OK");
    assert!(root.ask(&track_all).await.contains("same user"));
    root.expect(&[("SET secret__:app/ 1", "OK"), ("SET app/x 1", "OK")]).await;
    assert_eq!(ann.reply().await, "[pmessage, __keyspace@*__:app/*, __keyspace@0__:app/x, set]");

    cluster.leaders.change_user(&UserChange::Remove { name: "ann".into() });
    for mut denied in [ann, early] {
        let error = denied.reply().await;
        assert!(error.starts_with("(NO"), "{error}");
        assert_eq!(denied.reply().await, "", "the connection has ended");
    }
}
