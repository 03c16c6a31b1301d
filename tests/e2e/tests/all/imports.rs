//! Imports from a real etcd and a real Redis.

use crate::input::{small_playground, value};
use anyhow::{Context, Result, ensure};
use e2e::Role;
use e2e::dhtctl_commands::{feed, json, run};
use e2e::other_store::OtherStore;
use e2e::playground::await_condition;
use redis::Commands;
use std::process::Command;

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
    assert_eq!(json(leaders, &format!("{import} --dry-run"))?["would_import"], 2502);
    assert_eq!(json(leaders, "count")?["count"], 0);
    assert_eq!(json(leaders, &import)?["left_out"], 2);
    run(leaders, "range_search 2499", 0)?;
    let mut ours = connect(&playground.of(Role::Storaged)?.remove(0).redis.context("a node has a Redis port")?)?;
    assert_eq!(ours.get::<_, Vec<u8>>("bytes")?, b"\xff\0");
    assert_eq!(ours.hget::<_, _, String>("user", "name")?, "Zoë");
    assert!(matches!((ours.ttl("bytes")?, ours.ttl("user")?, ours.ttl("7")?), (1i64..=600, 1i64..=600, -1i64)));
    Ok(())
}
