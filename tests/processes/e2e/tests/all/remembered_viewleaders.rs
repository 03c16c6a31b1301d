//! P62 (lasting knowledge): storage nodes and clients remember the servers that they have met.

use anyhow::{Context, Result};
use client::Coordination;
use e2e::dhtctl_commands::{command, json};
use e2e::playground::await_condition;
use e2e::status::{ALL_RIGHT, await_verdict};
use e2e::{Playground, Process, Role, Server, free_address};
use std::time::Duration;

/// Guards against a node that never returns, because all viewleaders in its `--leaders` were replaced, and against a
/// holder of locks that knows only the leader that is gone.
#[test]
#[ignore = "slow"]
fn a_node_and_a_lease_outlast_the_viewleaders_that_they_were_given() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], &[("DHT_PARTITIONS", "4")])?;
    let (old, node) = (playground.leaders()?, playground.of(Role::Storaged)?.remove(0));
    let runtime = tokio::runtime::Runtime::new()?;
    let holder = runtime.block_on(async { Coordination::new(&old, Duration::from_secs(20)) })?;
    let lease = runtime.block_on(holder.grant_without_renewal(Duration::from_secs(600)))?;
    // Only a client that has lived for a second looks for other servers.
    std::thread::sleep(Duration::from_secs(2));
    let founder = playground.of(Role::Viewleader)?.remove(0);
    let data_dir = playground.directory().join("successor");
    let successor = Process { grpc: free_address()?, http: free_address()?, data_dir, ..founder };
    let new = [successor.grpc.clone()];
    let _successor = Server::start(&successor, &[], &[("DHT_JOIN", &old[0])])?;
    await_condition("the successor votes", || Ok(json(&old, "leaders")?.to_string().contains("follower")))?;
    await_condition("the founder is removed", || {
        command(&new, &format!("leaders remove {}", old[0])).output()?;
        Ok(json(&new, "leaders").is_ok_and(|members| !members.to_string().contains(&old[0])))
    })?;
    await_verdict(&new, ALL_RIGHT)?;
    runtime.block_on(holder.keep_alive(lease)).context("the client has not found the successor")?;

    playground.kill(&node)?;
    let restarted = Server::start(&node, &old, &[])?;
    await_condition("the node is accepted", || Ok(restarted.log().contains("a viewleader has accepted this node")))
        .with_context(|| restarted.log())
}
