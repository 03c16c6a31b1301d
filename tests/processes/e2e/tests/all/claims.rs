//! P99 (claims) with real processes: a slow function gets through beside quick ones of other clients.

use anyhow::{Result, ensure};
use client::{Client, Error, Options, Tx};
use e2e::Playground;
use futures::future::try_join_all;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The last three are in several partitions.
const KEYS: [&str; 5] = ["{a}/1", "{a}/2", "b", "c", "d"];
/// Each key changes many times meanwhile.
const SLOW_RUN: Duration = Duration::from_millis(150);

async fn rewrite(tx: Tx, key: &'static str) -> Result<(), Error> {
    tx.put(key, tx.get(key).await?.unwrap_or_default())
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_functions_get_through_beside_quick_ones() -> Result<()> {
    let settings = [("DHT_PARTITIONS", "8"), ("DHT_REPLICATION", "1")];
    let playground = Playground::start(&["--leaders", "1", "--storage", "1"], &settings)?;
    let leaders = playground.leaders()?;
    let connect = || Client::connect(&leaders, Options { timeout: Duration::from_secs(20) });
    let (is_over, quick_ones) = (AtomicBool::new(false), AtomicU64::new(0));
    let quick = try_join_all(KEYS.map(async |key| {
        let client = connect().await?;
        while !is_over.load(Relaxed) {
            client.run_transaction(|tx| rewrite(tx, key)).await?;
            quick_ones.fetch_add(1, Relaxed);
        }
        anyhow::Ok(())
    }));
    let slow = async {
        let client = connect().await?;
        for (lists, writes) in [(true, true), (false, true), (false, false)] {
            let before = quick_ones.load(Relaxed);
            while quick_ones.load(Relaxed) < before + 100 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            let runs = AtomicU64::new(0);
            let function = async |tx: Tx| {
                runs.fetch_add(1, Relaxed);
                if lists {
                    tx.list("{a}/").await?;
                }
                for key in &KEYS[2..] {
                    tx.get(*key).await?;
                }
                tokio::time::sleep(SLOW_RUN).await;
                if writes { tx.put("report", "done") } else { Ok(()) }
            };
            client.run_transaction(function).await?;
            ensure!(
                (2..=10).contains(&runs.load(Relaxed)),
                "{runs:?} runs, with a list: {lists}, with a write: {writes}"
            );
        }
        is_over.store(true, Relaxed);
        Ok(())
    };
    tokio::try_join!(quick, slow).map(drop)
}
