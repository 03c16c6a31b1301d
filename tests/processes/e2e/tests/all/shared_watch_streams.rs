//! P77 (shared watch streams): all watches of a client at a node share one stream, and the node's memory.

use anyhow::{Context, Result, bail, ensure};
use client::{Client, Error, Options, Watch, WatchEvent, WatchFrom, WatchTarget};
use e2e::Playground;
use futures::future::try_join_all;
use std::time::Duration;
use tokio::time::timeout;
use types::{Condition, ErrorCode};

const PATIENCE: Duration = Duration::from_secs(30);

async fn start(memory: &str) -> Result<(Playground, Client)> {
    let arguments = ["--leaders", "1", "--storage", "1", "--memory", memory];
    let playground = Playground::start(&arguments, &[("DHT_PARTITIONS", "4"), ("DHT_REPLICATION", "1")])?;
    let client = Client::connect(&playground.leaders()?, Options { timeout: PATIENCE }).await?;
    Ok((playground, client))
}

async fn open(client: &Client, prefix: &str) -> Result<Watch> {
    let mut watch = client.watch(WatchTarget::Prefix(prefix.to_owned().into()), WatchFrom::Now)?;
    ensure!(timeout(PATIENCE, watch.next()).await?? == WatchEvent::Watching);
    Ok(watch)
}

/// Opens so many watches, and returns those that the node has room for. Only a change shows that it has accepted one.
async fn accepted(client: &Client, prefix: &str, count: usize) -> Result<Vec<Watch>> {
    let (opened, mut accepted) = (try_join_all((0..count).map(|_| open(client, prefix))).await?, Vec::new());
    client.put(prefix.to_owned(), "v", Condition::None).await?;
    for mut watch in opened {
        match timeout(PATIENCE, watch.next()).await? {
            Ok(WatchEvent::Changed { .. }) => accepted.push(watch),
            Err(Error::NotDone { code: ErrorCode::Overloaded, message }) if message.contains("--memory") => {}
            other => bail!("{other:?}"),
        }
    }
    Ok(accepted)
}

async fn expect_change(watch: &mut Watch, expected: &str) -> Result<()> {
    let event = timeout(PATIENCE, watch.next()).await.with_context(|| format!("no change of {expected}"))??;
    let WatchEvent::Changed { key, .. } = event else { bail!("{event:?} instead of {expected}") };
    ensure!(key == expected, "{key:?} instead of {expected}");
    Ok(())
}

/// Guards against a stream that stalls behind one watch, and against changes that this watch loses meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unread_watch_holds_up_no_other() -> Result<()> {
    let (_playground, client) = start("256MiB").await?;
    let mut unread = open(&client, "{a}/").await?;
    let mut read = open(&client, "").await?;
    // More than the watch's queue and all windows of the connection hold.
    let keys: Vec<_> = (0..120).map(|number| format!("{{a}}/{number}")).collect();
    for key in &keys {
        client.put(key.clone(), vec![7; 64 << 10], Condition::None).await?;
        expect_change(&mut read, key).await?;
    }
    for key in &keys {
        expect_change(&mut unread, key).await?;
    }
    client.put("{a}/last", "v", Condition::None).await?;
    expect_change(&mut unread, "{a}/last").await
}

/// Guards against watches without a limit, against a refusal that ends other watches, and against memory that never comes back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: opens thousands of watches"]
async fn a_node_without_memory_refuses_a_watch_until_another_closes() -> Result<()> {
    let (_playground, client) = start("32MiB").await?;
    // A long prefix takes more memory.
    let prefix = |number: usize| format!("{{a}}/{number:01000}");
    let (mut watches, mut asked) = (Vec::new(), 0);
    while watches.len() == asked {
        ensure!(asked < 10_000, "the node takes any number of watches");
        watches.extend(accepted(&client, &prefix(asked), 100).await?);
        asked += 100;
    }
    ensure!(watches.len() > 1_000, "only {} watches", watches.len());
    ensure!(accepted(&client, &prefix(asked), 1).await?.is_empty());
    client.put(prefix(0), "v", Condition::None).await?;
    expect_change(&mut watches[0], &prefix(0)).await?;

    watches.pop();
    let again = async {
        loop {
            let again = accepted(&client, &prefix(asked), 2).await?;
            if !again.is_empty() {
                return anyhow::Ok(again.len());
            }
        }
    };
    let again = timeout(PATIENCE, again).await.context("a closed watch keeps its memory")??;
    ensure!(again == 1, "one watch has made room for {again}");
    Ok(())
}
