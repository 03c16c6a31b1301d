//! Worlds with two partitions and transactions that use a key of each.
//!
//! Each partition has one replica, because [`crate::replication`] explores how replicas agree. Here it is about the
//! home of a transaction and its participants. A node that dies loses what was not synced, and becomes the primary of a
//! new term when it starts again. Messages between the partitions arrive in any order, late, or never.

mod action;
mod history;
mod properties;
mod state;
mod world;

pub(crate) use state::{PartitionMessage, WorldState};
pub(crate) use world::TRANSACTION_WORLDS;
pub(crate) use world::{Request, TransactionWorld};

use crate::node::Node;
use crate::viewleaders::{CLUSTER, Viewleaders, registration};
use action::Action;
use history::History;
use properties::PROPERTIES;
use state::Budget;
use stateright::{Model, Property};
use std::sync::Arc;
use types::{BootNonce, Epoch, Incarnation, NodeId, Term};
use viewcore::{Bootstrap, Cause, Change, ClusterState, Command};
use world::{PARTITIONS, count, place};

impl Model for TransactionWorld {
    type State = WorldState;
    type Action = Action;

    fn init_states(&self) -> Vec<WorldState> {
        vec![self.beginning()]
    }

    fn actions(&self, state: &WorldState, actions: &mut Vec<Action>) {
        if state.history.violation.is_none() {
            action::possible(state, actions);
        }
    }

    fn next_state(&self, state: &WorldState, action: Action) -> Option<WorldState> {
        let mut next = state.clone();
        action::take(&mut next, action);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<TransactionWorld>> {
        let mut properties = PROPERTIES.to_vec();
        properties.extend(properties::expected(self));
        properties
    }
}

impl TransactionWorld {
    pub(crate) fn violation(state: &WorldState) -> Option<crate::violation::Violation> {
        state.history.violation.clone()
    }

    /// Both nodes have registered, there is a partition map, and both serve.
    fn beginning(&self) -> WorldState {
        let mut viewleaders = ClusterState::default();
        let bootstrap = Bootstrap { cluster: CLUSTER, partition_count: count(), replication: 1, expected_nodes: 2 };
        viewleaders.apply(&Command::Bootstrap(bootstrap)).expect("the settings are within their limits");
        let nodes = PARTITIONS.map(|partition| {
            let id = NodeId(1 + place(partition) as u64);
            let registration = registration(None, Incarnation(1), BootNonce(id.0), Epoch(0), Term(0));
            let accepted_at = viewleaders.epoch();
            viewleaders.apply(&Command::Register(registration)).expect("a new node may register");
            Arc::new(Node::new(id, partition, accepted_at))
        });
        let first = PARTITIONS.iter().zip(&nodes).map(|(partition, node)| (*partition, vec![node.id])).collect();
        let change = Change { placements: first, ..Change::new(viewleaders.epoch(), Cause::FirstMap) };
        viewleaders.apply(&Command::Change(change)).expect("the map names registered nodes");
        let TransactionWorld { retries, reads, crashes, ticks, duplicates, .. } = *self;
        let mut state = WorldState {
            nodes,
            messages: Vec::new(),
            viewleaders: Arc::new(Viewleaders::new(viewleaders)),
            budget: Budget { retries, reads, crashes, ticks, duplicates },
            requests: self.requests,
            to_begin: vec![true; self.requests.len()],
            history: Arc::new(History::default()),
        };
        for partition in PARTITIONS {
            action::learn(&mut state, partition);
            action::sync(&mut state, partition);
        }
        state
    }
}
