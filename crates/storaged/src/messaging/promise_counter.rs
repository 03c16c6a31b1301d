//! P17 (confirmed reads): counts how often the promises of this node's replicas change. [`replcore::NodeRounds`] uses the count.

use replcore::PromiseCount;
use std::sync::atomic::{AtomicU64, Ordering};
use types::Incarnation;

/// All shards of a node share one counter, and send its value to other nodes.
#[derive(Debug)]
pub(crate) struct PromiseCounter(AtomicU64);

impl PromiseCounter {
    pub(crate) fn new(incarnation: Incarnation) -> PromiseCounter {
        PromiseCounter(AtomicU64::new(PromiseCount::at_start(incarnation).0))
    }

    pub(crate) fn get(&self) -> PromiseCount {
        PromiseCount(self.0.load(Ordering::SeqCst))
    }

    /// Call this before sending any message that depends on the change.
    pub(crate) fn count_change(&self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}
