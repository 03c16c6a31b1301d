//! P85 (current watches): notices that a watch lacks changes although its partitions answer.
//!
//! It may lack some while a subscription is not live, and while its task waits for the program to take events. Either is normal for
//! a moment. So both give a time from which the watch counts as outdated, and the events that are reported meanwhile carry that time.

use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use types::PartitionId;

/// A watch is not current if it may lack a change for this long.
pub(super) const OUTDATED_AFTER: Duration = Duration::from_secs(3);

/// Without a time, it sleeps for ever.
pub(super) async fn sleep_until_some(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

#[derive(Debug, Default)]
pub(super) struct Lag {
    not_live: BTreeMap<PartitionId, Instant>,
    /// The task has waited for the program, and has not yet handled all that has arrived since.
    blocked: Option<Instant>,
}

impl Lag {
    /// A cursor may be of any age.
    pub(super) fn of_resumed(partitions: &[PartitionId]) -> Lag {
        let now = Instant::now();
        Lag { not_live: partitions.iter().map(|id| (*id, now)).collect(), blocked: None }
    }

    pub(super) fn note_not_live(&mut self, partition: PartitionId) {
        // The news may have waited for as long as the task was blocked.
        self.not_live
            .entry(partition)
            .or_insert_with(|| self.blocked.unwrap_or_else(|| Instant::now() + OUTDATED_AFTER));
    }

    pub(super) fn note_live(&mut self, partition: PartitionId) {
        self.not_live.remove(&partition);
    }

    pub(super) fn note_blocked(&mut self) {
        self.blocked.get_or_insert_with(|| Instant::now() + OUTDATED_AFTER);
    }

    pub(super) fn note_all_handled(&mut self) {
        self.blocked = None;
    }

    /// `None` if the watch keeps up.
    pub(super) fn outdated_at(&self) -> Option<Instant> {
        self.not_live.values().copied().chain(self.blocked).min()
    }
}
