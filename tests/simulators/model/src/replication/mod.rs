//! Worlds with one partition and its replicas.

mod action;
mod history;
mod properties;
mod state;
mod world;

pub(crate) use world::ReplicationWorld;
pub(crate) use world::{NOTHING, REPLICATION_WORLDS};

use crate::node::Node;
use crate::viewleaders::{CLUSTER, Viewleaders, registration};
use history::History;
use properties::{PROPERTIES, expected};
use state::{Budget, PARTITION, WorldState};
use stateright::{Model, Property};
use std::sync::Arc;
use types::{BootNonce, Epoch, Incarnation, NodeId, PartitionCount, Term};
use viewcore::{Bootstrap, Cause, Change, ClusterState, Command};

impl From<ReplicationWorld> for Budget {
    fn from(world: ReplicationWorld) -> Budget {
        let ReplicationWorld {
            writes,
            retries,
            reads,
            vouching,
            crashes,
            takeovers,
            duplicates,
            member_change,
            ordered,
            prompt_views,
            instant_views,
            forwarder,
            ..
        } = world;
        // Three takeovers leave too many messages behind to keep them all.
        let prune = !world.expect_violation || takeovers >= 3;
        Budget {
            writes,
            retries,
            reads,
            vouching,
            crashes,
            takeovers,
            duplicates,
            member_change,
            ordered,
            prompt_views,
            instant_views,
            forwarder: forwarder.map(NodeId),
            prune,
        }
    }
}

impl Model for ReplicationWorld {
    type State = WorldState;
    type Action = action::Action;

    fn init_states(&self) -> Vec<WorldState> {
        vec![self.beginning()]
    }

    fn actions(&self, state: &WorldState, actions: &mut Vec<action::Action>) {
        if state.history.violation.is_none() {
            action::possible(state, actions);
        }
    }

    fn next_state(&self, state: &WorldState, action: action::Action) -> Option<WorldState> {
        let mut next = state.clone();
        action::take(&mut next, action);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<ReplicationWorld>> {
        let mut properties = PROPERTIES.to_vec();
        properties.extend(expected(self));
        properties
    }
}

impl ReplicationWorld {
    /// All nodes have registered, there is a partition map, and the primary serves.
    fn beginning(&self) -> WorldState {
        let mut viewleaders = ClusterState::default();
        let bootstrap = Bootstrap {
            cluster: CLUSTER,
            partition_count: PartitionCount::new(1).expect("one is a power of two"),
            replication: 3,
            expected_nodes: 3,
        };
        viewleaders.apply(&Command::Bootstrap(bootstrap)).expect("the settings are within their limits");
        let mut nodes = Vec::new();
        for number in 1..=self.nodes {
            let registration = registration(None, Incarnation(1), BootNonce(number), Epoch(0), Term(0));
            let accepted_at = viewleaders.epoch();
            viewleaders.apply(&Command::Register(registration)).expect("a new node may register");
            nodes.push(Arc::new(Node::new(NodeId(number), PARTITION, accepted_at)));
        }
        let first = vec![(PARTITION, (1..=3).map(NodeId).collect())];
        let change = Change { placements: first, ..Change::new(viewleaders.epoch(), Cause::FirstMap) };
        viewleaders.apply(&Command::Change(change)).expect("the map names registered nodes");
        let mut state = WorldState {
            nodes,
            network: Vec::new(),
            viewleaders: Arc::new(Viewleaders::new(viewleaders)),
            reports: Vec::new(),
            answers: Vec::new(),
            forwarded: Vec::new(),
            budget: (*self).into(),
            history: Arc::new(History::default()),
        };
        action::settle(&mut state);
        if self.members_decided {
            action::take(&mut state, action::Action::Fill);
            action::settle(&mut state);
            action::take(&mut state, action::Action::Members);
        }
        if self.counting {
            // A count means nothing to the primary before its followers have confirmed a read.
            state.budget.reads += 1;
            action::take(&mut state, action::Action::Read(NodeId(1)));
            action::settle(&mut state);
        }
        state
    }
}
