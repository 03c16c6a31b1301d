//! P91 (hosts): finds whether any one host may fail, and has the notices about hosts that no move can cure.

use super::facts::{Facts, Viewleader};
use crate::hosts::{self, Sharing};
use crate::zones;
use std::collections::BTreeMap;
use types::health::{Severity, Trouble};

/// Whether any one host may fail now, with its storage nodes and its viewleaders.
pub fn host_may_fail(facts: &Facts) -> bool {
    facts.has_leader && !facts.halted && facts.zones.survives_any_host && needed_host(facts).is_none()
}

/// A host without which the viewleaders have no majority.
fn needed_host(facts: &Facts) -> Option<String> {
    let voters = facts.viewleaders.iter().filter(|viewleader| !viewleader.is_joining).count();
    let working = facts.viewleaders.iter().filter(|viewleader| viewleader.counts());
    let hosts = Vec::from_iter(working.map(|viewleader| hosts::of(&viewleader.address)));
    hosts.iter().find(|host| hosts.iter().filter(|other| other != host).count() <= voters / 2).cloned()
}

/// Why no host may fail in a cluster without zones whose nodes share hosts. Replicas that are still moving apart are an alarm instead.
pub(super) fn notice(facts: &Facts) -> Option<Trouble> {
    let staying = || facts.nodes.iter().filter(|node| !node.duty.leaves());
    let has_zones = facts.nodes.iter().any(|node| !node.zone.is_empty());
    let sharing = hosts::sharing(staying().map(|node| node.address.as_str()));
    // With fewer than three replicas, not even a node may fail, and the verdict says so.
    if has_zones || !facts.has_leader || !facts.has_map || facts.replication < 3 || sharing == Sharing::None {
        return None;
    }
    let mut sizes: BTreeMap<String, usize> = BTreeMap::new();
    staying().for_each(|node| *sizes.entry(hosts::of(&node.address)).or_default() += 1);
    let suffice = zones::suffice(&Vec::from_iter(sizes.values().copied()), facts.replication as usize);
    let line = match sizes.len() {
        // A trial on one machine needs no reminder.
        1 if sizes.keys().all(|host| hosts::is_local(host)) => return None,
        count if !suffice => format!(
            "no host may fail: the storage nodes are on {count} host{}, too few to keep {} replicas apart; add a storage node on \
             another host",
            if count == 1 { "" } else { "s" },
            facts.replication
        ),
        _ if !facts.zones.are_hosts && !facts.zones.survives_any_host => {
            "no host may fail yet: replicas move to separate hosts when the protocol level has risen to 0.8".to_owned()
        }
        _ => viewleaders_limit(facts)?,
    };
    Some(Severity::Notice.because(line))
}

fn viewleaders_limit(facts: &Facts) -> Option<String> {
    let are_all_there = facts.zones.survives_any_host && facts.viewleaders.iter().all(Viewleader::counts);
    let why = match needed_host(facts).filter(|_| are_all_there)? {
        _ if facts.viewleaders.len() < 3 => "there are too few of them; run three, on three hosts".to_owned(),
        host => format!("too many are on {host}; move one to another host"),
    };
    Some(format!("the storage nodes would survive the loss of a host, but the viewleaders may not: {why}"))
}
