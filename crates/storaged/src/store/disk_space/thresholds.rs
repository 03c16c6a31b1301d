//! How much free space counts as little.

/// The level of free space on a disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Room {
    #[default]
    Enough,
    /// Less than the reserve.
    Low,
    /// Less than a quarter of the reserve.
    NoneLeft,
}

/// The default reserve is the size of the disk divided by this.
const RESERVE_DIVISOR: u64 = 20;
/// The cap for that share of the disk.
const RESERVE_BYTES_MAX: u64 = 1 << 30;

/// The free space at which a node stops taking new values, unless `--disk-reserve` is set.
///
/// The reserve is enough for writes that were accepted before: two more segments of the write-ahead log, and the changes that
/// wait in memory. These can be eight times `unapplied_bytes_max`, and the engine may need twice their size. But the reserve is
/// never more than half of the disk.
pub(crate) fn default_reserve_bytes(disk_bytes: u64, segment_bytes: u64, unapplied_bytes_max: u64) -> u64 {
    let needed = segment_bytes.saturating_mul(2).saturating_add(unapplied_bytes_max.saturating_mul(16));
    (disk_bytes / RESERVE_DIVISOR).min(RESERVE_BYTES_MAX).max(needed).min(disk_bytes / 2)
}

/// The level for `free_bytes`. It improves on `before` only once the free space exceeds the threshold by a quarter. Otherwise
/// the level would flap at a threshold.
pub(crate) fn room(before: Room, free_bytes: u64, reserve_bytes: u64) -> Room {
    let with_thresholds_at = |quarters: u64| {
        let threshold = |bytes: u64| bytes.saturating_mul(quarters) / 4;
        match free_bytes {
            free if free < threshold(reserve_bytes / 4) => Room::NoneLeft,
            free if free < threshold(reserve_bytes) => Room::Low,
            _ => Room::Enough,
        }
    };
    with_thresholds_at(4).max(before.min(with_thresholds_at(5)))
}

/// How many bytes can be written before the disk's level gets worse than `now`.
pub(crate) fn spare_bytes(now: Room, free_bytes: u64, reserve_bytes: u64) -> u64 {
    match now {
        Room::Enough => free_bytes.saturating_sub(reserve_bytes),
        Room::Low => free_bytes.saturating_sub(reserve_bytes / 4),
        Room::NoneLeft => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    /// Guards against a reserve that is too small for the log, and against one that makes a small disk useless.
    #[test]
    fn the_reserve_fits_the_disk() {
        let reserve = |disk_bytes| default_reserve_bytes(disk_bytes, 64 * MIB, 32 * MIB);
        assert_eq!(reserve(1_000 * GIB), GIB);
        assert_eq!(reserve(15 * GIB), 768 * MIB);
        assert_eq!(reserve(4 * GIB), 640 * MIB, "what log and state store need");
        assert_eq!(reserve(300 * MIB), 150 * MIB);
        assert_eq!(default_reserve_bytes(300 * MIB, 4 * MIB, 2 * MIB), 40 * MIB);
        assert_eq!(default_reserve_bytes(0, u64::MAX, u64::MAX), 0);
    }

    /// Guards against a node that refuses and accepts values in turns while its disk is nearly full.
    #[test]
    fn a_little_more_space_changes_nothing() {
        use Room::{Enough, Low, NoneLeft};
        let rooms = |free_bytes: [u64; 5]| {
            let mut now = Enough;
            free_bytes.map(|free_bytes| {
                now = room(now, free_bytes, 400);
                now
            })
        };
        assert_eq!(rooms([400, 399, 499, 500, 400]), [Enough, Low, Low, Enough, Enough]);
        assert_eq!(rooms([99, 124, 125, 499, 500]), [NoneLeft, NoneLeft, Low, Low, Enough]);
        assert_eq!(rooms([0, 1_000, 100, 99, 600]), [NoneLeft, Enough, Low, NoneLeft, Enough]);
    }

    /// Guards against a reserve of 0 that does not switch everything off.
    #[test]
    fn without_a_reserve_there_is_always_room() {
        assert_eq!([room(Room::Enough, 0, 0), room(Room::NoneLeft, 0, 0)], [Room::Enough; 2]);
    }
}
