//! P56 (all right): the conditions for the verdict "Everything is all right", and the cases that fall just short of it.

use super::claims::{Text, next_failure, what_users_notice};
use super::facts::{Facts, Node, Partitions, Viewleader};
use super::sentence::{Level, Verdict, named, said};
use crate::words::partitions;
use types::health::Severity;

/// Each fact is named here, so a new fact doesn't compile until its author has decided whether it matters.
pub(super) fn is_all_right(facts: &Facts) -> bool {
    let Facts {
        viewleaders,
        has_leader,
        // A new cluster has no map.
        is_new: _,
        halted,
        nodes,
        expected_nodes: _,
        has_map,
        replication: _,
        partitions,
        tolerates: _,
        zones,
        // Concessions are also among the troubles.
        concessions: _,
        is_paused,
        replace_after_ms: _,
        restore,
        stuck_moves,
        full_namespaces: _,
        troubles,
    } = facts;
    let Partitions {
        all: _,
        without_majority,
        unreported,
        without_primary,
        without_confirmation,
        unserved,
        without_room,
        incomplete,
        unsettled,
    } = *partitions;
    let works =
        |node: &Node| node.alive && node.has_reported && !node.is_silent && node.sickness.is_none() && !node.low_space;
    let group_works = *has_leader && !halted && viewleaders.iter().all(Viewleader::counts);
    let nodes_work = nodes.iter().all(works) && facts.has_spare_nodes() && !is_paused;
    let lacking = [
        without_majority,
        unreported,
        without_primary,
        without_confirmation,
        unserved,
        without_room,
        incomplete,
        unsettled,
    ];
    // P64 (zones).
    let is_spread = !zones.is_alarming();
    let data_is_whole = *has_map && lacking == [0; 8] && is_spread && restore.is_none() && stuck_moves.is_empty();
    group_works && nodes_work && data_is_whole && troubles.iter().all(|trouble| trouble.severity == Severity::Notice)
}

pub(super) fn replicas_missing(facts: &Facts) -> Option<Verdict> {
    let count = Some(facts.partitions.incomplete).filter(|count| *count > 0)?;
    let filling = match named(facts.nodes.iter().filter(|node| node.arriving > 0)) {
        (names, _) if names.is_empty() => names,
        (names, are) => format!(" {names} {are} being filled."),
    };
    let meaning =
        Text::from(format!("A replica is missing for {}.{filling}", partitions(count))).and(next_failure(facts));
    let verdict = said(Level::Care, "Some keys have too few replicas.", meaning);
    Some(verdict.advise("Stop no server until they are complete. To watch that:", "dhtctl rebalance status --watch"))
}

pub(super) fn viewleader_joining(facts: &Facts) -> Option<Verdict> {
    let joining = facts.viewleaders.iter().find(|viewleader| viewleader.is_joining)?;
    let verdict =
        said(Level::Care, format!("Viewleader {} doesn't vote yet.", joining.name()), what_users_notice(facts));
    Some(verdict.advise("Stop no other viewleader meanwhile. If it takes more than a minute, read its log.", ""))
}

/// The verdict while partitions settle, and the fallback if no other case applies.
pub(super) fn unsettled(facts: &Facts) -> Verdict {
    let meaning = match facts.partitions.unsettled {
        0 => "Not every server is known to work.".to_owned(),
        count => format!("A new primary is taking over, or a replica is catching up, in {}.", partitions(count)),
    };
    said(Level::Care, "The cluster is settling.", meaning).advise("Stop no server yet. It usually takes a moment.", "")
}
