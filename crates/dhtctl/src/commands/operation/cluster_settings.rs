//! `cluster show` and `cluster set`: settings that apply to the whole cluster.

use crate::commands::operation::rebalance::plan;
use crate::connection::admin::Admin;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, counted, print};
use crate::terminal::question;
use clap::{Args, Subcommand};
use client::{Configure, GroupSize, Moves, Operation, Order};
use daemon::{Exit, Failure};
use serde_json::{Value, json};
use std::time::Duration;
use types::ProtocolLevel;
use types::limits::REPLICATION_MAX;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ClusterAction {
    /// Show all settings.
    Show(ClusterFlags),
    /// Change a setting.
    #[command(subcommand)]
    Set(Setting),
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Setting {
    /// How many replicas each partition has.
    Replication(Replication),
    /// How long a node may be dead before its replicas are rebuilt on other nodes.
    ReplaceAfter(ReplaceAfter),
    /// How much data per second a node sends to fill other nodes; 0 means no limit.
    RebalanceRate(RebalanceRate),
    /// How many replicas a node sends or receives at a time.
    MovesPerNode(MovesPerNode),
    /// How many nodes form a group, which holds all replicas of its partitions.
    GroupSize(Groups),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Replication {
    #[arg(value_name = "N", value_parser = clap::value_parser!(u8).range(1..=i64::from(REPLICATION_MAX)))]
    replicas: u8,
    /// Don't ask before lowering it.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ReplaceAfter {
    #[arg(value_name = "TIME", value_parser = daemon::settings::duration)]
    time: Duration,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RebalanceRate {
    #[arg(value_name = "SIZE", value_parser = daemon::settings::size_bytes)]
    bytes_per_second: u64,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct MovesPerNode {
    #[arg(value_name = "N")]
    moves: u32,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Groups {
    /// A number of nodes, auto (6, or twice the replication) or unlimited. A group splits at twice its size.
    #[arg(value_name = "SIZE")]
    size: GroupSize,
    /// Print what would move and what is gained, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn run(globals: &GlobalFlags, action: ClusterAction) -> Result<Exit, Failure> {
    let (admin, change) = match action {
        ClusterAction::Show(cluster) => (Admin::new(globals, &cluster)?, None),
        ClusterAction::Set(Setting::GroupSize(Groups { size, dry_run: true, cluster })) => {
            return plan::run(globals, &Admin::new(globals, &cluster)?, Some(&Order::set_group_size(size))).await;
        }
        ClusterAction::Set(setting) => {
            if let Setting::Replication(Replication { replicas, yes: false, cluster }) = &setting
                && question::is_attended()
            {
                confirm_if_lower(&Admin::new(globals, cluster)?, *replicas).await?;
            }
            let (cluster, change) = order(setting)?;
            (Admin::new(globals, &cluster)?, Some(change))
        }
    };
    if let Some(change) = change {
        admin.operate(change).await?;
    }
    // After a change, too, show all settings.
    let moves = admin.moves().await?;
    let (groups, level) = (moves.outlook.group_size, admin.view().await?.level);
    print(globals.output, || text(&moves, groups, level), || json(&moves, groups, level), || raw(&moves, groups))
}

async fn confirm_if_lower(admin: &Admin, replicas: u8) -> Result<(), Failure> {
    let now = admin.view().await?.replication;
    if replicas >= now {
        return Ok(());
    }
    let risk = if replicas < 3 { " Keys will then stop if a single storage node fails." } else { "" };
    let warning = format!("This deletes {} of the {now} copies of every key.{risk}\n", now - replicas);
    question::confirm(&warning, "lower the replication", "changed")
}

fn order(setting: Setting) -> Result<(ClusterFlags, Order), Failure> {
    let nothing = Configure::default();
    let (cluster, change) = match setting {
        Setting::GroupSize(Groups { size, cluster, .. }) => return Ok((cluster, Order::set_group_size(size))),
        Setting::Replication(Replication { replicas, cluster, .. }) => {
            (cluster, Configure { replication: Some(replicas), ..nothing })
        }
        Setting::ReplaceAfter(ReplaceAfter { time, cluster }) => {
            let after_ms = u64::try_from(time.as_millis())
                .map_err(|_| Failure::usage("replace-after is too long; write it as 10m"))?;
            (cluster, Configure { replace_after_ms: Some(after_ms), ..nothing })
        }
        Setting::RebalanceRate(RebalanceRate { bytes_per_second, cluster }) => {
            (cluster, Configure { fill_bytes_per_second: Some(bytes_per_second), ..nothing })
        }
        Setting::MovesPerNode(MovesPerNode { moves, cluster }) => {
            (cluster, Configure { moves_per_node: Some(moves), ..nothing })
        }
    };
    Ok((cluster, Order::from(&Operation::Configure(change))))
}

/// Name, value and meaning. `cluster set` accepts the names and values as they are printed.
fn rows(moves: &Moves, groups: GroupSize) -> impl Iterator<Item = (&'static str, String, String)> {
    let rate = moves.fill_bytes_per_second;
    let rate_meaning = match rate {
        0 => "no limit on how fast a node fills others".to_owned(),
        rate => format!("a node fills others with at most {}/s", output::bytes(rate)),
    };
    let replace_after = humantime::format_duration(Duration::from_millis(moves.replace_after_ms)).to_string();
    let replace_meaning = format!("a node is replaced once it has been dead for {replace_after}");
    let groups_meaning = match groups.nodes(moves.replication) {
        Some(nodes) => {
            format!("the replicas of a partition are within a group of {nodes} to {} nodes", 2 * u64::from(nodes) - 1)
        }
        None => "any two nodes may share a partition".to_owned(),
    };
    [
        ("replication", moves.replication.to_string(), {
            format!("{} of each partition", counted(moves.replication as usize, "replica"))
        }),
        ("replace-after", replace_after.replace(' ', ""), replace_meaning),
        ("rebalance-rate", rate.to_string(), rate_meaning),
        ("moves-per-node", moves.moves_per_node.to_string(), {
            format!("a node sends or receives {} at a time", counted(moves.moves_per_node as usize, "replica"))
        }),
        ("group-size", groups.to_string(), groups_meaning),
    ]
    .into_iter()
}

fn text(moves: &Moves, groups: GroupSize, level: ProtocolLevel) -> String {
    let cells: Vec<_> =
        rows(moves, groups).map(|(name, value, meaning)| vec![name.to_owned(), value, meaning]).collect();
    let paused = if moves.paused { "\n\nmoves are paused; start them with: dhtctl rebalance resume" } else { "" };
    format!("{}\n\nprotocol level: {level}{paused}", output::table(&["setting", "value", "meaning"], &cells))
}

fn json(moves: &Moves, groups: GroupSize, level: ProtocolLevel) -> Value {
    json!({
        "epoch": moves.epoch.0,
        "replication": moves.replication,
        "replace_after_ms": moves.replace_after_ms,
        "rebalance_bytes_per_second": moves.fill_bytes_per_second,
        "moves_per_node": moves.moves_per_node,
        "group_size": groups.to_string(),
        "protocol_level": level.to_string(),
        "paused": moves.paused,
    })
}

fn raw(moves: &Moves, groups: GroupSize) -> Vec<String> {
    rows(moves, groups).map(|(name, value, _)| format!("{name} {value}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moves() -> Moves {
        Moves {
            replication: 3,
            replace_after_ms: 90_000,
            fill_bytes_per_second: 64 << 20,
            moves_per_node: 1,
            ..Moves::default()
        }
    }

    /// Guards against values that are printed and not accepted.
    #[test]
    fn settings_are_printed_as_they_are_set() {
        assert_eq!(
            text(&moves(), GroupSize::Auto, ProtocolLevel::V0_8),
            "  setting         value     meaning
  replication     3         3 replicas of each partition
  replace-after   1m30s     a node is replaced once it has been dead for 1m 30s
  rebalance-rate  67108864  a node fills others with at most 64.0 MiB/s
  moves-per-node  1         a node sends or receives 1 replica at a time
  group-size      auto      the replicas of a partition are within a group of 6 to 11 nodes

protocol level: 0.8"
        );
        let unlimited = Moves { fill_bytes_per_second: 0, paused: true, ..moves() };
        let shown = text(&unlimited, GroupSize::Unlimited, ProtocolLevel::V0_8);
        assert!(shown.contains("no limit") && shown.ends_with("dhtctl rebalance resume"), "{shown}");
        let typed = raw(&moves(), GroupSize::Auto);
        assert_eq!(typed[1], "replace-after 1m30s");
        assert_eq!(daemon::settings::duration("1m30s"), Ok(Duration::from_secs(90)));
        assert_eq!(daemon::settings::size_bytes("67108864"), Ok(64 << 20));
    }

    #[test]
    fn a_change_leaves_other_settings_alone() {
        let rate = RebalanceRate { bytes_per_second: 0, cluster: ClusterFlags::default() };
        let (_, change) = order(Setting::RebalanceRate(rate)).unwrap();
        let only_rate = Configure { fill_bytes_per_second: Some(0), ..Configure::default() };
        assert_eq!(change, Order::from(&Operation::Configure(only_rate)));
    }
}
