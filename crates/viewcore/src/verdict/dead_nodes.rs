//! The case of dead storage nodes whose partitions all have a majority.

use super::commands::{another_node_beside, elsewhere_beside, host, restart_node};
use super::facts::{Facts, Node};
use super::sentence::{Level, Verdict, named, next_failure, said, what_users_notice};
use crate::words::{duration, number, partitions};
use crate::zones;
use std::collections::BTreeMap;
use types::Duty;
use types::health::Severity;

pub(super) fn node_dead(facts: &Facts) -> Option<Verdict> {
    let first = facts.dead().min_by_key(|node| (node.is_replaced, node.duty == Duty::Removed, node.dead_for_ms))?;
    let (names, are) = named(facts.dead());
    let users = what_users_notice(facts);
    let held = facts.concessions.iter().find(|trouble| trouble.severity > Severity::Notice);
    let is_being_replaced = first.is_replaced && facts.has_spare_nodes() && !facts.is_paused && held.is_none();
    // If the zones don't suffice without a dead node that stays in the cluster, rebuilding its replicas is not enough.
    if is_being_replaced && (first.duty.leaves() || zones_suffice_without_dead(facts)) {
        let complete = number(facts.partitions.all - facts.partitions.incomplete);
        let (all, replicas) = (partitions(facts.partitions.all), facts.replication);
        let meaning = format!("{users} {complete} of {all} have all {replicas} replicas again.");
        let verdict = said(Level::Care, format!("{names} {are} being replaced."), meaning);
        return Some(verdict.advise("Nothing to do. To watch it in a terminal:", "dhtctl rebalance status --watch"));
    }
    let sentence = format!("{}{names} {are} dead. Nothing is lost.", zone_is_down(facts, first));
    let verdict = said(Level::Care, sentence, format!("{users} {}", next_failure(facts)));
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
    let waited_for = Vec::from_iter(facts.dead().filter(|node| !node.duty.leaves()).map(|node| node.id.to_string()));
    let remove = format!("dhtctl node remove {}", waited_for.join(" "));
    if facts.has_spare_nodes() && zones_suffice_without_dead(facts) && !first.is_replaced {
        let it =
            if waited_for.len() == 1 { "it won't come back, replace it" } else { "they won't come back, replace them" };
        let verdict = verdict.advise(format!("If {it}:"), remove);
        let left_ms = facts.replace_after_ms.saturating_sub(first.dead_for_ms.unwrap_or(0));
        return Some(match facts.is_paused {
            false => verdict.then(format!("That happens by itself in {}.", duration(left_ms))),
            true => verdict.then("But moving data is paused: dhtctl rebalance resume"),
        });
    }
    let start = format!("Start {} again{}", first.id, host(facts, &first.address));
    let take_over =
        if waited_for.is_empty() { ".".to_owned() } else { format!(", and then let it take over: {remove}") };
    Some(match restart_node(facts, first) {
        Some(command) => {
            let add = format!("Or add a storage node{}{take_over}", elsewhere_beside(facts, first));
            verdict.advise(format!("{start}:"), command).then(add)
        }
        None => {
            let verdict =
                verdict.advise(format!("{start}, or another one in its place:"), another_node_beside(facts, first));
            verdict.then(if waited_for.is_empty() {
                String::new()
            } else {
                format!("A new node takes over after: {remove}")
            })
        }
    })
}

/// P64 (zones): whether the living, active nodes are in enough zones. It is also true if the zones don't suffice even with the dead nodes.
fn zones_suffice_without_dead(facts: &Facts) -> bool {
    let mut sizes: BTreeMap<&str, usize> = BTreeMap::new();
    for node in facts.nodes.iter().filter(|node| node.alive && node.duty == Duty::Active) {
        *sizes.entry(&node.zone).or_default() += 1;
    }
    !facts.zones.suffice || zones::suffice(&Vec::from_iter(sizes.into_values()), facts.replication as usize)
}

/// The beginning of the sentence, if the dead nodes are exactly one zone of several nodes.
fn zone_is_down(facts: &Facts, first: &Node) -> String {
    let is_zone = facts.nodes.iter().all(|node| node.alive != (node.zone == first.zone)) && facts.dead().count() > 1;
    if is_zone && !first.zone.is_empty() { format!("Zone {} is down: ", first.zone) } else { String::new() }
}
