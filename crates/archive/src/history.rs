//! The blocks of a catalog by partition: which of them a point needs, and which no point needs any more. It has no I/O.

use crate::block::{Base, Chain, Fact, Point};
use crate::catalog::Catalog;
use crate::pack::{Pack, Place};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::PartitionId;

/// Where a block is.
#[derive(Clone)]
pub(crate) struct Location {
    pub(crate) pack: Arc<Pack>,
    pub(crate) place: Place,
}

/// The pack's name, and the block's offset.
pub(crate) type BlockId = (String, u64);

impl Location {
    pub(crate) fn id(&self) -> BlockId {
        (self.pack.name().to_owned(), self.place.range().start)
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
    /// By time, from the horizon on.
    pub(crate) points: BTreeMap<u64, (Chain, Location)>,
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
    pub(crate) fn changes_at(&self, position: u64) -> Option<(u64, &Location)> {
        let mut later = self.changes.range((position, 0)..);
        later.find(|((_, after), _)| *after < position).map(|((_, after), location)| (*after, location))
    }

    pub(crate) fn values(&self, base: &Base, part: u32) -> Option<&Location> {
        self.values.get(&(base.id, part))
    }

    /// The size of the changes that follow a base.
    pub(crate) fn bytes_after(&self, base: &Base) -> u64 {
        self.changes.range((base.after.saturating_add(1), 0)..).map(|(_, it)| u64::from(it.place.bytes)).sum()
    }
}

impl History {
    /// It leaves out the `damaged` blocks.
    pub(crate) fn of(catalog: &Catalog, damaged: &BTreeSet<BlockId>) -> History {
        let (mut history, horizon_ms) = (History::default(), catalog.horizon_ms());
        for (pack, entry) in catalog.packs.values().flat_map(|pack| pack.entries.iter().map(move |entry| (pack, entry)))
        {
            let location = Location { pack: pack.clone(), place: entry.place };
            if !damaged.is_empty() && entry.place.bytes > 0 && damaged.contains(&location.id()) {
                continue;
            }
            let lanes = &mut history.lanes;
            match entry.fact {
                Fact::Changes { partition, after, through } => {
                    lanes.entry((entry.chain, partition)).or_default().changes.insert((through, after), location);
                }
                Fact::Values { partition, base, part } => {
                    lanes.entry((entry.chain, partition)).or_default().values.insert((base, part), location);
                }
                Fact::Base { partition, base } => {
                    lanes.entry((entry.chain, partition)).or_default().bases.insert(base, 0);
                }
                Fact::Points { ref times_ms } => {
                    let kept = times_ms.iter().filter(|time_ms| **time_ms >= horizon_ms);
                    history.points.extend(kept.map(|time_ms| (*time_ms, (entry.chain, location.clone()))));
                }
            }
        }
        history.lanes.values_mut().for_each(Lane::find_reaches);
        history
    }

    pub(crate) fn lane(&self, chain: Chain, partition: PartitionId) -> Option<&Lane> {
        self.lanes.get(&(chain, partition))
    }

    /// P41 (continuous backup): the newest base from which the changes lead to the point.
    pub(crate) fn base_for(&self, point: &Point, partition: PartitionId) -> Option<Base> {
        let needed = point.positions.get(partition.0 as usize)?.needed;
        let serves =
            |(base, reach): &(&Base, &u64)| base.since_ms < point.time_ms && (base.through..=**reach).contains(&needed);
        self.lane(point.chain, partition)?.bases.iter().rfind(serves).map(|(base, _)| *base)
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
            Fact::Points { ref times_ms } => times_ms.iter().any(|time_ms| *time_ms >= point.time_ms),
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
