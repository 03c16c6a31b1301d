//! The cases about servers that answer but don't work. P37 (sick servers).

use super::claims::{Text, next_failure, next_viewleader_failure};
use super::commands::host;
use super::facts::{Facts, Node, Viewleader};
use super::sentence::{Level, Verdict, named, said};
use crate::Sickness;
use crate::words::duration;

pub(super) fn sick_majority(facts: &Facts) -> Option<Verdict> {
    // A sick node that a partition can't do without stays alive.
    let (node, sickness) = facts.sick(Sickness::puts_out).find(|(node, _)| node.alive)?;
    let (names, are) = named(facts.sick(Sickness::puts_out).map(|(node, _)| node));
    let dead = match named(facts.dead()) {
        (names, _) if names.is_empty() => names,
        (names, are) => format!(" {names} {are} dead."),
    };
    let meaning = format!("Too few replicas work.{dead} {}: {sickness}.", node.id);
    let verdict = said(Level::Bad, format!("Writes fail, because {names} {are} sick."), meaning);
    let verdict = verdict.advise(remedy(facts, node, sickness), "");
    (facts.partitions.without_majority > 0)
        .then(|| verdict.then("Before you stop any of them, try: dhtctl backup DIRECTORY"))
}

pub(super) fn node_sick(facts: &Facts) -> Option<Verdict> {
    let is_meant = |sickness: &Sickness| *sickness != Sickness::Behind;
    let (node, sickness) = facts.sick(is_meant).next()?;
    let (names, are) = named(facts.sick(is_meant).map(|(node, _)| node));
    let meaning = Text::from(format!("{}: {sickness}.", node.id)).and(next_failure(facts));
    let verdict = said(Level::Care, format!("{names} {are} sick. Nothing is lost."), meaning);
    let verdict = verdict.advise(remedy(facts, node, sickness), "");
    Some(verdict.then(match sickness.puts_out() {
        true if node.is_empty => format!("It holds no replicas. To give it up: dhtctl node remove {}", node.id),
        true if facts.can_rebuild() && !facts.is_paused => {
            format!("Like a dead node, it is replaced after {}.", duration(facts.replace_after_ms))
        }
        _ => String::new(),
    }))
}

pub(super) fn node_behind(facts: &Facts) -> Option<Verdict> {
    let behind = || facts.sick(|sickness| *sickness == Sickness::Behind);
    let (node, sickness) = behind().next()?;
    let (names, are) = named(behind().map(|(node, _)| node));
    let meaning = Text::from(format!("{}: {sickness}.", node.id)).and(next_failure(facts));
    Some(said(Level::Care, format!("{names} {are} behind."), meaning).advise(remedy(facts, node, sickness), ""))
}

fn remedy(facts: &Facts, node: &Node, sickness: &Sickness) -> String {
    let (id, place) = (node.id, host(facts, &node.address));
    match sickness {
        Sickness::Disabled(_) => format!("Repair that{place}. {id} then continues by itself."),
        Sickness::Unreachable(_) => {
            format!("Check the firewall, the MTU, and whether {id} should advertise {}.", node.address)
        }
        Sickness::Crashing => format!("Look into the log of {id}{place}, and check its memory."),
        Sickness::Stalling => format!("Check the disk, the network and the load{place}. {id} leads nothing meanwhile."),
        Sickness::Damaged => format!("{id} repairs that by itself, unless an alarm says why it can't."),
        Sickness::Behind => format!("Wait if {id} has just returned. Otherwise check its disk and its network{place}."),
    }
}

pub(super) fn viewleader_sick(facts: &Facts) -> Option<Verdict> {
    let (first, why) = facts.missing_viewleaders().find_map(|member| Some((member, why_missing(member)?)))?;
    let state = if first.has_foreign_server { "missing" } else { "sick" };
    let meaning = Text::from(why).and(next_viewleader_failure(facts));
    let verdict = said(Level::Care, format!("Viewleader {} is {state}.", first.name()), meaning);
    let repair =
        if first.has_foreign_server { "Start it at another address, with --addresses-changed" } else { "Repair that" };
    Some(verdict.advise(format!("{repair}. If it won't come back:"), format!("dhtctl leaders remove {}", first.id)))
}

/// Why a viewleader counts as missing although its address answers; `None` if it is simply silent.
pub(super) fn why_missing(member: &Viewleader) -> Option<String> {
    match &member.disabled {
        _ if member.has_foreign_server => Some(format!("A server of another cluster answers at {}.", member.address)),
        Some(why) => Some(format!("{}: {why}.", member.name())),
        None => None,
    }
}
