//! What an import tells its user, and imports from a real etcd and a real Redis.

use crate::input::{small_playground, value};
use anyhow::{Context, Result, ensure};
use e2e::Role;
use e2e::dhtctl_commands::exit_code::USAGE;
use e2e::dhtctl_commands::{command, feed, json, run, run_refused};
use e2e::other_store::OtherStore;
use e2e::playground::await_condition;
use redis::Commands;
use std::process::Command;

/// Guards against an import that overwrites keys without a word.
#[test]
#[ignore = "slow"]
fn an_import_counts_new_and_overwritten_keys() -> Result<()> {
    let (playground, file) = (small_playground()?, tempfile::NamedTempFile::new()?);
    let leaders = &playground.leaders()?;
    let twice = "key,value,ttl\na,1,\nb,2,1h\na,3,\n";
    let said = feed(leaders, "import", twice, USAGE)?;
    assert!(said.contains("line 4: the key `a` has another value or TTL in line 2"), "{said}");
    let said = feed(leaders, "import --last-wins", twice, 0)?;
    assert!(said.contains("imported 2 keys: 2 new, 0 overwritten") && value(leaders, "a")? == "3", "{said}");
    std::fs::write(&file, format!("key,value,ttl\na,4,1h\nb,{},\nc,6,1h\nc,6,1h\nd,7,\n", "x".repeat(200_000)))?;
    let imported = command(leaders, "import --output json").stdin(file.reopen()?).output()?;
    let counts: serde_json::Value = serde_json::from_slice(&imported.stdout)?;
    assert_eq!([&counts["imported"], &counts["new"], &counts["overwritten"]], [4, 2, 2]);
    assert!(feed(leaders, "import", "", USAGE)?.contains("the input is empty"));
    assert!(feed(leaders, "import", "key,description\na,what it is\n", USAGE)?.contains("--no-header"));
    assert_eq!([value(leaders, "a")?, value(leaders, "c")?], ["4", "6"]);
    Ok(())
}

#[test]
#[ignore = "slow: needs etcd and etcdctl"]
fn keys_come_from_etcd() -> Result<()> {
    let (playground, etcd) = (small_playground()?, OtherStore::etcd()?);
    let leaders = &playground.leaders()?;
    let etcdctl = |line: &str| {
        let output = Command::new("etcdctl").args(["--endpoints", &etcd.address]).args(line.split(' ')).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stdout)?)
    };
    await_condition("etcd takes writes", || Ok(etcdctl("put app/name Zoë").is_ok()))?;
    etcdctl("put app/empty ")?;
    let granted = etcdctl("lease grant 600")?;
    etcdctl(&format!("put app/leader me --lease {}", granted.split(' ').nth(1).context("a lease has an ID")?))?;
    let said = feed(leaders, "import", etcdctl("get --prefix app/ -w json")?, 0)?;
    assert!(said.contains("imported 2 keys") && said.contains("left out 1 key"), "{said}");
    for (flag, advice) in [("--keys-only", "--empty-values"), ("--limit 2", "--allow-incomplete")] {
        let said = feed(leaders, "import", etcdctl(&format!("get --prefix app/ -w json {flag}"))?, USAGE)?;
        assert!(said.contains(advice), "{said}");
    }
    assert_eq!([value(leaders, "app/name")?, value(leaders, "app/empty")?], ["Zoë", ""]);
    Ok(())
}

#[test]
#[ignore = "slow: needs redis-server"]
fn keys_come_from_redis() -> Result<()> {
    let (playground, server) = (small_playground()?, OtherStore::redis()?);
    let leaders = &playground.leaders()?;
    let connect = |address: &str| redis::Client::open(format!("redis://{address}"))?.get_connection();
    let mut writes = redis::pipe();
    writes.mset(&(0..2500).map(|number| (number, number)).collect::<Vec<_>>()).set_ex("bytes", b"\xff\0", 600);
    writes.hset("user", "name", "Zoë").expire("user", 600).rpush("queue", "job").set("large", vec![0u8; 2 << 20]);
    writes.exec(&mut connect(&server.address)?)?;

    let import = format!("import --from redis://{}", server.address);
    run_refused(leaders, &import, USAGE, &["1 key of the type list", "beyond our limits", "--allow-incomplete"])?;
    assert_eq!(json(leaders, &format!("{import} --dry-run --allow-incomplete"))?["would_import"], 2502);
    assert_eq!(json(leaders, "count")?["count"], 0);
    assert_eq!(json(leaders, &format!("{import} --allow-incomplete"))?["left_out"], 2);
    run(leaders, "range_search 2499", 0)?;
    let mut ours = connect(&playground.of(Role::Storaged)?.remove(0).redis.context("a node has a Redis port")?)?;
    assert_eq!(ours.get::<_, Vec<u8>>("bytes")?, b"\xff\0");
    assert_eq!(ours.hget::<_, _, String>("user", "name")?, "Zoë");
    assert!(matches!((ours.ttl("bytes")?, ours.ttl("user")?, ours.ttl("7")?), (1i64..=600, 1i64..=600, -1i64)));

    let mut writes = redis::pipe();
    writes.cmd("SELECT").arg(1).set("7", "other").hset("session", "token", "secret").hset("user", "name", "Ann");
    writes.cmd("HEXPIRE").arg(&["session", "600", "FIELDS", "1", "token"]);
    writes
        .exec(&mut connect(&server.address)?)
        .context("this test needs Redis 7.4; see docs/internals/contributing.md")?;
    assert!(feed(leaders, &import, "", USAGE)?.contains("leave out database 1"));
    let said = feed(leaders, &format!("{import}/1 --allow-incomplete"), "", 0)?;
    assert!(
        said.contains("2 new, 0 overwritten") && said.contains("left out 1 key of the type hash whose fields"),
        "{said}"
    );
    assert_eq!(value(leaders, "7")?, "7");
    redis::cmd("SELECT").arg(1).exec(&mut ours)?;
    assert_eq!((ours.get("7")?, ours.exists("session")?), ("other".to_owned(), false));
    run(leaders, &format!("{import}/16"), USAGE)?;
    Ok(())
}
