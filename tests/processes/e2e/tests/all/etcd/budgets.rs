//! `--memory` of fronts and storage nodes under large values, and disk space that comes back.

use super::support::*;
use anyhow::{Result, ensure};
use e2e::dhtctl_commands::{exit_code, run, run_refused};
use e2e::status::{await_status, await_verdict};
use e2e::{Playground, Role, free_address, is_long_run};
use etcd_front::api::*;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

async fn delete_all(front: &Etcd) -> Result<()> {
    let RangeRequest { key, range_end, .. } = all_keys();
    let deleted = front.kv().delete_range(DeleteRangeRequest { key, range_end, prev_kv: false }).await?;
    front.compact(deleted.into_inner().header.unwrap_or_default().revision).await?;
    Ok(())
}

#[tokio::test]
#[ignore = "slow"]
async fn a_namespace_that_outgrows_its_front_harms_no_other() -> Result<()> {
    let playground = small_playground(&[])?;
    let (leaders, [roomy, _]) = (playground.leaders()?, fronts(&playground)?);
    run_refused(&leaders, "etcd --memory 1MiB", exit_code::USAGE, &["at least 64MiB"])?;
    let addresses = [free_address()?, free_address()?];
    let flags = format!("default,other={}", port_of(&addresses[1]));
    let _front = Front::start_with(&playground, &addresses[0], &flags, "", "--memory 64MiB")?;
    let (tight, other) = (Etcd::at(&addresses[0])?, Etcd::at(&addresses[1])?);
    for key in 0..23 {
        tight.put(&key.to_string(), vec![0; 1_000_000]).await?;
    }
    ensure_refused(&tight.put("more", "").await, "--memory")?;
    await_status(&leaders, "the notice", |status| status["notices"].to_string().contains("no memory left"))?;
    other.put("a", vec![0; 1_000_000]).await?;

    for key in 23..32 {
        roomy.put(&key.to_string(), vec![0; 1_000_000]).await?;
    }
    eventually("it is dropped", async || ensure_refused(&tight.get("0").await, "doesn't fit").is_ok()).await?;
    other.put("b", vec![0; 1_000_000]).await?;
    delete_all(&roomy).await?;
    eventually("it is served again", async || tight.put("more", "").await.is_ok()).await?;
    await_verdict(&leaders, e2e::status::ALL_RIGHT).map(drop)
}

/// Lengths from 10 KB to 1 MB. A hundred values have 4 MB.
fn value(key: usize, round: u8) -> Vec<u8> {
    vec![round; if key.is_multiple_of(100) { 1_000_000 } else { 10_000 + key % 5 * 10_000 }]
}

async fn write_all(front: &Etcd, keys: usize, round: u8) -> Result<()> {
    for first in (0..keys).step_by(500) {
        let puts =
            stream::iter(first..first + 500).map(async |key| front.put(&format!("{key:08}"), value(key, round)).await);
        let revisions: Vec<i64> = puts.buffer_unordered(32).try_collect().await?;
        front.compact(revisions.into_iter().max().unwrap_or_default()).await?;
    }
    Ok(())
}

fn stores_mib(playground: &Playground) -> Result<Vec<u64>> {
    let nodes = playground.of(Role::Storaged)?;
    // A compaction may remove a file while it is counted.
    let counted = Command::new("du").arg("-sm").args(nodes.iter().map(|node| node.data_dir.join("state"))).output()?;
    Ok(String::from_utf8(counted.stdout)?.lines().filter_map(|line| line.split('\t').next()?.parse().ok()).collect())
}

/// With `RINGLEADER_LONG_TESTS=1`, the namespace has 2 GB.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn large_values_stay_within_all_budgets_and_their_space_comes_back() -> Result<()> {
    let (keys, node_mib, front_mib) = if is_long_run() { (50_000, 256, 3_072) } else { (3_000, 128, 256) };
    let variables = [("DHT_MEMORY", &format!("{node_mib}MiB")[..]), ("DHT_PARTITIONS", "16")];
    let playground = Playground::start(&["--leaders", "1", "--engine", "sled,redb"], &variables)?;
    let (leaders, address) = (playground.leaders()?, free_address()?);
    run(&leaders, "namespace create large --quota 3GiB", 0)?;
    let process = Front::start_with(&playground, &address, "large", "", &format!("--memory {front_mib}MiB"))?;
    let nodes = playground.of(Role::Storaged)?.into_iter().map(|node| (node.name, node.pid.cast_unsigned(), node_mib));
    let budgets: Vec<_> = nodes.chain([("the front".to_owned(), process.0.id(), front_mib)]).collect();

    let front = Etcd::at(&address)?;
    let work = async {
        write_all(&front, keys, 1).await?;
        write_all(&front, keys, 2).await?;
        let last = front.get(&format!("{:08}", keys - 1)).await?;
        ensure!(last.is_some_and(|last| last.value == value(keys - 1, 2)));
        let (full, began) = (stores_mib(&playground)?, Instant::now());
        delete_all(&front).await?;
        while stores_mib(&playground)?.iter().any(|mib| *mib > 80) {
            ensure!(began.elapsed().as_secs() < 180, "{full:?} MiB have become {:?}", stores_mib(&playground)?);
            front.put("probe", "").await?;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(format!("stores of {full:?} MiB have shrunk to {:?} in {:?}", stores_mib(&playground)?, began.elapsed()))
    };
    let mut peaks = BTreeMap::new();
    let sample = async {
        loop {
            for (name, pid, budget_mib) in &budgets {
                let mib = memory_mib(*pid, "RssAnon:")?;
                ensure!(mib <= budget_mib * 3 / 2, "{name} takes {mib} MiB, with a budget of {budget_mib}");
                peaks.entry(name).and_modify(|peak: &mut u64| *peak = mib.max(*peak)).or_insert(mib);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let outcome: Result<String> = tokio::select! { outcome = work => outcome, failed = sample => failed };
    println!("{}; peak MiB: {peaks:?}", outcome.map_err(|error| error.context(playground.log_tails()))?);
    Ok(())
}
