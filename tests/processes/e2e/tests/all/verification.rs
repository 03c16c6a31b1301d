//! P3 (damage): bits rot on the disks of three running nodes. The nodes find that, and repair it without a spare node.

use anyhow::{Context, Result, ensure};
use client::{Client, Options};
use e2e::dhtctl_commands::{self as dhtctl, exit_code};
use e2e::playground::{Process, await_condition, signal};
use e2e::{Playground, Role, await_health, insist};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::Value;
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use types::Condition;

const KEYS: u64 = 1_500;

fn value(number: u64) -> String {
    format!("<{number}>{}", "v".repeat(2_000))
}

/// A cluster whose first keys are no longer in any write-ahead log. Its nodes verify by themselves as `every` says.
async fn filled(arguments: &[&str], every: &str) -> Result<(Playground, Client)> {
    let variables = [("DHT_SEGMENT_SIZE", "512KiB"), ("DHT_PARTITIONS", "16"), ("DHT_VERIFY_EVERY", every)];
    let playground = Playground::start(&[&["--leaders", "1"], arguments].concat(), &variables)?;
    let client = Client::connect(&playground.leaders()?, Options::default()).await?;
    let put = |number| client.put(format!("key {number}"), value(number), Condition::None);
    stream::iter((0..KEYS).map(put)).buffered(32).try_for_each(|_| async { Ok(()) }).await?;
    Ok((playground, client))
}

async fn check_keys(client: &Client) -> Result<()> {
    let get = |number| async move {
        let found = insist(|| client.get(format!("key {number}"))).await?;
        ensure!(found.is_some_and(|found| found.value == value(number)), "key {number} is lost");
        Ok(())
    };
    stream::iter((0..KEYS).map(get)).buffer_unordered(32).try_collect::<()>().await
}

/// Flips a bit in each copy of a key's value in these files. Returns whether there was one.
fn rot(path: &Path, number: u64) -> Result<bool> {
    each_copy(path, number, |file, at| file.write_all_at(b"w", at))
}

/// Calls `visit` with a place in each copy of a key's value. Returns whether there was one.
fn each_copy(path: &Path, number: u64, visit: fn(&File, u64) -> std::io::Result<()>) -> Result<bool> {
    if path.is_dir() {
        let look = |found, entry: std::io::Result<fs::DirEntry>| Ok(each_copy(&entry?.path(), number, visit)? || found);
        return fs::read_dir(path)?.try_fold(false, look);
    }
    let mut file = match File::options().read(true).write(true).open(path) {
        // The node renames and removes segments while it runs.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        file => file?,
    };
    let (mut content, start) = (Vec::new(), format!("<{number}>v"));
    file.read_to_end(&mut content)?;
    let places: Vec<u64> = (0..)
        .zip(content.windows(start.len()))
        .filter(|(_, found)| *found == start.as_bytes())
        .map(|it| it.0)
        .collect();
    places.iter().try_for_each(|at| visit(&file, at + start.len() as u64))?;
    Ok(!places.is_empty())
}

fn rot_store(node: &Process, number: u64) -> Result<()> {
    await_condition("the store has the key", || rot(&node.data_dir.join("state"), number))
}

/// The results of `dhtctl verify`, in the order of `nodes`.
fn verify(playground: &Playground, nodes: &[Process], code: i32) -> Result<Vec<String>> {
    let output = dhtctl::run(&playground.leaders()?, "verify --output json", code)?;
    let report: Value = serde_json::from_slice(&output.stdout)?;
    ensure!(report["intact"] == (code == 0), "{report}");
    let of = |node: &Process| {
        let found = report["nodes"].as_array()?.iter().find(|it| it["address"] == node.grpc)?;
        Some(found["result"].as_str()?.to_owned())
    };
    nodes.iter().map(|node| of(node).with_context(|| report.to_string())).collect()
}

/// Guards against repairs that take each other's majority away, and against a node that counts as intact although it
/// didn't answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn rot_in_two_stores_is_repaired_before_the_third_node_dies() -> Result<()> {
    let (playground, client) = filled(&["--engine", "sled,redb"], "0s").await?;
    let test = async {
        let nodes = playground.of(Role::Storaged)?;
        ensure!(verify(&playground, &nodes, 0)? == ["intact"; 3]);
        rot_store(&nodes[0], 7)?;
        rot_store(&nodes[1], 7)?;
        ensure!(verify(&playground, &nodes, exit_code::NOT_FOUND)? == ["repaired", "repaired", "intact"]);
        ensure!(nodes.iter().all(Process::is_running), "a node has needed someone to start it");
        check_keys(&client).await?;
        await_health(&client).await?;
        ensure!(verify(&playground, &nodes, 0)? == ["intact"; 3]);
        playground.kill(&nodes[2])?;
        check_keys(&client).await?;
        ensure!(verify(&playground, &nodes, exit_code::UNAVAILABLE)? == ["intact", "intact", "unverified"]);
        Ok(())
    };
    test.await.with_context(|| playground.log_tails())
}

/// Guards against a scrub that only runs on request, and against a repair that stops the cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_scrub_repairs_by_itself_once_the_cluster_can_spare_the_node() -> Result<()> {
    let (playground, client) = filled(&["--engine", "redb"], "1s").await?;
    let test = async {
        let (nodes, leaders) = (playground.of(Role::Storaged)?, playground.leaders()?);
        let all_nodes = |holds: fn(&Value) -> bool| {
            Ok(dhtctl::json(&leaders, "nodes")?.as_array().context("a list")?.iter().all(holds))
        };
        await_condition("all nodes are verified", || all_nodes(|node| node["verified_at_ms"].is_u64()))?;
        signal(nodes[2].pid, "STOP")?;
        await_condition("a node is dead", || Ok(!all_nodes(|node| node["alive"] == true)?))?;
        check_keys(&client).await?;
        rot_store(&nodes[1], 7)?;
        let has_alarm =
            || Ok(dhtctl::json(&leaders, "status")?["alarms"].to_string().contains("has found damaged data"));
        await_condition("status shows the damage", has_alarm)?;
        tokio::time::sleep(std::time::Duration::from_secs(4)).await;
        let is_rebuilt = || nodes[1].data_dir.join("state.replaced").exists();
        ensure!(!is_rebuilt(), "the node has left a cluster that needed it");
        signal(nodes[2].pid, "CONT")?;
        await_condition("the store is rebuilt", || Ok(is_rebuilt()))?;
        check_keys(&client).await?;
        await_health(&client).await?;
        ensure!(verify(&playground, &nodes, 0)? == ["intact"; 3]);
        Ok(())
    };
    test.await.with_context(|| playground.log_tails())
}

/// Guards against damage in the write-ahead log of an idle node, which would keep the node from ever starting again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn rot_in_the_log_is_gone_before_the_next_start() -> Result<()> {
    let (playground, client) = filled(&["--restart"], "0s").await?;
    let test = async {
        let nodes = playground.of(Role::Storaged)?;
        client.put("last", value(KEYS), Condition::None).await?;
        await_condition("the log has the key", || rot(&nodes[0].data_dir.join("wal"), KEYS))?;
        ensure!(verify(&playground, &nodes, exit_code::NOT_FOUND)? == ["repaired", "intact", "intact"]);
        playground.kill(&nodes[0])?;
        playground.await_restart(&nodes[0])?;
        await_health(&client).await?;
        ensure!(verify(&playground, &nodes, 0)? == ["intact"; 3]);
        ensure!(client.get("last").await?.is_some_and(|found| found.value == value(KEYS)));
        check_keys(&client).await
    };
    test.await.with_context(|| playground.log_tails())
}

/// Guards against a node that ends because a write meets the damage before a verification does. Only redb reads a long value
/// to replace it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_node_whose_engine_fails_on_rot_repairs_itself() -> Result<()> {
    let (playground, client) = filled(&["--restart", "--engine", "redb"], "0s").await?;
    let test = async {
        let nodes = playground.of(Role::Storaged)?;
        client.put("long", ["l".repeat(400_000), value(KEYS), "l".repeat(400_000)].concat(), Condition::None).await?;
        // These push the long value out of the log, and the restart empties the cache.
        for _ in 0..8 {
            client.put("filler", "f".repeat(400_000), Condition::None).await?;
        }
        // A verification begins with a checkpoint. If that lacked the value, the next start would write it again, and keep it in the cache.
        await_condition("a checkpoint has the long value", || {
            let is_stored = each_copy(&nodes[0].data_dir.join("state"), KEYS, |_, _| Ok(()))?;
            verify(&playground, &nodes, 0)?;
            Ok(is_stored)
        })?;
        playground.kill(&nodes[0])?;
        playground.await_restart(&nodes[0])?;
        await_health(&client).await?;
        let nodes = playground.of(Role::Storaged)?;
        // The rebuild needs a checkpoint since the start.
        verify(&playground, &nodes, 0)?;
        rot_store(&nodes[0], KEYS)?;
        insist(|| client.put("long", "short", Condition::None)).await?;
        await_condition("the store is rebuilt", || Ok(nodes[0].data_dir.join("state.replaced").exists()))?;
        await_health(&client).await?;
        ensure!(nodes.iter().all(Process::is_running), "a node has needed someone to start it");
        ensure!(verify(&playground, &nodes, 0)? == ["intact"; 3]);
        check_keys(&client).await
    };
    test.await.with_context(|| playground.log_tails())
}
