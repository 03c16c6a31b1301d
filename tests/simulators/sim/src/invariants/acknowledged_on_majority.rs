//! P9 (commit by majority): everything committed is on the disks of a majority, in a configuration that may have
//! committed it.
//!
//! An answer also says how many replicas have the write on disk. That number must not be too high, as long as no later
//! configuration has removed a replica. A primary that was paused may send its answer long after that.

use super::Site;
use super::site::Verdict;
use replcore::Replica;
use std::collections::BTreeMap;
use types::{Configuration, EntryId, NodeId, Seq, Term};

/// The replicas of each configuration.
pub(super) type Members = BTreeMap<Term, Vec<NodeId>>;

pub(super) fn committed(site: Site<'_>, members: &Members, id: EntryId) -> Verdict {
    let enough = |members: &Vec<NodeId>| site.holders(members, id) >= Configuration::majority_of(members);
    if !members.range(id.term..).any(|(_, members)| enough(members)) {
        return Err(format!("calls {id:?} committed, but no majority has it on disk"));
    }
    Ok(())
}

pub(super) fn check(site: Site<'_>, replica: &Replica, members: &Members, version: Seq, durable_on: u32) -> Verdict {
    if version > replica.meta().committed {
        return Err(format!("acknowledges {version}, but has only committed {}", replica.meta().committed));
    }
    let written = &site.logs().written;
    let Some(entry) = written.get(version) else {
        return match version <= written.start().seq {
            true => Ok(()),
            false => Err(format!("acknowledges {version}, but does not have it")),
        };
    };
    committed(site, members, entry.id)?;
    let holds = |members: &Vec<NodeId>| site.holders(members, entry.id) >= durable_on as usize;
    let is_newest = members.keys().next_back().is_none_or(|newest| *newest <= replica.meta().promised);
    if is_newest && !members.range(entry.id.term..).any(|(_, members)| holds(members)) {
        return Err(format!("says that {:?} is on {durable_on} disks, but it is on fewer", entry.id));
    }
    Ok(())
}
