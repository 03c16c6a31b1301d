//! Worlds with one partition and its replicas.

mod action;
mod history;
mod properties;
mod state;

use crate::node::Node;
use crate::viewleaders::{CLUSTER, Viewleaders, registration};
use history::History;
use properties::{PROPERTIES, expected};
use state::{Budget, PARTITION, WorldState};
use stateright::{Model, Property};
use std::sync::Arc;
use types::{BootNonce, Epoch, Incarnation, NodeId, PartitionCount, Term};
use viewcore::{Bootstrap, Cause, Change, ClusterState, Command};

/// One world. The numbers say how often each thing may happen.
#[derive(Clone, Copy, Debug)]
pub struct ReplicationWorld {
    /// The name on the command line.
    pub name: &'static str,
    pub description: &'static str,
    /// Whether it takes longer than a minute.
    pub large: bool,
    /// Storage nodes. The first three are the replicas, and the first is the primary.
    pub nodes: u64,
    /// Writes of the same key, each with its own value.
    pub writes: u8,
    /// Writes that the client sends again.
    pub retries: u8,
    pub reads: u8,
    /// Reads arrive at followers, which vouch for them. Messages wait for their views, as in a real node.
    pub vouching: bool,
    /// A read may wait for a follower's count instead of its replica's round.
    pub counting: bool,
    /// Processes that die and lose some or all of what was not synced.
    pub crashes: u8,
    /// Failovers.
    pub takeovers: u8,
    /// Messages that arrive twice.
    pub duplicates: u8,
    /// Messages between two nodes keep their order.
    pub ordered: bool,
    /// Node 4 replaces node 3.
    pub member_change: bool,
    /// See [`crate::explore::World::expecting_violation`].
    pub expect_violation: bool,
}

/// A world in which nothing happens.
pub(crate) const NOTHING: ReplicationWorld = ReplicationWorld {
    name: "",
    description: "",
    large: false,
    nodes: 3,
    writes: 0,
    retries: 0,
    reads: 0,
    vouching: false,
    counting: false,
    crashes: 0,
    takeovers: 0,
    duplicates: 0,
    ordered: false,
    member_change: false,
    expect_violation: false,
};

pub(crate) const REPLICATION_WORLDS: &[ReplicationWorld] = &[
    ReplicationWorld {
        name: "writes",
        description: "two writes, a duplicated message",
        writes: 2,
        duplicates: 1,
        ..NOTHING
    },
    ReplicationWorld {
        name: "retry",
        description: "a write, its retry, a read",
        writes: 1,
        retries: 1,
        reads: 1,
        ..NOTHING
    },
    ReplicationWorld { name: "crash", description: "two writes, a crash", writes: 2, crashes: 1, ..NOTHING },
    ReplicationWorld { name: "takeover", description: "a write, a failover", writes: 1, takeovers: 1, ..NOTHING },
    ReplicationWorld {
        name: "takeover-read",
        description: "a write, a read, a failover; ordered messages",
        writes: 1,
        reads: 1,
        takeovers: 1,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "vouched-read",
        description: "a write, a read that a follower forwards, a failover; ordered messages",
        writes: 1,
        reads: 1,
        vouching: true,
        takeovers: 1,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "counted-read",
        description: "a write, a read that waits for a follower's count, a failover; ordered messages",
        writes: 1,
        reads: 1,
        counting: true,
        takeovers: 1,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "takeover-reads",
        description: "two reads, a write, a failover; ordered messages",
        writes: 1,
        reads: 2,
        takeovers: 1,
        ordered: true,
        large: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "takeover-writes",
        description: "two writes, a failover; ordered messages",
        writes: 2,
        takeovers: 1,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "members",
        description: "a write, node 4 replaces node 3; ordered messages",
        nodes: 4,
        writes: 1,
        member_change: true,
        ordered: true,
        large: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "two-takeovers",
        description: "a write, two failovers; ordered messages",
        large: true,
        writes: 1,
        takeovers: 2,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "crash-takeover",
        description: "a write, a crash, a failover; ordered messages",
        large: true,
        writes: 1,
        crashes: 1,
        takeovers: 1,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "everything",
        description: "two writes, a crash, a failover; ordered messages",
        large: true,
        writes: 2,
        crashes: 1,
        takeovers: 1,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "members-takeover",
        description: "a write, node 4 replaces node 3, a failover; ordered messages",
        large: true,
        nodes: 4,
        writes: 1,
        takeovers: 1,
        member_change: true,
        ordered: true,
        ..NOTHING
    },
    ReplicationWorld {
        name: "members-crash",
        description: "node 4 replaces node 3, a crash; ordered messages",
        large: true,
        nodes: 4,
        crashes: 1,
        member_change: true,
        ordered: true,
        ..NOTHING
    },
];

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
        if self.counting {
            // A count means nothing to the primary before its followers have confirmed a read.
            state.budget.reads += 1;
            action::take(&mut state, action::Action::Read(NodeId(1)));
            action::settle(&mut state);
        }
        state
    }
}

impl From<ReplicationWorld> for Budget {
    fn from(world: ReplicationWorld) -> Budget {
        let ReplicationWorld {
            writes,
            retries,
            reads,
            vouching,
            counting,
            crashes,
            takeovers,
            duplicates,
            member_change,
            ordered,
            ..
        } = world;
        let prune = !world.expect_violation;
        Budget {
            writes,
            retries,
            reads,
            vouching,
            counting,
            crashes,
            takeovers,
            duplicates,
            member_change,
            ordered,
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
