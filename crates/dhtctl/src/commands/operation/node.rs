//! `node drain|remove|cordon|uncordon|weight`: changes what one storage node is used for.

use crate::commands::inspection::nodes::duty_name;
use crate::commands::operation::compact;
use crate::commands::operation::rebalance::plan;
use crate::connection::admin::Admin;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::parsers::NodeName;
use crate::terminal::output::{self, counted, print};
use crate::terminal::waiting;
use clap::{Args, Subcommand};
use client::{Move, Moves, Operation};
use daemon::{Exit, Failure};
use indicatif::ProgressBar;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;
use types::{Duty, Epoch, NodeId, View};

/// How often `drain --wait` checks the progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const PAUSED: &str = "moves are paused; start them with: dhtctl rebalance resume";

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum NodeAction {
    /// Move all data off a node, so that it can be stopped. Every partition keeps all its replicas meanwhile.
    Drain(DrainFlags),
    /// Give up a dead node. Its replicas are rebuilt on other nodes.
    Remove(RemoveFlags),
    /// Move no more data to a node. It keeps what it has.
    Cordon(NodeFlags),
    /// Use a node normally again. Ends a cordon or a drain.
    Uncordon(NodeFlags),
    /// Change how much data a node gets, relative to the others.
    Weight(WeightFlags),
    /// Give the disk space of deleted keys back.
    #[command(after_help = compact::HELP)]
    Compact(NodeFlags),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct NodeFlags {
    /// The node: n3, 3 or its address. `dhtctl nodes` lists them.
    node: NodeName,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct DrainFlags {
    /// Print what would move, and change nothing.
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Wait until the node is empty.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    node: NodeFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RemoveFlags {
    /// Print what would move, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    node: NodeFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct WeightFlags {
    #[command(flatten)]
    node: NodeFlags,
    /// The default is 100. A node with weight 200 gets twice as much data.
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    weight: u32,
}

pub(crate) async fn run(globals: &GlobalFlags, action: NodeAction) -> Result<Exit, Failure> {
    match action {
        NodeAction::Drain(flags) => {
            let admin = Admin::new(globals, &flags.node.cluster)?;
            drain(globals, &admin, &flags).await
        }
        NodeAction::Remove(flags) => {
            let admin = Admin::new(globals, &flags.node.cluster)?;
            let node = admin.node_id(&flags.node.node).await?;
            set_duty(globals, &admin, node, Duty::Removed, flags.dry_run).await
        }
        NodeAction::Cordon(flags) => {
            let admin = Admin::new(globals, &flags.cluster)?;
            set_duty(globals, &admin, admin.node_id(&flags.node).await?, Duty::Cordoned, false).await
        }
        NodeAction::Uncordon(flags) => {
            let admin = Admin::new(globals, &flags.cluster)?;
            set_duty(globals, &admin, admin.node_id(&flags.node).await?, Duty::Active, false).await
        }
        NodeAction::Compact(flags) => compact::run(globals, &flags.node, &flags.cluster).await,
        NodeAction::Weight(flags) => {
            let admin = Admin::new(globals, &flags.node.cluster)?;
            let (node, weight) = (admin.node_id(&flags.node.node).await?, flags.weight);
            let epoch = admin.operate(&Operation::SetWeight { node, weight }).await?;
            let moves = admin.moves(None).await?;
            print(
                globals.output,
                || format!("{node} now has weight {weight}; {}", next_steps(&moves)),
                || json!({ "node": node.0, "weight": weight, "epoch": epoch.0 }),
                || vec![node.0.to_string()],
            )
        }
    }
}

async fn drain(globals: &GlobalFlags, admin: &Admin, flags: &DrainFlags) -> Result<Exit, Failure> {
    let node = admin.node_id(&flags.node.node).await?;
    if !flags.wait {
        return set_duty(globals, admin, node, Duty::Draining, flags.dry_run).await;
    }
    let epoch = admin.operate(&Operation::SetDuty { node, duty: Duty::Draining }).await?;
    wait_until_empty(admin, node, epoch).await?;
    print(
        globals.output,
        || format!("{node} is empty and can be stopped"),
        || json!({ "node": node.0, "duty": duty_name(Duty::Draining), "epoch": epoch.0, "holds": 0 }),
        || vec![node.0.to_string()],
    )
}

async fn set_duty(
    globals: &GlobalFlags,
    admin: &Admin,
    node: NodeId,
    duty: Duty,
    dry_run: bool,
) -> Result<Exit, Failure> {
    let operation = Operation::SetDuty { node, duty };
    if dry_run {
        return plan::run(globals, admin, Some(&operation)).await;
    }
    let epoch = admin.operate(&operation).await?;
    let moves = admin.moves(None).await?;
    print(
        globals.output,
        || duty_text(node, duty, &moves),
        || {
            let leaving = leaving(&moves, node).count();
            json!({ "node": node.0, "duty": duty_name(duty), "epoch": epoch.0, "leaving_partitions": leaving })
        },
        || vec![node.0.to_string()],
    )
}

fn leaving(moves: &Moves, node: NodeId) -> impl Iterator<Item = &Move> {
    moves.underway.iter().chain(&moves.planned).filter(move |moving| moving.leaves == Some(node))
}

fn duty_text(node: NodeId, duty: Duty, moves: &Moves) -> String {
    let count = counted(leaving(moves, node).count(), "partition");
    let bytes = output::bytes(leaving(moves, node).map(|moving| moving.bytes).sum());
    let empty = leaving(moves, node).next().is_none();
    match duty {
        Duty::Draining if empty => {
            format!("{node} is draining and has nothing to move; check dhtctl nodes before you stop it")
        }
        Duty::Draining => format!("{node} is draining: {count} to move off it, {bytes}; {}", next_steps(moves)),
        Duty::Removed if empty => format!("removed {node}; it was empty"),
        Duty::Removed => format!("removed {node}: {count} to rebuild on other nodes, {bytes}; {}", next_steps(moves)),
        Duty::Cordoned => {
            format!("{node} keeps its data and gets no more; to undo: dhtctl node uncordon {node}")
        }
        Duty::Active => format!("{node} is used normally; {}", next_steps(moves)),
    }
}

/// What happens next, and how to follow it.
fn next_steps(moves: &Moves) -> String {
    match moves.underway.len() + moves.planned.len() {
        0 => "nothing has to move".to_owned(),
        _ if moves.paused => PAUSED.to_owned(),
        count => format!("{count} replicas to move in total; follow with: dhtctl rebalance status --watch"),
    }
}

/// Waits until no partition needs the node.
pub(crate) async fn wait_until_empty(admin: &Admin, node: NodeId, since: Epoch) -> Result<(), Failure> {
    let bar = waiting::take_terminal().then(ProgressBar::new_spinner);
    let mut reported = BTreeSet::new();
    let mut every = tokio::time::interval(POLL_INTERVAL);
    every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        every.tick().await;
        let moves = admin.moves_with_retries().await?;
        let view = admin.view().await?;
        // The answer may come from a server that has not seen the drain yet.
        if view.epoch >= since {
            if partitions_on(&view, node)? == 0 {
                break;
            }
            let left = format!("{} left on {node}", counted(partitions_on(&view, node)?, "partition"));
            bar.iter().for_each(|bar| bar.set_message(left.clone()));
        }
        let paused = moves.paused.then(|| PAUSED.to_owned());
        for line in moves.underway.iter().filter_map(|moving| moving.blocked.clone()).chain(paused) {
            if reported.insert(line.clone()) {
                match &bar {
                    Some(bar) => bar.println(line),
                    None => output::note(&line),
                }
            }
        }
        bar.iter().for_each(ProgressBar::tick);
    }
    bar.iter().for_each(ProgressBar::finish_and_clear);
    Ok(())
}

/// How many partitions need a draining node.
///
/// # Errors
/// If the drain was cancelled.
fn partitions_on(view: &View, node: NodeId) -> Result<usize, Failure> {
    // A dead node without partitions disappears from the view.
    let Some(info) = view.nodes.get(&node) else { return Ok(0) };
    if !info.duty.leaves() {
        let duty = duty_name(info.duty);
        return Err(Failure::new(Exit::Denied, format!("the drain of {node} was cancelled; the node is {duty}")));
    }
    Ok(view.configurations.iter().filter(|configuration| configuration.names(node)).count())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use types::{ClusterId, Configuration, Incarnation, NodeInfo, PartitionCount, PartitionId};

    fn moving(leaves: u64) -> Move {
        Move {
            partition: PartitionId(1),
            joins: Some(NodeId(4)),
            leaves: Some(NodeId(leaves)),
            primary: Some(NodeId(2)),
            filling: false,
            keys: 1,
            bytes: 1 << 20,
            blocked: None,
        }
    }

    /// Guards against counting moves of other nodes.
    #[test]
    fn the_answer_says_what_happens_next() {
        let moves = Moves { underway: vec![moving(3)], planned: vec![moving(3), moving(1)], ..Moves::default() };
        assert_eq!(
            duty_text(NodeId(3), Duty::Draining, &moves),
            "n3 is draining: 2 partitions to move off it, 2.0 MiB; 3 replicas to move in total; \
             follow with: dhtctl rebalance status --watch"
        );
        let paused = Moves { paused: true, ..moves };
        assert!(duty_text(NodeId(3), Duty::Removed, &paused).ends_with("start them with: dhtctl rebalance resume"));
        assert_eq!(duty_text(NodeId(3), Duty::Removed, &Moves::default()), "removed n3; it was empty");
        assert!(duty_text(NodeId(3), Duty::Cordoned, &Moves::default()).contains("dhtctl node uncordon n3"));
        assert_eq!(duty_text(NodeId(3), Duty::Active, &Moves::default()), "n3 is used normally; nothing has to move");
    }

    /// Guards against a node that is called empty although a partition still needs it, as a learner or until an
    /// activation.
    #[test]
    fn a_node_is_empty_once_no_partition_needs_it() {
        let mut view = View::new(ClusterId(1), PartitionCount::new(1).unwrap(), 2);
        let info = NodeInfo {
            id: NodeId(3),
            address: "h:3".into(),
            http_address: String::new(),
            zone: String::new(),
            weight: 100,
            incarnation: Incarnation(1),
            accepted_at: Epoch(1),
            alive: true,
            duty: Duty::Draining,
        };
        view.nodes.insert(NodeId(3), info);
        let with = |configuration| View { configurations: vec![Arc::new(configuration)].into(), ..view.clone() };
        let elsewhere = Configuration { replicas: vec![NodeId(1)], ..Configuration::default() };
        assert_eq!(partitions_on(&with(elsewhere.clone()), NodeId(3)), Ok(0));
        assert_eq!(
            partitions_on(&with(Configuration { prior: vec![NodeId(3)], ..elsewhere.clone() }), NodeId(3)),
            Ok(1)
        );
        assert_eq!(partitions_on(&with(Configuration { learner: Some(NodeId(3)), ..elsewhere }), NodeId(3)), Ok(1));
        assert_eq!(partitions_on(&view, NodeId(9)), Ok(0), "it is not in the view");
        if let Some(info) = view.nodes.get_mut(&NodeId(3)) {
            info.duty = Duty::Active;
        }
        assert_eq!(partitions_on(&view, NodeId(3)).unwrap_err().exit, Exit::Denied);
    }
}
