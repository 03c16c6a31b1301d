//! When a shard ticks, and which of its replicas want ticks.

use crate::basics::clock::Moment;
pub(in crate::shard) use crate::basics::clock::TICK_MS;
use crate::shard::hosted_replica::HostedReplica;

#[derive(Debug, Default)]
pub(in crate::shard) struct Ticker {
    /// Slots of the replicas that want ticks.
    pub(super) slots: Vec<usize>,
    pub(super) last: Moment,
    pub(super) count: u64,
}

impl Ticker {
    pub(in crate::shard) fn slots(&self) -> &[usize] {
        &self.slots
    }

    pub(in crate::shard) fn add_if_needed(&mut self, slot: usize, hosted: &mut HostedReplica) {
        if !hosted.ticking && hosted.replica.needs_tick() {
            hosted.ticking = true;
            self.slots.push(slot);
        }
    }
}
