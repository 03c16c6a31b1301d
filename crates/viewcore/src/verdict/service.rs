//! The cases in which partitions are not served.

use super::claims::what_users_notice;
use super::commands::{host, restart_node};
use super::facts::{Facts, Partitions};
use super::sentence::{Level, Verdict, named, said};
use crate::words::partitions;

pub(super) fn majority_lost(facts: &Facts) -> Option<Verdict> {
    let Partitions { all, without_majority, .. } = facts.partitions;
    if without_majority == 0 {
        return None;
    }
    let whose = if without_majority == all { "No key" } else { "Some keys" };
    let can = if without_majority == all { "can" } else { "can't" };
    let sentence = format!("{whose} {can} be read or written.");
    // The node that died last has the newest data, and all the other nodes need it.
    let Some(last) = facts.dead_with_data().min_by_key(|node| node.dead_for_ms.unwrap_or(u64::MAX)) else {
        let meaning = format!("{} lost most of their replicas to damage.", partitions(without_majority));
        return Some(said(Level::Bad, sentence, meaning).advise("See which, and what can be saved:", "dhtctl recover"));
    };
    let (names, are) = named(facts.dead_with_data());
    let verdict =
        said(Level::Bad, sentence, format!("{names} {are} dead. Everything acknowledged is still on their disks."));
    let one = if facts.dead_with_data().count() == 1 { "it" } else { "one of them" };
    let start = format!("Start {one} again, {}{}", last.id, host(facts, &last.address));
    Some(verdict.advise_restart(&start, restart_node(facts, last)).then("Only if their disks are lost: dhtctl recover"))
}

pub(super) fn no_primary(facts: &Facts) -> Option<Verdict> {
    let count = facts.partitions.without_primary;
    let meaning = || {
        let have = if count == 1 { "has" } else { "have" };
        format!("{} {have} no working primary, although most replicas are alive.", partitions(count))
    };
    (count > 0).then(|| {
        said(Level::Bad, "Some keys can't be read or written.", meaning())
            .advise("See which, and the logs of their nodes:", "dhtctl partitions --lacking")
    })
}

pub(super) fn no_confirmation(facts: &Facts) -> Option<Verdict> {
    let count = Some(facts.partitions.without_confirmation).filter(|count| *count > 0)?;
    let sentence = "Some keys can't be written.";
    let lacking = format!("Too few replicas confirm the writes to {}.", partitions(count));
    Some(match named(facts.nodes.iter().filter(|node| node.is_awaited)) {
        (names, _) if names.is_empty() => said(Level::Bad, sentence, lacking)
            .advise("See which, and check the disks and the network of their nodes:", "dhtctl partitions --lacking"),
        (names, are) => said(Level::Bad, sentence, format!("{lacking} {names} {are} catching up, at full speed."))
            .advise("Wait, or start the nodes that are missing. To see which:", "dhtctl partitions --lacking"),
    })
}

/// P19 (failover): the leader can't tell whether these nodes have failed, or whether it is cut off from them.
pub(super) fn nodes_silent(facts: &Facts) -> Option<Verdict> {
    let (names, are) = Some(named(facts.nodes.iter().filter(|node| node.is_silent))).filter(|it| !it.0.is_empty())?;
    let (level, meaning) = match facts.partitions.unserved {
        0 => (Level::Care, what_users_notice(facts)),
        count => (
            Level::Bad,
            format!("Unless only the viewleaders are cut off, {} can't be used.", partitions(count)).into(),
        ),
    };
    let verdict = said(level, format!("{names} {are} silent."), meaning);
    Some(verdict.advise("Check the machines, and the network between them and the viewleaders.", ""))
}
