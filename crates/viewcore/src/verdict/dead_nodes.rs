//! The cases of dead storage nodes whose partitions all have a majority.

use super::claims::{Claims, next_failure, what_users_notice};
use super::commands::{another_node_beside, elsewhere_beside, host, restart_node};
use super::facts::{Facts, Node};
use super::sentence::{Level, Verdict, named, said};
use crate::words::{duration, number, partitions};
use crate::zones;
use std::collections::BTreeMap;
use types::Duty;
use types::health::Severity;

pub(super) fn node_dead(facts: &Facts) -> Option<Verdict> {
    let urgency = |node: &&Node| (node.is_empty, node.is_replaced, node.duty == Duty::Removed, node.dead_for_ms);
    let first = facts.dead().min_by_key(urgency)?;
    if first.is_empty && facts.has_spare_nodes() && zones_suffice_without_dead(facts) {
        return None;
    }
    let waited_for = Vec::from_iter(waited_for(facts));
    let remove = format!("dhtctl node remove {}", arguments(waited_for.iter().copied()));
    let (they, them) = if waited_for.len() == 1 { ("it", "it") } else { ("they", "them") };
    let (names, are) = named(facts.dead());
    let users = what_users_notice(facts);
    let held = facts.concessions.iter().find(|trouble| trouble.severity > Severity::Notice);
    // With too few nodes that accept replicas, some partitions may still find one.
    let is_filling = facts.nodes.iter().any(|node| node.arriving > 0);
    let has_receivers = facts.can_rebuild() || facts.has_spare_nodes() && is_filling;
    let is_being_replaced = first.is_replaced && !first.is_empty && has_receivers && !facts.is_paused && held.is_none();
    // If the zones don't suffice without a dead node that stays in the cluster, rebuilding its replicas is not enough.
    if is_being_replaced && (first.duty.leaves() || zones_suffice_without_dead(facts)) {
        let complete = number(facts.partitions.all - facts.partitions.incomplete);
        let (all, replicas) = (partitions(facts.partitions.all), facts.replication);
        let meaning = users.and(format!("{complete} of {all} have all {replicas} replicas again."));
        let (names, are) = named(facts.dead_with_data());
        let claims = Claims { is_rebuilding: true, ..Claims::default() };
        let verdict = said(Level::Care, claims.in_words(format!("{names} {are} being replaced.")), meaning);
        let watch = "dhtctl rebalance status --watch";
        let Some(node) = waited_for.first() else {
            return Some(verdict.advise("Nothing to do. To watch it in a terminal:", watch));
        };
        let command = restart_node(facts, node).map(|command| format!(" with `{command}`")).unwrap_or_default();
        let start = format!("You can still start {} again{}{command}.", node.id, host(facts, &node.address));
        let verdict = verdict.advise("To watch it in a terminal:", watch);
        return Some(verdict.then(format!("{start} If {they} won't come back: {remove}")));
    }
    let sentence = format!("{}{names} {are} dead. Nothing is lost.", zone_is_down(facts, first));
    let verdict = said(Level::Care, sentence, users.and(next_failure(facts)));
    if facts.has_spare_nodes() && !facts.can_rebuild() {
        let cordoned = || facts.nodes.iter().filter(|node| node.alive && node.duty == Duty::Cordoned);
        let uncordon = format!("dhtctl node uncordon {}", arguments(cordoned()));
        let then_remove = Some(format!(" They take over after: {remove}")).filter(|_| !waited_for.is_empty());
        let then_remove = then_remove.unwrap_or_default();
        return Some(match first.duty {
            Duty::Removed => verdict
                .advise("Too few nodes accept replicas. Let the cordoned ones take over:", uncordon)
                .then(then_remove.trim_start()),
            _ => advise_start(facts, verdict, first)
                .then(format!("Or let the cordoned nodes accept replicas with `{uncordon}`.{then_remove}")),
        });
    }
    // A removed node would be refused if it started again.
    if first.duty == Duty::Removed {
        let verdict = match facts.is_paused {
            true => verdict.advise("Moving data is paused. To continue:", "dhtctl rebalance resume"),
            false => verdict.advise(
                format!("Add a storage node{}:", elsewhere_beside(facts, first)),
                another_node_beside(facts, first),
            ),
        };
        return Some(verdict.then(held.map_or(String::new(), |held| format!("{}.", held.what))));
    }
    let verdict = advise_start(facts, verdict, first);
    if facts.has_spare_nodes() && zones_suffice_without_dead(facts) && !first.is_replaced {
        let left_ms = facts.replace_after_ms.saturating_sub(first.dead_for_ms.unwrap_or(0));
        let otherwise = match facts.is_paused {
            false => format!("Otherwise other nodes take over in {}.", duration(left_ms)),
            true => "Moving data is paused, so no node takes over before `dhtctl rebalance resume`.".to_owned(),
        };
        return Some(verdict.then(format!("{otherwise} If {they} won't come back, replace {them} now: {remove}")));
    }
    // Where a restart command is shown, it also shows how to start another node.
    let how = match verdict.command.is_empty() {
        true => format!(" with `{}`", another_node_beside(facts, first)),
        false => String::new(),
    };
    let take_over =
        if waited_for.is_empty() { ".".to_owned() } else { format!(", and then let it take over: {remove}") };
    Some(verdict.then(format!("Or add a storage node{}{how}{take_over}", elsewhere_beside(facts, first))))
}

fn advise_start(facts: &Facts, verdict: Verdict, node: &Node) -> Verdict {
    let words = format!("Start {} again{}", node.id, host(facts, &node.address));
    verdict.advise_restart(&words, restart_node(facts, node))
}

/// A dead node stays in the cluster after its replicas are rebuilt, because it may return. It endangers nothing, so this case comes late.
pub(super) fn empty_node_dead(facts: &Facts) -> Option<Verdict> {
    let dead = || waited_for(facts).filter(|node| node.is_empty);
    let first = dead().next()?;
    let (names, are) = named(dead());
    let (holds, it, they) = if dead().count() == 1 { ("It holds", "it", "it") } else { ("They hold", "them", "they") };
    let meaning = what_users_notice(facts).and(format!("{holds} no replicas: other nodes have them all."));
    let verdict = said(Level::Care, format!("{names} {are} dead. Nothing is lost."), meaning);
    let remove = format!("If {they} won't come back, remove {it}: dhtctl node remove {}", arguments(dead()));
    Some(advise_start(facts, verdict, first).then(remove))
}

/// The dead nodes that stay in the cluster until they return, or an operator removes them.
fn waited_for(facts: &Facts) -> impl Iterator<Item = &Node> {
    facts.dead().filter(|node| !node.duty.leaves())
}

/// The nodes as the arguments of a command.
fn arguments<'a>(nodes: impl Iterator<Item = &'a Node>) -> String {
    Vec::from_iter(nodes.map(|node| node.id.to_string())).join(" ")
}

/// P64 (zones): whether the living, active nodes are in enough zones. It is also true if the zones don't suffice even with the dead nodes.
fn zones_suffice_without_dead(facts: &Facts) -> bool {
    let mut sizes: BTreeMap<String, usize> = BTreeMap::new();
    let active = facts.nodes.iter().filter(|node| node.alive && node.duty == Duty::Active);
    for zone in active.map(|node| facts.zone_of(node)).filter(|zone| !zone.is_empty()) {
        *sizes.entry(zone).or_default() += 1;
    }
    !facts.zones.suffice || zones::suffice(&Vec::from_iter(sizes.into_values()), facts.replication as usize)
}

/// The beginning of the sentence, if the dead nodes are exactly one zone of several nodes.
fn zone_is_down(facts: &Facts, first: &Node) -> String {
    let (zone, unit) = (facts.zone_of(first), if facts.zones.are_hosts { "Host" } else { "Zone" });
    let is_zone =
        facts.nodes.iter().all(|node| node.alive != (facts.zone_of(node) == zone)) && facts.dead().count() > 1;
    if is_zone && !zone.is_empty() { format!("{unit} {zone} is down: ") } else { String::new() }
}
