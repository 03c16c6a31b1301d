//! P64 (zones): finds what may fail, and explains why no zone may fail although the nodes are in enough zones.
//!
//! P91 (hosts): where hosts count as zones, the same sentences are about hosts.

use super::claims::what_users_notice;
use super::facts::{Facts, Node};
use super::sentence::{Level, Verdict, named, said};
use crate::concessions::{unknown_zones, zone_name};
use crate::words::partitions;
use crate::zones;
use std::collections::BTreeMap;
use types::Duty;
use types::health::{Severity, Trouble};
use types::placement::MayFail;

/// What may fail now. The loss of a zone includes the viewleaders in it.
pub fn may_fail(facts: &Facts) -> MayFail {
    match facts.zones.may_fail {
        _ if !facts.has_leader || facts.halted => MayFail::Nothing,
        MayFail::Zone if needed_zone(facts).is_some() => MayFail::Node,
        may_fail => may_fail,
    }
}

/// A zone without which the viewleaders may have no majority. A viewleader with an unknown zone may be in any zone; if there is such a
/// viewleader, the returned name is empty.
fn needed_zone(facts: &Facts) -> Option<&str> {
    let voters = || facts.viewleaders.iter().filter(|viewleader| !viewleader.is_joining);
    let zones = || voters().filter(|viewleader| viewleader.counts()).map(|viewleader| viewleader.zone.as_str());
    let is_needed =
        |zone: &&str| zones().filter(|other| other != zone && !other.is_empty()).count() <= voters().count() / 2;
    zones().find(is_needed).map(|zone| if zones().any(str::is_empty) { "" } else { zone })
}

/// A warning for partitions that would stop if one zone failed, a notice about nodes without a zone, and a notice if only the
/// viewleaders may not survive the loss of a zone.
pub(super) fn troubles(facts: &Facts) -> impl Iterator<Item = Trouble> {
    let exposed = facts.zones.is_alarming().then(|| Severity::Warning.because(exposure(facts, &cause(facts))));
    let are_all_there = facts.zones.may_fail == MayFail::Zone
        && facts.viewleaders.iter().all(|viewleader| viewleader.is_reachable && !viewleader.is_behind);
    let limit = needed_zone(facts).filter(|_| are_all_there).map(|zone| {
        let why = match zone {
            _ if facts.viewleaders.len() < 3 => "there are too few of them; run three, in three zones".to_owned(),
            "" => "not all of their zones are known; start each with --zone".to_owned(),
            zone => format!("too many are in zone {zone}; move one to another zone"),
        };
        Severity::Notice
            .because(format!("the storage nodes would survive the loss of a zone, but the viewleaders may not: {why}"))
    });
    exposed.into_iter().chain(unknown_zones(&facts.zones.unknown)).chain(limit)
}

fn exposure(facts: &Facts, cause: &Cause) -> String {
    let (exposed, unit) = (partitions(facts.zones.exposed), facts.zones.unit());
    format!("{exposed} would stop if one {unit} failed: {}", cause.words(facts))
}

pub(super) fn zone_exposed(facts: &Facts) -> Option<Verdict> {
    let (cause, unit) = (facts.zones.is_alarming().then(|| cause(facts))?, facts.zones.unit());
    let meaning = what_users_notice(facts).and(format!("But {}.", exposure(facts, &cause)));
    let verdict = said(Level::Care, format!("No {unit} may fail yet."), meaning);
    Some(match &cause {
        Cause::Closed(zone) => match in_zone(facts, zone).find(|node| node.alive && node.duty == Duty::Cordoned) {
            Some(node) => verdict.advise("Let it take replicas:", format!("dhtctl node uncordon {}", node.id)),
            None => verdict
                .advise(format!("Free some space there, or add a storage node to {unit} {}.", zone_name(zone)), ""),
        },
        Cause::Cordoned => {
            let nodes = Vec::from_iter(cordoned(facts).map(|node| node.id.to_string()));
            verdict.advise("Let their replicas move:", format!("dhtctl node uncordon {}", nodes.join(" ")))
        }
        _ => verdict.advise(
            format!("Stop no {unit} until the replicas have moved. To watch that:"),
            "dhtctl rebalance status --watch",
        ),
    })
}

/// Why some partitions would stop if one zone failed.
enum Cause {
    /// This zone takes no replicas, and the others are too few.
    Closed(String),
    /// Cordoned nodes keep their replicas, even in a crowded zone.
    Cordoned,
    Short,
    Surplus,
    Moving,
}

fn in_zone<'a>(facts: &'a Facts, zone: &'a str) -> impl Iterator<Item = &'a Node> {
    facts.nodes.iter().filter(move |node| facts.zone_of(node) == zone && !node.duty.leaves())
}

fn cordoned(facts: &Facts) -> impl Iterator<Item = &Node> {
    facts.nodes.iter().filter(|node| node.duty == Duty::Cordoned && node.replicas > 0)
}

fn cause(facts: &Facts) -> Cause {
    let mut open: BTreeMap<String, usize> = BTreeMap::new();
    for node in facts.nodes.iter().filter(|node| !node.duty.leaves()) {
        let is_full = node.low_space || node.is_too_small && node.arriving == 0;
        *open.entry(facts.zone_of(node)).or_default() +=
            usize::from(node.alive && node.duty == Duty::Active && !is_full);
    }
    let suffice = zones::suffice(&Vec::from_iter(open.values().copied()), facts.replication as usize);
    let lacks_nodes = |(zone, open): &(String, usize)| !suffice && *open < in_zone(facts, zone).count();
    match open.into_iter().filter(lacks_nodes).min_by_key(|(_, open)| *open) {
        Some((zone, _)) => Cause::Closed(zone),
        None if facts.zones.surplus > 0 => Cause::Surplus,
        None if facts.zones.short > 0 => Cause::Short,
        None if cordoned(facts).next().is_some() && facts.nodes.iter().all(|node| node.arriving == 0) => {
            Cause::Cordoned
        }
        None => Cause::Moving,
    }
}

impl Cause {
    fn words(&self, facts: &Facts) -> String {
        let (unit, within) = (facts.zones.unit(), if facts.zones.are_hosts { "on" } else { "in" });
        match self {
            Cause::Closed(zone) => match named(in_zone(facts, zone).filter(|node| !node.alive)) {
                (names, _) if names.is_empty() => {
                    format!("the nodes of {unit} {} are cordoned or lack room", zone_name(zone))
                }
                (names, are) => {
                    format!(
                        "replicas that belong {within} {unit} {} are elsewhere while {names} {are} dead",
                        zone_name(zone)
                    )
                }
            },
            Cause::Cordoned => "cordoned nodes keep their replicas".to_owned(),
            Cause::Short => "replicas are being added, after damage or for a higher replication".to_owned(),
            Cause::Surplus => "the replication is being lowered".to_owned(),
            Cause::Moving if facts.zones.are_hosts => "their replicas are moving to separate hosts".to_owned(),
            Cause::Moving => "their replicas are moving into separate zones".to_owned(),
        }
    }
}
