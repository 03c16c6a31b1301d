//! P34 (versions after a restore), the users and settings of a backup, a restore that is interrupted, and two at once.

use anyhow::{Context, Result, ensure};
use client::{Client, Coordination, LockRequest, Options, PutOutcome};
use e2e::dhtctl_commands::exit_code::DENIED;
use e2e::dhtctl_commands::{command, feed, json, run, run_refused};
use e2e::http_client::{ask, open};
use e2e::playground::await_condition;
use e2e::status::{ALL_RIGHT, await_verdict};
use e2e::{Playground, Role, insist};
use http_body_util::BodyExt;
use std::time::Duration;
use types::{Condition, Seq, Transaction};

fn start() -> Result<Playground> {
    Playground::start(&["--leaders", "1", "--storage", "1", "--restart"], &[("DHT_PARTITIONS", "1")])
}

async fn version_of(client: &Client) -> Result<Seq> {
    Ok(insist(|| client.get("k")).await?.context("the key")?.version)
}

/// The events of a watch, up to the first that contains `last`.
async fn events(node: &str, last_id: Option<&str>, last: &str) -> Result<String> {
    let headers = Vec::from_iter(last_id.map(|id| ("last-event-id", id)));
    let mut body = open(node, "GET", "/kvs/watch?key=k&with_current=true", &headers, "").await?.into_body();
    let mut text = String::new();
    while !(text.contains(last) && text.ends_with("\n\n")) {
        let frame = tokio::time::timeout(Duration::from_secs(30), body.frame()).await.with_context(|| text.clone())?;
        text.push_str(std::str::from_utf8(&frame.with_context(|| text.clone())??.into_data().unwrap_or_default())?);
    }
    Ok(text)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn no_version_of_the_old_cluster_is_valid_after_a_restore() -> Result<()> {
    let backups = tempfile::tempdir()?;
    let (mut old_versions, mut old_id) = (Vec::new(), None);
    // The third cluster comes from a backup of the second, and the fourth from the same backup again.
    for (restored, saved) in [(None, "a"), (Some("a"), "b"), (Some("b"), "c"), (Some("b"), "d")] {
        let playground = start()?;
        let (leaders, node) = (playground.leaders()?, playground.of(Role::Storaged)?.remove(0));
        let client = Client::connect(&leaders, Options::default()).await?;
        match restored {
            Some(name) => drop(run(&leaders, &format!("restore {}", backups.path().join(name).display()), 0)?),
            None => ensure!(matches!(client.put("k", "first", Condition::None).await?, PutOutcome::Done(_))),
        }
        run(&leaders, &format!("backup {}", backups.path().join(saved).display()), 0)?;
        let restored_version = version_of(&client).await?;
        playground.kill(&node)?;
        playground.await_restart(&node)?;
        ensure!(version_of(&client).await? == restored_version, "a restart has changed a version");

        let mut versions = Vec::new();
        for _ in 0..8 {
            let version = version_of(&client).await?;
            ensure!(!old_versions.contains(&version) && version.0 < 1 << 53, "{version} after {old_versions:?}");
            let guarded = |version| Transaction {
                conditions: vec![("k".into(), Condition::Version(version))],
                ..Transaction::default()
            };
            for old in old_versions.iter().copied() {
                ensure!(matches!(
                    client.put("k", "stale", Condition::Version(old)).await?,
                    PutOutcome::ConditionFailed(_)
                ));
                ensure!(!client.transact(guarded(old)).await?.succeeded);
            }
            ensure!(client.transact(guarded(version)).await?.succeeded);
            let etag = format!("\"{}\"", version.0);
            let answer = ask(&node.http, "PUT", "/kvs/keys/k", &[("if-match", &etag)], r#"{"value":"newest"}"#).await?;
            ensure!(answer.status == 200, "{answer:?}");
            versions.push(version);
        }
        old_versions.extend(versions);
        if let Some(id) = old_id.as_deref() {
            events(&node.http, Some(id), "restarted").await?;
        }
        let seen = events(&node.http, None, "id: ").await?;
        old_id = seen.lines().find_map(|line| Some(line.strip_prefix("id: ")?.to_owned()));
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_restore_brings_users_and_settings_back() -> Result<()> {
    let (old, new, directory) = (start()?, start()?, tempfile::tempdir()?);
    let (leaders, backup) = (old.leaders()?, directory.path().join("backup"));
    run(&leaders, "setr app/k v", 0)?;
    run(&leaders, "cluster set replace-after 2h", 0)?;
    run(&leaders, "cluster set moves-per-node 7", 0)?;
    let add = |flags: &str, name: &str, allow: &str| {
        let path = directory.path().join(name);
        std::fs::write(
            &path,
            run(&leaders, &format!("{flags} user add {name} --allow {allow} --output raw"), 0)?.stdout,
        )?;
        Ok::<_, anyhow::Error>(format!("--token-file {}", path.display()))
    };
    let admin = add("", "admin", "read,write,watch,lock,operate")?;
    let ann = add(&admin, "ann", "read:app/")?;
    run(&leaders, &format!("{admin} backup {}", backup.display()), 0)?;

    ensure!(json(&new.leaders()?, &format!("restore {}", backup.display()))?["users"] == 2);
    for question in ["cluster show", "user list"] {
        let ask = |cluster: &Playground| json(&cluster.leaders()?, &format!("{admin} {question}"));
        ensure!(ask(&new)? == ask(&old)?, "{:?} instead of {:?}", ask(&new), ask(&old));
    }
    run(&new.leaders()?, &format!("{ann} getr app/k"), 0)?;
    run(&new.leaders()?, &format!("{ann} setr app/k w"), DENIED)?;
    run(&new.leaders()?, "getr app/k", DENIED).map(drop)
}

#[test]
#[ignore = "slow"]
fn an_interrupted_restore_is_named_and_can_be_finished() -> Result<()> {
    const KEYS: usize = 20_000;
    let variables = [("DHT_PARTITIONS", "16"), ("DHT_REPLICATION", "1")];
    let start = || Playground::start(&["--leaders", "1", "--storage", "1"], &variables);
    let (old, new) = (start()?, start()?);
    let (backup, other) = (old.directory().join("backup"), old.directory().join("other"));
    run(&old.leaders()?, &format!("backup {}", other.display()), 0)?;
    let lines: String = (0..KEYS).map(|key| format!("{{\"key\":\"k{key}\",\"value\":\"old\"}}\n")).collect();
    feed(&old.leaders()?, "import", lines, 0)?;
    run(&old.leaders()?, &format!("backup {}", backup.display()), 0)?;

    let (leaders, line) = (new.leaders()?, format!("restore {}", backup.display()));
    let keys = |flags: &str| Ok::<_, anyhow::Error>(String::from_utf8(run(&leaders, flags, 0)?.stdout)?);
    let mut first = command(&leaders, &line).spawn()?;
    await_condition("a key is restored", || Ok(!keys("scan --limit 1 --keys-only")?.is_empty()))?;
    first.kill()?;
    first.wait()?;
    await_verdict(&leaders, "A restore is unfinished.")?;
    ensure!(keys("scan --keys-only")?.lines().count() < KEYS);
    run_refused(&leaders, &format!("restore {}", other.display()), DENIED, &["another backup"])?;

    (0..20).try_for_each(|key| run(&leaders, &format!("setr k{key} new"), 0).map(drop))?;
    run(&leaders, &line, 0)?;
    let all = keys("export")?;
    ensure!((all.matches("\"new\"").count(), all.matches("\"old\"").count()) == (20, KEYS - 20));
    await_verdict(&leaders, ALL_RIGHT)?;
    run_refused(&leaders, &line, DENIED, &["has keys already"])
}

/// P70 (one restore at a time). Guards against a lock that needs the permission `lock`, or that hides from a user with fewer keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_restore_is_refused_while_another_has_its_keys() -> Result<()> {
    let playground = start()?;
    let (leaders, backup) = (playground.leaders()?, playground.directory().join("backup"));
    for line in ["setr a/b/k old", "setr c/k old", &format!("backup {}", backup.display())] {
        run(&leaders, line, 0)?;
    }
    run(&leaders, "setr a/b/k new", 0)?;
    run(&leaders, "setr c/k new", 0)?;
    run(&leaders, "user add anyone --allow read,write,watch,lock,operate", 0)?;
    let token = playground.directory().join("ann");
    let added = run(&leaders, "user add ann --allow read,write:a/b/ --allow read,write:c/ --output raw", 0)?;
    std::fs::write(&token, added.stdout)?;
    let as_ann = |line: &str, code| {
        let output = run(&leaders, &format!("--token-file {} {line}", token.display()), code)?;
        Ok::<_, anyhow::Error>(String::from_utf8([output.stdout, output.stderr].concat())?)
    };
    let restore = |prefix: &str, code| as_ann(&format!("restore {} --prefix {prefix} --yes", backup.display()), code);

    // This stands for a restore of `a/` that is writing.
    let coordination = Coordination::new(&leaders, Duration::from_secs(30))?;
    let lease = coordination.grant(Duration::from_secs(600)).await?;
    let request = LockRequest { client: "bob".into(), ends_with_lease: true, value: "another".into(), wait: None };
    coordination.lock(&wire::restore_locks::name(0, "a/"), &lease, request).await?;

    let refusal = restore("a/b/", DENIED)?;
    ensure!(refusal.contains(r#"another restore is writing the prefix "a/""#), "{refusal}");
    ensure!(as_ann("getr a/b/k", 0)?.contains("new"));
    let beside = restore("c/", 0)?;
    ensure!(!beside.contains("without a lock"), "{beside}");
    ensure!(!as_ann("locks", 0)?.contains("_restore/"));
    as_ann("lock_get _restore/1/a/ ann --try --ttl 10s", DENIED)?;

    lease.revoke().await?;
    restore("a/b/", 0)?;
    ensure!(as_ann("getr a/b/k", 0)?.contains("old"));
    ensure!(coordination.locks().await?.is_empty(), "a restore has kept its lock");
    Ok(())
}
