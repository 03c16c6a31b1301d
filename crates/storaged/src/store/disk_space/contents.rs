//! P66 (room): how much of the store's files holds data, and how much the engine can use again.

use engine::Statistics;

/// What a key takes in a fresh store besides its bytes.
const KEY_OVERHEAD_BYTES: u64 = 256;
/// Even a store whose keys are rewritten all the time stays below this many times the size of its data.
pub(crate) const WASTE_FACTOR: u64 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Contents {
    /// The size of the data by the [formula](estimated_bytes) that the viewleaders apply to partitions.
    pub(crate) estimated_bytes: u64,
    /// What the data really takes. It is never more than the estimate.
    pub(crate) data_bytes: u64,
    /// What deleted data has left unused in the store's files.
    pub(crate) reusable_bytes: u64,
}

/// Follows the store's size. Engines don't say which parts of their trees are unused, so it compares with the fullest moment.
#[derive(Debug, Default)]
pub(crate) struct ContentsMeter {
    /// The most data that the store's present files have held.
    peak_bytes: u64,
    /// The real size of the data and its estimate, at that moment.
    density: (u64, u64),
}

impl ContentsMeter {
    pub(crate) fn measure(&mut self, store: &Statistics) -> Contents {
        let (estimated_bytes, copy_bytes) = (estimated_bytes(store), tree_bytes(store) + store.long_value_bytes);
        if copy_bytes > self.peak_bytes {
            (self.peak_bytes, self.density) = (copy_bytes, (copy_bytes, estimated_bytes));
        }
        self.peak_bytes = self.peak_bytes.min(store.disk_bytes);
        let scaled = (u128::from(estimated_bytes) * u128::from(self.density.0)).checked_div(self.density.1.into());
        let data_bytes = scaled.unwrap_or(0).min(copy_bytes.min(estimated_bytes).into()) as u64;
        // For keys that were deleted before the node's start, only the size of the store is known.
        let reusable_bytes = self.peak_bytes.max(store.disk_bytes / WASTE_FACTOR).saturating_sub(data_bytes);
        // Value files are never overwritten. So a store that was emptied and filled again is at its peak, with all that space unused.
        Contents { estimated_bytes, data_bytes, reusable_bytes: reusable_bytes.max(store.reclaimable_bytes) }
    }
}

/// The most that a store's contents take in a fresh store, on either engine.
pub(crate) fn estimated_bytes(store: &Statistics) -> u64 {
    store.keyspaces.values().map(|it| it.user_bytes / 2 * 3 + it.user_records * KEY_OVERHEAD_BYTES).sum()
}

/// The most that the tree of a fresh copy takes. Long values beside the tree take only their own size.
pub(crate) fn tree_bytes(store: &Statistics) -> u64 {
    let estimate = estimated_bytes(store).saturating_sub(store.long_value_bytes / 2 * 3);
    estimate.min(store.disk_bytes.saturating_sub(store.long_value_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::{Keyspace, KeyspaceStatistics};
    use types::{Generation, PartitionId};

    /// Returns the data and the reusable space.
    fn measure(meter: &mut ContentsMeter, user_bytes: u64, long_value_bytes: u64, disk_bytes: u64) -> (u64, u64) {
        let keyspace = Keyspace { partition: PartitionId(0), generation: Generation(1) };
        let keyspaces = [(keyspace, KeyspaceStatistics { user_records: 0, user_bytes })].into();
        let contents = meter.measure(&Statistics { keyspaces, disk_bytes, long_value_bytes, ..Statistics::default() });
        (contents.data_bytes, contents.reusable_bytes)
    }

    /// Guards against a node that has given replicas away and seems as full as before, and against space that is counted twice.
    #[test]
    fn deleted_data_is_reusable_until_the_files_shrink() {
        let beside_the_tree = &mut ContentsMeter::default();
        assert_eq!(measure(beside_the_tree, 1_000, 1_000, 1_000), (1_000, 0));
        assert_eq!(measure(beside_the_tree, 600, 600, 1_000), (600, 400));
        assert_eq!(measure(beside_the_tree, 600, 600, 700), (600, 100));
        assert_eq!(measure(beside_the_tree, 600, 600, 1_100), (600, 100), "rewritten keys free nothing");

        let in_the_tree = &mut ContentsMeter::default();
        assert_eq!(measure(in_the_tree, 1_000, 0, 1_100), (1_100, 0));
        assert_eq!(measure(in_the_tree, 800, 0, 1_100), (880, 220));
        assert_eq!(measure(in_the_tree, 1_200, 0, 1_300), (1_300, 0));

        assert_eq!(measure(&mut ContentsMeter::default(), 100, 0, 3_000), (150, 850), "deleted before the start");
        assert_eq!(measure(&mut ContentsMeter::default(), 0, 0, 0), (0, 0));
    }

    /// Guards against a node that gets its replicas back after an outage, and seems too full for the last of them.
    #[test]
    fn space_in_value_files_stays_reusable_when_the_data_returns() {
        let meter = &mut ContentsMeter::default();
        assert_eq!(measure(meter, 1_000, 1_000, 1_000), (1_000, 0));
        let keyspace = Keyspace { partition: PartitionId(0), generation: Generation(2) };
        let refilled = Statistics {
            keyspaces: [(keyspace, KeyspaceStatistics { user_records: 0, user_bytes: 1_000 })].into(),
            disk_bytes: 1_400,
            long_value_bytes: 1_000,
            reclaimable_bytes: 400,
            ..Statistics::default()
        };
        assert_eq!(meter.measure(&refilled).reusable_bytes, 400);
    }
}
