//! Tracks which replicas have not caught up since the node's start. Until all have, the node is not ready, so that a rolling
//! upgrade does not stop the next node.

use replcore::{Replica, RoleSummary};
use std::collections::BTreeSet;
use types::{Seq, Term};

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// The slots of the replicas that have not caught up. `None` before the shard has its view, and after it has reported that
    /// all have.
    behind: Option<BTreeSet<usize>>,
    /// Whether to wait for a damaged replica too. The viewleaders take such a replica away if the others are a majority without it.
    awaits_damaged: bool,
}

impl CatchUp {
    /// Waits for the slots in which the node votes at its start. Replicas that the node gets later are filled before they vote.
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

    /// Stops waiting for a primary that serves, because it has every entry, and for a replica that will never catch up.
    pub(super) fn on_flushed(&mut self, slot: usize, replica: &Replica) {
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
    pub(super) fn take_finished(&mut self) -> bool {
        self.behind.take_if(|behind| behind.is_empty()).is_some()
    }
}
