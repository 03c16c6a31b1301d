//! Two fronts of one namespace behave like one etcd, also when processes die.

use super::support::{Etcd, all_keys, ensure_refused, eventually, fronts, small_playground, watch_all_from};
use anyhow::{Context, Result, ensure};
use client::{Client, Options};
use e2e::playground::signal;
use e2e::{Playground, Role};
use etcd_front::api::compare::{CompareTarget, TargetUnion};
use etcd_front::api::request_op::Request;
use etcd_front::api::*;
use futures::future::try_join_all;
use std::time::{Duration, Instant};

/// Adds 1 with a comparison, as often as it takes.
async fn increment(etcd: &Etcd) -> Result<()> {
    loop {
        let KeyValue { value, mod_revision, .. } = etcd.get("counter").await?.unwrap_or_default();
        let (key, target, operand) =
            ("counter".into(), CompareTarget::Mod.into(), TargetUnion::ModRevision(mod_revision));
        let compare = vec![Compare { key, target, target_union: Some(operand), ..Compare::default() }];
        let put = PutRequest { key: "counter".into(), value: vec![0; value.len() + 1].into(), ..PutRequest::default() };
        let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
        if etcd.kv().txn(TxnRequest { compare, success, failure: Vec::new() }).await?.into_inner().succeeded {
            return Ok(());
        }
    }
}

/// Guards against a commit that overwrites that of the other front, and against a watch that skips its revisions.
#[tokio::test]
async fn concurrent_writes_have_one_order() -> Result<()> {
    let playground = small_playground(&[])?;
    let fronts = fronts(&playground)?;
    let mut watch = fronts[0].watch(watch_all_from(1)).await?;
    let client = async |number: usize| {
        for _ in 0..20 {
            increment(&fronts[number % 2]).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..6).map(client)).await?;
    for front in &fronts {
        ensure!(front.get("counter").await?.map(|counter| (counter.value.len(), counter.version)) == Some((120, 120)));
    }
    ensure!(watch.revisions_until(121).await? == Vec::from_iter(2..=121));
    Ok(())
}

/// Guards against a front that answers from its memory without reading the head. It has slept through the other one's writes.
#[tokio::test]
#[ignore = "slow"]
async fn a_front_that_is_behind_gives_no_old_answer() -> Result<()> {
    let playground = small_playground(&[])?;
    let ([writer, sleeper], pid) = (fronts(&playground)?, playground.of(Role::Etcd)?[1].pid);
    for round in 0..10 {
        let key = format!("key-{round}");
        sleeper.get(&key).await?;
        signal(pid, "STOP")?;
        let written = writer.put(&key, "new").await;
        let wake = async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            signal(pid, "CONT")
        };
        // A delete of a key that seems absent would change nothing, and so would commit nothing.
        let finds_it = async {
            let delete = DeleteRangeRequest { key: key.clone().into(), ..DeleteRangeRequest::default() };
            anyhow::Ok(match round % 2 {
                0 => sleeper.get(&key).await?.is_some(),
                _ => sleeper.kv().delete_range(delete).await?.into_inner().deleted == 1,
            })
        };
        let (found, woken) = tokio::join!(finds_it, wake);
        written?;
        woken?;
        ensure!(found?, "{key} is missing");
    }
    Ok(())
}

/// Guards against a checkpoint that loses history or leases, against deleting what is needed, and against a log that only grows.
#[tokio::test]
#[ignore = "slow"]
async fn a_new_front_finds_everything_after_checkpoints() -> Result<()> {
    let playground = small_playground(&["--restart"])?;
    let ([busy, late], late_process) = (fronts(&playground)?, playground.of(Role::Etcd)?.remove(1));
    let lease = busy.put_for("leased", 1000).await?;
    signal(late_process.pid, "STOP")?;
    let mut revision = 0;
    for round in 0..30 {
        revision = busy.put("large", vec![round; 1_200_000]).await?;
        busy.compact(revision - 1).await?;
    }
    let store = Client::connect(&playground.leaders()?, Options::default()).await?;
    let shortened =
        eventually("old slots are deleted", async || store.count("_etcd/").await.is_ok_and(|keys| keys < 60)).await;
    signal(late_process.pid, "CONT")?;
    shortened?;
    for is_restarted in [false, true] {
        if is_restarted {
            playground.kill(&late_process)?;
            eventually("the front is back", async || late.get("leased").await.is_ok()).await?;
        }
        for revision in [revision - 1, revision] {
            let all = RangeRequest { revision, ..all_keys() };
            let (expected, found) = (busy.range(all.clone()).await?, late.range(all).await?);
            ensure!(expected.kvs.len() == 2 && found.kvs == expected.kvs, "the keys differ at {revision}");
        }
        ensure_refused(&late.range(RangeRequest { revision: revision - 2, ..all_keys() }).await, "compacted")?;
        ensure!(
            late.watch(watch_all_from(revision - 1)).await?.revisions_until(revision).await?
                == [revision - 1, revision]
        );
        ensure!(late.renew(lease).await?.ttl == 1000);
    }
    Ok(())
}

/// Guards against a front that ends a lease although the other one renews it, and against a lease that dies with its front.
#[tokio::test]
#[ignore = "slow"]
async fn a_lease_lasts_while_any_front_renews_it() -> Result<()> {
    let playground = small_playground(&[])?;
    let [first, second] = fronts(&playground)?;
    let (lease, began, mut renewed) = (first.put_for("leased", 4).await?, Instant::now(), Instant::now());
    while began.elapsed() < Duration::from_secs(6) {
        tokio::time::sleep(Duration::from_millis(100)).await;
        renewed = Instant::now();
        ensure!(second.renew(lease).await?.ttl == 4, "the lease has ended");
    }
    playground.kill(&playground.of(Role::Etcd)?[1])?;
    let mut watch = first.watch(watch_all_from(3)).await?;
    ensure!(watch.revisions_until(3).await? == [3] && first.get("leased").await?.is_none());
    ensure!(renewed.elapsed() >= Duration::from_secs(4), "it has ended after {:?}", renewed.elapsed());
    Ok(())
}

/// Guards against losing an answered write, or a revision of a watch, with a process.
#[tokio::test]
#[ignore = "slow"]
async fn writes_and_watches_survive_each_process() -> Result<()> {
    let playground = Playground::start(&["--etcd", "--leaders", "1", "--restart"], e2e::FEW_PARTITIONS)?;
    let (fronts, mut answered, mut heard) = (fronts(&playground)?, Vec::new(), vec![1]);
    for victim in playground.processes()? {
        let watched = usize::from(victim.name == "e1");
        let mut watch = fronts[watched].watch(watch_all_from(heard[heard.len() - 1] + 1)).await?;
        for number in 0..40 {
            if number == 10 {
                playground.kill(&victim)?;
            }
            let key = format!("{}-{number}", victim.name);
            match fronts[number % 2].put(&key, "").await {
                Ok(revision) => answered.push((key, revision)),
                Err(status) => ensure!(number >= 10, "{key}: {status}"),
            }
        }
        playground.await_restart(&victim)?;
        for front in &fronts {
            eventually("the front writes", async || front.put("probe", "").await.is_ok()).await?;
        }
        heard.extend(watch.revisions_until(fronts[0].put("probe", "").await?).await?);
        e2e::await_health(&Client::connect(&playground.leaders()?, Options::default()).await?).await?;
    }
    ensure!(heard == Vec::from_iter(1..=heard.len() as i64), "{heard:?}");
    for (key, revision) in answered {
        ensure!(fronts[0].get(&key).await?.context(key)?.mod_revision == revision);
    }
    Ok(())
}

/// Guards against chunks that don't add up, and against an error that comes after the headers, where no retry policy applies.
#[tokio::test]
#[ignore = "slow"]
async fn a_range_comes_as_a_stream() -> Result<()> {
    let playground = small_playground(&[])?;
    let [first, second] = fronts(&playground)?;
    first.fill("key", 2_500, 0).await?;
    let chunks = second.kv().range_stream(all_keys()).await?.into_inner();
    let chunks: Vec<RangeStreamResponse> = futures::TryStreamExt::try_collect(chunks).await?;
    let merge =
        |merged: RangeResponse, chunk: RangeResponse| RangeResponse { kvs: [merged.kvs, chunk.kvs].concat(), ..chunk };
    ensure!(chunks.len() == 3);
    ensure!(
        chunks.into_iter().filter_map(|chunk| chunk.range_response).reduce(merge)
            == Some(second.range(all_keys()).await?)
    );
    ensure_refused(&second.kv().range_stream(RangeRequest { revision: 1_000, ..all_keys() }).await, "future revision")
}
