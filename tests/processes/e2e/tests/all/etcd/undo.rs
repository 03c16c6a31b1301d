//! A namespace at an earlier time, and etcd's snapshots.

use super::support::*;
use super::tenants::{create, issue, ports};
use super::users_and_roles::enable_with_ann;
use crate::undo::{Archiver, point};
use anyhow::{Context, Result, ensure};
use e2e::dhtctl_commands::exit_code::{DENIED, NOT_FOUND, USAGE};
use e2e::dhtctl_commands::{json, run, run_refused};
use e2e::other_store::OtherStore;
use e2e::{Role, free_address};
use etcd_front::api::maintenance_client::MaintenanceClient;
use etcd_front::api::*;
use futures::TryStreamExt;
use std::process::Command;

async fn delete(etcd: &Etcd, key: &str) -> Result<()> {
    etcd.kv().delete_range(DeleteRangeRequest { key: key.to_owned().into(), ..Default::default() }).await?;
    Ok(())
}

async fn contents(etcd: &Etcd) -> Result<String> {
    let pair = |kv: KeyValue| format!("{}={}", kv.key.escape_ascii(), kv.value.escape_ascii());
    Ok(etcd.range(all_keys()).await?.kvs.into_iter().map(pair).collect::<Vec<_>>().join(" "))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_namespace_is_opened_at_an_earlier_time_and_rewound_under_its_clients() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, ports) = (playground.leaders()?, ports(&playground)?);
    let target = playground.directory().join("archive").display().to_string();
    let _archiver = Archiver::start(&leaders, &target)?;
    let (old_files, bank) = (create(&playground, "shop", "--quota 9MiB")?, create(&playground, "bank", "")?);
    let (shop, bank) = (Etcd::of_tenant(&ports[0], &old_files).await?, Etcd::of_tenant(&ports[0], &bank).await?);
    shop.put("changed", "1").await?;
    shop.put("deleted", "1").await?;
    let lease = shop.put_for("leased", 600).await?;
    let (then, old) = (point(&leaders, &target)?, shop.range(all_keys()).await?.kvs);

    let old_id = json(&leaders, "namespace credentials shop --list")?["credentials"][0]["id"].clone();
    let new_files = issue(&playground, "shop", "")?.1;
    run(&leaders, &format!("namespace credentials shop --revoke {}", old_id.as_str().context("no ID")?), 0)?;
    let fronts = [Etcd::of_tenant(&ports[0], &new_files).await?, Etcd::of_tenant(&ports[1], &new_files).await?];
    fronts[0].put("changed", "2").await?;
    delete(&fronts[0], "deleted").await?;
    let (newest, neighbour) = (fronts[0].put("new", "2").await?, bank.put("a", "1").await?);
    let (mut watch, mut bank_watch) = (fronts[1].watch(watch_all_from(0)).await?, bank.watch(watch_all_from(0)).await?);
    ensure!(watch.next().await?.created && bank_watch.next().await?.created);

    let line = format!("restore {target} --at {then} --namespace shop");
    run(&leaders, &format!("{line} --as shop-before --yes"), 0)?;
    let copy = Etcd::of_tenant(&ports[1], &issue(&playground, "shop-before", "")?.1).await?;
    ensure!(copy.range(all_keys()).await?.kvs == old);
    ensure!(json(&leaders, "namespace list")?["namespaces"][3]["quota_bytes"] == 9 << 20);
    run(&leaders, &format!("{line} --as bank --yes"), NOT_FOUND)?;
    run(&leaders, &format!("restore {target} --namespace ghost --yes"), NOT_FOUND)?;
    ensure!(String::from_utf8(run(&leaders, &line, USAGE)?.stderr)?.contains("delete 1 key: new"));
    ensure!(String::from_utf8(run(&leaders, &format!("{line} --dry-run"), 0)?.stdout)?.contains("delete 1 key: new"));
    ensure!(contents(&fronts[0]).await? == "changed=2 leased= new=2");

    run(&leaders, &format!("{line} --yes"), 0)?;
    for front in &fronts {
        eventually("it is rewound", async || contents(front).await.is_ok_and(|it| it == "changed=1 deleted=1 leased="))
            .await?;
        ensure!(front.range(all_keys()).await?.kvs.iter().all(|kv| kv.mod_revision > newest));
    }
    let told = watch.next().await;
    ensure!(told.as_ref().map_or(true, |it| it.canceled), "a watcher keeps its stale picture: {told:?}");
    let mut resumed = fronts[1].watch(watch_all_from(newest + 1)).await?;
    ensure!(resumed.next().await?.compact_revision > 0 || resumed.next().await?.compact_revision > 0);
    ensure!(fronts[0].renew(lease).await?.ttl == 600 && fronts[1].put("later", "3").await? > newest);
    ensure_refused(&Etcd::of_tenant(&ports[0], &old_files).await?.get("a").await, "was revoked")?;
    ensure!(bank.put("a", "2").await? == neighbour + 1);
    ensure!(bank_watch.revisions_until(neighbour + 1).await? == [neighbour + 1]);

    run(&leaders, "namespace remove shop --yes", 0)?;
    run(&leaders, &format!("{line} --yes"), 0)?;
    let again = Etcd::of_tenant(&ports[0], &issue(&playground, "shop", "")?.1).await?;
    ensure!(again.range(all_keys()).await?.kvs.iter().filter(|kv| kv.mod_revision > newest).count() == 3);
    enable_with_ann(&again).await?;
    ensure!(
        String::from_utf8(run(&leaders, &format!("{line} --yes"), DENIED)?.stderr)?.contains("demands a login now")
    );
    run(&leaders, &format!("{line} --yes --allow-anyone"), 0)?;

    run(&leaders, "namespace remove shop --yes", 0)?;
    let next = Etcd::of_tenant(&ports[0], &create(&playground, "shop", "")?).await?;
    create(&playground, "empty", "")?;
    for flags in ["--yes", "--as empty --yes"] {
        let said = String::from_utf8(run(&leaders, &format!("{line} {flags}"), NOT_FOUND)?.stderr)?;
        ensure!(said.contains("--give-to-another-tenant"), "{said}");
    }
    ensure!(contents(&next).await?.is_empty());
    run(&leaders, &format!("{line} --yes --give-to-another-tenant"), 0)?;
    ensure!(contents(&next).await? == "changed=1 deleted=1 leased=");
    Ok(())
}

/// Gives it a history, a compaction, a lease, and values that need several pages.
async fn fill(etcd: &Etcd) -> Result<i64> {
    etcd.put("gone", "1").await?;
    let compacted = etcd.fill("many/", 3_000, 0).await?;
    etcd.compact(compacted).await?;
    etcd.put("large", vec![7; 300_000]).await?;
    etcd.put("many/1", "again").await?;
    delete(etcd, "gone").await?;
    etcd.put_for("leased", 600).await.map(|_| compacted)
}

async fn ensure_same(original: &Etcd, copy: &Etcd, compacted: i64) -> Result<()> {
    eventually("the copy is served", async || copy.get("large").await.is_ok_and(|it| it.is_some())).await?;
    for revision in [0, compacted, compacted + 2] {
        let request = RangeRequest { revision, ..all_keys() };
        let (ours, theirs) = (original.range(request.clone()).await?, copy.range(request).await?);
        ensure!(ours.kvs == theirs.kvs, "the keys differ at revision {revision}");
        ensure!(ours.header.map(|it| it.revision) == theirs.header.map(|it| it.revision));
    }
    ensure_refused(&copy.range(RangeRequest { revision: compacted - 1, ..all_keys() }).await, "compacted")?;
    ensure!(copy.renew(copy.get("leased").await?.context("no key")?.lease).await?.ttl == 600);
    Ok(())
}

#[tokio::test]
#[ignore = "slow"]
async fn a_snapshot_is_read_back_unless_it_is_damaged() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, [front, _]) = (playground.leaders()?, fronts(&playground)?);
    let (compacted, path) = (fill(&front).await?, playground.directory().join("saved.db"));
    let pieces = MaintenanceClient::new(front.channel.clone()).snapshot(SnapshotRequest {}).await?.into_inner();
    let file: Vec<u8> = pieces.map_ok(|piece| piece.blob.to_vec()).try_concat().await?;
    let (line, mut flipped) = (format!("namespace copy copy --from {}", path.display()), file.clone());
    flipped[file.len() / 2] ^= 1;
    let (without_hash, half, skipping) = (&file[..file.len() - 32], &file[..file.len() / 2 + 1], "--skip-hash-check");
    for (damaged, flag, cause) in [
        (&flipped[..], "", "hash is wrong"),
        (without_hash, "", skipping),
        (half, "", "cut off"),
        (half, skipping, "beyond its end"),
        (b"", "", "no snapshot"),
        (b"text\n", skipping, "no snapshot"),
        (b"PK\x03\x04 and so on", "", "unzip"),
    ] {
        std::fs::write(&path, damaged)?;
        run_refused(&leaders, &format!("{line} {flag}"), USAGE, &["saved.db", cause])?;
    }
    ensure!(json(&leaders, "namespace list")?["namespaces"].as_array().map(Vec::len) == Some(1));
    std::fs::write(&path, without_hash)?;
    ensure!(json(&leaders, &format!("namespace copy bare --from {} {skipping}", path.display()))?["keys"] == 3_002);
    std::fs::write(&path, &file)?;
    run(&leaders, &line, 0)?;
    ensure_same(&front, &Etcd::of_tenant(&ports(&playground)?[1], &issue(&playground, "copy", "")?.1).await?, compacted)
        .await
}

fn etcdctl(address: &str, line: &str) -> Result<String> {
    let output = Command::new("etcdctl").args(["--endpoints", address]).args(line.split(' ')).output()?;
    ensure!(output.status.success(), "etcdctl {line}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

#[tokio::test]
#[ignore = "needs etcd and etcdctl"]
async fn snapshots_move_between_etcd_and_a_front_with_their_users() -> Result<()> {
    let (playground, first) = (small_playground(&[])?, OtherStore::etcd()?);
    let (leaders, original, home) =
        (playground.leaders()?, Etcd::at(&first.address)?, playground.directory().display());
    eventually("etcd serves", async || original.get("a").await.is_ok()).await?;
    let compacted = fill(&original).await?;
    for line in [
        "user add root:pw",
        "user grant-role root root",
        "user add ann:secret",
        "role add reader",
        "role grant-permission reader --prefix read many/",
        "user grant-role ann reader",
        "auth enable",
        &format!("--user root:pw snapshot save {home}/in.db"),
        "--user root:pw auth disable",
    ] {
        etcdctl(&first.address, line)?;
    }
    let ensure_moved = async |address: &str, before_disabling: &str| {
        eventually("ann can read", async || {
            etcdctl(address, "--user ann:secret get many/1").is_ok_and(|it| it.contains("again"))
        })
        .await?;
        ensure!(etcdctl(address, "--user ann:secret get large").is_err() && etcdctl(address, "get many/1").is_err());
        ensure!(etcdctl(address, &format!("--user ann:secret snapshot save {home}/denied.db")).is_err());
        etcdctl(address, &format!("--user root:pw {before_disabling}"))?;
        etcdctl(address, "--user root:pw auth disable")?;
        ensure_same(&original, &Etcd::at(address)?, compacted).await
    };

    let address = free_address()?;
    run(&leaders, &format!("namespace copy moved --from {home}/in.db"), 0)?;
    let _front = Front::start(&playground, &address, "moved", "")?;
    ensure_moved(&address, &format!("snapshot save {home}/out.db")).await?;

    etcdctl(&address, &format!("snapshot status {home}/out.db"))?;
    etcdctl(&address, &format!("snapshot restore {home}/out.db --data-dir {home}/restored"))?;
    let last = OtherStore::etcd_with(&format!("--data-dir {home}/restored"))?;
    ensure_moved(&last.address, "get large").await?;
    Etcd::at(&last.address)?.fill("more/", 1_000, 0).await?;

    // Of an empty namespace, too.
    etcdctl(&playground.of(Role::Etcd)?[0].grpc, &format!("snapshot save {home}/empty.db"))?;
    etcdctl(&address, &format!("snapshot restore {home}/empty.db --data-dir {home}/empty")).map(drop)
}
