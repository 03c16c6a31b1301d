//! `doctor`: asks every server how it is, and says what to do about each finding.
//!
//! This file collects the facts and prints the results; [`checks`] judges.

mod checks;
mod round_trips;

use crate::connection::admin::Admin;
use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output;
use crate::terminal::progress::Progress;
use checks::{Check, Facts, Server};
use client::{ClusterStatus, Leaders};
use daemon::{Exit, Failure};
use futures::future::join_all;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

pub(crate) const HELP: &str = "Checks whether every server answers, whether all partitions have a majority, whether there are enough of them, detours around network cuts, \
    the round trips between nodes, the clocks, free disk space, space that a compaction would give back, how fast the disks are, versions, certificates, and the limit on open files. It changes nothing.\n\n\
    The exit code is 0 if nothing is wrong, and 1 if something needs your attention. Remarks, which begin with \"note\", don't \
    count. In a cluster with users, the doctor needs the permission operate.";

pub(crate) async fn run(globals: &GlobalFlags, flags: &ClusterFlags) -> Result<Exit, Failure> {
    let progress = Progress::of_servers();
    let admin = Admin::new(globals, flags)?;
    let (leaders, status) = (admin.leaders(), admin.status().await);
    let addresses = match &status {
        Ok(status) => of_status(status),
        Err(failure) => {
            // Storage nodes know the view, and perhaps where the viewleaders should be.
            let view = tokio::time::timeout(globals.timeout, leaders.view()).await;
            let Ok(Ok(view)) = view else { return Err(failure.clone()) };
            let nodes = view.nodes.values().map(|node| (node.address.clone(), node.id.to_string()));
            let viewleaders = leaders.viewleaders().into_iter().map(|address| (address, "viewleader".to_owned()));
            viewleaders.chain(nodes).collect()
        }
    };
    let examined = addresses.into_iter().map(|(address, name)| examine(globals, leaders, address, name, &progress));
    let servers = join_all(examined).await;
    let nodes = status.iter().flat_map(|status| &status.nodes).filter(|node| node.info.alive);
    let store = async |node: &client::NodeStatus| {
        Some((node.info.id, leaders.compact(&node.info, false, globals.timeout).await.ok()?))
    };
    let stores = join_all(nodes.map(store)).await.into_iter().flatten().collect();
    drop(progress);
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let status = status.map_err(|failure| failure.message);
    let round_trips = status.as_ref().map(|status| status.round_trips.clone()).unwrap_or_default();
    let mut checks = checks::all(&Facts { status, servers, stores, now_s });
    checks.push(round_trips::check(&round_trips));
    let healthy = checks.iter().all(Check::is_passed);
    output::print(
        globals.output,
        || text(&checks),
        || json!({ "healthy": healthy, "checks": checks.iter().map(check_json).collect::<Vec<_>>() }),
        || checks.iter().filter(|check| !check.is_passed()).map(|check| check.name.to_owned()).collect(),
    )?;
    Ok(if healthy { Exit::Done } else { Exit::NotFound })
}

/// The servers that should answer, by address.
fn of_status(status: &ClusterStatus) -> BTreeMap<String, String> {
    let viewleaders = status.members.iter().map(|member| {
        let name = if member.name.is_empty() { format!("viewleader {}", member.id) } else { member.name.clone() };
        (member.address.clone(), name)
    });
    let nodes = status.nodes.iter().filter(|node| node.info.duty != types::Duty::Removed);
    viewleaders.chain(nodes.map(|node| (node.info.address.clone(), node.info.id.to_string()))).collect()
}

async fn examine(
    globals: &GlobalFlags,
    leaders: &Leaders,
    address: String,
    name: String,
    progress: &Progress,
) -> Server {
    let answer = leaders.examine(&address, globals.timeout).await;
    progress.add(1);
    Server { name, address, answer: answer.map_err(to_failure) }
}

fn text(checks: &[Check]) -> String {
    let mut lines = Vec::new();
    for check in checks {
        let state = if check.is_passed() { "ok" } else { "WRONG" };
        lines.push(format!("{state:<6} {:<13} {}", check.name, check.summary));
        for finding in &check.findings {
            let prefix = if finding.is_wrong { "" } else { "note: " };
            lines.push(format!("         {prefix}{}\n         → {}", finding.what, finding.advice));
        }
    }
    lines.join("\n")
}

fn check_json(check: &Check) -> Value {
    let finding = |finding: &checks::Finding| json!({ "wrong": finding.is_wrong, "what": finding.what, "advice": finding.advice });
    json!({
        "check": check.name, "ok": check.is_passed(), "summary": check.summary,
        "findings": check.findings.iter().map(finding).collect::<Vec<_>>(),
    })
}
