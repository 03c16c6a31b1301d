//! The blocks of a catalog by partition: which of them a point needs, and which no point needs any more. It has no I/O.

use crate::block::{Base, Chain, Fact, Point};
use crate::catalog::Catalog;
use crate::moment::Moment;
use crate::pack::{Entry, Pack};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use types::PartitionId;

/// Where a block is.
#[derive(Clone)]
pub(crate) struct Location {
    pub(crate) pack: Arc<Pack>,
    /// The block's index in `pack.entries`.
    pub(crate) index: usize,
}

/// The pack's name, and the block's index.
pub(crate) type BlockId = (String, usize);

impl Location {
    pub(crate) fn id(&self) -> BlockId {
        (self.pack.name().to_owned(), self.index)
    }

    pub(crate) fn entry(&self) -> &Entry {
        &self.pack.entries[self.index]
    }

    /// The block's content, or `None` if it is damaged. `read` is the pack from the offset `start` on.
    pub(crate) fn open_within(&self, read: &[u8], start: u64) -> Option<Vec<u8>> {
        let place = self.entry().place;
        self.pack.seal.open(place, place.within(read, start)?.to_vec()).ok()
    }
}

/// The blocks that make up one partition at one point.
pub(crate) struct Route {
    /// From the newest block back to the base. Of each block, only the records with a version in the range count.
    pub(crate) changes: Vec<(RangeInclusive<u64>, Location)>,
    pub(crate) values: Vec<Location>,
}

impl Route {
    pub(crate) fn blocks(&self) -> impl Iterator<Item = &Location> {
        self.changes.iter().map(|(_, block)| block).chain(&self.values)
    }
}

/// The blocks of one partition in one chain.
#[derive(Default)]
pub(crate) struct PartitionHistory {
    /// By `through` and `after`.
    changes: BTreeMap<(u64, u64), Location>,
    /// By the ID of their base, and their part.
    values: BTreeMap<(u64, u32), Location>,
    /// The bases that have all their parts, each with its *reach*: the position up to which changes follow it without a gap.
    bases: BTreeMap<Base, u64>,
    /// Even if it lacks a part.
    pub(crate) newest_base: Option<Base>,
}

#[derive(Default)]
pub(crate) struct History {
    partitions: BTreeMap<(Chain, PartitionId), PartitionHistory>,
    /// The points that have not expired, by their `time_ms`.
    pub(crate) points: BTreeMap<u64, (Moment, Location)>,
}

impl PartitionHistory {
    /// Drops the bases that lack a part, and finds the reach of the others.
    fn complete_bases(&mut self) {
        self.newest_base = self.bases.keys().next_back().copied();
        let values = &self.values;
        self.bases.retain(|base, _| (0..base.parts).all(|part| values.contains_key(&(base.id, part))));

        let ranges = self.ranges_without_gaps();
        for (base, reach) in &mut self.bases {
            let range = ranges.iter().find(|(after, through)| *after <= base.after && base.after <= *through);
            *reach = range.map_or(base.after, |(_, through)| *through);
        }
    }

    /// Joins the blocks of changes that touch or overlap. Returns `after` and `through` of each range, in ascending order.
    fn ranges_without_gaps(&self) -> Vec<(u64, u64)> {
        let mut blocks: Vec<(u64, u64)> = self.changes.keys().map(|(through, after)| (*after, *through)).collect();
        blocks.sort_unstable();
        let mut ranges: Vec<(u64, u64)> = Vec::new();
        for (after, through) in blocks {
            match ranges.last_mut() {
                Some((_, end)) if after <= *end => *end = through.max(*end),
                _ => ranges.push((after, through)),
            }
        }
        ranges
    }

    /// The block that has the change at this position, and the position after which that block begins.
    fn changes_at(&self, position: u64) -> Option<(u64, &Location)> {
        let mut ending_later = self.changes.range((position, 0)..);
        let ((_, after), location) = ending_later.find(|((_, after), _)| *after < position)?;
        Some((*after, location))
    }

    /// Whether the base lacks none of its parts.
    pub(crate) fn has_base(&self, base: &Base) -> bool {
        self.bases.contains_key(base)
    }

    /// The size of the changes that follow a base.
    pub(crate) fn bytes_after(&self, base: &Base) -> u64 {
        let later = self.changes.range((base.after.saturating_add(1), 0)..);
        later.map(|(_, block)| u64::from(block.entry().place.bytes)).sum()
    }
}

impl History {
    /// Leaves out the `damaged` blocks.
    pub(crate) fn of(catalog: &Catalog, damaged: &BTreeSet<BlockId>) -> History {
        let mut history = History::default();
        let horizon = catalog.horizon();
        for pack in catalog.packs.values() {
            for index in 0..pack.entries.len() {
                let location = Location { pack: pack.clone(), index };
                if damaged.is_empty() || !damaged.contains(&location.id()) {
                    history.add(location, horizon);
                }
            }
        }
        for partition in history.partitions.values_mut() {
            partition.complete_bases();
        }
        history
    }

    fn add(&mut self, location: Location, horizon: u64) {
        let entry = location.entry();
        let Some(partition) = entry.fact.partition() else {
            for moment in entry.fact.moments() {
                if moment.stamp >= horizon {
                    self.points.insert(moment.time_ms, (moment, location.clone()));
                }
            }
            return;
        };
        let blocks = self.partitions.entry((entry.chain, partition)).or_default();
        match entry.fact {
            Fact::Changes { after, through, .. } => {
                blocks.changes.insert((through, after), location);
            }
            Fact::Values { base, part, .. } => {
                blocks.values.insert((base, part), location);
            }
            Fact::Base { base, .. } => {
                // `complete_bases` sets the reach.
                blocks.bases.insert(base, 0);
            }
            Fact::Times { .. } | Fact::Points { .. } => {}
        }
    }

    /// The moments of all points, from the oldest to the newest.
    pub(crate) fn moments(&self) -> Vec<Moment> {
        let mut moments: Vec<Moment> = self.points.values().map(|(moment, _)| *moment).collect();
        moments.sort();
        moments
    }

    /// The chains in the order of their first points, each with its moments.
    pub(crate) fn chains(&self) -> Vec<(Chain, Vec<Moment>)> {
        let mut by_chain: BTreeMap<Chain, Vec<Moment>> = BTreeMap::new();
        for (moment, location) in self.points.values() {
            by_chain.entry(location.entry().chain).or_default().push(*moment);
        }
        let mut chains = Vec::from_iter(by_chain);
        chains.iter_mut().for_each(|(_, moments)| moments.sort());
        chains.sort_by_key(|(_, moments)| moments[0]);
        chains
    }

    /// The moment of the chain's oldest point.
    pub(crate) fn first_moment(&self, chain: Chain) -> Option<Moment> {
        self.points.values().filter(|(_, location)| location.entry().chain == chain).map(|(moment, _)| *moment).min()
    }

    pub(crate) fn partition(&self, chain: Chain, partition: PartitionId) -> Option<&PartitionHistory> {
        self.partitions.get(&(chain, partition))
    }

    /// P41 (continuous backup): the newest base from which the changes lead to the point.
    pub(crate) fn base_for(&self, point: &Point, partition: PartitionId) -> Option<Base> {
        let needed = point.positions.get(partition.0 as usize)?.needed;
        let blocks = self.partition(point.chain, partition)?;
        for (base, reach) in blocks.bases.iter().rev() {
            if base.since < point.stamp && (base.through..=*reach).contains(&needed) {
                return Some(*base);
            }
        }
        None
    }

    /// `None` if the archive lacks a block.
    pub(crate) fn route(&self, point: &Point, partition: PartitionId) -> Option<Route> {
        let base = self.base_for(point, partition)?;
        let blocks = self.partition(point.chain, partition)?;
        let mut changes = Vec::new();
        let mut position = point.positions[partition.0 as usize].needed;
        while position > base.after {
            let (after, block) = blocks.changes_at(position)?;
            changes.push((base.after + 1..=position, block.clone()));
            position = after;
        }
        let mut values = Vec::new();
        for part in 0..base.parts {
            let block = blocks.values.get(&(base.id, part))?;
            values.push(block.clone());
        }
        Some(Route { changes, values })
    }

    pub(crate) fn can_restore(&self, point: &Point) -> bool {
        (0..point.partitions() as u32).all(|partition| self.base_for(point, PartitionId(partition)).is_some())
    }

    /// Whether a block of an expired pack may still be needed. `oldest` has the oldest kept point of each chain that has any.
    ///
    /// A block stays needed even if another block has the same fact. Otherwise two archivers could each delete one of two copies.
    pub(crate) fn needs(&self, oldest: &BTreeMap<Chain, Point>, chain: Chain, fact: &Fact) -> bool {
        let Some(point) = oldest.get(&chain) else { return false };
        // The base of the oldest point is needed, and so are all newer ones.
        let is_needed = |partition, base: &Base| self.base_for(point, partition).is_none_or(|first| *base >= first);
        match *fact {
            Fact::Times { .. } | Fact::Points { .. } => fact.moments().iter().any(|moment| moment.stamp >= point.stamp),
            Fact::Base { partition, ref base } => is_needed(partition, base),
            Fact::Changes { partition, through, .. } => {
                let needed_bases = self.bases(chain, partition).filter(|base| is_needed(partition, base));
                let earliest_start = needed_bases.map(|base| base.after).min();
                earliest_start.is_none_or(|after| through > after)
            }
            Fact::Values { partition, base: id, .. } => {
                self.bases(chain, partition).any(|base| base.id == id && is_needed(partition, base))
            }
        }
    }

    fn bases(&self, chain: Chain, partition: PartitionId) -> impl Iterator<Item = &Base> {
        self.partition(chain, partition).into_iter().flat_map(|blocks| blocks.bases.keys())
    }
}
