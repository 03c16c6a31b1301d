//! What operators do with namespaces: quotas, users, backups, and copies.

use super::support::*;
use anyhow::{Context, Result, ensure};
use e2e::dhtctl_commands::{command, exit_code, json, run, run_refused};
use e2e::http_client::ask;
use e2e::other_store::OtherStore;
use e2e::{Playground, Role, free_address};
use etcd_front::api::*;

fn port_of(address: &str) -> &str {
    address.rsplit(':').next().unwrap_or_default()
}

/// Guards against a full namespace that stops its neighbour, or that can't be emptied.
#[tokio::test]
async fn a_full_namespace_refuses_only_its_own_puts() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, addresses) = (playground.leaders()?, [free_address()?, free_address()?]);
    run(&leaders, "namespace create small --quota 100KiB", 0)?;
    run_refused(&leaders, "namespace create small", exit_code::NOT_FOUND, &["exists"])?;
    let _front = Front::start(&playground, &addresses[0], &format!("small,other={}", port_of(&addresses[1])), "")?;
    let (small, other) = (Etcd::at(&addresses[0])?, Etcd::at(&addresses[1])?);
    for _ in 0..2 {
        small.put("a", vec![0; 60_000]).await?;
    }
    ensure_refused(&small.put("b", "").await, "etcdserver: mvcc: database space exceeded")?;
    ensure!(
        ask(&small.address, "POST", "/v3/maintenance/alarm", &[], "").await?.json()?["alarms"][0]["alarm"] == "NOSPACE"
    );
    ensure!(ask(&small.address, "GET", "/health", &[], "").await?.status == 503);
    ensure!(other.put("b", "").await? == 2 && other.get("a").await?.is_none());
    small.compact(3).await?;
    small.put("b", "").await?;

    run(&leaders, "namespace set small --keep-revisions 1", 0)?;
    for _ in 0..9 {
        small.put("a", vec![0; 9_000]).await?;
        small.put("a", vec![0; 9_000]).await?;
    }
    let listed = json(&leaders, "namespace list")?["namespaces"].take();
    ensure!([&listed[0]["name"], &listed[1]["name"], &listed[2]["name"]] == ["default", "other", "small"], "{listed}");
    ensure!(listed[2]["revision"] == 22 && listed[2]["quota_bytes"] == 102_400, "{listed}");
    Ok(())
}

/// Guards against keys that outlive their namespace, in the store or in a front.
#[tokio::test]
async fn a_removed_namespace_leaves_nothing() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, [front, _]) = (playground.leaders()?, fronts(&playground)?);
    let mut watch = front.watch(watch_all_from(1)).await?;
    watch.revisions_until(front.put("a", "").await?).await?;
    run_refused(&leaders, "namespace remove default", exit_code::USAGE, &["--yes"])?;
    run(&leaders, "namespace remove default --yes", 0)?;
    ensure!(run(&leaders, "scan --output raw", 0)?.stdout.is_empty());
    ensure_refused(&front.get("a").await, "there is no namespace default")?;
    ensure!(watch.next().await.is_err_and(|error| error.to_string().contains("no namespace")));
    run(&leaders, "namespace create default", 0)?;
    eventually("the new namespace is served", async || front.get("a").await.is_ok_and(|found| found.is_none())).await
}

#[tokio::test]
async fn a_redis_client_that_clears_its_cache_leaves_the_namespaces() -> Result<()> {
    let playground = small_playground(&[])?;
    let [front, _] = fronts(&playground)?;
    let address = playground.of(Role::Storaged)?.remove(0).redis.context("no Redis port")?;
    let mut cache = redis::Client::open(format!("redis://{address}"))?.get_connection()?;
    for flush in ["FLUSHDB", "FLUSHALL"] {
        front.put(flush, "").await?;
        let (is_cached,): (bool,) =
            redis::pipe().set("a", 1).ignore().cmd(flush).ignore().exists("a").query(&mut cache)?;
        ensure!(!is_cached && front.get(flush).await?.is_some());
    }
    Ok(())
}

/// Guards against serving a namespace that lacks a part of its log.
#[tokio::test]
async fn a_damaged_namespace_is_not_served() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, [front, _]) = (playground.leaders()?, fronts(&playground)?);
    front.put("a", "1").await?;
    let keys = String::from_utf8(run(&leaders, "scan --keys-only --output raw", 0)?.stdout)?;
    let slot = keys.lines().find(|key| key.contains("/log/")).context("no slot")?;
    let head = "setr _etcd/{default}/head";
    for (change, words) in [
        (format!("setr {slot} x"), "checksum"),
        (format!("delr {slot}"), "missing"),
        (format!("{head} x"), "its head can't be read"),
        (format!(r#"{head} {{"format":2}}"#), "upgrade"),
    ] {
        run(&leaders, &change, 0)?;
        let address = free_address()?;
        let _front = Front::start(&playground, &address, "default", "")?;
        ensure_refused(&Etcd::at(&address)?.get("a").await, words)?;
    }
    Ok(())
}

#[tokio::test]
async fn users_decide_who_may_use_a_namespace() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, address) = (playground.leaders()?, free_address()?);
    let add = |token: &str, user: &str| -> Result<String> {
        let output = command(&leaders, &format!("user add {user} --output raw")).env("DHT_TOKEN", token).output()?;
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    };
    let root = add("", "front --allow operate --allow read,write,watch:_etcd/")?;
    let (ann, bob) = (add(&root, "ann --allow read,write:_etcd/{app}/")?, add(&root, "bob --allow read:_etcd/{app}/")?);
    let eve = add(&root, "eve --allow read,write,watch:_etcd/{default}/")?;
    let _front = Front::start(&playground, &address, "app", &root)?;
    let call = async |route: &str, token: &str, body: &str| {
        let answer = ask(&address, "POST", &format!("/v3/{route}"), &[("authorization", token)], body).await?.json()?;
        anyhow::Ok(answer["error"].as_str().unwrap_or_default().replace("etcdserver: ", ""))
    };
    let (key, put) =
        (r#"{"key": "YQ=="}"#, r#"{"failure": [{"request_txn": {"success": [{"request_put": {"key": "YQ=="}}]}}]}"#);
    for (route, token, body, error) in [
        ("kv/put", &ann[..], key, ""),
        ("kv/txn", &ann, put, ""),
        ("kv/range", &bob, key, ""),
        ("kv/put", &bob, key, "permission denied"),
        ("kv/txn", &bob, put, "permission denied"),
        ("watch", &ann, "", "permission denied"),
        ("kv/range", &eve, key, "permission denied"),
        ("kv/range", "", key, "user name is empty"),
        ("kv/range", "guess", key, "invalid auth token"),
        ("auth/authenticate", "", &format!(r#"{{"name": "ann", "password": "{ann}"}}"#), ""),
        (
            "auth/authenticate",
            "",
            &format!(r#"{{"name": "ann", "password": "{bob}"}}"#),
            "authentication failed, invalid user ID or password",
        ),
    ] {
        ensure!(call(route, token, body).await? == error, "{route} {body} should give {error:?}");
    }
    ensure!(command(&leaders, "user remove ann").env("DHT_TOKEN", &root).output()?.status.success());
    eventually("ann is locked out", async || call("kv/range", &ann, key).await.is_ok_and(|error| !error.is_empty()))
        .await
}

/// Guards against a revision that the old cluster has used after its backup.
#[tokio::test]
async fn revisions_go_on_rising_after_a_restore() -> Result<()> {
    let (old, backup) = (small_playground(&[])?, tempfile::tempdir()?);
    let [front, _] = fronts(&old)?;
    let lease = front.put_for("kept", 1000).await?;
    run(&old.leaders()?, &format!("backup {}", backup.path().display()), 0)?;
    let lost = front.put("lost", "").await?;

    let (new, address) = (Playground::start(&["--leaders", "1"], &[])?, free_address()?);
    run(&new.leaders()?, &format!("restore {}", backup.path().display()), 0)?;
    let (_front, front) = (Front::start(&new, &address, "default", "")?, Etcd::at(&address)?);
    let all = front.range(all_keys()).await?;
    ensure!(
        all.header.unwrap_or_default().revision > lost && all.kvs.len() == 1 && all.kvs[0].lease == lease,
        "{all:?}"
    );
    let mut watch = front.watch(watch_all_from(lost + 1)).await?;
    ensure!(watch.next().await?.created && watch.next().await?.compact_revision > lost);
    Ok(())
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_running_etcd_is_copied() -> Result<()> {
    let (playground, real) = (small_playground(&[])?, OtherStore::etcd()?);
    let (leaders, [front, _], real_client) = (playground.leaders()?, fronts(&playground)?, Etcd::at(&real.address)?);
    eventually("etcd serves", async || real_client.get("a").await.is_ok()).await?;
    let keys: Vec<String> = (0..1300).map(|number| format!("key-{}", number % 1200)).collect();
    for keys in keys.chunks(100) {
        futures::future::try_join_all(keys.iter().map(|key| real_client.put(key, vec![7; 2000]))).await?;
    }
    let lease = real_client.put_for("leased", 1000).await?;
    let copy = format!("namespace copy default --from http://{}", real.address);
    run_refused(&leaders, &format!("{copy} --quota 1MiB"), exit_code::UNAVAILABLE, &["--quota"])?;
    ensure!(json(&leaders, &copy)?["keys"] == 1201);
    let (theirs, ours) = (real_client.range(all_keys()).await?, front.range(all_keys()).await?);
    ensure!(theirs.kvs == ours.kvs && front.put("new", "").await? > real_client.put("new", "").await?);
    front.leases().lease_revoke(LeaseRevokeRequest { id: lease }).await?;
    ensure!(front.get("leased").await?.is_none());
    run_refused(&leaders, &copy, exit_code::NOT_FOUND, &["exists"])
}

/// Guards against idle namespaces that take much memory, or write.
#[tokio::test]
#[ignore = "slow"]
async fn idle_namespaces_cost_little() -> Result<()> {
    let playground = small_playground(&[])?;
    let addresses = (0..200).map(|_| free_address()).collect::<Result<Vec<_>>>()?;
    let names: Vec<_> = addresses.iter().map(|address| format!("n{0}={0}", port_of(address))).collect();
    let front = Front::start(&playground, &addresses[199], &names.join(","), "")?;
    for address in &addresses {
        Etcd::at(address)?.put("a", "").await?;
    }
    let node = playground.of(Role::Storaged)?.remove(0);
    let stored = || run(std::slice::from_ref(&node.grpc), "scan --output json", 0).map(|output| output.stdout);
    let before = stored()?;
    // Longer than any timer of a namespace.
    tokio::time::sleep(std::time::Duration::from_secs(7)).await;
    ensure!(stored()? == before, "an idle namespace has written");
    // Without the program itself, which is large in a debug build.
    let memory = memory_mib(front.0.id(), "RssAnon")?;
    println!("200 idle namespaces: {memory} MiB");
    ensure!(memory < 70, "the front takes {memory} MiB");
    Ok(())
}
