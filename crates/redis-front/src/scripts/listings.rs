//! P35 (scripts): what a job has learned from `KEYS`, `SCAN`, `RANDOMKEY` and `DBSIZE`, and what it may write then.
//!
//! A commit can depend on the keys of one hash tag (P76, ranges in transactions). No other list can be checked. After such a list, a
//! job may only delete keys that it has listed.

use crate::all_keys;
use crate::arguments::Arguments;
use crate::commands::AllKeys;
use crate::gateway::Gateway;
use crate::reply::Reply;
use bytes::Bytes;
use dispatcher::Database;
use std::collections::HashSet;
use std::hash::BuildHasher;
use types::limits::TRANSACTION_RANGES_MAX;
use types::{KeyRange, ListedRange};

const NOT_ATOMIC: &str = "ERR the script had no effect: it lists keys and writes, which would not be atomic; list with patterns that \
    begin with the same hash tag, such as {jobs}:*, or only delete what it has listed";
const LISTS_OWN_WRITE: &str =
    "ERR the script had no effect: its list of keys would not show its own write; list the keys before writing";

#[derive(Default)]
pub(super) struct Listings {
    ranges: Vec<ListedRange>,
    /// The hash tag of all ranges.
    tag: Option<Bytes>,
    /// Some list is not covered by the ranges.
    has_unchecked: bool,
    /// Hashes of the listed keys, which take less memory.
    listed: HashSet<u64>,
}

/// A key that the job has changed.
#[derive(Clone, Copy)]
pub(super) enum Change<'a> {
    Set(&'a Bytes),
    Deleted(&'a Bytes),
}

/// The reply to a command that lists keys, without the job's own changes.
pub(super) struct Listing {
    reply: Reply,
    database: Database,
    /// What the listed keys begin with, as they are stored.
    prefix: Bytes,
    /// The keys' hash tag and their range. `None` if they have no common tag.
    range: Option<(Bytes, ListedRange)>,
}

impl Listing {
    /// # Errors
    /// The reply if the command has failed.
    pub(super) async fn read(gateway: &Gateway, task: AllKeys, arguments: Arguments) -> Result<Listing, Reply> {
        let (database, prefix) = (arguments.database, all_keys::listed_prefix(task, arguments.clone())?);
        let (count, mut range) = (gateway.partition_count()?, None);
        if let Some(tag) = count.tag_of_prefix(&prefix) {
            // If nothing changes in the range from here to the commit, all pages between show the same keys.
            let at = gateway.position(count.partition_of(&prefix)).await?;
            range = Some((prefix.slice_ref(tag), ListedRange::new(KeyRange::of_prefix(prefix.clone()), at)));
        }
        match all_keys::run(gateway, task, arguments).await {
            error @ Reply::Error(_) => Err(error),
            reply => Ok(Listing { reply, database, prefix, range }),
        }
    }
}

impl Listings {
    /// Returns the reply for the script, without the keys that it has deleted.
    ///
    /// # Errors
    /// If the list would lack a write of the job.
    pub(super) fn add(&mut self, listing: Listing, changes: &[Change<'_>]) -> Result<Reply, Reply> {
        let Listing { mut reply, database, prefix, range } = listing;
        let mut deleted = HashSet::new();
        for change in changes {
            match change {
                Change::Set(key) if key.starts_with(&prefix) => return Err(Reply::error(LISTS_OWN_WRITE)),
                Change::Set(_) => {}
                Change::Deleted(key) => deleted.extend([*key]),
            }
        }
        self.add_range(range);
        let mut is_listed = |name: &Reply| {
            let Reply::Bytes(name) = name else { return true };
            let key = database.key(name.clone());
            self.listed.insert(self.listed.hasher().hash_one(&key));
            !deleted.contains(&key)
        };
        match &mut reply {
            Reply::List(replies) => match &mut replies[..] {
                [_cursor, Reply::List(names)] => names.retain(is_listed),
                _ => replies.retain(is_listed),
            },
            random => _ = is_listed(random),
        }
        Ok(reply)
    }

    fn add_range(&mut self, range: Option<(Bytes, ListedRange)>) {
        let Some((tag, listed)) = range else {
            self.has_unchecked = true;
            return;
        };
        // The earlier position covers the later list.
        if self.ranges.iter().any(|earlier| listed.range.prefix.starts_with(&earlier.range.prefix)) {
            return;
        }
        if *self.tag.get_or_insert_with(|| tag.clone()) == tag && self.ranges.len() < TRANSACTION_RANGES_MAX {
            self.ranges.push(listed);
        } else {
            self.has_unchecked = true;
        }
    }

    /// The ranges that must be unchanged when these changes are committed. Deleting listed keys needs none, so that it also works while
    /// other clients keep adding keys.
    ///
    /// # Errors
    /// If the changes may depend on a list that no commit can check.
    pub(super) fn ranges_for(self, changes: &[Change<'_>]) -> Result<Vec<ListedRange>, Reply> {
        let deletes_listed = |change: &Change<'_>| match change {
            Change::Deleted(key) => self.listed.contains(&self.listed.hasher().hash_one(key)),
            Change::Set(_) => false,
        };
        if changes.iter().all(deletes_listed) {
            return Ok(Vec::new());
        }
        if self.has_unchecked { Err(Reply::error(NOT_ATOMIC)) } else { Ok(self.ranges) }
    }
}
