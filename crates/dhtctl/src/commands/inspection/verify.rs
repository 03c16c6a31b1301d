//! `verify`: makes every storage node check the data on its disk now, and waits for repairs.

use crate::connection::admin::Admin;
use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, counted};
use crate::terminal::progress::Progress;
use client::{Leaders, Repair, VerifyProgress};
use daemon::{Exit, Failure, settings};
use futures::future::join_all;
use serde_json::{Value, json};
use std::cell::Cell;
use std::time::{Duration, Instant};
use types::{Duty, NodeInfo};

pub(crate) const HELP: &str = "Each node reads its store and its write-ahead log from the disk, and compares all checksums. Nodes \
    do this by themselves once a day. A node repairs what it finds, and restarts to do so if its store is damaged.\n\n\
    The exit code is 0 if every node is intact, 1 if damage was found, even if it is repaired, and 3 if a node could not be \
    verified. In a cluster with users, this needs the permission operate.";

/// How long a repair may wait for something else than another node's repair.
const WAITING_MAX: Duration = Duration::from_secs(10);
/// How long a node may be away to rebuild its store.
const REBUILDING_MAX: Duration = Duration::from_secs(600);
const RECONNECT_AFTER: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
pub(crate) struct VerifyFlags {
    /// Bytes per second that each node may read.
    #[arg(long, value_name = "SIZE", value_parser = settings::size_bytes, default_value = "64MiB")]
    rate: u64,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// What is known about one node.
#[derive(Debug)]
struct NodeResult {
    node: NodeInfo,
    /// The node's last report.
    report: VerifyProgress,
    /// Why the node could not be followed to the end.
    failure: Option<Failure>,
}

impl NodeResult {
    fn word(&self) -> &'static str {
        match (self.report.damage.is_empty(), self.report.repair()) {
            (true, _) if self.report.finished => "intact",
            (true, _) => "unverified",
            (false, Repair::Done) => "repaired",
            (false, _) => "damaged",
        }
    }
}

/// Has each node verify its data, and tracks its progress.
struct Verifier {
    leaders: Leaders,
    bytes_per_second: u64,
    timeout: Duration,
    progress: Progress,
    /// When a repair was last under way on any node. Other repairs may be waiting for it.
    repairing_at: Cell<Instant>,
}

pub(crate) async fn run(globals: &GlobalFlags, flags: &VerifyFlags) -> Result<Exit, Failure> {
    if flags.rate < 64 << 10 {
        return Err(Failure::usage(format!("--rate is {} bytes; give at least 64KiB", flags.rate)));
    }
    let view = Admin::new(globals, &flags.cluster)?.view().await?;
    let nodes: Vec<&NodeInfo> = view.nodes.values().filter(|node| node.duty != Duty::Removed).collect();
    if nodes.is_empty() {
        return Err(Failure::new(
            Exit::Unavailable,
            "the cluster has no storage nodes; start one with dhtctl storaged",
        ));
    }
    let verifier = Verifier {
        leaders: globals.leaders(&flags.cluster)?,
        bytes_per_second: flags.rate,
        timeout: globals.timeout,
        progress: Progress::of_bytes(0),
        repairing_at: Cell::new(Instant::now()),
    };
    let results = join_all(nodes.into_iter().map(|node| verifier.verify(node))).await;
    drop(verifier);
    let not_intact = || results.iter().filter(|result| result.word() != "intact");
    output::print(
        globals.output,
        || text(&results),
        || json!({ "intact": not_intact().count() == 0, "nodes": results.iter().map(node_json).collect::<Vec<_>>() }),
        || not_intact().map(|result| result.node.id.to_string()).collect(),
    )?;
    Ok(exit(&results))
}

impl Verifier {
    async fn verify(&self, node: &NodeInfo) -> NodeResult {
        let mut report = VerifyProgress::default();
        let mut heard_at = Instant::now();
        let failure = loop {
            let Err(error) = self.follow(node, &mut report, &mut heard_at).await else {
                break (!report.finished).then(|| Failure::new(Exit::Unavailable, report.problem.clone()));
            };
            let is_rebuilding = report.repair() == Repair::Running;
            // A node that has begun continues after a restart.
            if report.pass == 0 || heard_at.elapsed() > if is_rebuilding { REBUILDING_MAX } else { self.timeout } {
                break Some(to_failure(error));
            }
            if is_rebuilding {
                self.repairing_at.set(Instant::now());
            }
            tokio::time::sleep(RECONNECT_AFTER).await;
        };
        NodeResult { node: node.clone(), report, failure }
    }

    /// Keeps `report` up to date, until the node has nothing more to do or the connection is lost.
    async fn follow(
        &self,
        node: &NodeInfo,
        report: &mut VerifyProgress,
        heard_at: &mut Instant,
    ) -> Result<(), client::Error> {
        let mut verification = self.leaders.verify(node, self.bytes_per_second, report.pass, self.timeout).await?;
        loop {
            let mut newer = verification.progress().await?;
            *heard_at = Instant::now();
            newer.total_bytes = if report.pass == 0 { newer.total_bytes } else { report.total_bytes };
            self.progress.expect_more(newer.total_bytes - report.total_bytes);
            self.progress.add(done_bytes(&newer).saturating_sub(done_bytes(report)));
            if newer.repair() == Repair::Running || newer.repair != report.repair {
                self.repairing_at.set(Instant::now());
                self.progress.say("damage found");
            }
            *report = newer;
            let is_repairing = matches!(report.repair(), Repair::Running | Repair::Waiting)
                && self.repairing_at.get().elapsed() < WAITING_MAX;
            if !report.problem.is_empty() || (report.finished && !is_repairing) {
                return Ok(());
            }
        }
    }
}

fn done_bytes(report: &VerifyProgress) -> u64 {
    if report.finished { report.total_bytes } else { report.read_bytes.min(report.total_bytes) }
}

fn exit(results: &[NodeResult]) -> Exit {
    if results.iter().any(|result| !result.report.damage.is_empty()) {
        return Exit::NotFound;
    }
    match results.iter().find(|result| !result.report.finished) {
        Some(NodeResult { failure: Some(failure), .. }) if failure.exit == Exit::Denied => Exit::Denied,
        Some(_) => Exit::Unavailable,
        None => Exit::Done,
    }
}

fn repair_word(repair: Repair) -> Option<&'static str> {
    match repair {
        Repair::None => None,
        Repair::Waiting => Some("waiting"),
        Repair::Running => Some("running"),
        Repair::Done => Some("done"),
        Repair::Failed => Some("failed"),
    }
}

fn text(results: &[NodeResult]) -> String {
    let row = |result: &NodeResult| {
        let (node, read) = (&result.node, output::bytes(result.report.read_bytes));
        vec![node.id.to_string(), node.address.clone(), read, result.word().to_owned()]
    };
    let rows: Vec<_> = results.iter().map(row).collect();
    let mut lines = vec![output::table(&["node", "address", "read", "result"], &rows), String::new()];
    for NodeResult { node, report, failure } in results {
        lines.extend(report.damage.iter().map(|what| format!("{}: {what}", node.id)));
        let note = if report.repair_note.is_empty() { String::new() } else { format!(": {}", report.repair_note) };
        lines.extend(repair_word(report.repair()).map(|word| format!("{}: repair {word}{note}", node.id)));
        lines.extend(failure.iter().map(|failure| format!("{}: {}", node.id, failure.message)));
    }
    let damaged = results.iter().filter(|result| !result.report.damage.is_empty()).count();
    let unverified = results.iter().filter(|result| !result.report.finished).count();
    if damaged > 0 {
        lines
            .push(format!("Damage was found on {}. Check the disks, and see dhtctl status.", counted(damaged, "node")));
    }
    if unverified > 0 {
        lines.push(format!("{} could not be verified. See dhtctl status, and try again.", counted(unverified, "node")));
    }
    if damaged + unverified == 0 {
        lines.push("No damage was found.".to_owned());
    }
    lines.join("\n")
}

fn node_json(result: &NodeResult) -> Value {
    let NodeResult { node, report, failure } = result;
    json!({
        "node": node.id.0,
        "address": node.address,
        "result": result.word(),
        "read_bytes": report.read_bytes,
        "damage": report.damage,
        "repair": repair_word(report.repair()).map(|state| json!({ "state": state, "note": report.repair_note })),
        "error": failure.as_ref().map(|failure| &failure.message),
    })
}
