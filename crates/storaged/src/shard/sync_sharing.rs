//! Lets a primary's new entries share the next sync that its shard needs for a follower.
//!
//! A busy shard syncs the log all the time for primaries on other nodes. Its own entries need no extra sync: they reach the
//! disk with the next of those, and their followers are syncing them meanwhile. That saves a fifth of all syncs.
//!
//! Entries wait only while such syncs are frequent and the shard has several requests. Safety doesn't depend on any of this:
//! to a replica, it looks like a slower disk. P9 (commit by majority): an entry counts only on disks that have it.

use crate::basics::clock::Moment;

/// Entries wait only if the shard has needed a sync this recently, and at most this long. The timer may add a millisecond.
const WAIT_MAX_MS: u64 = 2;
/// With fewer pending requests, there is too little to gain.
const REQUESTS_MIN: usize = 4;

#[derive(Debug, Default)]
pub(super) struct SyncSharing {
    /// Some of the collected records must not wait.
    is_needed: bool,
    /// Until then, another sync is likely to be needed.
    is_busy_until: Moment,
    /// When the records that wait are overdue.
    due: Option<Moment>,
}

impl SyncSharing {
    /// Everything that is collected has to be written at the end of this burst.
    pub(super) fn need_sync(&mut self) {
        self.is_needed = true;
    }

    /// Whether the collected records are written now. Call it at the end of each burst that has any.
    pub(super) fn writes_now(&mut self, pending_requests: usize, now: Moment) -> bool {
        if std::mem::take(&mut self.is_needed) {
            self.is_busy_until = now.after_ms(WAIT_MAX_MS);
        } else if now < self.is_busy_until && pending_requests >= REQUESTS_MIN {
            self.due = Some(self.is_busy_until);
            return false;
        }
        self.due = None;
        true
    }

    /// When a burst has to happen, because records wait.
    pub(super) fn next_due(&self) -> Option<Moment> {
        self.due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against entries that wait for a sync that is not coming, and against a follower's answer that waits at all.
    #[test]
    fn entries_wait_only_briefly_and_only_on_a_busy_node() {
        let mut sharing = SyncSharing::default();
        assert!(sharing.writes_now(100, Moment(10)), "this node follows no other");
        for _ in 0..2 {
            sharing.need_sync();
            assert!(sharing.writes_now(100, Moment(10)));
        }
        assert!(sharing.writes_now(1, Moment(10)), "a single client");
        assert!(!sharing.writes_now(100, Moment(10)) && !sharing.writes_now(100, Moment(11)));
        assert_eq!(sharing.next_due(), Some(Moment(10 + WAIT_MAX_MS)));
        assert!(sharing.writes_now(100, Moment(10 + WAIT_MAX_MS)));
        assert_eq!(sharing.next_due(), None);
    }
}
