//! The packs of an archive, with their indexes.
//!
//! A listing may be out of date, and may miss both sides of a merge that runs meanwhile. So a catalog is trusted only if each listed
//! pack exists, and a second listing shows no merge.

use crate::error::Error;
use crate::pack::{self, Origin, Pack, RESERVE, SUFFIX};
use crate::retention::Retention;
use crate::targets::Target;
use futures::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const READS_AT_ONCE: usize = 16;

/// Names of objects, with their sizes.
pub(crate) type Listing = BTreeMap<String, u64>;

#[derive(Clone, Default)]
pub(crate) struct Catalog {
    /// By name.
    pub(crate) packs: BTreeMap<String, Arc<Pack>>,
    /// The names of the packs that are left out, because their index is damaged.
    pub(crate) damaged: BTreeSet<String>,
    /// The packs that are left out, because the target doesn't give them. That may pass.
    pub(crate) unreadable: BTreeMap<String, Unreadable>,
    /// For each pack that is left out: the archive's last stamp when this process noticed that.
    left_out_since: BTreeMap<String, u64>,
    /// The name of an object that doesn't belong to an archive, if the target has one.
    pub(crate) foreign_object: Option<String>,
    pub(crate) has_reserve: bool,
}

#[derive(Clone)]
pub(crate) struct Unreadable {
    pub(crate) bytes: u64,
    /// It names the object.
    pub(crate) why: String,
}

/// The writes and deletes of this process that no listing has shown yet.
#[derive(Clone, Default)]
pub(crate) struct OwnChanges {
    /// Includes failed writes, because their objects may exist all the same.
    pub(crate) written: Listing,
    /// Rises whenever a write begins or ends.
    pub(crate) write_events: u64,
    pub(crate) deleted: BTreeSet<String>,
}

impl Catalog {
    /// Brings the catalog in line with a listing, and reads the indexes of new packs. Returns the new packs that were not found.
    pub(crate) async fn update(
        &mut self,
        target: &Target,
        listed: &Listing,
        own: &OwnChanges,
    ) -> Result<Vec<String>, Error> {
        let is_listed = |name: &String| listed.contains_key(name) && !own.deleted.contains(name);
        self.packs.retain(|name, pack| is_listed(name) && listed[name] == pack.bytes);
        self.damaged.retain(is_listed);
        self.unreadable.retain(|name, _| is_listed(name));
        self.foreign_object = listed.keys().find(|name| !name.ends_with(SUFFIX) && !name.starts_with('.')).cloned();
        self.has_reserve = listed.contains_key(RESERVE);

        let is_known = |name: &String| {
            self.packs.contains_key(name) || self.damaged.contains(name) || self.unreadable.contains_key(name)
        };
        let mut new = own.written.clone();
        new.extend(listed.clone());
        new.retain(|name, _| name.ends_with(SUFFIX) && !is_known(name) && !own.deleted.contains(name));
        let open = |(name, bytes): (String, u64)| async move {
            let packs = listed.keys().filter(is_pack);
            let opened = target.insist(&name, packs, || target.open(&name, bytes)).await;
            (opened, name, bytes)
        };
        let mut opened = stream::iter(new).map(open).buffer_unordered(READS_AT_ONCE);
        let mut absent = Vec::new();
        while let Some((pack, name, bytes)) = opened.next().await {
            match pack {
                Ok(pack) => {
                    self.packs.insert(name, Arc::new(pack));
                }
                Err(Error::Missing(_)) => absent.push(name),
                Err(Error::Damaged(_)) => {
                    self.damaged.insert(name);
                }
                Err(Error::Unreadable(why)) => {
                    self.unreadable.insert(name, Unreadable { bytes, why });
                }
                Err(error) => return Err(error),
            }
        }
        let last_stamp = self.packs.values().map(|pack| pack.label.span.1).max();
        let since = |name: &String| Some((name.clone(), self.left_out_since.get(name).copied().or(last_stamp)?));
        self.left_out_since = self.left_out().filter_map(since).collect();
        let clusters: BTreeSet<_> = self.packs.values().map(|pack| pack.label.origin.cluster).collect();
        if clusters.len() > 1 {
            return Err(Error::Foreign("more than one cluster".to_owned()));
        }
        Ok(absent)
    }

    /// From the oldest to the newest.
    pub(crate) fn in_order(&self) -> Vec<Arc<Pack>> {
        let mut packs: Vec<Arc<Pack>> = self.packs.values().cloned().collect();
        packs.sort_by_key(|pack| pack.label.span.1);
        packs
    }

    /// The pack itself, or the one that it was merged into. The parts of a merge stay for a while.
    pub(crate) fn after_merges<'a>(&'a self, mut pack: &'a Pack) -> &'a Pack {
        // Bounded, because the labels come from outside.
        for _ in 0..self.packs.len() {
            let replaces_it = |other: &&Arc<Pack>| other.label.replaces.iter().any(|part| part == pack.name());
            let Some(merged) = self.packs.values().find(replaces_it) else { break };
            pack = merged;
        }
        pack
    }

    /// The stamps and names of the kept packs that no other follows. There are several if sessions have not seen each other.
    pub(crate) fn heads(&self) -> Vec<(u64, String)> {
        let links = self.packs.values().flat_map(|pack| &pack.label.follows);
        let (followed, horizon): (BTreeSet<u64>, _) = (links.map(|(stamp, _)| *stamp).collect(), self.horizon());
        let ends: BTreeMap<u64, &String> = self.packs.iter().map(|(name, pack)| (pack.label.span.1, name)).collect();
        let heads = ends.into_iter().filter(|(stamp, _)| *stamp >= horizon && !followed.contains(stamp));
        heads.map(|(stamp, name)| (stamp, name.clone())).collect()
    }

    /// Two archivers that begin at the same time choose different IDs for the archive. The smallest ID counts.
    pub(crate) fn origin(&self) -> Option<Origin> {
        self.packs.values().map(|pack| pack.label.origin).min_by_key(|origin| origin.archive)
    }

    /// Points with an earlier stamp have expired.
    pub(crate) fn horizon(&self) -> u64 {
        self.packs.values().map(|pack| pack.label.horizon).max().unwrap_or_default()
    }

    pub(crate) fn retention(&self) -> Option<Retention> {
        self.packs.values().filter_map(|pack| pack.label.retention).max()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.packs.values().map(|pack| pack.bytes).sum()
    }

    /// The names of the damaged and the unreadable packs.
    pub(crate) fn left_out(&self) -> impl Iterator<Item = &String> {
        self.damaged.iter().chain(self.unreadable.keys())
    }

    /// Whether a pack that is left out was written before `horizon`. Its name can't tell, because dates may be wrong.
    pub(crate) fn is_before(&self, name: &str, horizon: u64) -> bool {
        let mut follows = self.packs.values().flat_map(|pack| &pack.label.follows);
        let stamp = follows.find(|(_, before)| pack::stem_of(before) == pack::stem_of(name)).map(|(stamp, _)| stamp);
        stamp.or(self.left_out_since.get(name)).is_some_and(|stamp| *stamp < horizon)
    }

    /// The packs that a label names, but that are gone without having been merged. Packs with a stamp before `from` are ignored.
    pub(crate) fn missing(&self, from: u64) -> BTreeSet<String> {
        // Only the label of a merged pack says which packs it has replaced, and this one can't be read.
        if self.unreadable.keys().any(|name| pack::is_merged(name)) {
            return BTreeSet::new();
        }
        let is_damaged = |name: &str| self.left_out().any(|left_out| pack::stem_of(left_out) == pack::stem_of(name));
        self.gaps().filter(|(stamp, name)| *stamp >= from && !is_damaged(name)).map(|(_, name)| name.clone()).collect()
    }

    /// The stamps and names of the packs that another one follows, and that can't be used, by themselves or as a part of a merged pack.
    pub(crate) fn gaps(&self) -> impl Iterator<Item = &(u64, String)> {
        let is_merged = |stamp: u64| self.packs.values().any(|pack| pack.label.covers(stamp));
        let links = self.packs.values().flat_map(|pack| &pack.label.follows);
        links.filter(move |(stamp, name)| !self.packs.contains_key(name) && !is_merged(*stamp))
    }
}

fn is_pack(name: &&String) -> bool {
    name.ends_with(SUFFIX)
}

/// Whether a merge has run between the beginning of one listing and the end of the next.
pub(crate) fn shows_merge(listed: &Listing, again: &Listing) -> bool {
    let is_gone = |name: &String| name.ends_with(SUFFIX) && !again.contains_key(name);
    let is_new_merge = |name: &String| pack::is_merged(name) && !listed.contains_key(name);
    listed.keys().any(is_gone) || again.keys().any(is_new_merge)
}
