//! `node drain|remove|cordon|uncordon|weight`: changes what storage nodes are used for.

use crate::commands::inspection::nodes::duty_name;
use crate::commands::operation::rebalance::plan;
use crate::commands::operation::{compact, duties};
use crate::connection::admin::Admin;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::parsers::NodeName;
use crate::terminal::output::{self, counted, print};
use crate::terminal::waiting;
use clap::{Args, Subcommand};
use client::{Move, Moves, Operation, Order};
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
    /// Move all data off nodes, so that they can be stopped. Every partition keeps all its replicas meanwhile.
    Drain(DrainFlags),
    /// Give up dead or drained nodes. Their replicas are rebuilt on other nodes.
    Remove(LeaveFlags),
    /// Move no more data to nodes. They keep what they have.
    Cordon(NodeList),
    /// Use nodes normally again. Ends a cordon or a drain.
    Uncordon(NodeList),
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
pub(crate) struct NodeList {
    /// The nodes, each as n3, 3 or its address. `dhtctl nodes` lists them.
    #[arg(value_name = "NODE", required = true, value_delimiter = ',')]
    nodes: Vec<NodeName>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct DrainFlags {
    /// Wait until the nodes are empty.
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
    #[command(flatten)]
    leave: LeaveFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct LeaveFlags {
    /// Print what would move, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Don't ask if the other nodes are spread over too few zones or hosts.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    list: NodeList,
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
    let at_once = |list| LeaveFlags { dry_run: false, yes: true, list };
    match action {
        NodeAction::Drain(flags) => set_duty(globals, &flags.leave, Duty::Draining, flags.wait).await,
        NodeAction::Remove(flags) => set_duty(globals, &flags, Duty::Removed, false).await,
        NodeAction::Cordon(list) => set_duty(globals, &at_once(list), Duty::Cordoned, false).await,
        NodeAction::Uncordon(list) => set_duty(globals, &at_once(list), Duty::Active, false).await,
        NodeAction::Compact(flags) => compact::run(globals, &flags.node, &flags.cluster).await,
        NodeAction::Weight(flags) => {
            let admin = Admin::new(globals, &flags.node.cluster)?;
            let (node, weight) = (admin.node_id(&flags.node.node).await?, flags.weight);
            let epoch = admin.operate(&Operation::SetWeight { node, weight }).await?;
            let moves = admin.moves().await?;
            print(
                globals.output,
                || format!("{node} now has weight {weight}; {}", next_steps(&moves)),
                || json!({ "node": node.0, "weight": weight, "epoch": epoch.0 }),
                || vec![node.0.to_string()],
            )
        }
    }
}

async fn set_duty(globals: &GlobalFlags, flags: &LeaveFlags, duty: Duty, waits: bool) -> Result<Exit, Failure> {
    let admin = Admin::new(globals, &flags.list.cluster)?;
    let nodes = admin.node_ids(&flags.list.nodes).await?;
    if flags.dry_run {
        return plan::run(globals, &admin, Some(&Order::set_duties(&nodes, duty))).await;
    }
    let (epoch, moves) = duties::give(&admin, &nodes, duty, flags.yes).await?;
    let numbers = Vec::from_iter(nodes.iter().map(|node| node.0));
    let mut json = json!({ "nodes": numbers, "duty": duty_name(duty), "epoch": epoch.0 });
    if let [node] = numbers[..] {
        json["node"] = node.into();
    }
    let text = if waits {
        wait_until_empty(&admin, &nodes, epoch).await?;
        json["holds"] = 0.into();
        format!(
            "{} {} empty and can be stopped",
            output::node_list(&nodes),
            if nodes.len() == 1 { "is" } else { "are" }
        )
    } else {
        json["leaving_partitions"] = leaving(&moves, &nodes).count().into();
        let is_held = |view: View| nodes.iter().any(|node| partitions_on(&view, *node).is_ok_and(|count| count > 0));
        match duty == Duty::Removed
            && leaving(&moves, &nodes).next().is_none()
            && is_held(admin.confirmed_view().await?)
        {
            true => format!(
                "removed {}; nothing can be rebuilt now: see dhtctl rebalance status",
                output::node_list(&nodes)
            ),
            false => duty_text(&nodes, duty, &moves),
        }
    };
    print(globals.output, || text, || json, || numbers.iter().map(u64::to_string).collect())
}

fn leaving<'a>(moves: &'a Moves, nodes: &'a [NodeId]) -> impl Iterator<Item = &'a Move> {
    moves.underway.iter().chain(&moves.planned).filter(|moving| moving.leaves.is_some_and(|node| nodes.contains(&node)))
}

fn duty_text(nodes: &[NodeId], duty: Duty, moves: &Moves) -> String {
    let count = counted(leaving(moves, nodes).count(), if nodes.len() == 1 { "partition" } else { "replica" });
    let bytes = output::bytes(leaving(moves, nodes).map(|moving| moving.bytes).sum());
    let (empty, names, next) = (leaving(moves, nodes).next().is_none(), output::node_list(nodes), next_steps(moves));
    let [is, has, it, keeps] = match nodes {
        [_] => ["is", "has", "it", "keeps its data and gets"],
        _ => ["are", "have", "them", "keep their data and get"],
    };
    match duty {
        Duty::Draining if empty => {
            format!("{names} {is} draining and {has} nothing to move; check dhtctl nodes before you stop {it}")
        }
        Duty::Draining => format!("{names} {is} draining: {count} to move off {it}, {bytes}; {next}"),
        Duty::Removed if empty => {
            format!("removed {names}; {} empty", if nodes.len() == 1 { "it was" } else { "they were" })
        }
        Duty::Removed => format!("removed {names}: {count} to rebuild on other nodes, {bytes}; {next}"),
        Duty::Cordoned => {
            let arguments = Vec::from_iter(nodes.iter().map(NodeId::to_string)).join(" ");
            format!("{names} {keeps} no more; to undo: dhtctl node uncordon {arguments}")
        }
        Duty::Active => format!("{names} {is} used normally; {next}"),
    }
}

/// What happens next, and how to follow it.
fn next_steps(moves: &Moves) -> String {
    match moves.underway.len() + moves.planned.len() {
        0 if moves.outlook.unfinished.is_empty() => "nothing has to move".to_owned(),
        0 => "nothing can move now: see dhtctl rebalance status".to_owned(),
        _ if moves.paused => PAUSED.to_owned(),
        count => format!("{count} replicas to move in total; follow with: dhtctl rebalance status --watch"),
    }
}

/// Waits until no partition needs the nodes.
pub(crate) async fn wait_until_empty(admin: &Admin, nodes: &[NodeId], since: Epoch) -> Result<(), Failure> {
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
            let left = nodes.iter().map(|node| partitions_on(&view, *node)).sum::<Result<usize, Failure>>()?;
            if left == 0 {
                break;
            }
            let left = format!("{} left on {}", counted(left, "replica"), output::node_list(nodes));
            bar.iter().for_each(|bar| bar.set_message(left.clone()));
        }
        let paused = moves.paused.then(|| PAUSED.to_owned());
        let unfinished =
            moves.outlook.unfinished.into_iter().filter(|_| moves.underway.is_empty() && moves.planned.is_empty());
        for line in moves.underway.iter().filter_map(|moving| moving.blocked.clone()).chain(paused).chain(unfinished) {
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
        let mut waiting = Moves::default();
        waiting.outlook.unfinished.push("a replica is missing".into());
        assert!(duty_text(&[NodeId(3)], Duty::Active, &waiting).contains("nothing can move now"));
        let moves = Moves { underway: vec![moving(3)], planned: vec![moving(3), moving(1)], ..Moves::default() };
        assert_eq!(
            duty_text(&[NodeId(3)], Duty::Draining, &moves),
            "n3 is draining: 2 partitions to move off it, 2.0 MiB; 3 replicas to move in total; \
             follow with: dhtctl rebalance status --watch"
        );
        let paused = Moves { paused: true, ..moves };
        assert!(duty_text(&[NodeId(3)], Duty::Removed, &paused).ends_with("start them with: dhtctl rebalance resume"));
        assert_eq!(duty_text(&[NodeId(3)], Duty::Removed, &Moves::default()), "removed n3; it was empty");
        assert!(duty_text(&[NodeId(3)], Duty::Cordoned, &Moves::default()).contains("dhtctl node uncordon n3"));
        assert_eq!(
            duty_text(&[NodeId(3)], Duty::Active, &Moves::default()),
            "n3 is used normally; nothing has to move"
        );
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
