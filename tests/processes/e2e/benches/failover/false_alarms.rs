//! A busy cluster is not a broken one: under full load, the view must not change.

use crate::Cluster;
use anyhow::{Result, ensure};
use e2e::{Load, Role};
use std::time::Duration;

/// Enough to keep two cores busy.
const CLIENTS: u64 = 64;
const TIME: Duration = Duration::from_secs(60);

/// Runs at full load for a minute without any failure, and fails if the view changes.
pub(crate) async fn count(cluster: &Cluster) -> Result<()> {
    cluster.ready().await?;
    let epoch = async || anyhow::Ok(e2e::insist(|| cluster.leaders.status()).await?.epoch.0);
    let (before, proposed_before) = (epoch().await?, proposed_changes(cluster)?.len());
    let load = Load::start(&cluster.client, CLIENTS);
    tokio::time::sleep(TIME).await;
    let changes = epoch().await? - before;
    let report = load.stop_and_check(&cluster.client).await?;
    println!("\nThe view changed {changes} times in {} s of full load without a failure.", TIME.as_secs());
    let (rate, longest) = (report.writes / TIME.as_secs(), report.longest_gap.as_millis());
    println!("{CLIENTS} clients made {rate} writes per second, and the longest wait was {longest} ms.");
    for change in proposed_changes(cluster)?.iter().skip(proposed_before) {
        println!("  {change}");
    }
    ensure!(changes == 0, "the viewleaders changed the view of a healthy cluster");
    Ok(())
}

/// What the viewleaders have written about changes of the view that they proposed.
fn proposed_changes(cluster: &Cluster) -> Result<Vec<String>> {
    let mut changes = Vec::new();
    for process in cluster.playground.of(Role::Viewleader)? {
        let log = std::fs::read_to_string(cluster.playground.directory().join(format!("{}.log", process.name)))?;
        changes.extend(log.lines().filter(|line| line.contains("proposing a change of the view")).map(str::to_owned));
    }
    // Each line begins with its time.
    changes.sort();
    Ok(changes)
}
