//! How a storage node divides its memory.
//!
//! One budget covers everything that grows with the load. Half of it belongs to the replicas. They draw from one
//! account, and when it runs low, they give up memory in this order:
//!
//! 1. **The index of names.** Counts and lists then read the state.
//! 2. **History for watchers.** A watcher that needs more of it starts again from the current state.
//! 3. **The log for replicas that are behind**, longest logs first. Such a replica gets a snapshot.
//! 4. **Old values for snapshots**, beyond a small reserve. The largest snapshot ends, and its reader is told.
//! 5. **New writes.** They are refused as overloaded while the log waits for the state, or remembered requests take up
//!    everything. P28 (request IDs): a request that is forgotten early could take effect twice.
//!
//! The other half: a quarter for what clients and peers have in flight, an eighth for the state's cache, and an eighth
//! for the program itself, with the timers of TTLs.
//!
//! The engine's index grows with the data and can't be given up, and neither can watches and the timers of leases. The replicas
//! make room for this *pinned* memory, with up to half of their share.

use crate::settings::Settings;

// Shares of the budget, in 64ths.
const REPLICAS: usize = 32;
const TRAFFIC: usize = 16;
const CACHE: usize = 8;
const PROGRAM: usize = 8;
const TIMERS: usize = 1;
/// Of the replicas' share.
const PINNED_MAX: usize = 16;
const _: () = assert!(REPLICAS + TRAFFIC + CACHE + PROGRAM == 64 && TIMERS < PROGRAM && 2 * PINNED_MAX <= REPLICAS);

// Shares of the replicas' memory, in fifths.
/// What is written between two trims.
const WRITTEN: usize = 1;
/// Up to this size, the log is trimmed group by group.
const LOG_BY_GROUPS: usize = 2;
/// What may stay after a trim.
const KEPT: usize = 3;
/// Beyond this, the log is trimmed at once.
const NEARLY_FULL: usize = 4;
const _: () = assert!(LOG_BY_GROUPS <= KEPT && KEPT + WRITTEN <= NEARLY_FULL && NEARLY_FULL < 5);

/// The memory of a storage node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryBudget {
    /// For the whole process, in bytes.
    pub bytes: usize,
    /// What the engine's index, the watches and the timers of leases take of that now.
    pub pinned: usize,
}

/// What one or more replicas keep in memory, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemoryUse {
    /// P28 (request IDs): remembered requests.
    pub requests: usize,
    /// The log, with the index of the changes that the state lacks.
    pub log: usize,
    /// Trimmed entries that are kept for watchers.
    pub history: usize,
    /// P96 (snapshots of ranges): old values.
    pub snapshots: usize,
    /// P101 (index of names).
    pub names: usize,
}

impl MemoryUse {
    /// One of these replicas uses `after` now instead of `before`.
    pub fn replace(&mut self, before: MemoryUse, after: MemoryUse) {
        self.requests = self.requests + after.requests - before.requests;
        self.log = self.log + after.log - before.log;
        self.history = self.history + after.history - before.history;
        self.snapshots = self.snapshots + after.snapshots - before.snapshots;
        self.names = self.names + after.names - before.names;
    }

    /// What a client or a replica relies on.
    pub fn needed(&self) -> usize {
        self.requests + self.log + self.snapshots
    }
}

impl MemoryBudget {
    /// The groups of partitions that are trimmed one after the other. Each trim costs a checkpoint. But with fewer groups, one
    /// competes with the clients for so long that their writes queue up.
    pub const GROUPS: u32 = 16;

    /// The budget of a node without data.
    pub const fn new(bytes: usize) -> MemoryBudget {
        MemoryBudget { bytes, pinned: 0 }
    }

    /// For the replicas.
    pub fn replicas(self) -> usize {
        self.bytes / 64 * REPLICAS - self.pinned.min(self.pinned_max())
    }

    /// The most pinned memory that the replicas make room for.
    pub fn pinned_max(self) -> usize {
        self.bytes / 64 * PINNED_MAX
    }

    /// For what clients and peers have in flight.
    pub fn traffic(self) -> usize {
        self.bytes / 64 * TRAFFIC
    }

    /// For the cache of the state.
    pub fn cache(self) -> usize {
        self.bytes / 64 * CACHE
    }

    /// For the timers of the TTLs that end first.
    pub fn timers(self) -> usize {
        self.bytes / 64 * TIMERS
    }

    /// The limits of a new replica.
    pub fn settings(self) -> Settings {
        let usual = Settings::default();
        let small = self.replicas() / 16;
        Settings {
            uncommitted_bytes_max: usual.uncommitted_bytes_max.min(small),
            requests_bytes_max: self.replicas(),
            takes_turns: true,
            log_bytes_max: small,
            history_bytes_max: usual.history_bytes_max.min(small),
            old_values_bytes_max: self.snapshots_max(MemoryUse::default()),
            names_bytes_max: self.names_max(MemoryUse::default()),
            ..usual
        }
    }

    /// The log's size at which it is trimmed, if the last time has left `kept` of it.
    pub fn trims_at(self, kept: usize) -> usize {
        kept + self.replicas() / 5 * WRITTEN
    }

    /// The same if only one group was trimmed the last time. It had waited longest, so it had twice the average.
    pub fn trims_group_at(self, kept: usize) -> usize {
        kept + self.replicas() * WRITTEN * 2 / (5 * Self::GROUPS as usize)
    }

    /// Whether there is time to trim the partitions group by group.
    pub fn allows_groups(self, used: MemoryUse) -> bool {
        used.log <= self.replicas() / 5 * LOG_BY_GROUPS && !self.needs_trim(used)
    }

    /// Whether writes may soon be refused because of the log.
    pub fn needs_trim(self, used: MemoryUse) -> bool {
        used.needed() > self.replicas() / 5 * NEARLY_FULL && used.log > self.replicas() / 5 * WRITTEN
    }

    /// How much of the log may stay for replicas that are behind. The rest of the account is for what is written until
    /// the log is trimmed again.
    pub fn log_max(self, used: MemoryUse) -> usize {
        (self.replicas() / 5 * KEPT).saturating_sub(used.requests + used.snapshots)
    }

    /// How much the old values of all snapshots may take.
    pub fn snapshots_max(self, used: MemoryUse) -> usize {
        (self.replicas() / 5 * KEPT).saturating_sub(used.requests).clamp(self.replicas() / 16, self.replicas() / 4)
    }

    /// How much may stay for watchers.
    pub fn history_max(self, used: MemoryUse) -> usize {
        (self.replicas() / 5 * KEPT).saturating_sub(used.needed()).min(self.replicas() / 8)
    }

    /// How much all indexes of names may take.
    pub fn names_max(self, used: MemoryUse) -> usize {
        (self.replicas() / 5 * KEPT).saturating_sub(used.needed() + used.history).min(self.replicas() / 8)
    }

    /// P28 (request IDs): how much one of `partitions` may use to remember requests, if it uses `own` now.
    pub fn requests_max(self, used: MemoryUse, own: usize, partitions: usize) -> usize {
        let free = self.replicas().saturating_sub(used.needed());
        // Busy partitions leave something for the others. If the log takes the memory, no partition may write.
        let reserved = if used.log > self.replicas() / 2 { 0 } else { self.replicas() / 16 / partitions.max(1) };
        (own + free).max(reserved)
    }
}

/// The greatest size that each part may have, so that all of them have at most `total`. Small parts leave room for
/// larger ones.
pub fn even_limit(mut sizes: Vec<usize>, total: usize) -> usize {
    sizes.sort_unstable();
    let mut left = total;
    for (larger, size) in (0..sizes.len()).rev().zip(&sizes) {
        let share = left / (larger + 1);
        if *size > share {
            return share;
        }
        left -= size;
    }
    usize::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: MemoryBudget = MemoryBudget::new(256 << 20);
    const MIB: usize = 1 << 20;

    fn used(requests: usize, log: usize) -> MemoryUse {
        MemoryUse { requests: requests * MIB, log: log * MIB, ..MemoryUse::default() }
    }

    /// Guards against memory that grows with the number of partitions, and against busy partitions that are cut although
    /// others need nothing.
    #[test]
    fn a_limit_for_all_parts_keeps_their_total() {
        for (sizes, total, limit) in [
            (vec![], 0, usize::MAX),
            (vec![3, 3, 3], 9, usize::MAX),
            (vec![3, 3, 4], 9, 3),
            (vec![100, 1, 1, 1], 53, 50),
            (vec![100, 80, 1, 0], 101, 50),
            (vec![7; 1_000], 999, 0),
        ] {
            assert_eq!(even_limit(sizes.clone(), total), limit, "{sizes:?}");
            assert!(sizes.iter().map(|size| size.min(&limit)).sum::<usize>() <= total, "{sizes:?}");
        }
    }

    /// Guards against an index that comes on top of the budget, and against one that leaves no room for writes.
    #[test]
    fn the_replicas_make_room_for_the_index() {
        let replicas = |index: usize| MemoryBudget { pinned: index * MIB, ..BUDGET }.replicas() / MIB;
        assert_eq!([0, 40, 64, 1_000].map(replicas), [128, 88, 64, 64]);
    }

    /// Guards against writes that are refused although something else could be given up.
    #[test]
    fn history_goes_first_and_then_the_log_for_others() {
        let (quiet, busy, full) = (used(10, 10), used(60, 20), used(100, 20));
        assert_eq!(BUDGET.history_max(quiet), 16 * MIB);
        assert_eq!((BUDGET.history_max(busy), BUDGET.history_max(full)), (0, 0));
        assert!(BUDGET.log_max(quiet) > 60 * MIB && BUDGET.log_max(busy) > 10 * MIB);
        assert_eq!(BUDGET.log_max(full), 0);
        assert!(BUDGET.requests_max(full, MIB, 256) > 8 * MIB, "there is still room for writes");
    }

    /// Guards against old values that keep writes out, and against a busy node that can't count its keys.
    #[test]
    fn snapshots_give_way_to_writes_but_keep_a_reserve() {
        assert_eq!([0, 60, 128].map(|requests| BUDGET.snapshots_max(used(requests, 10)) / MIB), [32, 16, 8]);
    }

    /// P28 (request IDs). Guards against an account that is overdrawn, and against one busy partition that keeps all
    /// others from being written.
    #[test]
    fn a_full_account_takes_no_more_writes() {
        let (own, partitions) = (MIB, 256);
        assert_eq!(BUDGET.requests_max(used(118, 10), own, partitions), own, "nothing is free");
        assert_eq!(BUDGET.requests_max(used(118, 10), 0, partitions), 8 * MIB / partitions, "a reserve for others");
        assert_eq!(BUDGET.requests_max(used(20, 108), 0, partitions), 0, "a write also needs room in the log");
        assert!(BUDGET.needs_trim(used(20, 108)) && !BUDGET.needs_trim(used(118, 10)));
        // Between two trims the log grows by less than what was left free.
        let kept = BUDGET.log_max(used(30, 0));
        assert!(30 * MIB + BUDGET.trims_at(kept) < BUDGET.replicas());
        assert!(BUDGET.allows_groups(used(40, 35)) && !BUDGET.allows_groups(used(0, 60)));
        assert!(!BUDGET.allows_groups(used(80, 30)), "little is free");
    }
}
