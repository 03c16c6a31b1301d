//! The verdict: one sentence about the cluster, what it means for users, and the command to type.
//!
//! `dhtctl status` and the web console show the same verdict. Everything is all right only if [`whole`] finds all [`Facts`] good.
//! Otherwise the first of the [`CASES`] that applies says what is wrong.

mod claims;
mod commands;
mod dead_nodes;
mod facts;
mod host_safety;
mod sentence;
mod service;
mod sick_servers;
mod survey;
mod viewleaders_behind;
mod whole;
mod zone_safety;

pub use claims::Claims;
pub use facts::{Facts, Node, Partitions, Restore, Viewleader, ZoneSafety};
pub use host_safety::host_may_fail;
pub use sentence::{Level, Verdict};
pub use survey::Survey;
pub use zone_safety::may_fail;

use crate::cluster_state::ClusterState;
use crate::words::{duration, number, partitions};
use claims::{Text, next_viewleader_failure, served, what_users_notice};
use commands::{another_node, another_node_beside, elsewhere, elsewhere_beside, host, restart_viewleader};
use sentence::{named, said};
use service::{majority_lost, no_confirmation, no_primary, nodes_silent};
use sick_servers::{node_behind, node_sick, sick_majority, viewleader_sick};
use types::health::{Severity, Trouble};
use types::placement::MayFail;
use types::{Duty, ProtocolLevel};

type Case = fn(&Facts) -> Option<Verdict>;

const CASES: &[Case] = &[
    sick_majority,
    majority_lost,
    nodes_silent,
    no_primary,
    no_confirmation,
    no_viewleader_majority,
    changes_halted,
    waiting_for_nodes,
    no_room,
    restore_unfinished,
    users_notice,
    node_sick,
    move_stuck,
    dead_nodes::node_dead,
    viewleader_sick,
    viewleader_missing,
    viewleaders_behind::viewleader_behind,
    disk_nearly_full,
    node_behind,
    moves_paused,
    too_few_nodes,
    whole::replicas_missing,
    zone_safety::zone_exposed,
    dead_nodes::empty_node_dead,
    other_alarm,
    whole::viewleader_joining,
    reports_missing,
];

/// The most important thing to know about the cluster.
pub fn verdict(facts: &Facts) -> Verdict {
    if whole::is_all_right(facts) {
        return all_right(facts);
    }
    CASES.iter().find_map(|case| case(facts)).unwrap_or_else(|| whole::unsettled(facts))
}

/// P56 (all right): alarms for the problems that the verdict names only if nothing is worse, and notices about the placement.
pub fn alarms(facts: &Facts) -> Vec<Trouble> {
    // A member that answers has its own alarm, with the reason that it reports.
    let silent = facts.missing_viewleaders().filter(|member| sick_servers::why_missing(member).is_none());
    let missing = silent.map(|Viewleader { id, address, .. }| match facts.is_new {
        true => format!("viewleader {id} ({address}) is missing: start it with the same --peers"),
        false => format!(
            "viewleader {id} ({address}) is missing: start it again, or remove it with dhtctl leaders remove {id}"
        ),
    });
    let viewleaders = missing.chain(viewleaders_behind::alarms(facts));
    let warnings = viewleaders.chain(facts.stuck_moves.iter().cloned()).map(|line| Severity::Warning.because(line));
    let placement = zone_safety::troubles(facts).chain(host_safety::notice(facts));
    warnings.chain(placement).chain(facts.concessions.iter().cloned()).collect()
}

/// P30 (agreed time): the alarm for a server whose clock differs from those of the others.
pub fn odd_clock(server: &str, address: &str, ahead_ms: i64) -> String {
    // The difference is measured inexactly, and 2 h should not be rounded up to 3 h.
    let by = duration(ahead_ms.unsigned_abs().saturating_sub(500));
    let way = if ahead_ms > 0 { "ahead of" } else { "behind" };
    format!(
        "the clock of {server} ({address}) is {by} {way} the other servers: synchronise it, for example with chrony"
    )
}

/// The alarm for a viewleader that was started with a higher `--replication` than the cluster has. That setting only applies to a new
/// cluster. `None` if a command has set the replication, because then the operator knows it.
pub fn ignored_replication(state: &ClusterState, given: u8) -> Option<Trouble> {
    let actual = state.view().map(|view| view.replication).filter(|it| *it < given && !state.is_replication_chosen)?;
    // Below this level, the cluster can't remember a command, and an alarm that no command ends would hold up the upgrade.
    let severity = if state.level() >= ProtocolLevel::V0_8 { Severity::Warning } else { Severity::Notice };
    Some(severity.because(format!(
        "it was started with --replication {given}, but the cluster's replication is {actual}; raise that with `dhtctl cluster set \
         replication {given}`, or keep it with `dhtctl cluster set replication {actual}`"
    )))
}

fn no_viewleader_majority(facts: &Facts) -> Option<Verdict> {
    if facts.has_leader {
        return None;
    }
    let missing: Vec<&Viewleader> = facts.missing_viewleaders().collect();
    let (all, there) = (facts.viewleaders.len(), facts.viewleaders.len() - missing.len());
    if there > all / 2 {
        let meaning =
            "Reads and plain writes don't need one. Locks, leases, their writes and failovers wait for the new leader.";
        let verdict = said(Level::Care, "The viewleaders are electing a leader.", meaning);
        return Some(verdict.advise("Nothing to do. It takes about a second.", ""));
    }
    let (first, needed) = (missing.first()?, all / 2 + 1);
    if facts.is_new && sick_servers::why_missing(first).is_none() {
        let meaning = format!("They create the cluster when enough of them run. {there} of {all} do.");
        let verdict = said(Level::Bad, "The viewleaders have no majority.", meaning);
        return Some(verdict.advise(format!("Start the viewleader at {}, with the same --peers.", first.address), ""));
    }
    let meaning = "Reads and plain writes don't need them, but nobody watches the storage nodes now. If one fails, no other takes \
                   over. Locks and leases can't change, and writes with them are refused.";
    let verdict = said(Level::Bad, "The viewleaders have no majority.", meaning);
    let verdict = verdict.then(format!("{needed} of {all} viewleaders are enough."));
    if let Some(why) = sick_servers::why_missing(first) {
        return Some(verdict.advise(why, ""));
    }
    let start = format!("Start {} again{}", first.name(), host(facts, &first.address));
    Some(verdict.advise_restart(&start, restart_viewleader(first)))
}

fn changes_halted(facts: &Facts) -> Option<Verdict> {
    let meaning = "The viewleaders were restored from an old backup, and have lost changes. Reads and writes go on, but a \
                   storage node that fails now is not replaced.";
    facts.halted.then(|| {
        said(Level::Bad, "All changes are stopped.", meaning).advise(
            "Restore the viewleaders' newest data directories. Only if they are lost:",
            "dhtctl recover --lost-changes",
        )
    })
}

fn waiting_for_nodes(facts: &Facts) -> Option<Verdict> {
    let alive = facts.nodes.iter().filter(|node| node.alive).count();
    (!facts.has_map).then(|| {
        let meaning = format!("{alive} of {} are there. Nothing can be read or written yet.", facts.expected_nodes);
        let verdict = said(Level::Care, "Waiting for storage nodes.", meaning);
        verdict.advise(format!("Start another one{}:", elsewhere(facts)), another_node(facts))
    })
}

fn no_room(facts: &Facts) -> Option<Verdict> {
    let Partitions { all, without_room, .. } = facts.partitions;
    let what = if without_room == all { "No new value can be written." } else { "Some new values can't be written." };
    let (names, _) = named(facts.nodes.iter().filter(|node| node.low_space));
    let first = facts.nodes.iter().find(|node| node.low_space).filter(|_| without_room > 0)?;
    let meaning = format!("The disks of {names} are nearly full. Reads and deletes still work.");
    Some(make_room(facts, said(Level::Bad, what, meaning), first, " there"))
}

/// Adds the advice for a nearly full disk. A new node relieves the full node only if it is in the same zone, and only by a part of its
/// share. A lower weight helps in any zone.
fn make_room(facts: &Facts, verdict: Verdict, full: &Node, place: &str) -> Verdict {
    if let Some(weight) = full.fitting_weight {
        let advice = format!("Free some space{place}, or move data off {}:", full.id);
        return verdict.advise(advice, format!("dhtctl node weight {} {weight}", full.id));
    }
    let advice = format!("Free some space{place}, or add a storage node{}:", elsewhere_beside(facts, full));
    verdict.advise(advice, another_node_beside(facts, full))
}

fn restore_unfinished(facts: &Facts) -> Option<Verdict> {
    let meaning = "The cluster has only a part of the backup's keys. Keep clients away.";
    Some(match facts.restore? {
        Restore::Running => said(Level::Care, "A restore is running.", meaning).advise("Wait for its end.", ""),
        Restore::Interrupted => said(Level::Bad, "A restore is unfinished.", meaning)
            .advise("Run it again with the same backup:", "dhtctl restore DIRECTORY")
            .then("To live without the rest: dhtctl restore --give-up"),
    })
}

fn users_notice(facts: &Facts) -> Option<Verdict> {
    let verdict = said(Level::Bad, "Some requests fail.", facts.first_trouble(Severity::Failure)?);
    Some(verdict.advise("For details, and everything else:", "dhtctl status"))
}

fn move_stuck(facts: &Facts) -> Option<Verdict> {
    let sentence = match facts.stuck_moves.len() {
        0 => return None,
        1 => "A move of data is stuck.".to_owned(),
        count => format!("{} moves of data are stuck.", number(count)),
    };
    let verdict = said(Level::Care, sentence, facts.stuck_moves.first()?);
    Some(verdict.advise("For all moves:", "dhtctl rebalance status"))
}

fn viewleader_missing(facts: &Facts) -> Option<Verdict> {
    let first = facts.missing_viewleaders().next()?;
    let meaning = what_users_notice(facts).and(next_viewleader_failure(facts));
    let verdict = said(Level::Care, format!("Viewleader {} is missing.", first.name()), meaning);
    let start = format!("Start it again{}", host(facts, &first.address));
    let verdict = verdict.advise_restart(&start, restart_viewleader(first));
    Some(verdict.then(format!("If it won't come back: dhtctl leaders remove {}", first.id)))
}

fn disk_nearly_full(facts: &Facts) -> Option<Verdict> {
    let full: Vec<&Node> = facts.nodes.iter().filter(|node| node.low_space && node.alive).collect();
    let first = full.first()?;
    let (names, _) = named(full.iter().copied());
    let (disks, are, they) = if full.len() == 1 { ("disk", "is", "It takes") } else { ("disks", "are", "They take") };
    let meaning = match facts.partitions.unserved {
        0 => served(format!("{they} no new values. Other replicas do, so users notice nothing.")),
        _ => Text::from(format!("{they} no new values.")).and(what_users_notice(facts)),
    };
    let place = if full.len() == 1 { host(facts, &first.address) } else { " there".to_owned() };
    let verdict = said(Level::Care, format!("The {disks} of {names} {are} nearly full."), meaning);
    Some(make_room(facts, verdict, first, &place))
}

fn moves_paused(facts: &Facts) -> Option<Verdict> {
    let meaning = what_users_notice(facts).and("New nodes stay empty, and failed ones are not replaced.");
    facts
        .is_paused
        .then(|| said(Level::Care, "Moving data is paused.", meaning).advise("To continue:", "dhtctl rebalance resume"))
}

fn too_few_nodes(facts: &Facts) -> Option<Verdict> {
    let holders = facts.holders();
    (holders < facts.replication as usize).then(|| {
        let meaning =
            format!("Every key should be stored on {} nodes, but only {holders} can store data.", facts.replication);
        let advice = format!("Start another one{}:", elsewhere(facts));
        said(Level::Care, "There are too few storage nodes.", meaning).advise(advice, another_node(facts))
    })
}

fn other_alarm(facts: &Facts) -> Option<Verdict> {
    let alarm = facts.first_trouble(Severity::Warning)?;
    let verdict = said(Level::Care, "Something needs attention.", alarm);
    Some(verdict.advise("For details, and everything else:", "dhtctl status"))
}

fn reports_missing(facts: &Facts) -> Option<Verdict> {
    let meaning = match named(facts.nodes.iter().filter(|node| node.alive && !node.has_reported)) {
        (names, _) if !names.is_empty() => {
            format!("The leader has not heard yet that all replicas on {names} are up to date.")
        }
        _ => format!("No primary has reported for {} yet.", partitions(facts.partitions.unreported)),
    };
    let verdict = said(Level::Care, "Waiting for the storage nodes to report.", meaning);
    facts.awaits_reports().then(|| verdict.advise("Nothing to do. It takes a moment if they are running.", ""))
}

fn all_right(facts: &Facts) -> Verdict {
    let drained = |node: &&Node| node.duty == Duty::Draining && node.replicas == 0;
    let filling = named(facts.nodes.iter().filter(|node| node.arriving > 0));
    let draining = named(facts.nodes.iter().filter(|node| node.duty == Duty::Draining && node.replicas > 0));
    let usable = match &facts.full_namespaces[..] {
        [] => "Every key".to_owned(),
        [name] => format!("Namespace {name} is full, and refuses new values. Every other key"),
        names => format!("{} namespaces are full, and refuse new values. Every other key", number(names.len())),
    };
    let usable = format!("{usable} can be read and written");
    let mut meaning = match (filling, draining) {
        ((names, _), _) if !names.is_empty() => format!("{usable}. Data is moving to {names}."),
        (_, (names, _)) if !names.is_empty() => format!("{usable}. Data is moving off {names}."),
        _ if facts.replication == 1 => format!("{usable}, and is stored on 1 node."),
        _ => format!("{usable}, and is stored on {} nodes.", facts.replication),
    };
    let (preferred, _) = named(facts.nodes.iter().filter(|node| node.is_preferred && node.alive));
    if !preferred.is_empty() {
        meaning += &format!(" Preferred as primary: {preferred}.");
    }
    let advice = match facts.nodes.iter().find(drained) {
        Some(node) => format!("{} is empty and can be stopped.", node.id),
        None if !facts.full_namespaces.is_empty() => "Compact what is full, or raise its quota.".to_owned(),
        None => "Nothing to do.".to_owned(),
    };
    said(Level::Fine, "Everything is all right.", served(meaning)).advise(advice, "").then(spare_servers(facts))
}

/// What may fail while everything is all right.
fn spare_servers(facts: &Facts) -> Text {
    let claims = Claims {
        spare_nodes: facts.tolerates as usize,
        spare_viewleaders: facts.viewleaders.len().saturating_sub(1) / 2,
        has_spare_zone: may_fail(facts) == MayFail::Zone,
        has_spare_host: facts.zones.are_hosts && host_may_fail(facts),
        ..Claims::default()
    };
    let any = |count: usize, what: &str| match count {
        0 => None,
        1 => Some(format!("any one {what}")),
        count => Some(format!("any {count} {what}s")),
    };
    let spare = [any(claims.spare_nodes, "storage node"), any(claims.spare_viewleaders, "viewleader")];
    let spare = spare.into_iter().flatten().collect::<Vec<_>>().join(" and ");
    claims.in_words(match spare.strip_prefix('a') {
        Some(_) if claims.has_spare_zone => format!("Any one zone may fail without harm. So may {spare}."),
        Some(_) if claims.has_spare_host => format!("Any one host may fail without harm. So may {spare}."),
        Some(rest) => format!("A{rest} may fail without harm."),
        None => "But no server may fail: there is no spare one.".to_owned(),
    })
}
