//! Prefixes, TTLs, questions before a loss, and nodes that are added to a playground.

use crate::input::{small_playground, value};
use anyhow::{Context, Result};
use e2e::dhtctl_commands::exit_code::{NOT_FOUND, USAGE};
use e2e::dhtctl_commands::{json, run, run_refused};
use e2e::http_client::ask;
use e2e::playground::await_condition;
use e2e::{Playground, Role, free_address};
use std::io::Write;
use std::process::{Command, Stdio};

#[tokio::test(flavor = "multi_thread")]
async fn prefixes_and_ttls() -> Result<()> {
    let playground = small_playground()?;
    let (leaders, node) = (&playground.leaders()?, playground.of(Role::Storaged)?.remove(0).http);
    let http = async |method, path, body| ask(&node, method, path, &[], body).await?.json();
    run(leaders, "range_insert 299", 0)?;
    run_refused(leaders, "delr --prefix=", USAGE, &["--all"])?;
    for (line, count) in [("delr --prefix 1 --dry-run", 111), ("count", 300), ("delr --prefix 1", 111), ("count", 189)]
    {
        assert_eq!(json(leaders, line)?["count"], count, "{line}");
    }
    assert_eq!(http("DELETE", "/kvs/keys?prefix=2&dry_run=true", "").await?["count"], 111);
    assert_eq!(http("DELETE", "/kvs/keys?prefix=25", "").await?["count"], 11);
    assert_eq!(http("GET", "/kvs/count?prefix=2", "").await?["count"], 100);

    run(leaders, "ttl 25", NOT_FOUND)?;
    run(leaders, "ttl 25 1h", NOT_FOUND)?;
    run(leaders, "ttl 3 1h", 0)?;
    assert!(matches!(http("GET", "/kvs/ttl/3", "").await?["ttl_ms"].as_u64(), Some(3_000_000..=3_600_000)));
    http("PUT", "/kvs/ttl/3", r#"{"ttl_ms": 900000}"#).await?;
    assert!(matches!(json(leaders, "ttl 3")?["ttl_ms"].as_u64(), Some(300_000..=900_000)));
    run(leaders, "ttl 3 --remove", 0)?;
    assert_eq!(run(leaders, "ttl 3", 0)?.stdout, b"3 has no TTL\n");
    Ok(())
}

/// Runs a command at a terminal, and types the answer. Returns its exit code.
fn at_a_terminal(leaders: &[String], line: &str, answer: &str) -> Result<Option<i32>> {
    let line = format!("{} {line} --leaders {}", e2e::playground::dhtctl().display(), leaders.join(","));
    let mut terminal = Command::new("script");
    let mut terminal =
        terminal.args(["-qec", &line, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    writeln!(terminal.stdin.as_mut().context("stdin is piped")?, "{answer}")?;
    await_condition("the command has ended", || Ok(terminal.try_wait()?.is_some()))?;
    Ok(terminal.wait()?.code())
}

/// Guards against commands that lose data although they don't seem to, and against questions that stop a script.
#[test]
#[ignore = "slow: needs script"]
fn nothing_is_lost_by_surprise() -> Result<()> {
    let variables = [("DHT_SEGMENT_SIZE", "4MiB"), ("DHT_PARTITIONS", "4")];
    let playground = Playground::start(&["--leaders", "1", "--storage", "1"], &variables)?;
    let leaders = &playground.leaders()?;
    for line in ["set a 1", "get a"] {
        run_refused(leaders, line, USAGE, &["setr", "getr", "--server"])?;
    }

    let theirs = ["bench-00000001", "bench-00000003", "bench-00000000-0"];
    theirs.iter().try_for_each(|key| run(leaders, &format!("setr {key} v"), 0).map(drop))?;
    for workload in ["get", "mixed --value-bytes 5"] {
        run(leaders, &format!("bench {workload} --keys 4 --seconds 1 --clients 1"), 0)?;
        assert_eq!(json(leaders, "count")?["count"], 7, "a run uses the keys of the one before");
    }
    run(leaders, "bench txn1 --keys 4 --seconds 1 --clients 1", 0)?;
    for key in theirs {
        assert_eq!(value(leaders, key)?, "v", "{key}");
    }

    assert_eq!(at_a_terminal(leaders, "delr --all", "no")?, Some(NOT_FOUND));
    assert_eq!(value(leaders, theirs[0])?, "v");
    assert_eq!(at_a_terminal(leaders, "delr --all", "delete all keys")?, Some(0));
    assert_eq!(json(leaders, "count")?["count"], 0);
    for (line, code, replication) in [("2", NOT_FOUND, 3), ("3", 0, 3), ("2 --yes", 0, 2)] {
        assert_eq!(at_a_terminal(leaders, &format!("cluster set replication {line}"), "no")?, Some(code), "{line}");
        assert_eq!(json(leaders, "cluster show")?["replication"], replication, "{line}");
    }
    assert_eq!(json(leaders, "cluster set replication 1")?["replication"], 1);
    Ok(())
}

/// Guards against servers that read or delete for a principal with their own permissions.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn prefixes_and_the_console_keep_to_permissions() -> Result<()> {
    let playground = small_playground()?;
    let leaders = &playground.leaders()?;
    let (node, console) =
        (playground.of(Role::Storaged)?.remove(0).http, playground.of(Role::Viewleader)?.remove(0).http);
    run(leaders, "range_insert 2", 0)?;
    let added = json(leaders, "user add ann --allow operate --allow read:1")?;
    let token = added["token"].as_str().unwrap_or_default();
    let bearer = format!("Bearer {token}");
    for (server, method, path, status) in [
        (&node, "GET", "/kvs/count?prefix=1", 200),
        (&node, "GET", "/kvs/count", 403),
        (&node, "DELETE", "/kvs/keys?prefix=1", 403),
        (&console, "GET", "/console/keys?prefix=1", 200),
        (&console, "GET", "/console/keys?prefix=", 403),
        (&console, "GET", "/console/keys?key=1", 200),
        (&console, "GET", "/console/keys?prefix=1&key=2", 403),
    ] {
        assert_eq!(ask(server, method, path, &[("authorization", &bearer)], "").await?.status, status, "{path}");
        assert_eq!(ask(server, method, path, &[], "").await?.status, 401, "{path}");
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn an_added_node_ends_with_its_playground() -> Result<()> {
    let playground = small_playground()?;
    let leaders = &playground.leaders()?;
    run(leaders, &format!("add_server {}", free_address()?), 0)?;
    let added = playground.of(Role::Storaged)?.remove(1);
    assert!(added.is_running() && added.data_dir.starts_with(playground.directory()));
    drop(playground);
    await_condition("the added node has ended", || Ok(!added.is_running()))
}
