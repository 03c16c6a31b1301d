//! What a snapshot contains, whichever format it has.

use crate::cluster_state::ClusterState;
use crate::coordination::Coordination;
use serde::{Deserialize, Serialize};

/// Everything that a member has applied.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Snapshot {
    pub state: ClusterState,
    /// The highest ID that a member of the group has ever had. IDs are never reused.
    pub highest_member_id: u64,
    pub coordination: Coordination,
}

impl Snapshot {
    /// Checks the invariants on which applying commands relies.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        self.state.check()?;
        self.state.security.check()?;
        self.coordination.check()
    }
}
