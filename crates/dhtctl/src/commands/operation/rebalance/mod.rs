//! `rebalance plan|status|pause|resume|abort`: how data moves between storage nodes.

pub(crate) mod plan;
pub(crate) mod progress;
mod status;

use crate::connection::admin::Admin;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::parsers::NodeName;
use crate::terminal::output::{counted, print};
use clap::{Args, Subcommand};
use client::{Configure, Operation, Order};
use daemon::{Exit, Failure};
use serde_json::json;
use types::Duty;
use types::limits::REPLICATION_MAX;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum RebalanceAction {
    /// Show what will move, or what a change would move. Changes nothing.
    Plan(PlanFlags),
    /// Show what is moving, how far it is, and what blocks it.
    Status(StatusFlags),
    /// Start no more moves. Those under way are completed.
    Pause(ClusterFlags),
    /// Start moves again after a pause or an abort.
    Resume(ClusterFlags),
    /// Cancel copies that are under way, and start no more moves.
    Abort(ClusterFlags),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct PlanFlags {
    /// Show what draining these nodes would move.
    #[arg(long, value_name = "NODE,…", group = "if_done", value_delimiter = ',')]
    drain: Vec<NodeName>,
    /// Show what removing these nodes would move.
    #[arg(long, value_name = "NODE,…", group = "if_done", value_delimiter = ',')]
    remove: Vec<NodeName>,
    /// Show what another number of replicas would move.
    #[arg(long, value_name = "N", group = "if_done", value_parser = clap::value_parser!(u8).range(1..=i64::from(REPLICATION_MAX)))]
    replication: Option<u8>,
    /// Show what another weight of a node would move.
    #[arg(long, value_name = "NODE=WEIGHT", group = "if_done", value_parser = node_weight)]
    weight: Option<(NodeName, u32)>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct StatusFlags {
    /// Wait until all data is where it belongs. Exits with 3 if some can't get there now. A terminal shows a progress bar.
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

fn node_weight(text: &str) -> Result<(NodeName, u32), String> {
    let parsed = text.split_once('=').and_then(|(node, weight)| Some((node.parse().ok()?, weight.parse().ok()?)));
    parsed.ok_or_else(|| "write it as n3=200".to_owned())
}

pub(crate) async fn run(globals: &GlobalFlags, action: RebalanceAction) -> Result<Exit, Failure> {
    match action {
        RebalanceAction::Plan(flags) => {
            let admin = Admin::new(globals, &flags.cluster)?;
            let if_done = order(&admin, &flags).await?;
            plan::run(globals, &admin, if_done.as_ref()).await
        }
        RebalanceAction::Status(flags) => {
            status::run(globals, &Admin::new(globals, &flags.cluster)?, flags.watch).await
        }
        RebalanceAction::Pause(cluster) => control(globals, &cluster, &Operation::PauseMoves).await,
        RebalanceAction::Resume(cluster) => control(globals, &cluster, &Operation::ResumeMoves).await,
        RebalanceAction::Abort(cluster) => control(globals, &cluster, &Operation::AbortMoves).await,
    }
}

/// The change whose moves are to be planned, if there is one.
async fn order(admin: &Admin, flags: &PlanFlags) -> Result<Option<Order>, Failure> {
    Ok(if !flags.drain.is_empty() {
        Some(Order::set_duties(&admin.node_ids(&flags.drain).await?, Duty::Draining))
    } else if !flags.remove.is_empty() {
        Some(Order::set_duties(&admin.node_ids(&flags.remove).await?, Duty::Removed))
    } else if let Some((name, weight)) = &flags.weight {
        Some(Order::from(&Operation::SetWeight { node: admin.node_id(name).await?, weight: *weight }))
    } else {
        let replication = |replication| Configure { replication: Some(replication), ..Configure::default() };
        flags.replication.map(|replicas| Order::from(&Operation::Configure(replication(replicas))))
    })
}

/// Pauses, resumes or aborts moves.
async fn control(globals: &GlobalFlags, cluster: &ClusterFlags, operation: &Operation) -> Result<Exit, Failure> {
    let admin = Admin::new(globals, cluster)?;
    let epoch = admin.operate(operation).await?;
    let moves = admin.moves().await?;
    let (underway, planned) = (moves.underway.len(), moves.planned.len());
    let text = || match operation {
        Operation::ResumeMoves => {
            let count = counted(underway + planned, "replica");
            format!("resumed: {count} to move; follow with: dhtctl rebalance status --watch")
        }
        Operation::AbortMoves => {
            let completed = match underway {
                0 => String::new(),
                _ => format!("{} already copied and will be completed, ", counted(underway, "replica")),
            };
            format!("aborted: {completed}{planned} wait for: dhtctl rebalance resume")
        }
        _ => format!("paused: {underway} under way will be completed, {planned} wait for: dhtctl rebalance resume"),
    };
    print(
        globals.output,
        text,
        || json!({ "epoch": epoch.0, "paused": moves.paused, "underway": underway, "planned": planned }),
        || vec![if moves.paused { "paused" } else { "going" }.to_owned()],
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::NodeId;

    #[test]
    fn a_weight_belongs_to_a_node() {
        assert_eq!(node_weight("n3=200"), Ok((NodeName::Id(NodeId(3)), 200)));
        assert_eq!(node_weight("h:1=50"), Ok((NodeName::Address("h:1".into()), 50)));
        for invalid in ["n3", "n3=", "=3", "n3=-1", "bob=3"] {
            assert!(node_weight(invalid).is_err(), "{invalid}");
        }
    }
}
