//! HTTP watchers share watches, and still get each change once and in order.

use anyhow::{Context, Result, ensure};
use client::{Client, Options};
use e2e::http_client::open;
use e2e::{Playground, Role};
use futures::future::try_join_all;
use http_body_util::BodyExt;
use serde_json::Value;
use std::time::Duration;
use types::Condition;

struct Events {
    body: hyper::body::Incoming,
    unread: String,
    /// Of the last event; empty if it had none.
    id: String,
}

impl Events {
    async fn open(address: &str, query: &str, last_id: &str) -> Result<Events> {
        let answer = open(address, "GET", &format!("/kvs/watch?{query}"), &[("last-event-id", last_id)], "").await?;
        ensure!(answer.status() == 200, "{answer:?}");
        Ok(Events { body: answer.into_body(), unread: String::new(), id: String::new() })
    }

    async fn next(&mut self) -> Result<Value> {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
        loop {
            let Some(end) = self.unread.find("\n\n") else {
                let frame =
                    tokio::time::timeout_at(deadline, self.body.frame()).await?.context("the watch has ended")??;
                self.unread += std::str::from_utf8(frame.data_ref().context("data")?)?;
                continue;
            };
            let rest = self.unread.split_off(end + 2);
            let event = std::mem::replace(&mut self.unread, rest);
            let field = |name| event.lines().find_map(|line| line.strip_prefix(name));
            if let Some(data) = field("data: ") {
                field("id: ").unwrap_or_default().clone_into(&mut self.id);
                return Ok(serde_json::from_str(data)?);
            }
        }
    }

    /// The next value, which is a number.
    async fn number(&mut self) -> Result<u64> {
        loop {
            let event = self.next().await?;
            if event["event"] != "watching" {
                return Ok(event["value"].as_str().with_context(|| event.to_string())?.trim().parse()?);
            }
        }
    }
}

async fn start() -> Result<(Playground, Client, String)> {
    let playground = Playground::start(&["--leaders", "1", "--storage", "1"], &[("DHT_PARTITIONS", "4")])?;
    let client = Client::connect(&playground.leaders()?, Options::default()).await?;
    let address = playground.of(Role::Storaged)?.remove(0).http;
    Ok((playground, client, address))
}

#[tokio::test]
#[ignore = "slow"]
async fn each_of_many_watchers_gets_only_its_own_key() -> Result<()> {
    let (_playground, client, address) = start().await?;
    let mut watchers = Vec::new();
    for number in 0..400 {
        watchers.push(Events::open(&address, &format!("key=k{number}"), "").await?);
        ensure!(watchers[number].next().await?["event"] == "watching");
    }
    for number in (0..400).rev() {
        client.put(format!("k{number}"), number.to_string(), Condition::None).await?;
    }
    for (number, watcher) in (0..).zip(&mut watchers) {
        ensure!(watcher.number().await? == number);
    }
    Ok(())
}

/// Guards against a gap or a repetition where a watcher changes from its own watch to the shared one.
#[tokio::test]
#[ignore = "slow"]
async fn watchers_that_begin_and_resume_during_writes_miss_nothing() -> Result<()> {
    const LAST: u64 = 600;
    let (_playground, client, address) = start().await?;
    let address = &address;
    let write = async {
        for _ in 0..LAST {
            client.increment("counter", 1).await?;
        }
        Ok(())
    };
    let follow = |watcher: u64| async move {
        let query = ["key=counter&with_current=true", "prefix=c&with_current=true"][watcher as usize % 2];
        let mut events = Events::open(address, query, "").await?;
        for expected in events.number().await? + 1..=LAST {
            let found = events.number().await?;
            ensure!(found == expected, "{found} came instead of {expected}");
            if found % (20 + watcher) == 0 && !events.id.is_empty() {
                events = Events::open(address, query, &events.id).await?;
            }
        }
        Ok(())
    };
    tokio::try_join!(write, try_join_all((0..12).map(follow))).map(drop)
}

/// A shared watch keeps less than is written here.
#[tokio::test]
#[ignore = "slow"]
async fn a_slow_watcher_catches_up_and_delays_no_other() -> Result<()> {
    let (_playground, client, address) = start().await?;
    let (mut slow, mut quick) =
        (Events::open(&address, "key=k", "").await?, Events::open(&address, "key=k", "").await?);
    tokio::try_join!(slow.next(), quick.next())?;
    for number in 0..100 {
        client.put("k", number.to_string() + &" ".repeat(80_000), Condition::None).await?;
        ensure!(quick.number().await? == number);
    }
    for number in 0..100 {
        ensure!(slow.number().await? == number);
    }
    Ok(())
}
