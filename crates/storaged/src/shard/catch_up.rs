//! Which replicas have not caught up since the node's start. Until all have, the node is not ready: a rollout must not stop the
//! next one.

use replcore::{Replica, RoleSummary};
use std::collections::BTreeSet;
use types::{Seq, Term};

/// It has no slots before the shard has its view, and after it has reported.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    behind: Option<BTreeSet<usize>>,
    /// The other replicas are a majority without a damaged one, so the viewleaders will take it away.
    awaits_damaged: bool,
}

impl CatchUp {
    /// Waits for the slots in which the node votes at its start. Replicas that it gets later are filled before they count.
    pub(super) fn begin(slots: impl Iterator<Item = usize>, replication: u8) -> CatchUp {
        CatchUp { behind: Some(slots.collect()), awaits_damaged: replication >= 3 }
    }

    /// The replica has handled entries from the primary of `term`, which had committed this far.
    pub(super) fn on_entries(&mut self, slot: usize, replica: &Replica, term: Term, committed: Seq) {
        let Some(behind) = &mut self.behind else { return };
        let meta = replica.meta();
        if meta.promised == term && replica.last().term == term && meta.committed >= committed {
            behind.remove(&slot);
        }
    }

    /// A primary that serves has everything. A replica that is gone will never catch up.
    pub(super) fn look_at(&mut self, slot: usize, replica: &Replica) {
        let Some(behind) = &mut self.behind else { return };
        let is_done = match replica.role() {
            RoleSummary::Serving(_) | RoleSummary::None => true,
            RoleSummary::OutOfService => !self.awaits_damaged,
            _ => false,
        };
        if is_done {
            behind.remove(&slot);
        }
    }

    /// True once, when the last replica has caught up.
    pub(super) fn take_news(&mut self) -> bool {
        self.behind.take_if(|behind| behind.is_empty()).is_some()
    }
}
