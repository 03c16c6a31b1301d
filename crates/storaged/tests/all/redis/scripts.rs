//! P35 (scripts). tests/foreign/redis compares their replies with those of Redis.

use super::connect_as_ann;
use crate::support::redis::{Redis, cluster};
use futures::future::join_all;

/// Guards against a lost update, and against a script that sees half of another. Only `a` is declared.
#[tokio::test(flavor = "multi_thread")]
async fn scripts_at_several_nodes_are_serializable() {
    const WRITE: &str =
        r#"EVAL "local n = (redis.call('get', 'b') or 0) + 1 redis.call('mset', 'a', n, 'b', n) return n" 1 a"#;
    const READ: &str = r#"EVAL_RO "return redis.call('get', 'a') == redis.call('get', 'b')" 0"#;
    let (_cluster, addresses) = cluster(3, 8).await;
    let client = async |address: &String| {
        let (mut redis, mut numbers) = (Redis::connect(address).await, Vec::<u32>::new());
        for _ in 0..10 {
            numbers.push(redis.insist(WRITE).await.parse().unwrap());
            assert_eq!(redis.insist(READ).await, "1");
        }
        numbers
    };
    let mut numbers = join_all(addresses.iter().cycle().take(9).map(client)).await.concat();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(1..=90));
}

/// Guards against a script that takes effect in part, twice, or out of order, because it shares a commit with others.
#[tokio::test(flavor = "multi_thread")]
async fn a_halted_script_leaves_no_trace_among_others() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    let script = |rest| format!("EVAL \"local n = redis.call('incr', 'n') {rest} return n\" 1 n\r\n");
    let scripts = [
        ("", "1"),
        ("while true do end", "second"),
        ("redis.pcall('lpush', 'l', 1)", "unknown"),
        ("os.clock()", "no effect"),
        ("redis.call('set', ('k'):rep(2000), 1)", "no effect"),
        ("redis.call('info')", "no effect"),
        ("", "2"),
    ];
    redis.send((scripts.map(|(rest, _)| script(rest)).concat() + "GET n\r\n").as_bytes()).await;
    for expected in scripts.map(|(_, expected)| expected).into_iter().chain(["2"]) {
        let reply = redis.reply().await;
        assert!(reply.contains(expected), "{reply}");
    }
}

/// The runtime has a single thread, which the loop must not take.
#[tokio::test]
async fn an_endless_loop_delays_no_script_for_its_key() {
    let (_cluster, addresses) = cluster(1, 1).await;
    let (mut looping, mut other) = (Redis::connect(&addresses[0]).await, Redis::connect(&addresses[0]).await);
    looping.send(b"EVAL 'while true do end' 1 n\r\n").await;
    tokio::select! {
        biased;
        reply = looping.reply() => panic!("the loop has ended first: {reply}"),
        () = other.expect(&[("EVAL 'return 7' 1 n", "7"); 3]) => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_has_the_permissions_of_its_caller() {
    let (cluster, addresses) = cluster(1, 4).await;
    let mut ann = connect_as_ann(&cluster, &addresses[0], "read:a write:ab").await;
    for call in ["'get', 'secret'", "'set', 'a', 1", "'rename', 'ab', 'a'", "'keys', '*'"] {
        let reply = ann.ask(&format!("EVAL \"redis.call('incr', 'ab') return redis.call({call})\" 1 secret")).await;
        assert!(reply.starts_with("(NOPERM"), "{call}: {reply}");
    }
    assert_eq!(ann.ask("MGET a ab").await, "[nil, 4]");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_with_a_script_obeys_watch() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    let commands = ["INCR n", r#"EVAL "return redis.call('incr', 'n')" 0"#, "GET n"];
    redis.expect(&[("SET w 1", "OK"), ("WATCH w", "OK"), ("SET w 2", "OK")]).await;
    assert_eq!(redis.transact(&commands).await, "nil");
    assert_eq!(redis.ask("WATCH w").await, "OK");
    assert_eq!(redis.transact(&commands).await, "[1, 2, 2]");
}

/// Guards against django-redis's fallback to `GET` and `SET`, which loses increments.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_script_stops_the_fallback() {
    let (mut cluster, addresses) = cluster(3, 1).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    cluster.take(2).crash().await;
    cluster.take(3).crash().await;
    redis.send(b"EVAL 'return 1' 1 n\r\nEXISTS n\r\n").await;
    assert!(redis.reply().await.starts_with("(UNAVAILABLE"));
    assert!(redis.reply().await.contains("has just failed"));
}

/// Guards against more holders than a script admits, because each has counted before the others wrote.
#[tokio::test(flavor = "multi_thread")]
async fn a_script_that_lists_a_hash_tag_is_atomic() {
    let (_cluster, addresses) = cluster(1, 4).await;
    for (room, list) in [("a", "redis.call('keys', ARGV[1])"), ("b", "redis.call('scan', 0, 'match', ARGV[1])[2]")] {
        let script = format!("if #{list} < 3 then return redis.call('incr', KEYS[1]) end return 0");
        let enter = async |client| {
            let command = format!("EVAL \"{script}\" 1 {{{room}}}:{client} {{{room}}}:*");
            Redis::connect(&addresses[0]).await.insist(&command).await.parse::<u32>().unwrap()
        };
        assert_eq!(join_all((0..9).map(enter)).await.into_iter().sum::<u32>(), 3, "{list}");
    }
}

/// Guards against a write that depends on a list which no commit checks, and against refusing the usual way to delete by pattern.
#[tokio::test(flavor = "multi_thread")]
async fn after_other_lists_a_script_may_only_delete_what_it_has_listed() {
    let (_cluster, addresses) = cluster(1, 4).await;
    let mut redis = Redis::connect(&addresses[0]).await;
    assert_eq!(redis.ask("MSET a1 x a2 x b1 x b2 x other x").await, "OK");
    let mut run = async |script: &str| redis.ask(&format!("EVAL \"local r = redis.call {script}\" 0")).await;
    for script in [
        "r('keys', 'a*') r('set', 'new', 1)",
        "r('set', 'new', 1) r('scan', 0, 'match', 'a*')",
        "r('dbsize') r('set', 'new', 1)",
        "r('keys', 'a*') r('del', 'a1', 'other')",
        "r('keys', '{s}*') r('keys', '{t}*') r('set', 'new', 1)",
        "r('set', '{t}new', 1) r('keys', '{t}*')",
    ] {
        let reply = run(script).await;
        assert!(reply.starts_with("(ERR the script had no effect"), "{script}: {reply}");
    }
    assert_eq!(run("return r('dbsize')").await, "5");
    assert_eq!(run("return {r('del', unpack(r('keys', 'a*'))), #r('keys', 'a*')}").await, "[2, 0]");
    assert_eq!(run("return r('del', unpack(r('scan', 0, 'match', 'b*')[2]))").await, "2");
    assert_eq!(run("return r('keys', '*')").await, "[other]");
    assert_eq!(run("return r('incrby', 'elsewhere', 1 + #r('keys', '{t}*'))").await, "1");
}
