//! Transfers among a million accounts, alone and beside a report that adds them all up, again and again.

use super::clients::Clients;
use super::keys::{self, Bank};
use super::keyspace::{Keyspace, balance};
use super::library;
use anyhow::{Context, Result, ensure};
use client::{Client, ScanOptions};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

const BANK: Bank = Bank { prefix: "accounts/", accounts: 1_000_000 };
/// For the engine to take the accounts.
const SETTLING: Duration = Duration::from_secs(20);

pub(super) async fn measure(clients: &Clients<'_, Client>, leaders: &[String]) -> Result<Value> {
    keys::write(&clients.stores[0], &BANK.all(), &"0".into()).await?;
    tokio::time::sleep(SETTLING).await;
    let transfers = async || clients.repeat(async |store, random| store.transfer(&BANK.pair(random)).await).await;
    let before = transfers().await?;
    let (running, is_over) = oneshot::channel::<()>();
    // On a thread of its own, so that the writers don't wait for its work in this process.
    let (leaders, runtime) = (leaders.to_vec(), tokio::runtime::Builder::new_current_thread().enable_all().build()?);
    let reporter = tokio::task::spawn_blocking(move || runtime.block_on(Box::pin(report_until(is_over, &leaders))));
    let beside = transfers().await?;
    drop(running);
    let report_time = reporter.await??;
    let after = transfers().await?;
    let rate = |results: &Value| results["per_second"].as_f64().context("the load has no rate");
    Ok(json!({
        "report_ms": report_time.as_secs_f64() * 1000.0,
        "share": rate(&beside)? / f64::midpoint(rate(&before)?, rate(&after)?),
        "alone": before,
        "beside": beside,
        "errors": {},
    }))
}

/// Returns the time of the first report.
async fn report_until(mut is_over: oneshot::Receiver<()>, leaders: &[String]) -> Result<Duration> {
    let (client, began) = (library::connect(leaders).await?, Instant::now());
    report(&client).await?;
    let first = began.elapsed();
    while is_over.try_recv() == Err(oneshot::error::TryRecvError::Empty) {
        report(&client).await?;
    }
    Ok(first)
}

async fn report(client: &Client) -> Result<()> {
    let mut scan = Client::scan(client, ScanOptions { prefix: BANK.prefix.into(), ..ScanOptions::default() });
    let (mut accounts, mut sum) = (0, 0);
    while let Some(item) = scan.next().await? {
        (accounts, sum) = (accounts + 1, sum + balance(&item.value)?);
    }
    ensure!((accounts, sum) == (BANK.accounts, 0), "a report has {accounts} accounts with a sum of {sum}");
    Ok(())
}
