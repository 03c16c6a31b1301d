//! `status`: whether the cluster is healthy.

use crate::commands::access::cert::expiry_warning;
use crate::commands::inspection::leaders::{member_json, members_table, role};
use crate::commands::inspection::nodes::{node_json, nodes_summary};
use crate::connection::admin::Admin;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, counted, print};
use client::{ClusterStatus, MayFail, MemberStatus, Moves, Verdict};
use daemon::{Exit, Failure};
use serde_json::{Value, json};
use std::borrow::Borrow;
use types::PartitionId;
use types::health::{Program, Task};
use wire::MemberRole;

/// The most names in one line.
const NAMES_SHOWN_MAX: usize = 6;

pub(crate) async fn run(globals: &GlobalFlags, flags: &ClusterFlags) -> Result<Exit, Failure> {
    let admin = Admin::new(globals, flags)?;
    let (status, moves, failure) = match tokio::try_join!(admin.status(), admin.moves()) {
        Ok((status, moves)) => (status, moves, None),
        // Without a majority, a viewleader still knows which others are missing.
        Err(failure) => match admin.status_without_majority().await {
            Ok(mut status) => {
                // The last leader may not have noticed yet that it is alone.
                for member in status.members.iter_mut().filter(|member| role(member).is_leader()) {
                    member.role = MemberRole::Candidate.name().to_owned();
                }
                (status, Moves::default(), Some(failure))
            }
            Err(_) => return Err(failure),
        },
    };
    let scheme = if admin.authority().is_some() { "https" } else { "http" };
    print(
        globals.output,
        || status_text(&status, &moves, scheme),
        || status_json(&status, &moves),
        || vec![health(&status).to_owned()],
    )?;
    if admin.authority().is_some()
        && let Ok(directory) = globals.identity_directory_of(flags)
        && let Some(warning) = expiry_warning(&directory)
    {
        output::note(&warning);
    }
    if let Some(failure) = failure {
        return Err(failure);
    }
    // The exit code tells scripts whether every key can be read and written.
    let is_served = status.not_serving.is_empty() || !users_notice(&status);
    Ok(if status.has_map && status.without_quorum.is_empty() && is_served { Exit::Done } else { Exit::Unavailable })
}

/// The most serious problem, in one word.
pub(crate) fn health(status: &ClusterStatus) -> &'static str {
    if !has_leader(status) {
        "leaderless"
    } else if !status.has_map {
        "waiting"
    } else if !status.without_quorum.is_empty() {
        "unavailable"
    } else if !status.under_replicated.is_empty() {
        "under-replicated"
    } else if has_sick_node(status) {
        "sick"
    } else if users_notice(status) {
        "failing"
    } else if !status.dead_fronts.is_empty() {
        "front-missing"
    } else if !status.not_serving.is_empty() || status.awaits_reports {
        "settling"
    } else {
        "healthy"
    }
}

fn has_sick_node(status: &ClusterStatus) -> bool {
    status.nodes.iter().any(|node| node.sickness.is_some())
}

fn users_notice(status: &ClusterStatus) -> bool {
    status.verdict.level == "bad"
}

fn has_leader(status: &ClusterStatus) -> bool {
    status.members.iter().any(|member| role(member).is_leader())
}

/// Whether nothing is missing: all viewleaders vote, and every replica is up to date. Upgrades wait for this between two
/// servers. That the next one may stop unnoticed also takes three replicas and three viewleaders.
fn is_whole(status: &ClusterStatus) -> bool {
    let problems = [&status.without_quorum, &status.not_serving, &status.under_replicated, &status.catching_up];
    let all_vote = status.members.iter().all(|member| role(member).is_voting());
    let all_work = !has_sick_node(status) && !status.awaits_reports;
    status.has_map && all_vote && all_work && problems.iter().all(|partitions| partitions.is_empty())
}

/// The same words as in the web console.
fn verdict_text(verdict: &Verdict) -> String {
    let command = if verdict.command.is_empty() { String::new() } else { format!("\n  {}", verdict.command) };
    let afterwards = if verdict.afterwards.is_empty() { String::new() } else { format!("\n{}", verdict.afterwards) };
    format!("{}\n{}\n\n{}{command}{afterwards}\n\n", verdict.sentence, verdict.meaning, verdict.advice)
}

fn console_text(members: &[MemberStatus], scheme: &str) -> String {
    let with_console = |member: &&MemberStatus| !member.http_address.is_empty() && role(member).is_reachable();
    let member = members.iter().filter(with_console).min_by_key(|member| !role(member).is_leader());
    member.map(|member| format!("\nweb console: {scheme}://{}/", member.http_address)).unwrap_or_default()
}

fn level_text(status: &ClusterStatus) -> String {
    match (status.protocol_level, &status.protocol_level_held_by[..]) {
        (None, _) => String::new(),
        (Some(level), []) => format!("\nprotocol level: {level}"),
        (Some(level), held_by) => format!("\nprotocol level: {level}, held back: {}", first_names(held_by)),
    }
}

fn status_text(status: &ClusterStatus, moves: &Moves, scheme: &str) -> String {
    let mut text = format!(
        "{}cluster {}, epoch {}: {}{}{}\n\nviewleaders\n{}\n\nstorage nodes{}\n{}\n\npartitions\n{}",
        verdict_text(&status.verdict),
        status.cluster,
        status.epoch.0,
        health(status),
        level_text(status),
        console_text(&status.members, scheme),
        members_table(&status.members),
        if has_leader(status) { "" } else { ", as last known" },
        nodes_summary(&status.nodes),
        partitions_summary(status, moves),
    );
    if let Some(may_fail) = status.may_fail.filter(|_| status.has_map) {
        text.push_str(&format!("\n  may fail now: {}", may_fail.words_with_hosts(status.host_may_fail)));
    }
    let fronts: Vec<Vec<String>> =
        fronts(status).map(|front| vec![front.address.clone(), first_names(&namespaces(front))]).collect();
    if !fronts.is_empty() {
        text.push_str(&format!("\n\netcd fronts\n{}", output::table(&["address", "namespaces"], &fronts)));
    }
    let age = |age_ms| output::whole_seconds(std::time::Duration::from_millis(age_ms)) + " ago";
    let backups: Vec<Vec<String>> =
        backups(status).map(|task| vec![task.name.clone(), task.age_ms.map_or("never".to_owned(), age)]).collect();
    if !backups.is_empty() {
        text.push_str(&format!("\n\nbackups\n{}", output::table(&["target", "last current"], &backups)));
    }
    for (title, lines) in [("alarms", &status.alarms), ("notices", &status.notices)] {
        if !lines.is_empty() {
            text.push_str(&format!("\n\n{title}\n  {}", lines.join("\n  ")));
        }
    }
    text
}

pub(super) fn fronts(status: &ClusterStatus) -> impl Iterator<Item = &Program> {
    status.programs.iter().filter(|program| program.kind == Program::FRONT)
}

fn backups(status: &ClusterStatus) -> impl Iterator<Item = &Task> {
    status.tasks.iter().filter(|task| task.kind == Task::BACKUP)
}

fn namespaces(front: &Program) -> Vec<&str> {
    front.tasks.iter().map(|task| task.name.as_str()).collect()
}

fn first_names(names: &[impl Borrow<str>]) -> String {
    match names.split_at(names.len().min(NAMES_SHOWN_MAX)) {
        (all, []) => all.join(", "),
        (first, rest) => format!("{} and {} more", first.join(", "), rest.len()),
    }
}

fn partitions_summary(status: &ClusterStatus, moves: &Moves) -> String {
    if !status.has_map {
        let (registered, expected) = (status.nodes.len(), status.expected_nodes);
        return format!("  not assigned yet: {registered} of {expected} storage nodes have registered");
    }
    let (partitions, replicas) = (status.partition_count as usize, status.replication as usize);
    let mut lines = vec![format!("  {}, {} each", counted(partitions, "partition"), counted(replicas, "replica"))];
    if !has_leader(status) {
        return format!("{}\n  their state is unknown without a leader", lines[0]);
    }
    for (problem, list) in [
        ("UNAVAILABLE, no quorum", &status.without_quorum),
        ("not serving yet", &status.not_serving),
        ("UNDER-REPLICATED", &status.under_replicated),
        ("still catching up", &status.catching_up),
    ] {
        if !list.is_empty() {
            lines.push(format!("  {problem}: {} ({})", list.len(), output::partition_list(list)));
        }
    }
    if lines.len() == 1 {
        lines.push("  all are available and fully replicated".to_owned());
    }
    lines.extend(moves_summary(moves));
    lines.join("\n")
}

/// `None` if nothing moves.
fn moves_summary(moves: &Moves) -> Option<String> {
    let (underway, planned) = (moves.underway.len(), moves.planned.len());
    if underway + planned == 0 {
        return None;
    }
    let blocked = moves.underway.iter().filter(|moving| moving.blocked.is_some()).count();
    let blocked = if blocked == 0 { String::new() } else { format!(" ({blocked} BLOCKED)") };
    let paused = if moves.paused { ", PAUSED" } else { "" };
    Some(format!("  moving: {underway} under way{blocked}, {planned} planned{paused}; see dhtctl rebalance status"))
}

fn status_json(status: &ClusterStatus, moves: &Moves) -> Value {
    let numbers = |list: &[PartitionId]| list.iter().map(|p| p.0).collect::<Vec<_>>();
    json!({
        "cluster": status.cluster.to_string(),
        "epoch": status.epoch.0,
        "health": health(status),
        "leaders": status.members.iter().map(member_json).collect::<Vec<_>>(),
        "nodes": status.nodes.iter().map(node_json).collect::<Vec<_>>(),
        "partition_count": status.partition_count,
        "replication": status.replication,
        "expected_nodes": status.expected_nodes,
        "has_map": status.has_map,
        "without_quorum": numbers(&status.without_quorum),
        "not_serving": numbers(&status.not_serving),
        "under_replicated": numbers(&status.under_replicated),
        "catching_up": numbers(&status.catching_up),
        "whole": is_whole(status),
        "may_fail": if has_leader(status) { status.may_fail } else { Some(MayFail::Nothing) }.map(MayFail::name),
        "host_may_fail": status.host_may_fail,
        "moves": {
            "underway": moves.underway.len(), "planned": moves.planned.len(),
            "paused": moves.paused, "complete": moves.complete,
        },
        "protocol_level": status.protocol_level.map(|level| level.to_string()),
        "protocol_level_held_by": status.protocol_level_held_by,
        "alarms": status.alarms,
        "notices": status.notices,
        "fronts": fronts(status).map(|front| json!({ "address": front.address, "namespaces": namespaces(front) })).collect::<Vec<_>>(),
        "dead_fronts": status.dead_fronts,
        "backups": backups(status).map(|task| json!({ "target": task.name, "age_ms": task.age_ms })).collect::<Vec<_>>(),
        "verdict": verdict_json(&status.verdict),
    })
}

fn verdict_json(Verdict { level, sentence, meaning, advice, command, afterwards }: &Verdict) -> Value {
    json!({
        "level": level, "sentence": sentence, "meaning": meaning, "advice": advice, "command": command, "afterwards": afterwards,
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::commands::inspection::nodes::tests::{node, node_status};
    use client::MemberStatus;
    use types::{ClusterId, Epoch, NodeId, Term};

    pub(crate) fn status() -> ClusterStatus {
        let member = MemberStatus {
            id: 1,
            name: "v1".into(),
            address: "127.0.0.1:39000".into(),
            role: "leader".into(),
            raft_term: Term(3),
            last_applied: 17,
            http_address: "127.0.0.1:39080".into(),
            zone: String::new(),
        };
        ClusterStatus {
            cluster: ClusterId(0xabc),
            epoch: Epoch(12),
            members: vec![member],
            nodes: vec![node_status(node(1, true)), node_status(node(2, false))],
            partition_count: 2,
            replication: 2,
            expected_nodes: 2,
            has_map: true,
            under_replicated: vec![PartitionId(0), PartitionId(1)],
            alarms: vec!["n2 is gone".into()],
            verdict: Verdict {
                level: "care".into(),
                sentence: "n2 is dead. Nothing is lost.".into(),
                meaning: "Users notice nothing.".into(),
                advice: "If it won't come back, replace it:".into(),
                command: "dhtctl node remove n2".into(),
                afterwards: String::new(),
            },
            ..ClusterStatus::default()
        }
    }

    #[test]
    fn status_shows_every_problem() {
        assert_eq!(
            status_text(&status(), &Moves::default(), "http"),
            "\
n2 is dead. Nothing is lost.
Users notice nothing.

If it won't come back, replace it:
  dhtctl node remove n2

cluster 00000000000000000000000000000abc, epoch 12: under-replicated
web console: http://127.0.0.1:39080/

viewleaders
  id  name  address          role    term  applied
   1  v1    127.0.0.1:39000  leader     3       17

storage nodes
  node  address          zone  state  heartbeat  partitions  primaries  keys    bytes  epoch  verified
  n1    127.0.0.1:38001     –  alive  40 ms ago           2          1  1200  3.0 MiB     12         –
  n2    127.0.0.1:38002     –  dead           –           2          1     –        –     12         –

partitions
  2 partitions, 2 replicas each
  UNDER-REPLICATED: 2 (p0, p1)

alarms
  n2 is gone"
        );
    }

    #[test]
    fn before_partitions_are_assigned_status_says_what_is_missing() {
        let early = ClusterStatus { has_map: false, nodes: vec![], under_replicated: vec![], ..status() };
        let text = status_text(&early, &Moves::default(), "http");
        assert!(text.contains(": waiting\n"), "{text}");
        assert!(text.contains("none yet; start one with: dhtctl storaged"), "{text}");
        assert!(text.contains("0 of 2 storage nodes have registered"), "{text}");
    }

    #[test]
    fn status_says_what_holds_the_protocol_level_back() {
        let mut status = status();
        status.protocol_level = Some(types::ProtocolLevel::V0_7);
        status.protocol_level_held_by = vec!["viewleader 2 announces 0.7".into(), "n2 is down".into()];
        let text = status_text(&status, &Moves::default(), "http");
        assert!(text.contains("\nprotocol level: 0.7, held back: viewleader 2 announces 0.7, n2 is down\n"), "{text}");
    }

    /// Guards against changes that break scripts.
    #[test]
    fn json_keeps_its_fields() {
        let json = status_json(&status(), &Moves::default());
        assert_eq!(json["health"], "under-replicated");
        assert_eq!(json["under_replicated"], json!([0, 1]));
        assert_eq!(json["leaders"][0]["role"], "leader");
        assert_eq!(json["verdict"]["command"], "dhtctl node remove n2");
        assert_eq!(json["nodes"][1]["alive"], false);
        assert_eq!(json["nodes"][1]["heartbeat_age_ms"], Value::Null);
    }

    /// Guards against an upgrade that stops a second server before the first one is back.
    #[test]
    fn a_cluster_is_whole_only_if_nothing_is_missing() {
        let whole = ClusterStatus { under_replicated: vec![], ..status() };
        assert!(is_whole(&whole));
        let catching_up = ClusterStatus { catching_up: vec![PartitionId(1)], ..whole.clone() };
        assert!(partitions_summary(&catching_up, &Moves::default()).ends_with("\n  still catching up: 1 (p1)"));
        let mut silent = whole.clone();
        silent.members[0].role = "unreachable".into();
        let not_whole = [
            status(),
            catching_up,
            silent,
            ClusterStatus { not_serving: vec![PartitionId(0)], ..whole.clone() },
            ClusterStatus { has_map: false, ..whole },
        ];
        for status in not_whole {
            assert_eq!(status_json(&status, &Moves::default())["whole"], false, "{status:?}");
        }
    }

    #[test]
    fn moves_are_summarized() {
        let moving = |blocked: Option<&str>| client::Move {
            partition: PartitionId(1),
            joins: Some(NodeId(1)),
            leaves: None,
            primary: Some(NodeId(2)),
            filling: true,
            keys: 1,
            bytes: 1,
            blocked: blocked.map(str::to_owned),
        };
        let moves = Moves {
            underway: vec![moving(None), moving(Some("n2 is dead"))],
            planned: vec![moving(None)],
            paused: true,
            ..Moves::default()
        };
        assert_eq!(
            moves_summary(&moves).unwrap(),
            "  moving: 2 under way (1 BLOCKED), 1 planned, PAUSED; see dhtctl rebalance status"
        );
        assert_eq!(moves_summary(&Moves::default()), None);
    }
}
