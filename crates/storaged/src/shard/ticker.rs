//! When a shard ticks, and which of its replicas want ticks.

use crate::basics::clock::Moment;

/// How often deadlines are checked, and replicas that ask for ticks get one.
pub(super) const TICK_MS: u64 = 20;

#[derive(Debug, Default)]
pub(super) struct Ticker {
    /// Slots of the replicas that want ticks.
    pub(super) slots: Vec<usize>,
    last: Moment,
    count: u64,
}

impl Ticker {
    pub(super) fn is_due(&self, now: Moment) -> bool {
        now >= self.last.after_ms(TICK_MS)
    }

    /// Returns the tick's number.
    pub(super) fn tick(&mut self, now: Moment) -> u64 {
        (self.last, self.count) = (now, self.count + 1);
        self.count
    }
}
