//! Which replicas have not caught up since the node's start. Until all have, the node is not ready: a rollout must not stop the
//! next one.

use replcore::{Replica, RoleSummary};
use std::collections::BTreeSet;
use types::{Seq, Term};

/// `None` before the shard has its view, and after it has reported.
#[derive(Debug, Default)]
pub(super) struct CatchUp(Option<BTreeSet<usize>>);

impl CatchUp {
    /// Waits for the slots in which the node votes at its start. Replicas that it gets later are filled before they count.
    pub(super) fn begin(slots: impl Iterator<Item = usize>) -> CatchUp {
        CatchUp(Some(slots.collect()))
    }

    /// The replica has handled entries from the primary of `term`, which had committed this far.
    pub(super) fn on_entries(&mut self, slot: usize, replica: &Replica, term: Term, committed: Seq) {
        let Some(behind) = &mut self.0 else { return };
        let meta = replica.meta();
        if meta.promised == term && replica.last().term == term && meta.committed >= committed {
            behind.remove(&slot);
        }
    }

    /// A primary that serves has everything. A replica that is gone or damaged will never catch up.
    pub(super) fn look_at(&mut self, slot: usize, replica: &Replica) {
        if let Some(behind) = &mut self.0
            && matches!(replica.role(), RoleSummary::Serving(_) | RoleSummary::None | RoleSummary::OutOfService)
        {
            behind.remove(&slot);
        }
    }

    /// True once, when the last replica has caught up.
    pub(super) fn take_news(&mut self) -> bool {
        self.0.take_if(|behind| behind.is_empty()).is_some()
    }
}
