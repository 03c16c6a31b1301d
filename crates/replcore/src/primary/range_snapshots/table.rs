//! What a primary remembers of its readers' snapshots.

use super::old_values::OpenSnapshots;
use super::pauses::Pauses;
use crate::answer::Answer;
use crate::effect::RequestHandle;
use crate::outbox::Outbox;
use types::{KeyRange, RangeSnapshotId};

#[derive(Clone, Hash, Debug, Default)]
pub(crate) struct RangeSnapshots {
    pub(crate) open: OpenSnapshots,
    /// Their rounds are confirmed. They wait for their turn to pause, or for the transactions in their ranges.
    pub(crate) openings: Vec<Opening>,
    pub(super) pauses: Pauses,
}

/// A request to open a snapshot.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Opening {
    pub(crate) handle: RequestHandle,
    pub(super) id: RangeSnapshotId,
    pub(super) range: KeyRange,
    pub(super) pause_ticks: u32,
}

impl RangeSnapshots {
    pub(crate) fn needs_tick(&self) -> bool {
        !self.openings.is_empty() || self.pauses.needs_tick()
    }

    /// Answers the chosen openings.
    pub(crate) fn refuse(&mut self, is_chosen: impl Fn(&Opening) -> bool, refusal: &Answer, outbox: &mut Outbox) {
        let chosen = self.openings.extract_if(.., |opening| is_chosen(opening));
        chosen.for_each(|opening| outbox.reply(opening.handle, refusal.clone()));
    }
}
