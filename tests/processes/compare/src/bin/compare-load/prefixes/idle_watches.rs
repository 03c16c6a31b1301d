//! What watches cost while their keys don't change.

use super::clients::Clients;
use super::keys;
use super::keyspace::Keyspace;
use crate::cpu_time::CpuTime;
use anyhow::{Context, Result};
use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const WATCHES: usize = 10_000;
/// Enough for each node to have the key of one.
const PROBES: usize = 50;
const PUT_KEYS: usize = 10_000;
/// The servers finish their background work in this time.
const SETTLING: Duration = Duration::from_secs(2);
const DELIVERY_MAX: Duration = Duration::from_secs(120);

/// One client has all watches. The puts without them are measured before and afterwards, because a store's speed drifts.
pub(super) async fn measure<K: Keyspace>(clients: &Clients<'_, K>, value: &Bytes) -> Result<Value> {
    let (store, key) = (&clients.stores[0], |number: usize| Bytes::from(format!("busy/{:05}", number % PUT_KEYS)));
    let prefix = |number| format!("idle/{number:05}/");
    let puts = async || {
        let results = clients.repeat(async |store, random| store.put(key(random), value.clone()).await).await?;
        results["per_second"].as_f64().context("the puts have no rate")
    };
    keys::write(store, &(0..PUT_KEYS).map(key).collect::<Vec<_>>(), value).await?;
    let puts_before = puts().await?;
    let (cores_without, mib_without) = at_rest(clients).await?;

    let began = Instant::now();
    let opening = stream::iter(0..WATCHES).map(|number| store.watch(prefix(number).into()));
    let watches: Vec<K::Watch> = opening.buffer_unordered(clients.stores.len()).try_collect().await?;
    catch_up(store, value).await?;
    let opening_ms = began.elapsed().as_secs_f64() * 1000.0;
    // The watches are read all the time, as a program would. In the end, each must hear of a change.
    let mut heard = Box::pin(try_join_all(watches.into_iter().map(K::changed)));
    let ((cores, mib), puts_beside) = tokio::select! {
        measured = async { anyhow::Ok((at_rest(clients).await?, puts().await?)) } => measured?,
        early = &mut heard => return early.and(Err(anyhow::anyhow!("idle watches have reported changes"))),
    };
    let watched: Vec<Bytes> = (0..WATCHES).map(|number| (prefix(number) + "key").into()).collect();
    keys::write(store, &watched, value).await?;
    timeout(DELIVERY_MAX, heard).await.context("a watch has not heard of its change")??;

    sleep(SETTLING).await;
    let puts_without = f64::midpoint(puts_before, puts().await?);
    Ok(json!({
        "opening_ms": opening_ms,
        "cores": cores,
        "cores_without": cores_without,
        "added_memory_mib": mib - mib_without,
        "puts_per_second": puts_beside,
        "puts_share": puts_beside / puts_without,
        "errors": {},
    }))
}

/// Our library confirms a watch when it knows the positions, and subscribes afterwards. The nodes have handled all subscriptions
/// when later watches have heard of a change.
async fn catch_up<K: Keyspace>(store: &K, value: &Bytes) -> Result<()> {
    let probes: Vec<Bytes> = (0..PROBES).map(|number| format!("probe/{number:05}/").into()).collect();
    let watches = try_join_all(probes.iter().map(|probe| store.watch(probe.clone()))).await?;
    keys::write(store, &probes, value).await?;
    let heard = try_join_all(watches.into_iter().map(K::changed));
    timeout(DELIVERY_MAX, heard).await.context("a watch has not heard of its change")?.map(drop)
}

/// The cores and the MiB that all servers use while no client sends a request.
async fn at_rest<K>(clients: &Clients<'_, K>) -> Result<(f64, f64)> {
    sleep(SETTLING).await;
    let (cpu_time, began) = (CpuTime::start(clients.pids)?, Instant::now());
    sleep(clients.duration).await;
    let cores = cpu_time.elapsed_us()? as f64 / began.elapsed().as_micros() as f64;
    Ok((cores, clients.pids.iter().map(|pid| resident_kib(*pid)).sum::<Result<f64>>()? / 1024.0))
}

fn resident_kib(pid: u32) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("the memory is unknown")?;
    Ok(line.trim_matches(|c: char| !c.is_ascii_digit()).parse()?)
}
