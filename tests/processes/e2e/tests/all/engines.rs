//! A cluster moves from one storage engine to the other, as `docs/operate/engines.md` describes.

use crate::node_changes::{self, await_complete, check_keys, partitions_of, put_keys};
use anyhow::{Context, Result, ensure};
use client::{Client, Leaders, Operation, Options};
use e2e::playground::await_condition;
use e2e::storage_node::StorageNode;
use e2e::{Load, Playground, Role, await_health, insist};
use types::Duty;

/// Guards against lost writes while replicas on different engines fill each other, and after a node on the new engine was
/// killed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_cluster_changes_its_engine_node_by_node_under_load() -> Result<()> {
    let playground = Playground::start(&["--engine", "sled"], node_changes::ENVIRONMENT)?;
    let result = change_engine(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn change_engine(playground: &Playground) -> Result<()> {
    let addresses = playground.leaders()?;
    let client = Client::connect(&addresses, Options::default()).await?;
    let leaders = Leaders::new(&addresses)?;
    put_keys(&client).await?;
    let mut load = Load::start(&client, 8);
    load.progress(200).await?;
    let environment = [node_changes::ENVIRONMENT, &[("DHT_ENGINE", "redb")]].concat();
    let mut joined = Vec::new();
    for old in playground.of(Role::Storaged)? {
        ensure!(old.data_dir.join("state/sled").is_dir(), "{} isn't on sled", old.name);
        let data_dir = playground.directory().join(format!("{}-next", old.name));
        let new = StorageNode::start(&addresses, data_dir.clone(), &environment)?;
        new.registered(&leaders).await?;
        ensure!(data_dir.join("state/redb").is_dir(), "the new node isn't on redb");
        let status = insist(|| leaders.status()).await?;
        let leaving = status.nodes.iter().find(|node| node.info.address == old.grpc).context("it is known")?.info.id;
        let drain = Operation::SetDuty { node: leaving, duty: Duty::Draining };
        insist(|| leaders.operate(&drain)).await?;
        await_complete(&leaders, "the move to the new node").await?;
        ensure!(partitions_of(&leaders, leaving).await? == 0, "{leaving} is drained, but not empty");
        let remove = Operation::SetDuty { node: leaving, duty: Duty::Removed };
        insist(|| leaders.operate(&remove)).await?;
        await_condition("the removed node has ended", || Ok(!old.is_running()))?;
        load.progress(100).await.with_context(|| format!("after {} was replaced", old.name))?;
        joined.push(new);
    }
    joined[0].kill()?;
    load.progress(100).await.context("after a node on the new engine was killed")?;
    joined[0].start_again()?;
    await_health(&client).await?;
    check_keys(&client).await?;
    load.stop_and_check(&client).await?;
    Ok(())
}
