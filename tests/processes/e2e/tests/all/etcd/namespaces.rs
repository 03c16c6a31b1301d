//! What operators do with namespaces: quotas, users, backups, and copies.

use super::support::*;
use anyhow::{Result, ensure};
use e2e::dhtctl_commands::{command, exit_code, json, run, run_refused};
use e2e::http_client::ask;
use e2e::other_store::OtherStore;
use e2e::playground::await_condition;
use e2e::{Playground, Role, free_address};
use etcd_front::api::*;

/// Guards against a full namespace that stops its neighbour, or that can't be emptied.
#[tokio::test]
#[ignore = "slow"]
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
    // kubeadm checks the version, and etcdctl divides by the size.
    let empty = ask(&other.address, "POST", "/v3/maintenance/status", &[], "").await?.json()?;
    ensure!(empty["version"] == "3.7.0" && empty["dbSize"] == "20480", "{empty}");
    ensure!(other.put("b", "").await? == 2 && other.get("a").await?.is_none());
    small.compact(3).await?;
    small.put("b", "").await?;

    while small.put("b", vec![0; 9_000]).await.is_ok() {}
    run(&leaders, "namespace set small --keep-revisions 1", 0)?;
    eventually("the history makes room", async || small.put("b", "").await.is_ok()).await?;
    for _ in 0..9 {
        small.put("a", vec![0; 9_000]).await?;
        small.put("a", vec![0; 9_000]).await?;
    }
    let listed = json(&leaders, "namespace list")?["namespaces"].take();
    ensure!([&listed[0]["name"], &listed[1]["name"], &listed[2]["name"]] == ["default", "other", "small"], "{listed}");
    ensure!(listed[2]["revision"] == 28 && listed[2]["quota_bytes"] == 102_400, "{listed}");
    Ok(())
}

/// Guards against keys that outlive their namespace, in the store or in a front, and against using its revisions again.
#[tokio::test]
#[ignore = "slow"]
async fn removed_namespaces_leave_one_key_in_all() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, [front, _]) = (playground.leaders()?, fronts(&playground)?);
    let mut watch = front.watch(watch_all_from(1)).await?;
    watch.revisions_until(front.put("a", "").await?).await?;
    run_refused(&leaders, "namespace remove default", exit_code::USAGE, &["--yes"])?;
    run(&leaders, "namespace remove default --yes", 0)?;
    ensure_refused(&front.get("a").await, "there is no namespace default")?;
    let created: serde_json::Value =
        serde_json::from_slice(&run(&leaders, "namespace create new --output json", 0)?.stdout)?;
    ensure!(created["revision"] == 1, "{created}");
    run(&leaders, "namespace remove new --yes", 0)?;
    let left = String::from_utf8(run(&leaders, "scan --prefix _etcd/ --keys-only", 0)?.stdout)?;
    ensure!(left == "_etcd/{}/used-names\n", "{left}");
    ensure!(watch.next().await.is_err_and(|error| error.to_string().contains("no namespace")));
    run(&leaders, "namespace create default", 0)?;
    eventually("the new one is served", async || front.get("a").await.is_ok_and(|found| found.is_none())).await?;
    ensure_skipped(&front, 2).await
}

/// A client has seen this revision, and the namespace has lost it.
async fn ensure_skipped(front: &Etcd, lost: i64) -> Result<()> {
    let revision = front.put("new", "").await?;
    ensure!((lost + 1..100_000_000_000_000).contains(&revision), "{revision} follows {lost}");
    let mut watch = front.watch(watch_all_from(lost + 1)).await?;
    ensure!(watch.next().await?.created && watch.next().await?.compact_revision > lost);
    Ok(())
}

#[tokio::test]
#[ignore = "slow"]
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
        ("maintenance/alarm", &eve, "", ""),
        ("maintenance/alarm", "", "", "user name is empty"),
        ("maintenance/alarm", "guess", "", "invalid auth token"),
        ("auth/authenticate", "", &format!(r#"{{"name": "ann", "password": "{ann}"}}"#), ""),
        (
            "auth/authenticate",
            "",
            r#"{"name": "typed-password", "password": "ann"}"#,
            "authentication failed, invalid user ID or password",
        ),
        (
            "auth/authenticate",
            "",
            &format!(r#"{{"name": "ann", "password": "{bob}"}}"#),
            "authentication failed, invalid user ID or password",
        ),
    ] {
        ensure!(call(route, token, body).await? == error, "{route} {body} should give {error:?}");
    }
    let ends =
        |token: &str, line: &str| anyhow::Ok(command(&leaders, line).env("DHT_TOKEN", token).output()?.status.code());
    for line in ["namespace set app --quota 9GiB", "namespace remove app --yes", "setr _etcd/{app}/head x"] {
        ensure!(ends(&ann, line)? == Some(exit_code::DENIED), "{line}");
    }
    ensure!(ends(&root, "namespace set app --quota 2KiB")? == Some(0));
    let has_logged = |server: &str, words: &[&str]| {
        let log = std::fs::read_to_string(playground.directory().join(server).join("audit.jsonl")).unwrap_or_default();
        log.lines().any(|line| words.iter().all(|word| line.contains(word)))
    };
    await_condition("the audit logs have it", || {
        Ok(has_logged("v1", &["set namespace app, quota 2048 bytes", r#""who":"front""#, "done"])
            && has_logged("v1", &["Put in the etcd namespace app", r#""who":"bob""#, "denied"])
            && has_logged("v1", &["Authenticate in the etcd namespace app", r#""who":"ann""#, "denied"])
            && has_logged("s1", &["belongs to an etcd namespace", r#""who":"ann""#, "denied"]))
    })?;
    ensure!(!has_logged("v1", &["typed-password"]), "a word that names no user is logged");
    ensure!(!has_logged("s1", &["_etcd", "done"]), "commits are logged");
    ensure!(command(&leaders, "user remove ann").env("DHT_TOKEN", &root).output()?.status.success());
    eventually("ann is locked out", async || call("kv/range", &ann, key).await.is_ok_and(|error| !error.is_empty()))
        .await
}

/// Guards against a revision that the old cluster has used after its backup.
#[tokio::test]
#[ignore = "slow"]
async fn revisions_go_on_rising_after_a_restore() -> Result<()> {
    let (old, backup) = (small_playground(&[])?, tempfile::tempdir()?);
    let [front, _] = fronts(&old)?;
    let lease = front.put_for("kept", 1000).await?;
    run(&old.leaders()?, &format!("backup {}", backup.path().display()), 0)?;
    let mut lost = front.put("lost", "").await?;

    let restore = format!("restore {}", backup.path().display());
    run_refused(&old.leaders()?, &restore, exit_code::DENIED, &["namespace default"])?;

    // The fronts of the old cluster are gone, so they can't notice.
    old.kill_all(Role::Etcd)?;
    run(&old.leaders()?, "namespace remove default --yes", 0)?;
    for cluster in [&old, &Playground::start(&["--leaders", "1"], e2e::FEW_PARTITIONS)?] {
        run(&cluster.leaders()?, &restore, 0)?;
        let address = free_address()?;
        let (_front, front) = (Front::start(cluster, &address, "default", "")?, Etcd::at(&address)?);
        let all = front.range(all_keys()).await?;
        ensure!(all.kvs.len() == 1 && all.kvs[0].lease == lease, "{all:?}");
        ensure_skipped(&front, lost).await?;
        lost = front.put("lost", "").await?;
    }
    Ok(())
}

/// Guards against using the revisions of lost writes again, if no front is left that has seen them.
#[tokio::test]
#[ignore = "slow"]
async fn revisions_go_on_rising_after_a_loss_of_data() -> Result<()> {
    let playground = Playground::start(&["--etcd", "--leaders", "1"], &[("DHT_PARTITIONS", "4")])?;
    let (leaders, [front, _], address) = (playground.leaders()?, fronts(&playground)?, free_address()?);
    let nodes = playground.of(Role::Storaged)?;
    let known = front.put("known", "").await?;
    playground.kill_all(Role::Etcd)?;
    nodes[1..].iter().try_for_each(|node| playground.kill(node))?;
    let recovers =
        || Ok(String::from_utf8(command(&leaders, "recover --yes").output()?.stdout)?.contains("4 partitions"));
    await_condition("the partitions are recovered", recovers)?;
    let _front = Front::start(&playground, &address, "default", "")?;
    ensure_skipped(&Etcd::at(&address)?, known + 1000).await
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
    let login = format!("{copy} --user root --password-file /dev/null");
    run_refused(&leaders, &login, exit_code::DENIED, &["anyone could read", "--allow-anyone"])?;
    // With the flag, it gets as far as the login.
    run_refused(&leaders, &format!("{login} --allow-anyone"), exit_code::UNAVAILABLE, &["not enabled"])?;
    let (copying, line) = (leaders.clone(), copy.clone());
    let refused =
        std::thread::spawn(move || run_refused(&copying, &line, exit_code::UNAVAILABLE, &["--allow-incomplete"]));
    while !refused.is_finished() {
        real_client.put("key-0", "busy").await?;
    }
    refused.join().expect("it doesn't panic")?;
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
    let stored =
        || run(std::slice::from_ref(&node.grpc), "scan --prefix _etcd/ --output json", 0).map(|output| output.stdout);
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
