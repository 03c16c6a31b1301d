//! Nothing changes the keys in which a namespace is stored by accident.

use super::support::*;
use anyhow::{Context, Result, ensure};
use e2e::dhtctl_commands::{command, exit_code, feed, json, run, run_refused};
use e2e::http_client::{ask, open};
use e2e::{Role, free_address};
use http_body_util::BodyExt;
use redis::Commands;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

const HEAD: &str = "_etcd/{default}/head";

fn printed(leaders: &[String], line: &str) -> Result<String> {
    Ok(String::from_utf8(run(leaders, line, 0)?.stdout)?)
}

#[tokio::test]
#[ignore = "slow"]
async fn dhtctl_leaves_namespaces_out_unless_they_are_named() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, [front, _]) = (playground.leaders()?, fronts(&playground)?);
    // More slots than a first page has keys.
    for _ in 0..20 {
        front.put("a", "").await?;
    }
    feed(&leaders, "txn -", "set A 1\nset _etcd/x 1\nset z 1\n", 0)?;
    ensure!(
        printed(&leaders, "scan --keys-only")? == "A\n_etcd/x\nz\n" && printed(&leaders, "count --prefix _")? == "1\n"
    );
    ensure!(printed(&leaders, "export")?.lines().count() == 3);
    ensure!(feed(&leaders, "export", "", 0)?.contains("1 etcd namespace, which dhtctl backup includes: default"));
    ensure!(printed(&leaders, "scan --keys-only --prefix _etcd/")?.contains(HEAD));
    let store = client::Client::connect(&leaders, client::Options::default()).await?;
    ensure!(store.count("").await? > 23, "the library hides them");

    let mut watch = command(&leaders, "watch --prefix _ --with-current --limit 2");
    let mut watch = Front(watch.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?);
    let mut lines = BufReader::new(watch.0.stdout.take().context("no output")?).lines();
    ensure!(lines.next().context("no line")?? == "present\t_etcd/x\t1");
    front.put("b", "").await?;
    ensure!(printed(&leaders, "delr --all")? == "deleted 3 keys\n");
    ensure!(lines.next().context("no line")?? == "deleted\t_etcd/x");
    ensure!(front.range(all_keys()).await?.count == 2);
    run(&leaders, &format!("getr {HEAD}"), 0).map(drop)
}

#[tokio::test]
#[ignore = "slow"]
async fn http_and_redis_neither_list_nor_write_namespaces() -> Result<()> {
    let playground = small_playground(&[])?;
    let ([front, _], node) = (fronts(&playground)?, playground.of(Role::Storaged)?.remove(0));
    let redis = redis::Client::open(format!("redis://{}", node.redis.context("no Redis port")?))?;
    let (mut cache, mut subscriber) = (redis.get_connection()?, redis.get_connection()?);
    let mut subscription = subscriber.as_pubsub();
    subscription.psubscribe("__keyspace@0__:*")?;
    let mut events = open(&node.http, "GET", "/kvs/watch?prefix=_", &[], "").await?.into_body();
    front.put("a", "").await?;
    // It is in the namespace's partition, so its event comes after that of the head.
    let own = "_{default}";
    cache.set::<_, _, ()>(own, 1)?;
    ensure!(subscription.get_message()?.get_channel_name().ends_with(own));
    let mut heard = String::new();
    while !heard.contains(own) {
        heard += str::from_utf8(&events.frame().await.context("no event")??.into_data().unwrap_or_default())?;
    }
    ensure!(!heard.contains("_etcd/"), "{heard}");

    ensure!(cache.keys::<_, Vec<String>>("*")? == [own] && redis::cmd("DBSIZE").query::<u64>(&mut cache)? == 1);
    ensure!(cache.keys::<_, Vec<String>>("_etcd/*")?.contains(&HEAD.to_owned()));
    ensure!(ask(&node.http, "GET", "/kvs/keys", &[], "").await?.json()?["keys"] == serde_json::json!([own]));
    ensure!(ask(&node.http, "GET", "/kvs/count", &[], "").await?.json()?["count"] == 1);

    let script = ["EVAL", "return redis.call('DEL', KEYS[1])", "1", HEAD];
    for words in [&["SET", HEAD, "x"][..], &["DEL", own, HEAD], &["EXPIRE", HEAD, "1"], &["RENAME", own, HEAD], &script]
    {
        let answer = redis::cmd(words[0]).arg(&words[1..]).query::<redis::Value>(&mut cache);
        ensure!(
            answer.as_ref().is_err_and(|error| error.to_string().contains("etcd namespaces")),
            "{words:?}: {answer:?}"
        );
    }
    let path = "/kvs/keys/_etcd/%7Bdefault%7D/head";
    for (method, path, body) in
        [("PUT", path, r#"{"value": "x"}"#), ("DELETE", path, ""), ("DELETE", "/kvs/keys?prefix=_etcd/", "")]
    {
        let answer = ask(&node.http, method, path, &[], body).await?;
        ensure!(answer.status == 403, "{method} {path}: {answer:?}");
    }
    ensure!(ask(&node.http, "DELETE", "/kvs/keys?all=true", &[], "").await?.json()?["count"] == 1);
    for flush in ["FLUSHDB", "FLUSHALL"] {
        let (is_cached,): (bool,) =
            redis::pipe().set("a", 1).ignore().cmd(flush).ignore().exists("a").query(&mut cache)?;
        ensure!(!is_cached);
    }
    ensure!(front.put("a", "").await? == 3);
    Ok(())
}

/// Guards against an import that undoes acknowledged writes, or that creates half of a namespace.
#[tokio::test]
#[ignore = "slow"]
async fn an_import_brings_in_only_missing_namespaces() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, [front, _]) = (playground.leaders()?, fronts(&playground)?);
    front.put("exported", "").await?;
    let export = printed(&leaders, "export --prefix _etcd/")?;
    let newest = front.put("later", "").await?;
    ensure!(feed(&leaders, "import", &export, exit_code::USAGE)?.contains("--namespaces brings in"));
    ensure!(feed(&leaders, "import --namespaces", &export, 0)?.contains("default, which exists"));
    ensure!(front.range(all_keys()).await?.count == 2);

    run(&leaders, "namespace remove default --yes", 0)?;
    for part in ["/log/", "/head"] {
        let rest: Vec<_> = export.lines().filter(|line| !line.contains(part)).collect();
        ensure!(feed(&leaders, "import --namespaces", rest.join("\n"), exit_code::UNAVAILABLE)?.contains("incomplete"));
    }
    ensure!(feed(&leaders, "import --namespaces", &export, 0)?.contains("1 etcd namespace (default)"));
    eventually("it is served", async || front.range(all_keys()).await.is_ok_and(|all| all.count == 1)).await?;
    ensure!(front.put("new", "").await? > newest);

    run(&leaders, "namespace remove default --yes", 0)?;
    run(&leaders, "namespace create default", 0)?;
    ensure!(feed(&leaders, "import --namespaces", &export, exit_code::USAGE)?.contains("default, which exists"));
    Ok(())
}

/// Guards against a damaged namespace that is served, ends its front, hides the others, or can't be removed.
#[tokio::test]
#[ignore = "slow"]
async fn a_damaged_namespace_harms_only_itself() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, [front, _]) = (playground.leaders()?, fronts(&playground)?);
    front.put("a", "1").await?;
    let keys = printed(&leaders, "scan --prefix _etcd/ --keys-only --output raw")?;
    let slot = keys.lines().find(|key| key.contains("/log/")).context("no slot")?;
    let mut huge: serde_json::Value = serde_json::from_str(&printed(&leaders, &format!("getr {HEAD} --output raw"))?)?;
    huge["used_bytes"] = ((1_u64 << 63) - (4 << 20)).into();
    for (change, words) in [
        (format!("setr {slot} x"), "checksum"),
        (format!("delr {slot}"), "missing"),
        (format!(r#"setr {HEAD} {{"format":3}}"#), "upgrade"),
        (format!("setr {HEAD} x"), "its head can't be read"),
        (format!("setr {HEAD} {huge}"), "impossible numbers"),
    ] {
        run(&leaders, &change, 0)?;
        let (damaged, other) = (free_address()?, free_address()?);
        let _front = Front::start(&playground, &damaged, &format!("default,other={}", port_of(&other)), "")?;
        ensure_refused(&Etcd::at(&damaged)?.put("a", "").await, words)?;
        Etcd::at(&other)?.put("a", "").await?;
    }
    let listed = feed(&leaders, "namespace list", "", exit_code::UNAVAILABLE)?;
    ensure!(listed.contains("other") && listed.contains("default is damaged"), "{listed}");
    run(&leaders, "namespace remove default --yes", 0)?;
    run_refused(&leaders, "namespace remove default --yes", exit_code::NOT_FOUND, &["no namespace"])?;
    ensure!(json(&leaders, "namespace list")?["namespaces"][0]["name"] == "other");
    Ok(())
}
