//! Keeps an archive small: merges packs that are no longer new, and drops the blocks that no kept point needs.
//!
//! A pack is deleted only after the one that replaces it is written. That one names it, so a merge is never done twice.

use crate::block::{self, Block, Chain, Fact, Point};
use crate::catalog::Catalog;
use crate::error::Error;
use crate::history::History;
use crate::pack::{self, Entry, Label, Pack};
use crate::reader::Reader;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::Store;

/// Packs are merged into those of five minutes, and later into those of an hour.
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
}

fn bytes_of<'a>(entries: impl Iterator<Item = &'a Entry>) -> u64 {
    entries.map(|entry| u64::from(entry.place.bytes) + ENTRY_BYTES).sum()
}

impl<'a> Upkeep<'a> {
    /// Call it after [`Reader::refresh`]. It relies only on the horizon that the archive states.
    pub(crate) async fn plan(reader: &'a Reader, store: &'a Store) -> Result<Upkeep<'a>, Error> {
        Upkeep::plan_for(reader, store, reader.catalog().horizon()).await
    }

    /// With a later `horizon` than the archive states, readers take the packs that it deletes for missing.
    pub(crate) async fn plan_for(reader: &'a Reader, store: &'a Store, horizon: u64) -> Result<Upkeep<'a>, Error> {
        let catalog = reader.catalog();
        let history = reader.history();
        let mut oldest = BTreeMap::new();
        for (chain, moment) in history.oldest_moments(horizon) {
            oldest.insert(chain, reader.point(moment.time_ms).await?);
        }
        let damaged = reader.findings().damaged;
        Ok(Upkeep { reader, store, horizon, catalog, history, oldest, damaged })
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

    /// The packs to delete, and the others, each in their order.
    fn sort_out(&self) -> (Vec<Arc<Pack>>, Vec<Arc<Pack>>) {
        let sound = self.catalog.packs.values().filter(|pack| !self.damaged.contains(pack.name()));
        let replaced: BTreeSet<&str> = sound.flat_map(|pack| &pack.label.replaces).map(String::as_str).collect();
        let is_waste = |pack: &Arc<Pack>| {
            replaced.contains(pack.name()) || (self.is_expired(pack) && self.needed_bytes(pack) == 0)
        };
        self.catalog.in_order().into_iter().partition(is_waste)
    }

    /// P46 (trouble is seen): if a delete fails, nothing is merged. Each merge would only add a copy.
    pub(crate) async fn delete_waste(&self) -> Result<Vec<Arc<Pack>>, Error> {
        let (waste, others) = self.sort_out();
        for pack in waste {
            self.reader.delete(pack.name()).await?;
        }
        Ok(others)
    }

    pub(crate) async fn tidy(&self, keep_ms: u64) -> Result<(), Error> {
        let pack_bytes = self.reader.target().pack_bytes();
        let packs = self.delete_waste().await?;
        for (needed_bytes, group) in self.groups(packs, keep_ms) {
            // Adding little to a large pack again and again would cost more than it saves.
            let has_large_one =
                group.iter().any(|pack| pack.bytes > needed_bytes / 8 * 7 && pack.bytes > pack_bytes / 8);
            let is_mostly_waste = 2 * needed_bytes < bytes_of(group[0].entries.iter());
            if (group.len() > 1 && !has_large_one) || is_mostly_waste {
                self.replace(&group).await?;
            }
        }
        Ok(())
    }

    /// The expired packs that would become smaller. Those that need the least room for that come first.
    fn shrinkable(&self, mut packs: Vec<Arc<Pack>>) -> Vec<Arc<Pack>> {
        packs.retain(|pack| {
            !self.damaged.contains(pack.name()) && self.needed_bytes(pack) < bytes_of(pack.entries.iter()) / 4 * 3
        });
        packs.sort_by_cached_key(|pack| self.needed_bytes(pack));
        packs
    }

    pub(crate) fn can_make_room(&self) -> bool {
        let (waste, others) = self.sort_out();
        !waste.is_empty() || !self.shrinkable(others).is_empty()
    }

    /// As [`Upkeep::tidy`], for a target that is full.
    pub(crate) async fn make_room(&self) -> Result<(), Error> {
        for pack in self.shrinkable(self.delete_waste().await?) {
            self.replace(&[pack]).await?;
        }
        Ok(())
    }

    /// `None` while a pack is new.
    fn period_of(&self, pack: &Pack, now: u64, keep_ms: u64) -> Option<Period> {
        if self.is_expired(pack) {
            return Some(Period::Expired);
        }
        let short_ms = SHORT_SPAN_MS.min(keep_ms / 8).max(1);
        [LONG_SPAN_FACTOR * short_ms, short_ms].into_iter().find_map(|length_ms| {
            let number = pack.label.span.1 / length_ms;
            ((number + 2).saturating_mul(length_ms) <= now).then_some(Period::Span { number, length_ms })
        })
    }

    /// Neighbours that would fit into one pack, with the size of that.
    fn groups(&self, packs: Vec<Arc<Pack>>, keep_ms: u64) -> Vec<(u64, Vec<Arc<Pack>>)> {
        let now = self.history.moments().last().map_or(0, |last| last.stamp);
        let mut groups: Vec<(u64, Vec<Arc<Pack>>)> = Vec::new();
        let mut last_period = None;
        for pack in packs {
            let period = self.period_of(&pack, now, keep_ms).filter(|_| !self.damaged.contains(pack.name()));
            let bytes = self.needed_bytes(&pack);
            match groups.last_mut() {
                _ if period.is_none() => {}
                Some((sum, group)) if period == last_period && *sum + bytes <= self.reader.target().pack_bytes() => {
                    *sum += bytes;
                    group.push(pack);
                }
                _ => groups.push((bytes, vec![pack])),
            }
            last_period = period;
        }
        groups
    }

    async fn replace(&self, packs: &[Arc<Pack>]) -> Result<(), Error> {
        let mut blocks = Vec::new();
        for pack in packs {
            let Some(read) = self.reader.blocks_of(pack).await? else { return Ok(()) };
            blocks.extend(read.into_iter().filter(|block| self.needs(pack, block.chain, &block.fact)));
        }
        let target = self.reader.target();
        let name = pack::name_after(packs[packs.len() - 1].name(), self.store.random());
        let merged = target.encode(&self.label_of(packs), joined(blocks, target.block_bytes()));
        self.reader.write(&name, &merged).await?;
        for pack in packs {
            self.reader.delete(pack.name()).await?;
        }
        Ok(())
    }

    fn label_of(&self, packs: &[Arc<Pack>]) -> Label {
        let replaces = packs.iter().map(|pack| pack.name().to_owned()).collect();
        let mut merged = Label { follows: Vec::new(), replaces, ..packs[0].label.clone() };
        for Label { origin, span, horizon, follows, retention, .. } in packs.iter().map(|pack| &pack.label) {
            merged.origin.archive = merged.origin.archive.min(origin.archive);
            merged.span = (merged.span.0.min(span.0), merged.span.1.max(span.1));
            merged.horizon = merged.horizon.max(*horizon);
            merged.retention = merged.retention.max(*retention);
            merged.follows.extend(follows.iter().cloned());
        }
        let first = merged.span.0;
        let is_merged = |stamp: u64| packs.iter().any(|pack| pack.label.covers(stamp));
        merged.follows.retain(|(stamp, _)| !is_merged(*stamp) && (*stamp < first || *stamp >= self.horizon));
        merged
    }
}

/// Makes one block of small ones that follow each other, and states each fact only once.
fn joined(blocks: Vec<Block>, block_bytes: usize) -> Vec<Block> {
    let mut all: Vec<Block> = Vec::new();
    let mut stated = BTreeSet::new();
    // The blocks of changes in `all`, by their chain, their partition and their last position.
    let mut ends: BTreeMap<_, usize> = BTreeMap::new();
    let mut points: BTreeMap<Chain, BTreeMap<_, Point>> = BTreeMap::new();
    for block in blocks.into_iter().filter(|block| stated.insert((block.chain, block.fact.clone()))) {
        match block.fact {
            Fact::Times { .. } | Fact::Points { .. } => {
                let decoded = block::decode_points(&block.fact, &block.bytes).unwrap_or_default();
                points.entry(block.chain).or_default().extend(decoded.into_iter().map(|point| (point.moment(), point)));
            }
            Fact::Changes { partition, after, through } => {
                let before =
                    ends.remove(&(block.chain, partition, after)).filter(|at| all[*at].bytes.len() < block_bytes);
                ends.insert((block.chain, partition, through), before.unwrap_or(all.len()));
                match before.map(|at| &mut all[at]) {
                    Some(Block { fact: Fact::Changes { through: end, .. }, bytes, .. }) => {
                        *end = through;
                        bytes.extend(block.bytes);
                    }
                    _ => all.push(block),
                }
            }
            Fact::Values { .. } | Fact::Base { .. } => all.push(block),
        }
    }
    for (chain, points) in points {
        let points: Vec<Point> = points.into_values().collect();
        let point_bytes = POSITION_BYTES * points.first().map_or(1, Point::partitions).max(1);
        all.extend(points.chunks((block_bytes / point_bytes).max(1)).map(|points| Block::of_points(chain, points)));
    }
    all
}
