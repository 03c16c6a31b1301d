//! A cluster in three zones, as its operator sees it. P64 (zones), P65 (groups).

use anyhow::{Context, Result, ensure};
use e2e::dhtctl_commands::exit_code::{DENIED, USAGE};
use e2e::dhtctl_commands::{command, json, run, run_refused};
use e2e::playground::await_condition;
use e2e::status::{await_status, await_verdict};
use e2e::storage_node::StorageNode;
use e2e::{Playground, Role};
use serde_json::Value;

fn await_complete(leaders: &[String]) -> Result<()> {
    await_condition("the moves are complete", || Ok(json(leaders, "rebalance status")?["complete"] == true))
}

/// Guards against a drain that silently costs a zone, advice that doesn't work, and commands that disturb each other.
#[test]
#[ignore = "slow"]
fn an_operator_knows_what_may_fail() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], &[("DHT_PARTITIONS", "16"), ("DHT_ZONE", "a")])?;
    operate(&playground).with_context(|| playground.log_tails())
}

fn operate(playground: &Playground) -> Result<()> {
    let (leaders, directory) = (&playground.leaders()?, tempfile::tempdir()?);
    let mut nodes = Vec::new();
    // n1 to n3 are in zone a.
    for (number, zone) in [(4, "b"), (5, "c"), (6, "c")] {
        nodes.push(StorageNode::start(leaders, directory.path().join(number.to_string()), &[("DHT_ZONE", zone)])?);
        await_status(leaders, "the node registers", |it| it["nodes"][number - 1]["zone"] == zone)?;
    }
    await_complete(leaders)?;
    let status = await_verdict(leaders, "Everything is all right.")?;
    ensure!(
        status["may_fail"] == "node" && status["notices"].to_string().contains("the viewleaders may not"),
        "{status}"
    );
    ensure!(status["leaders"][0]["zone"] == "a", "{status}");

    run_refused(leaders, "cluster set group-size 3", DENIED, &["group-size must be 4"])?;
    run_refused(leaders, "cluster set group-size some", USAGE, &["auto, unlimited"])?;
    run_refused(leaders, "node drain n1 n2 n3 n4", DENIED, &["can't leave"])?;
    run_refused(leaders, "node drain n1 n99", DENIED, &["no node n99"])?;
    json(leaders, "node cordon n6")?;
    run_refused(leaders, "node drain n5", DENIED, &["must stay in zone c"])?;
    let duties = |status: &Value| (0..6).filter(|place| status["nodes"][place]["duty"] != "active").count();
    ensure!(
        duties(&json(leaders, "status")?) == 1 && json(leaders, "rebalance plan")?["moves"] == 0,
        "something has changed"
    );

    // Zone c is left with a dead node and a cordoned one.
    json(leaders, "cluster set replace-after 1s")?;
    nodes[1].kill()?;
    await_status(leaders, "its replicas are rebuilt in other zones", |it| it["nodes"][4]["partitions"] == 0)?;
    nodes[1].start_again()?;
    json(leaders, "node cordon n5")?;
    json(leaders, "cluster set replace-after 10m")?;
    json(leaders, "node uncordon n5 n6")?;
    await_complete(leaders)?;
    ensure!(
        json(leaders, "rebalance plan")?["outlook"]["now"]["exposed_partitions"] == 0,
        "the replicas have not moved back"
    );

    let drained = run(leaders, "node drain n5 n6 --wait", 0)?;
    ensure!(String::from_utf8_lossy(&drained.stderr).contains("too few zones"), "{drained:?}");
    let removals = ["n5", "n6"].map(|node| command(leaders, &format!("node remove {node}")).spawn());
    for removal in removals {
        ensure!(removal?.wait()?.success(), "a removal has failed because of the other one");
    }
    await_verdict(leaders, "Everything is all right.")?;

    playground.kill(&playground.of(Role::Storaged)?.remove(0))?;
    let advice = await_status(leaders, "the node is dead", |it| {
        it["verdict"]["afterwards"].to_string().contains("node remove")
    })?;
    run(leaders, "rebalance status --watch", 3)?;
    let moves = json(leaders, "rebalance status")?;
    ensure!(moves["state"] == "incomplete" && moves["complete"] == false, "{moves}");
    let afterwards = advice["verdict"]["afterwards"].as_str().context("a text")?;
    json(leaders, afterwards.rsplit_once("dhtctl ").context("a command")?.1)?;
    await_verdict(leaders, "Everything is all right.").map(drop)
}
