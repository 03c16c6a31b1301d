//! Storage nodes join, leave and die under load. No acknowledged write may be lost.

use anyhow::{Context, Result, ensure};
use client::{Client, Configure, Leaders, Operation, Options};
use e2e::playground::Playground;
use e2e::storage_node::StorageNode;
use e2e::{Load, Role, await_health, insist, is_long_run};
use futures::stream::{self, StreamExt, TryStreamExt};
use std::time::Duration;
use types::{Condition, Duty, Epoch, NodeId};

/// Small log segments, so that new replicas are filled by snapshots. Few partitions, so that less needs to move.
pub(crate) const ENVIRONMENT: &[(&str, &str)] = &[("DHT_SEGMENT_SIZE", "512KiB"), ("DHT_PARTITIONS", "64")];
/// The number of keys that don't change during the test.
fn keys() -> u64 {
    if is_long_run() { 100_000 } else { 5_000 }
}

fn key(number: u64) -> String {
    format!("lying-{number}")
}

pub(crate) async fn put_keys(client: &Client) -> Result<()> {
    let put = |number| async move { client.put(key(number), format!("value {number}"), Condition::None).await };
    stream::iter((0..keys()).map(put)).buffer_unordered(64).try_for_each(|_| async { Ok(()) }).await?;
    Ok(())
}

pub(crate) async fn check_keys(client: &Client) -> Result<()> {
    let get = |number| async move {
        let found = client.get(key(number)).await?;
        let expected = format!("value {number}");
        ensure!(found.is_some_and(|found| found.value == expected), "{} is lost", key(number));
        Ok(())
    };
    stream::iter((0..keys()).map(get)).buffer_unordered(64).try_collect::<Vec<_>>().await?;
    Ok(())
}

/// Waits until all data has moved and old copies are deleted.
pub(crate) async fn await_complete(leaders: &Leaders, what: &str) -> Result<()> {
    let mut last = String::new();
    for _ in 0..6_000 {
        match leaders.moves(None).await {
            Ok(moves) if moves.complete => return Ok(()),
            Ok(moves) => last = format!("{moves:?}"),
            Err(error) => last = error.to_string(),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    anyhow::bail!("{what} does not end: {last:.2000}")
}

/// Waits until data is moving.
async fn await_moves(leaders: &Leaders) -> Result<()> {
    for _ in 0..1_500 {
        if leaders.moves(None).await.is_ok_and(|moves| moves.underway.iter().any(|moving| moving.filling)) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    anyhow::bail!("no data moves")
}

async fn await_view_after(epoch: Epoch, client: &Client) -> Result<()> {
    for _ in 0..1_500 {
        if insist(|| client.status()).await?.epoch > epoch {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    anyhow::bail!("the view still has epoch {epoch}")
}

pub(crate) async fn partitions_of(leaders: &Leaders, node: NodeId) -> Result<u32> {
    let status = insist(|| leaders.status()).await?;
    let found = status.nodes.iter().find(|of| of.info.id == node);
    Ok(found.map_or(0, |of| of.partitions))
}

/// Guards against data loss and standstill when nodes die while data moves: the receiver, the sender and the leading
/// viewleader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn nodes_join_and_leave_while_others_crash() -> Result<()> {
    let playground = Playground::start(&["--restart"], ENVIRONMENT)?;
    let result = grow_and_shrink(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn grow_and_shrink(playground: &Playground) -> Result<()> {
    let addresses = playground.leaders()?;
    let client = Client::connect(&addresses, Options::default()).await?;
    let leaders = Leaders::new(&addresses)?;
    put_keys(&client).await?;
    let mut load = Load::start(&client, 8);
    load.progress(500).await?;

    let mut joined = Vec::new();
    for name in ["s4", "s5", "s6"] {
        joined.push(StorageNode::start(&addresses, playground.directory().join(name), ENVIRONMENT)?);
    }
    await_moves(&leaders).await?;
    // Kill a node that is receiving data.
    joined[0].registered(&leaders).await?;
    joined[0].kill()?;
    load.progress(200).await.context("after a node that receives data was killed")?;
    joined[0].start_again()?;
    // Kill a node that is sending data. All of the first three are.
    let feeding = playground.of(Role::Storaged)?.remove(0);
    playground.kill(&feeding)?;
    load.progress(200).await.context("after a node that sends data was killed")?;
    playground.await_restart(&feeding)?;
    // Kill the leading viewleader.
    let status = insist(|| leaders.status()).await?;
    // Only the leader answers this.
    let leader = status.members.iter().find(|member| member.role == "leader").context("there is no leader")?;
    let leader = playground.of(Role::Viewleader)?.into_iter().find(|viewleader| viewleader.grpc == leader.address);
    let leader = leader.context("the leader is unknown")?;
    playground.kill(&leader)?;
    load.progress(200).await.context("after the leading viewleader was killed")?;
    playground.await_restart(&leader)?;
    await_health(&client).await?;
    await_complete(&leaders, "the growth to six nodes").await?;
    for node in &joined {
        let node = node.registered(&leaders).await?;
        ensure!(node.partitions == 32, "{} has {} of 192 replicas", node.info.id, node.partitions);
    }
    check_keys(&client).await?;

    let leaving = [joined[1].registered(&leaders).await?.info.id, joined[2].registered(&leaders).await?.info.id];
    for node in leaving {
        let drain = Operation::SetDuty { node, duty: Duty::Draining };
        insist(|| leaders.operate(&drain)).await?;
    }
    load.progress(500).await?;
    await_complete(&leaders, "the departure of two nodes").await?;
    for node in leaving {
        ensure!(partitions_of(&leaders, node).await? == 0, "{node} is drained, but not empty");
    }
    joined.truncate(1);
    load.progress(500).await.context("after drained nodes were killed")?;
    check_keys(&client).await?;
    load.stop_and_check(&client).await?;
    Ok(())
}

/// Guards against a cluster that does not replace a lost node, and against one that moves data because of a short
/// absence.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_lost_node_is_replaced() -> Result<()> {
    let playground = Playground::start(&[], ENVIRONMENT)?;
    let result = lose_one(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn lose_one(playground: &Playground) -> Result<()> {
    let addresses = playground.leaders()?;
    let client = Client::connect(&addresses, Options::default()).await?;
    let leaders = Leaders::new(&addresses)?;
    put_keys(&client).await?;
    let mut spare = StorageNode::start(&addresses, playground.directory().join("s4"), ENVIRONMENT)?;
    spare.registered(&leaders).await?;
    await_moves(&leaders).await?;
    await_complete(&leaders, "the join").await?;
    let epoch_before = insist(|| client.status()).await?.epoch;
    // A short absence moves nothing.
    spare.kill()?;
    spare.start_again()?;
    await_view_after(epoch_before, &client).await.context("the absence was not noticed")?;
    await_health(&client).await?;
    let moved = insist(|| leaders.moves(None)).await?;
    ensure!(moved.underway.is_empty() && moved.planned.is_empty(), "a short absence moved something: {moved:?}");
    // A lost node is replaced.
    let configure = Operation::Configure(Configure { replace_after_ms: Some(1_000), ..Configure::default() });
    insist(|| leaders.operate(&configure)).await?;
    let lost = playground.of(Role::Storaged)?.remove(1);
    let lost_id = insist(|| leaders.status()).await?.nodes.into_iter().find(|node| node.info.address == lost.grpc);
    let lost_id = lost_id.context("it is known")?.info.id;
    playground.kill(&lost)?;
    await_moves(&leaders).await?;
    await_complete(&leaders, "the replacement").await?;
    ensure!(partitions_of(&leaders, lost_id).await? == 0, "{lost_id} still has data");
    let status = insist(|| leaders.status()).await?;
    ensure!(status.under_replicated.is_empty(), "{:?} lack replicas", status.under_replicated);
    let remove = Operation::SetDuty { node: lost_id, duty: Duty::Removed };
    insist(|| leaders.operate(&remove)).await?;
    check_keys(&client).await?;
    // Three nodes remain for three replicas, so none of them can leave.
    let node = spare.registered(&leaders).await?.info.id;
    let refused = leaders.operate(&Operation::SetDuty { node, duty: Duty::Draining }).await;
    ensure!(matches!(refused, Err(client::Error::NotDone { .. })), "an impossible drain was not refused: {refused:?}");
    Ok(())
}
