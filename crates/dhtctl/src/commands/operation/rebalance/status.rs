//! `rebalance status`: what is moving, how far it is, and what blocks it.

use super::progress::{Progress, ProgressMeter, bytes_left, replicas_left};
use crate::connection::admin::Admin;
use crate::connection::global_flags::GlobalFlags;
use crate::terminal::output::{self, counted, print};
use crate::terminal::waiting;
use client::{Move, Moves};
use daemon::{Exit, Failure};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use types::{NodeId, PartitionId};

const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// How many moves each table lists.
const ROWS_MAX: usize = 16;
/// How many blocked moves are listed below the progress bar.
const BLOCKED_BELOW_BAR_MAX: usize = 5;

pub(super) async fn run(globals: &GlobalFlags, admin: &Admin, watch: bool) -> Result<Exit, Failure> {
    let moves = if watch { watch_until_complete(admin).await? } else { admin.moves().await? };
    let unfinished = &moves.outlook.unfinished;
    let raw = || vec![state(&moves, unfinished).to_owned()];
    let exit = print(globals.output, || text(&moves, unfinished), || json(&moves, unfinished), raw)?;
    // A script that has waited for the end must not go on as if it had come.
    Ok(if watch && !unfinished.is_empty() { Exit::Unavailable } else { exit })
}

/// Also ends if nothing more can move before a dead node returns or is replaced.
async fn watch_until_complete(admin: &Admin) -> Result<Moves, Failure> {
    let style = ProgressStyle::with_template("{wide_bar} {msg}")
        .map_err(|error| Failure::bug(format!("the progress bar's template: {error}")))?;
    let bar = if waiting::take_terminal() { ProgressBar::new(1).with_style(style) } else { ProgressBar::hidden() };
    let (mut meter, started) = (ProgressMeter::default(), Instant::now());
    let mut refresh = tokio::time::interval(REFRESH_INTERVAL);
    refresh.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        refresh.tick().await;
        let moves = admin.moves_with_retries().await?;
        if moves.complete {
            bar.finish_and_clear();
            return Ok(moves);
        }
        let progress = meter.read(started.elapsed(), &moves);
        // Empty partitions have no bytes, so the bar counts partitions.
        let (done, total) = match progress.bytes {
            0 => (progress.partitions_done as u64, progress.partitions as u64),
            bytes => (progress.bytes_done, bytes),
        };
        bar.set_length(total.max(1));
        bar.set_position(done);
        bar.set_message(bar_text(&progress, &moves, &moves.outlook.unfinished));
    }
}

fn bar_text(progress: &Progress, moves: &Moves, unfinished: &[String]) -> String {
    let mut text = match state(moves, unfinished) {
        "balancing" | "clearing" => headline(moves, unfinished),
        _ => progress.text(),
    };
    if moves.paused {
        text.push_str("  PAUSED: dhtctl rebalance resume");
    }
    let mut blocked = blocked(moves);
    blocked.extend(unfinished.iter().map(String::as_str));
    blocked.iter().take(BLOCKED_BELOW_BAR_MAX).for_each(|line| text.push_str(&format!("\n  blocked: {line}")));
    let more = blocked.len().saturating_sub(BLOCKED_BELOW_BAR_MAX);
    if more > 0 {
        text.push_str(&format!("\n  and {more} more are blocked"));
    }
    text
}

/// What blocks each of the blocked moves.
fn blocked(moves: &Moves) -> Vec<&str> {
    moves.underway.iter().filter_map(|moving| moving.blocked.as_deref()).collect()
}

/// The state of all moves, in one word.
fn state(moves: &Moves, unfinished: &[String]) -> &'static str {
    let blocked = blocked(moves).len();
    if moves.complete && !moves.stranded.is_empty() {
        "stranded"
    } else if !unfinished.is_empty() && replicas_left(moves) == 0 {
        "incomplete"
    } else if moves.complete {
        "complete"
    } else if blocked > 0 && blocked == moves.underway.len() {
        "blocked"
    } else if moves.paused && moves.underway.is_empty() && !moves.planned.is_empty() {
        "paused"
    } else if replicas_left(moves) > 0 {
        "moving"
    } else if moves.handovers > 0 {
        "balancing"
    } else {
        "clearing"
    }
}

fn headline(moves: &Moves, unfinished: &[String]) -> String {
    match state(moves, unfinished) {
        "complete" => "Complete: every replica is where it belongs, and nothing is left to delete".to_owned(),
        "incomplete" => "nothing can move now, but some replicas are not where they belong".to_owned(),
        "stranded" => "nothing is moving, but partitions have lost their majority".to_owned(),
        "balancing" => {
            let partitions = counted(moves.handovers as usize, "partition");
            format!("every replica is where it belongs; {partitions} will get another primary")
        }
        "clearing" => "every replica is where it belongs; old copies are being deleted".to_owned(),
        state => {
            let (underway, planned) = (moves.underway.len(), moves.planned.len());
            format!("{state}: {underway} under way, {planned} planned, {} to copy", output::bytes(bytes_left(moves)))
        }
    }
}

fn text(moves: &Moves, unfinished: &[String]) -> String {
    let mut text = headline(moves, unfinished);
    if moves.paused {
        text.push_str("\nmoves are paused; start them with: dhtctl rebalance resume");
    }
    if !moves.underway.is_empty() {
        text.push_str(&format!("\n\nunder way\n{}", moves_table(&moves.underway)));
    }
    if !moves.planned.is_empty() {
        text.push_str(&format!("\n\nplanned\n{}", moves_table(&moves.planned)));
    }
    let blocked = blocked(moves);
    if !blocked.is_empty() {
        text.push_str("\n\nblocked");
        blocked.iter().for_each(|line| text.push_str(&format!("\n  {line}")));
    }
    if !unfinished.is_empty() {
        text.push_str(&format!("\n\nleft undone\n  {}", unfinished.join("\n  ")));
    }
    if !moves.stranded.is_empty() {
        let partitions: Vec<PartitionId> = moves.stranded.iter().map(|stranded| stranded.partition).collect();
        let (count, names) = (counted(partitions.len(), "partition"), output::partition_list(&partitions));
        text.push_str(&format!(
            "\n\nWITHOUT A MAJORITY: {count} ({names}); start their nodes again, or save the rest: dhtctl recover"
        ));
    }
    text.push_str(&left_to_delete(moves));
    let sent: Vec<String> = moves
        .nodes
        .iter()
        .filter(|node| node.filled_bytes > 0)
        .map(|node| format!("{} {}", node.node, output::bytes(node.filled_bytes)))
        .collect();
    if !sent.is_empty() {
        text.push_str(&format!("\n\nsent to other nodes since the last start: {}", sent.join(", ")));
    }
    text
}

/// Which nodes still have to delete old copies.
fn left_to_delete(moves: &Moves) -> String {
    if moves.complete {
        return String::new();
    }
    let surplus = moves.nodes.iter().filter_map(|node| Some((node.node, node.surplus?)));
    let surplus: Vec<String> =
        surplus.filter(|(_, surplus)| *surplus > 0).map(|(node, surplus)| format!("{surplus} on {node}")).collect();
    let unknown: Vec<NodeId> = moves.nodes.iter().filter(|node| node.surplus.is_none()).map(|node| node.node).collect();
    let mut text = String::new();
    if !surplus.is_empty() {
        text.push_str(&format!("\n\nold copies to delete: {}", surplus.join(", ")));
    }
    if !unknown.is_empty() && replicas_left(moves) == 0 {
        let nodes = output::node_list(&unknown);
        text.push_str(&format!("\n\nnot checked for old copies since the last change: {nodes}"));
    }
    text
}

fn moves_table(moves: &[Move]) -> String {
    let name = |node: Option<NodeId>| node.map_or("–".to_owned(), |node| node.to_string());
    let row = |moving: &Move| {
        let state = match moving {
            Move { blocked: Some(_), .. } => "blocked",
            Move { filling: true, .. } => "copying",
            _ => "–",
        };
        let bytes = output::bytes(moving.bytes);
        let [joins, leaves, primary] = [moving.joins, moving.leaves, moving.primary].map(name);
        vec![moving.partition.to_string(), leaves, joins, primary, moving.keys.to_string(), bytes, state.to_owned()]
    };
    let rows: Vec<_> = moves.iter().take(ROWS_MAX).map(row).collect();
    let table = output::table(&["partition", "from", "to", "primary", "keys", "bytes", "state"], &rows);
    match moves.len().saturating_sub(ROWS_MAX) {
        0 => table,
        more => format!("{table}\n  and {more} more"),
    }
}

fn json(moves: &Moves, unfinished: &[String]) -> Value {
    let id = |node: Option<NodeId>| node.map(|node| node.0);
    let moving = |moving: &Move| {
        json!({
            "partition": moving.partition.0, "joins": id(moving.joins), "leaves": id(moving.leaves),
            "primary": id(moving.primary), "filling": moving.filling, "keys": moving.keys, "bytes": moving.bytes,
            "blocked": moving.blocked,
        })
    };
    let all = |list: &[Move]| list.iter().map(moving).collect::<Vec<_>>();
    let node = |moves: &client::NodeMoves| {
        let client::NodeMoves { node, filled_bytes, surplus } = moves;
        json!({ "node": node.0, "sent_bytes": filled_bytes, "surplus": surplus })
    };
    json!({
        "epoch": moves.epoch.0,
        "state": state(moves, unfinished),
        "complete": moves.complete && unfinished.is_empty(),
        "unfinished": unfinished,
        "paused": moves.paused,
        "bytes_to_copy": bytes_left(moves),
        "underway": all(&moves.underway),
        "planned": all(&moves.planned),
        "handovers": moves.handovers,
        "nodes": moves.nodes.iter().map(node).collect::<Vec<_>>(),
        "without_majority": moves.stranded.iter().map(|stranded| stranded.partition.0).collect::<Vec<_>>(),
        "tolerates_now": moves.tolerates_now,
        "tolerates_then": moves.tolerates_then,
    })
}

#[cfg(test)]
mod tests {
    use super::super::plan::tests::moving;
    use super::*;
    use client::{NodeMoves, Stranded};

    fn moves() -> Moves {
        let blocked =
            "p7 has no majority without n3: start them again, or give up what only they have (dhtctl recover)";
        Moves {
            underway: vec![
                Move { filling: true, ..moving(0, 4, 1, 2, 3 << 20) },
                Move { blocked: Some(blocked.into()), ..moving(7, 4, 0, 3, 1 << 20) },
            ],
            planned: vec![moving(9, 4, 1, 1, 2 << 20)],
            nodes: vec![
                NodeMoves { node: NodeId(1), filled_bytes: 5 << 20, surplus: Some(2) },
                NodeMoves { node: NodeId(2), filled_bytes: 0, surplus: None },
            ],
            ..Moves::default()
        }
    }

    #[test]
    fn status_shows_all_moves_and_what_blocks_them() {
        assert_eq!(
            text(&moves(), &[]),
            "\
moving: 2 under way, 1 planned, 5.0 MiB to copy

under way
  partition  from  to  primary  keys    bytes  state
  p0         n1    n4  n2         10  3.0 MiB  copying
  p7         –     n4  n3         10  1.0 MiB  blocked

planned
  partition  from  to  primary  keys    bytes  state
  p9         n1    n4  n1         10  2.0 MiB      –

blocked
  p7 has no majority without n3: start them again, or give up what only they have (dhtctl recover)

old copies to delete: 2 on n1

sent to other nodes since the last start: n1 5.0 MiB"
        );
        let json = json(&moves(), &[]);
        assert_eq!((&json["state"], &json["bytes_to_copy"]), (&json!("moving"), &json!(5 << 20)));
        assert_eq!(json["underway"][1]["leaves"], Value::Null);
    }

    /// Guards against "Complete" while data is still moving or being deleted.
    #[test]
    fn complete_is_printed_only_if_the_viewleaders_say_so() {
        let mut moved = Moves { underway: vec![], planned: vec![], ..moves() };
        assert_eq!(state(&moved, &[]), "clearing");
        assert!(!text(&moved, &[]).to_lowercase().contains("complete"), "{}", text(&moved, &[]));
        assert!(
            text(&moved, &[]).contains("not checked for old copies since the last change: n2"),
            "{}",
            text(&moved, &[])
        );
        moved.handovers = 3;
        assert!(text(&moved, &[]).contains("3 partitions will get another primary"), "{}", text(&moved, &[]));
        moved.complete = true;
        assert!(text(&moved, &[]).starts_with("Complete: "), "{}", text(&moved, &[]));
        let lacking = ["a replica is missing".to_owned()];
        assert!(!text(&moved, &lacking).contains("Complete") && text(&moved, &lacking).contains(&lacking[0]));
        assert_eq!(json(&moved, &lacking)["complete"], false);
    }

    /// Guards against a cluster that looks fine although partitions are lost or moves can't continue.
    #[test]
    fn lost_partitions_and_blocked_moves_are_shown() {
        let stranded =
            Stranded { partition: PartitionId(3), members: vec![], survivors: vec![], primary_survives: false };
        let lost = text(&Moves { complete: true, stranded: vec![stranded], ..Moves::default() }, &[]);
        assert!(!lost.contains("Complete"), "{lost}");
        assert!(lost.contains("WITHOUT A MAJORITY: 1 partition (p3)") && lost.contains("dhtctl recover"), "{lost}");
        let paused = Moves { paused: true, underway: vec![], ..moves() };
        assert_eq!(state(&paused, &[]), "paused");
        let all_blocked = Moves { underway: moves().underway.split_off(1), ..moves() };
        assert_eq!(state(&all_blocked, &[]), "blocked");
        let progress = ProgressMeter::default().read(Duration::ZERO, &all_blocked);
        let text = bar_text(&progress, &all_blocked, &[]);
        assert!(text.contains("\n  blocked: p7 has no majority"), "{text}");
    }
}
