//! Keeps an archive small: merges packs that are no longer new, and drops the blocks that no kept point needs.
//!
//! A merged pack names its parts, so no merge is done twice. The next pass deletes them. Until then, a program that copies the archive
//! still finds the objects that it has listed.

use crate::block::{self, Block, Chain, Fact, Point};
use crate::catalog::Catalog;
use crate::error::Error;
use crate::history::History;
use crate::moment::RECENT_UPTIME_MS;
use crate::pack::{self, Entry, Label, Pack};
use crate::reader::Reader;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::Store;

/// Packs are first merged into packs that span five minutes, and later into packs that span an hour.
const SHORT_SPAN_MS: u64 = 300_000;
const LONG_SPAN_FACTOR: u64 = 12;
/// What a block takes in the index.
const ENTRY_BYTES: u64 = 32;
/// What a point takes for each partition, at most.
const POSITION_BYTES: usize = 16;

/// Neighbours of the same period may be merged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Period {
    Expired,
    Span { number: u64, length_ms: u64 },
}

/// Neighbouring packs of one period that would fit into one pack.
struct Group {
    packs: Vec<Arc<Pack>>,
    /// The size of the merged pack.
    needed_bytes: u64,
}

/// One pass over an archive.
pub(crate) struct Upkeep<'a> {
    reader: &'a Reader,
    store: &'a Store,
    catalog: Arc<Catalog>,
    history: Arc<History>,
    horizon: u64,
    /// The oldest kept point of each chain that has any.
    oldest: BTreeMap<Chain, Point>,
    damaged: BTreeSet<String>,
    /// Whether each of the `oldest` points can be restored. No kept point then needs what is expired and damaged.
    is_whole: bool,
}

fn bytes_of<'a>(entries: impl Iterator<Item = &'a Entry>) -> u64 {
    entries.map(|entry| u64::from(entry.place.bytes) + ENTRY_BYTES).sum()
}

impl<'a> Upkeep<'a> {
    /// Plans with the horizon that the archive states. Call it after [`Reader::refresh`].
    pub(crate) async fn plan(reader: &'a Reader, store: &'a Store) -> Result<Upkeep<'a>, Error> {
        Upkeep::plan_for(reader, store, reader.catalog().horizon()).await
    }

    /// If `horizon` is later than the one that the archive states, readers report the deleted packs as missing.
    pub(crate) async fn plan_for(reader: &'a Reader, store: &'a Store, horizon: u64) -> Result<Upkeep<'a>, Error> {
        let catalog = reader.catalog();
        let history = reader.history();
        let mut oldest = BTreeMap::new();
        for (chain, mut moments) in history.chains() {
            moments.retain(|moment| moment.stamp >= horizon);
            let Some(&first) = moments.first() else { continue };
            let mut point = reader.point(first.time_ms).await?;
            // P43 (true times): the first point of another session may be older, although its stamp is not.
            let mut sessions = BTreeSet::from([first.session_id()]);
            for moment in moments.iter().filter(|moment| moment.uptime_ms <= first.uptime_ms + RECENT_UPTIME_MS) {
                if sessions.insert(moment.session_id()) {
                    point.combine_positions(&reader.point(moment.time_ms).await?, u64::min);
                }
            }
            oldest.insert(chain, point);
        }
        let damaged = reader.findings().damaged;
        let is_whole = !oldest.is_empty() && oldest.values().all(|point| history.can_restore(point));
        let mut upkeep = Upkeep { reader, store, horizon, catalog, history, oldest, damaged, is_whole };
        // P68 (a local trouble stays local): an unreadable pack may return, and the upkeep can't tell which blocks its points need.
        if upkeep.catalog.unreadable.keys().any(|name| !upkeep.is_obsolete(name)) {
            upkeep.horizon = 0;
        }
        Ok(upkeep)
    }

    /// Whether no kept point needs a pack that the catalog leaves out.
    fn is_obsolete(&self, name: &str) -> bool {
        self.is_whole && self.catalog.is_before(name, self.horizon)
    }

    fn is_expired(&self, pack: &Pack) -> bool {
        pack.label.span.1 < self.horizon
    }

    fn needs(&self, pack: &Pack, chain: Chain, fact: &Fact) -> bool {
        !self.is_expired(pack) || self.history.needs(&self.oldest, chain, fact)
    }

    fn needed_bytes(&self, pack: &Pack) -> u64 {
        bytes_of(pack.entries.iter().filter(|entry| self.needs(pack, entry.chain, &entry.fact)))
    }

    /// The packs to delete, and the packs to keep. Both lists go from the oldest to the newest.
    fn sort_out(&self) -> (Vec<Arc<Pack>>, Vec<Arc<Pack>>) {
        let sound = self.catalog.packs.values().filter(|pack| !self.damaged.contains(pack.name()));
        let replaced: BTreeSet<&str> = sound.flat_map(|pack| &pack.label.replaces).map(String::as_str).collect();
        let is_waste = |pack: &Arc<Pack>| {
            replaced.contains(pack.name()) || (self.is_expired(pack) && self.needed_bytes(pack) == 0)
        };
        self.catalog.in_order().into_iter().partition(is_waste)
    }

    /// Returns the packs that are left.
    ///
    /// P46 (trouble is seen): if a delete fails, the caller merges nothing, because each merge would only add a copy.
    pub(crate) async fn delete_waste(&self) -> Result<Vec<Arc<Pack>>, Error> {
        let (waste, others) = self.sort_out();
        for pack in waste {
            self.reader.delete(pack.name()).await?;
        }
        for name in self.catalog.left_out().filter(|name| pack::is_own_name(name) && self.is_obsolete(name)) {
            self.reader.delete(name).await?;
        }
        Ok(others)
    }

    pub(crate) async fn tidy(&self, keep_ms: u64) -> Result<(), Error> {
        let pack_bytes = self.reader.target().pack_bytes();
        let packs = self.delete_waste().await?;
        // P67 (damage is healed): its other blocks may be needed for ever.
        for pack in
            packs.iter().filter(|pack| self.is_whole && self.is_expired(pack) && self.damaged.contains(pack.name()))
        {
            self.replace(pack).await?;
        }
        for Group { packs, needed_bytes } in self.groups(packs, keep_ms) {
            // Adding little to a large pack again and again would cost more than it saves.
            let is_large = |pack: &Arc<Pack>| pack.bytes > needed_bytes / 8 * 7 && pack.bytes > pack_bytes / 8;
            let is_worth_merging = packs.len() > 1 && !packs.iter().any(is_large);
            let is_mostly_waste = 2 * needed_bytes < bytes_of(packs[0].entries.iter());
            if is_worth_merging || is_mostly_waste {
                self.merge(&packs).await?;
            }
        }
        Ok(())
    }

    /// The expired packs that a rewrite would shrink by more than a quarter. Those whose rewrite needs the least room come first.
    fn shrinkable(&self, mut packs: Vec<Arc<Pack>>) -> Vec<Arc<Pack>> {
        packs.retain(|pack| !self.damaged.contains(pack.name()));
        packs.retain(|pack| self.needed_bytes(pack) < bytes_of(pack.entries.iter()) / 4 * 3);
        packs.sort_by_cached_key(|pack| self.needed_bytes(pack));
        packs
    }

    pub(crate) fn can_make_room(&self) -> bool {
        let (waste, others) = self.sort_out();
        !waste.is_empty() || !self.shrinkable(others).is_empty()
    }

    /// As [`Upkeep::tidy`], for a target that is full.
    pub(crate) async fn make_room(&self) -> Result<(), Error> {
        let packs = self.delete_waste().await?;
        for pack in self.shrinkable(packs) {
            self.replace(&pack).await?;
        }
        Ok(())
    }

    /// `None` while a pack is too new to be merged.
    fn period_of(&self, pack: &Pack, now: u64, keep_ms: u64) -> Option<Period> {
        if self.is_expired(pack) {
            return Some(Period::Expired);
        }
        let short_ms = SHORT_SPAN_MS.min(keep_ms / 8).max(1);
        for length_ms in [LONG_SPAN_FACTOR * short_ms, short_ms] {
            let number = pack.label.span.1 / length_ms;
            // A span is merged once the span after it has ended, too.
            let next_span_end = (number + 2).saturating_mul(length_ms);
            if next_span_end <= now {
                return Some(Period::Span { number, length_ms });
            }
        }
        None
    }

    /// A pack that is damaged or too new belongs to no group, and separates its neighbours.
    fn groups(&self, packs: Vec<Arc<Pack>>, keep_ms: u64) -> Vec<Group> {
        let now = self.history.moments().last().map_or(0, |last| last.stamp);
        let pack_bytes = self.reader.target().pack_bytes();
        let mut groups: Vec<Group> = Vec::new();
        let mut last_period = None;
        for pack in packs {
            let period = self.period_of(&pack, now, keep_ms);
            if period.is_none() || self.damaged.contains(pack.name()) {
                last_period = None;
                continue;
            }
            let needed_bytes = self.needed_bytes(&pack);
            match groups.last_mut() {
                Some(group) if period == last_period && group.needed_bytes + needed_bytes <= pack_bytes => {
                    group.needed_bytes += needed_bytes;
                    group.packs.push(pack);
                }
                _ => groups.push(Group { packs: vec![pack], needed_bytes }),
            }
            last_period = period;
        }
        groups
    }

    /// Rewrites a pack with its needed blocks, and deletes it at once.
    async fn replace(&self, pack: &Arc<Pack>) -> Result<(), Error> {
        if self.merge(std::slice::from_ref(pack)).await? {
            self.reader.delete(pack.name()).await?;
        }
        Ok(())
    }

    /// Writes the needed blocks of `packs` as one pack. Returns false, and writes nothing, if such a block can't be read.
    async fn merge(&self, packs: &[Arc<Pack>]) -> Result<bool, Error> {
        let mut blocks = Vec::new();
        for pack in packs {
            let Some(mut read) = self.reader.blocks_of(pack).await? else { return Ok(false) };
            read.retain(|block| self.needs(pack, block.chain, &block.fact));
            if read.len() < pack.entries.iter().filter(|entry| self.needs(pack, entry.chain, &entry.fact)).count() {
                return Ok(false);
            }
            blocks.extend(read);
        }
        let target = self.reader.target();
        let name = pack::name_after(packs[packs.len() - 1].name(), self.store.random());
        let label = self.label_of(packs);
        let merged = target.encode(&label, joined(blocks, target.block_bytes()));
        self.reader.write(&name, &merged).await?;
        Ok(true)
    }

    fn label_of(&self, packs: &[Arc<Pack>]) -> Label {
        let replaces = packs.iter().map(|pack| pack.name().to_owned()).collect();
        let mut merged = Label { follows: Vec::new(), replaces, ..packs[0].label.clone() };
        for Label { origin, span, horizon, follows, retention, .. } in packs.iter().map(|pack| &pack.label) {
            merged.origin.archive = merged.origin.archive.min(origin.archive);
            merged.span.0 = merged.span.0.min(span.0);
            merged.span.1 = merged.span.1.max(span.1);
            merged.horizon = merged.horizon.max(*horizon);
            merged.retention = merged.retention.max(*retention);
            merged.follows.extend(follows.iter().cloned());
        }
        // The label goes on naming the packs outside of this merge, except expired ones within its span.
        let first = merged.span.0;
        let is_merged = |stamp: u64| packs.iter().any(|pack| pack.label.covers(stamp));
        merged.follows.retain(|(stamp, _)| !is_merged(*stamp) && (*stamp < first || *stamp >= self.horizon));
        merged
    }
}

/// Joins small blocks that follow each other, and drops the blocks that repeat a fact.
fn joined(blocks: Vec<Block>, block_bytes: usize) -> Vec<Block> {
    let mut all: Vec<Block> = Vec::new();
    let mut seen_facts = BTreeSet::new();
    // The index in `all` of each block of changes, by its chain, its partition and its last position.
    let mut ends: BTreeMap<_, usize> = BTreeMap::new();
    let mut points: BTreeMap<Chain, BTreeMap<_, Point>> = BTreeMap::new();
    for block in blocks {
        let is_new = seen_facts.insert((block.chain, block.fact.clone()));
        if !is_new {
            continue;
        }
        match block.fact {
            Fact::Times { .. } | Fact::Points { .. } => {
                let points_of_chain = points.entry(block.chain).or_default();
                for point in block::decode_points(&block.fact, &block.bytes).unwrap_or_default() {
                    points_of_chain.insert(point.moment(), point);
                }
            }
            Fact::Changes { partition, after, through } => {
                let new_end = (block.chain, partition, through);
                match ends.remove(&(block.chain, partition, after)) {
                    Some(index) if all[index].bytes.len() < block_bytes => {
                        let previous = &mut all[index];
                        if let Fact::Changes { through: previous_through, .. } = &mut previous.fact {
                            *previous_through = through;
                        }
                        previous.bytes.extend(block.bytes);
                        ends.insert(new_end, index);
                    }
                    _ => {
                        ends.insert(new_end, all.len());
                        all.push(block);
                    }
                }
            }
            Fact::Values { .. } | Fact::Base { .. } => all.push(block),
        }
    }
    for (chain, points) in points {
        let points: Vec<Point> = points.into_values().collect();
        let partitions = points.first().map_or(1, Point::partitions).max(1);
        let points_per_block = (block_bytes / (POSITION_BYTES * partitions)).max(1);
        for chunk in points.chunks(points_per_block) {
            all.push(Block::of_points(chain, chunk));
        }
    }
    all
}
