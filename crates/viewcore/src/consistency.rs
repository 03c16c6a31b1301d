//! Checks a snapshot before a member continues from it.
//!
//! Applying commands relies on the invariants that are checked here. A member that loaded a state which violates them would crash
//! later, and so would every other member that has the same snapshot.

use crate::cluster_state::ClusterState;
use crate::coordination::Coordination;
use crate::security::Security;

/// No counter of a real group gets this far.
const COUNTER_MAX: u64 = 1 << 62;

impl ClusterState {
    /// # Errors
    /// A description of the first invariant that is violated.
    pub fn check(&self) -> Result<(), &'static str> {
        let Some(view) = &self.view else { return Ok(()) };
        let is_known = |id: u64| (1..=self.nodes_minted).contains(&id);
        if view.epoch.0 > COUNTER_MAX || self.nodes_minted > COUNTER_MAX {
            return Err("a counter is about to overflow");
        }
        if !view.nodes.keys().all(|node| is_known(node.0)) {
            return Err("a node has an ID that was never issued");
        }
        if view.has_map() && view.configurations.len() != view.partition_count.get() as usize {
            return Err("the partition map is incomplete");
        }
        if view.configurations.iter().any(|configuration| configuration.term.0 > view.epoch.0) {
            return Err("a partition's term is later than the view");
        }
        Ok(())
    }
}

impl Security {
    /// # Errors
    /// A description of the first invariant that is violated.
    pub fn check(&self) -> Result<(), &'static str> {
        match self.generation() > COUNTER_MAX {
            true => Err("a counter is about to overflow"),
            false => Ok(()),
        }
    }
}

impl Coordination {
    /// # Errors
    /// A description of the first invariant that is violated.
    pub fn check(&self) -> Result<(), &'static str> {
        let (leases, locks) = (self.leases(), self.locks());
        if leases.minted().max(leases.renewals()).max(locks.tokens_issued().0) > COUNTER_MAX {
            return Err("a counter is about to overflow");
        }
        let is_known = |id: u64, renewal| (1..=leases.minted()).contains(&id) && renewal <= leases.renewals();
        if !leases.iter().all(|(id, lease)| is_known(id.0, lease.renewal)) {
            return Err("a lease or its renewal has a number that was never issued");
        }
        if !leases.are_distinct() {
            return Err("two leases have the same renewal, or were granted to the same request");
        }
        if !locks.iter().all(|(_, lock)| lock.holder.token <= locks.tokens_issued()) {
            return Err("a lock has a fencing token that was never issued");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Bootstrap, Command};
    use std::sync::Arc;
    use types::{ClusterId, Configuration, PartitionCount, Term};

    /// Guards against a snapshot that crashes every member that continues from it.
    #[test]
    fn a_state_that_contradicts_itself_is_refused() {
        let mut state = ClusterState::default();
        let partition_count = PartitionCount::new(1).unwrap();
        let bootstrap = Bootstrap { cluster: ClusterId(7), partition_count, replication: 1, expected_nodes: 1 };
        state.apply(&Command::Bootstrap(bootstrap)).unwrap();
        assert_eq!(state.check(), Ok(()));
        let configuration = Configuration { term: Term(39), ..Configuration::default() };
        Arc::make_mut(state.view.as_mut().unwrap()).configurations = vec![Arc::new(configuration)].into();
        state.check().unwrap_err();
    }
}
