//! The largest and the busiest partitions, in `dhtctl top` and in the web console's events.

use anyhow::{Context, Result, ensure};
use client::{Client, Leaders, Options, Sender, Token};
use e2e::dhtctl_commands::{command, run};
use e2e::{Playground, Role, http_client, insist};
use http_body_util::BodyExt;
use serde_json::Value;
use std::time::{Duration, Instant};
use types::Condition;

const HOT_KEY: &str = "secret/counter";
const PATIENCE: Duration = Duration::from_secs(60);

/// Guards against a key that is shown to a user who may not read it, also if that user is an operator, and against lists
/// that miss the partitions of some nodes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn top_and_the_console_name_keys_only_to_their_readers() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], e2e::FEW_PARTITIONS)?;
    look_as_each_user(&playground).await.with_context(|| playground.log_tails())
}

async fn look_as_each_user(playground: &Playground) -> Result<()> {
    let leaders = playground.leaders()?;
    let root = String::from_utf8(run(&leaders, "user add root --allow read,write,operate --output raw", 0)?.stdout)?;
    let dhtctl = |token: &str, line: &str| {
        let output = command(&leaders, line).env("DHT_TOKEN", token).output()?;
        ensure!(output.status.success(), "dhtctl {line}: {output:?}");
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    };
    let root = root.trim();
    let ann = dhtctl(root, "user add ann --allow read:app/ --allow operate --output raw")?;
    let watcher = dhtctl(root, "user add watcher --allow write,watch,operate --output raw")?;

    let as_root = Leaders::new(&leaders)?.on_behalf_of(Sender::Token(Token::parse(root).map_err(anyhow::Error::msg)?));
    let client = Client::connect_through(as_root, Options::default()).await?;
    for n in 0..40 {
        insist(async || client.put(format!("app/{{videos}}/{n}"), vec![0; 1000], Condition::None).await).await?;
        insist(async || client.put(format!("other/{n}"), "small", Condition::None).await).await?;
    }
    // It ends with the test's runtime.
    tokio::spawn(async move {
        loop {
            let _perhaps_failed = client.get(HOT_KEY).await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });

    let console = playground.of(Role::Viewleader)?.remove(0).http;
    let hidden = "(a key that you may not read)";
    for (token, largest, busiest) in
        [(root, "app/{videos}…", HOT_KEY), (&ann, "app/{videos}…", hidden), (&watcher, hidden, hidden)]
    {
        let is_expected = |top: &Value| {
            let text = top.to_string();
            ensure!(busiest != hidden || !text.contains("secret"), "the busiest key has leaked: {text}");
            ensure!(largest != hidden || !text.contains("videos"), "the largest tag has leaked: {text}");
            let (large, busy) = (&top["largest"][0], &top["busiest"][0]);
            let has_figures = large["bytes"].as_u64() > Some(40_000) && busy["reads"].as_u64() > Some(0);
            let is_whole = top["unanswered"] == serde_json::json!([]) && top["largest"][4].is_object();
            Ok(large["label"] == largest && busy["label"] == busiest && has_figures && is_whole)
        };
        let from_top =
            async || Ok(serde_json::from_str::<Value>(&dhtctl(token, "top --output json")?)?["top_partitions"].take());
        await_lists(from_top, is_expected).await?;
        let shown = await_lists(async || first_event(&console, token).await, is_expected).await?;
        ensure!((1..=3).all(|node| shown["versions"][node.to_string()] == env!("CARGO_PKG_VERSION")), "{shown}");
    }
    let page = dhtctl(&ann, "top")?;
    ensure!(page.contains("app/{videos}…") && !page.contains("secret"), "{page}");
    Ok(())
}

async fn await_lists(
    ask: impl AsyncFn() -> Result<Value>,
    is_expected: impl Fn(&Value) -> Result<bool>,
) -> Result<Value> {
    let began = Instant::now();
    loop {
        let top = ask().await?;
        if is_expected(&top)? {
            return Ok(top);
        }
        ensure!(began.elapsed() < PATIENCE, "the lists are still {top}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Opens the console's events, and returns the first one about partitions.
async fn first_event(console: &str, token: &str) -> Result<Value> {
    let bearer = format!("Bearer {token}");
    let mut body = http_client::open(console, "GET", "/console/events", &[("authorization", &bearer)], "").await?;
    let (mut received, began) = (Vec::new(), Instant::now());
    while let Some(frame) = body.frame().await {
        received.extend(frame?.into_data().unwrap_or_default());
        let text = String::from_utf8_lossy(&received);
        let event = text.split_once("\n\nevent: top_partitions\ndata: ").and_then(|(_, rest)| rest.split_once('\n'));
        if let Some((json, _)) = event {
            return Ok(serde_json::from_str(json)?);
        }
        ensure!(began.elapsed() < PATIENCE, "the console sends no partitions");
    }
    anyhow::bail!("the events have ended: {}", String::from_utf8_lossy(&received))
}
