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
    /// Among the pack's entries.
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
}

/// The blocks that make up one partition at one point.
pub(crate) struct Route {
    /// From the newest back to the base, each with the versions that count in it.
    pub(crate) changes: Vec<(RangeInclusive<u64>, Location)>,
    pub(crate) values: Vec<Location>,
}

impl Route {
    pub(crate) fn blocks(&self) -> impl Iterator<Item = &Location> {
        self.changes.iter().map(|(_, block)| block).chain(&self.values)
    }
}

/// One partition in one chain.
#[derive(Default)]
pub(crate) struct Lane {
    /// By `through` and `after`.
    changes: BTreeMap<(u64, u64), Location>,
    values: BTreeMap<(u64, u32), Location>,
    /// Those that have all their parts, each with the position up to which the changes follow without a gap.
    bases: BTreeMap<Base, u64>,
}

#[derive(Default)]
pub(crate) struct History {
    lanes: BTreeMap<(Chain, PartitionId), Lane>,
    /// By their time of day, from the horizon on.
    pub(crate) points: BTreeMap<u64, (Moment, Location)>,
}

impl Lane {
    fn find_reaches(&mut self) {
        let mut ranges: Vec<(u64, u64)> = self.changes.keys().map(|(through, after)| (*after, *through)).collect();
        ranges.sort_unstable();
        ranges.dedup_by(|(after, through), (_, reached)| {
            let follows = after <= reached;
            *reached = if follows { *through.max(reached) } else { *reached };
            follows
        });
        let values = &self.values;
        self.bases.retain(|base, reach| {
            let range = ranges.iter().find(|(after, through)| (after..=through).contains(&&base.after));
            *reach = range.map_or(base.after, |(_, through)| *through);
            (0..base.parts).all(|part| values.contains_key(&(base.id, part)))
        });
    }

    /// The block that has the change at this position, and the position after which it begins.
    fn changes_at(&self, position: u64) -> Option<(u64, &Location)> {
        let mut later = self.changes.range((position, 0)..);
        later.find(|((_, after), _)| *after < position).map(|((_, after), location)| (*after, location))
    }

    /// The size of the changes that follow a base.
    pub(crate) fn bytes_after(&self, base: &Base) -> u64 {
        self.changes.range((base.after.saturating_add(1), 0)..).map(|(_, it)| u64::from(it.entry().place.bytes)).sum()
    }
}

impl History {
    /// It leaves out the `damaged` blocks.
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
        history.lanes.values_mut().for_each(Lane::find_reaches);
        history
    }

    fn add(&mut self, location: Location, horizon: u64) {
        let Entry { chain, ref fact, .. } = *location.entry();
        let Some(partition) = fact.partition() else {
            let kept = fact.moments().into_iter().filter(|moment| moment.stamp >= horizon);
            self.points.extend(kept.map(|moment| (moment.time_ms, (moment, location.clone()))));
            return;
        };
        let lane = self.lanes.entry((chain, partition)).or_default();
        match *fact {
            Fact::Changes { after, through, .. } => drop(lane.changes.insert((through, after), location)),
            Fact::Values { base, part, .. } => drop(lane.values.insert((base, part), location)),
            Fact::Base { base, .. } => drop(lane.bases.insert(base, 0)),
            Fact::Times { .. } | Fact::Points { .. } => {}
        }
    }

    /// Of all points, in their order.
    pub(crate) fn moments(&self) -> Vec<Moment> {
        let mut moments: Vec<Moment> = self.points.values().map(|(moment, _)| *moment).collect();
        moments.sort();
        moments
    }

    /// That of the oldest point of each chain, from this stamp on.
    pub(crate) fn oldest_moments(&self, from: u64) -> BTreeMap<Chain, Moment> {
        let mut oldest = BTreeMap::new();
        for (moment, location) in self.points.values().filter(|(moment, _)| moment.stamp >= from) {
            let known = oldest.entry(location.entry().chain).or_insert(*moment);
            *known = *moment.min(known);
        }
        oldest
    }

    pub(crate) fn lane(&self, chain: Chain, partition: PartitionId) -> Option<&Lane> {
        self.lanes.get(&(chain, partition))
    }

    /// P41 (continuous backup): the newest base from which the changes lead to the point.
    pub(crate) fn base_for(&self, point: &Point, partition: PartitionId) -> Option<Base> {
        let needed = point.positions.get(partition.0 as usize)?.needed;
        let serves =
            |(base, reach): &(&Base, &u64)| base.since < point.stamp && (base.through..=**reach).contains(&needed);
        self.lane(point.chain, partition)?.bases.iter().rfind(serves).map(|(base, _)| *base)
    }

    /// `None` if the archive lacks a block.
    pub(crate) fn route(&self, point: &Point, partition: PartitionId) -> Option<Route> {
        let base = self.base_for(point, partition)?;
        let lane = self.lane(point.chain, partition)?;
        let mut changes = Vec::new();
        let mut position = point.positions[partition.0 as usize].needed;
        while position > base.after {
            let (after, block) = lane.changes_at(position)?;
            changes.push((base.after + 1..=position, block.clone()));
            position = after;
        }
        let values = (0..base.parts).map(|part| lane.values.get(&(base.id, part)).cloned()).collect::<Option<_>>()?;
        Some(Route { changes, values })
    }

    pub(crate) fn can_restore(&self, point: &Point) -> bool {
        (0..point.partitions() as u32).all(|partition| self.base_for(point, PartitionId(partition)).is_some())
    }

    /// Whether a block of an expired pack may still be needed. `oldest` has the oldest kept point of each chain that has any.
    ///
    /// It never drops a block because another has the same fact. So two followers can't each delete one of two copies.
    pub(crate) fn needs(&self, oldest: &BTreeMap<Chain, Point>, chain: Chain, fact: &Fact) -> bool {
        let Some(point) = oldest.get(&chain) else { return false };
        let is_needed = |partition, base: &Base| self.base_for(point, partition).is_none_or(|first| *base >= first);
        match *fact {
            Fact::Times { .. } | Fact::Points { .. } => fact.moments().iter().any(|moment| moment.stamp >= point.stamp),
            Fact::Base { partition, ref base } => is_needed(partition, base),
            Fact::Changes { partition, through, .. } => {
                let bases = self.lane(chain, partition).into_iter().flat_map(|lane| lane.bases.keys());
                bases
                    .filter(|base| is_needed(partition, base))
                    .map(|base| base.after)
                    .min()
                    .is_none_or(|after| through > after)
            }
            Fact::Values { partition, base: id, .. } => {
                let mut bases = self.lane(chain, partition).into_iter().flat_map(|lane| lane.bases.keys());
                bases.any(|base| base.id == id && is_needed(partition, base))
            }
        }
    }
}
