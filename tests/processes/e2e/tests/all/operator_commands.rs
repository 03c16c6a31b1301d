//! The commands of operators: add, drain and remove nodes, and recover from a lost majority.

use anyhow::{Context, Result, ensure};
use client::{Client, Configure, Leaders, Operation, Options};
use e2e::dhtctl_commands::exit_code::{DENIED, USAGE};
use e2e::dhtctl_commands::{command, drain, json, run_refused};
use e2e::playground::{await_condition, signal};
use e2e::storage_node::StorageNode;
use e2e::{Playground, Process, Role, insist};
use serde_json::Value;
use std::time::Duration;
use tokio::task::JoinSet;
use types::Condition;

const KEYS: usize = 200;
/// So that less needs to move.
const FEW_PARTITIONS: &[(&str, &str)] = &[("DHT_PARTITIONS", "64")];

/// Runs `dhtctl` for one cluster.
struct Operator {
    leaders: Vec<String>,
}

impl Operator {
    fn json(&self, line: &str) -> Result<Value> {
        json(&self.leaders, line)
    }

    fn refused(&self, line: &str, code: i32, words: &[&str]) -> Result<()> {
        run_refused(&self.leaders, line, code, words)
    }

    fn node_at(&self, address: &str) -> Result<Option<Value>> {
        let nodes = self.json("nodes")?;
        let at = nodes.as_array().context("a list")?.iter().find(|node| node["address"] == address);
        Ok(at.cloned())
    }

    fn await_complete(&self, nodes: usize) -> Result<()> {
        await_condition(&format!("{nodes} nodes have their share"), || {
            let holding =
                self.json("nodes")?.as_array().context("a list")?.iter().filter(|node| node["partitions"] != 0).count();
            Ok(holding == nodes && self.json("rebalance status")?["complete"] == true)
        })
    }
}

/// Guards against a drain that loses data or ends too early, a dry run that changes something, and a command that
/// starts although it can't succeed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_node_joins_and_another_is_drained() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], FEW_PARTITIONS)?;
    let result = come_and_go(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn come_and_go(playground: &Playground) -> Result<()> {
    let leaders = playground.leaders()?;
    let operator = Operator { leaders: leaders.clone() };
    let client = Client::connect(&leaders, Options::default()).await?;
    for key in 0..KEYS {
        client.put(format!("key-{key}"), vec![key as u8; 100], Condition::None).await?;
    }
    let leaving: Process = playground.of(Role::Storaged)?.remove(0);

    // Three replicas need three nodes.
    operator.refused(
        &format!("node drain {}", leaving.grpc),
        DENIED,
        &["can't leave", "start another storage node"],
    )?;
    operator.refused(&format!("rebalance plan --drain {}", leaving.grpc), DENIED, &["can't leave"])?;
    operator.refused(&format!("node remove {}", leaving.grpc), DENIED, &["is alive", "drain it first"])?;
    operator.refused("cluster set replication 5", DENIED, &["5 replicas need 5 storage nodes"])?;
    operator.refused("node cordon n99", DENIED, &["no node n99"])?;
    operator.refused("node cordon nowhere:1", USAGE, &["nowhere:1"])?;
    ensure!(operator.json("rebalance status")?["complete"] == true, "a refused command has changed something");

    let directory = tempfile::tempdir()?;
    let _fourth = StorageNode::start(&leaders, directory.path().join("fourth"), &[])?;
    operator.await_complete(4)?;

    let plan = drain(&leaders, &format!("{} --dry-run", leaving.grpc))?;
    ensure!(plan["moves"] == 48 && plan["tolerates_then"] == 1, "{plan}");
    ensure!(operator.json("rebalance status")?["planned"] == Value::Array(vec![]), "a dry run has changed something");

    let drained = drain(&leaders, &format!("{} --wait", leaving.grpc))?;
    ensure!(drained["holds"] == 0, "{drained}");
    let empty = operator.node_at(&leaving.grpc)?.context("the drained node is unknown")?;
    ensure!(empty["partitions"] == 0 && empty["duty"] == "draining", "{empty}");
    operator.await_complete(3)?;
    playground.kill(&leaving)?;
    await_condition("the drained node is forgotten", || Ok(operator.node_at(&leaving.grpc)?.is_none()))?;

    for key in 0..KEYS {
        let found = client.get(format!("key-{key}")).await?;
        ensure!(found.is_some_and(|found| found.value == vec![key as u8; 100]), "key-{key} is gone");
    }
    ensure!(operator.json("recover")?["recovered"] == Value::Array(vec![]), "nothing needs recovery");
    operator.refused("recover --partition 64", USAGE, &["p64", "64 partitions"])?;
    Ok(())
}

/// Guards against a status that lacks writes which were just acknowledged.
#[test]
#[ignore = "slow"]
fn the_status_counts_every_acknowledged_key() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], FEW_PARTITIONS)?;
    let operator = Operator { leaders: playground.leaders()? };
    let counts = |operator: &Operator| -> Result<Vec<u64>> {
        let status = operator.json("status")?;
        let nodes = status["nodes"].as_array().context("a list")?;
        nodes.iter().map(|node| node["keys"].as_u64().context("a number")).collect()
    };
    for key in 1..=5 {
        operator.json(&format!("setr key-{key} value"))?;
        // Each of the three nodes has a replica of every partition.
        ensure!(counts(&operator)? == [key; 3], "{key} keys were written: {:?}", counts(&operator)?);
    }
    operator.json("delr key-3")?;
    ensure!(counts(&operator)? == [4; 3], "one of five was deleted: {:?}", counts(&operator)?);
    Ok(())
}

/// Guards against a recovery without confirmation, without saying what may be lost, or with more loss than announced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_lost_majority_is_recovered_only_on_request() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], FEW_PARTITIONS)?;
    let result = recover(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn recover(playground: &Playground) -> Result<()> {
    let leaders = playground.leaders()?;
    let operator = Operator { leaders: leaders.clone() };
    let client = Client::connect(&leaders, Options::default()).await?;
    let [first, second, _third] = <[Process; 3]>::try_from(playground.of(Role::Storaged)?)
        .map_err(|found| anyhow::anyhow!("three storage nodes, not {}", found.len()))?;
    client.put("before", "value", Condition::None).await?;
    playground.kill(&first)?;
    playground.kill(&second)?;
    await_condition("all partitions are without a majority", || {
        let stranded = operator.json("rebalance status")?["without_majority"].as_array().map(Vec::len);
        Ok(stranded == Some(64))
    })?;

    let unconfirmed = command(&leaders, "recover").output()?;
    let said = String::from_utf8_lossy(&unconfirmed.stderr);
    ensure!(unconfirmed.status.code() == Some(USAGE), "expected a question: {said}");
    for word in ["may be lost", "recover 64 partitions", "--yes"] {
        ensure!(said.contains(word), "{word:?} is missing in {said}");
    }
    let snapshot = command(&leaders, "rebalance status").output()?;
    let snapshot = String::from_utf8_lossy(&snapshot.stdout);
    ensure!(!snapshot.contains("Complete") && snapshot.contains("dhtctl recover"), "{snapshot}");
    let one = operator.json("recover --partition p7 --yes")?;
    ensure!(one["recovered"].as_array().map(Vec::len) == Some(1) && one["recovered"][0]["partition"] == 7, "{one}");
    let all = operator.json("recover --yes")?;
    ensure!(all["recovered"].as_array().map(Vec::len) == Some(63), "{all}");
    ensure!(operator.json("recover")?["recovered"] == Value::Array(vec![]), "something was not recovered");
    let found = client.get("before").await?;
    ensure!(found.is_some_and(|found| found.value == "value"), "the remaining replica's value is gone");
    client.put("after", "value", Condition::None).await?;
    Ok(())
}

/// Guards against a client that sends an order to several viewleaders when they are slow, and against one that gives up
/// because another operator was faster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn simultaneous_orders_all_succeed_without_copies() -> Result<()> {
    const OPERATORS: u32 = 32;
    let playground = Playground::start(&[], FEW_PARTITIONS)?;
    let viewleaders = playground.of(Role::Viewleader)?;
    let signal_all = |name| viewleaders.iter().try_for_each(|viewleader| signal(viewleader.pid, name));
    signal_all("STOP")?;
    let mut operators = JoinSet::new();
    for number in 1..=OPERATORS {
        let leaders = Leaders::new(&playground.leaders()?)?;
        let order = Operation::Configure(Configure { moves_per_node: Some(number), ..Configure::default() });
        operators.spawn(async move { leaders.operate(&order).await });
    }
    // Long enough for clients to ask all viewleaders.
    tokio::time::sleep(Duration::from_millis(100)).await;
    signal_all("CONT")?;
    for answer in operators.join_all().await {
        answer?;
    }
    // Orders take turns, so this one returns after all copies that still wait.
    let leaders = Leaders::new(&playground.leaders()?)?;
    insist(|| leaders.operate(&Operation::ResumeMoves)).await?;
    let mut carried_out = 0;
    for viewleader in &viewleaders {
        let log = std::fs::read_to_string(playground.directory().join(format!("{}.log", viewleader.name)))?;
        carried_out += log.matches("an operator changes the cluster operation=Configure").count();
    }
    // An order is repeated if the viewleaders happen to hold an election.
    let expected = OPERATORS as usize..=OPERATORS as usize * 5 / 4;
    ensure!(expected.contains(&carried_out), "{OPERATORS} orders were carried out {carried_out} times");
    Ok(())
}
