//! The replicas of a shard. A replica's *slot* is its partition's number divided by the number of shards.

use super::hosted_replica::HostedReplica;
use std::collections::BTreeSet;
use std::ops::Range;

#[derive(Debug, Default)]
pub(super) struct Replicas {
    slots: Vec<Option<Box<Slot>>>,
    /// Slots of the replicas that had an event in this burst.
    touched: Vec<usize>,
    /// Slots of the replicas that need the next view even if it does not change their configuration: new and damaged ones.
    pub(super) awaiting_view: BTreeSet<usize>,
    /// Slots of the replicas that want to know which grants of locks have ended.
    pub(super) awaiting_grants: BTreeSet<usize>,
}

#[derive(Debug)]
struct Slot {
    hosted: HostedReplica,
    is_touched: bool,
}

impl Replicas {
    pub(super) fn insert(&mut self, slot: usize, hosted: HostedReplica) {
        if self.slots.len() <= slot {
            self.slots.resize_with(slot + 1, || None);
        }
        self.slots[slot] = Some(Box::new(Slot { hosted, is_touched: false }));
        self.awaiting_view.insert(slot);
        self.touch(slot);
    }

    pub(super) fn get(&self, slot: usize) -> Option<&HostedReplica> {
        Some(&self.slots.get(slot)?.as_ref()?.hosted)
    }

    pub(super) fn get_mut(&mut self, slot: usize) -> Option<&mut HostedReplica> {
        Some(&mut self.slots.get_mut(slot)?.as_mut()?.hosted)
    }

    /// All slots, including those without a replica.
    pub(super) fn slots(&self) -> Range<usize> {
        0..self.slots.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &HostedReplica> {
        self.slots.iter().flatten().map(|slot| &slot.hosted)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut HostedReplica> {
        self.slots.iter_mut().flatten().map(|slot| &mut slot.hosted)
    }

    /// As [`Replicas::get_mut`], for a replica that has to be flushed at the end of the burst.
    pub(super) fn touch(&mut self, slot: usize) -> Option<&mut HostedReplica> {
        let Slot { hosted, is_touched } = &mut **self.slots.get_mut(slot)?.as_mut()?;
        if !std::mem::replace(is_touched, true) {
            self.touched.push(slot);
        }
        Some(hosted)
    }

    /// The slots that were touched, in that order.
    pub(super) fn touched(&self) -> &[usize] {
        &self.touched
    }

    pub(super) fn end_burst(&mut self) {
        for slot in self.touched.drain(..) {
            self.slots[slot].iter_mut().for_each(|slot| slot.is_touched = false);
        }
    }
}
