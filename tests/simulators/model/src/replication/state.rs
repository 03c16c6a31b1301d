//! One state of a world.

use super::history::History;
use crate::fingerprint::hash_of;
use crate::node::Node;
use crate::viewleaders::Viewleaders;
use replcore::{Body, Message, RequestHandle, RoleSummary};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use types::{Configuration, Incarnation, NodeId, PartitionId, Term};

/// The only partition.
pub(crate) const PARTITION: PartitionId = PartitionId(0);

/// A message on its way.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Envelope {
    pub from: NodeId,
    pub to: NodeId,
    /// The incarnation of the receiver that it is addressed to (P6, addressed messages).
    pub incarnation: Incarnation,
    pub message: Message,
}

impl Envelope {
    /// The connection that it uses. P103 (early answers) has one of its own, so that it can be late or first even in an ordered world.
    pub fn link(&self) -> (NodeId, NodeId, bool) {
        (self.from, self.to, matches!(self.message.body, Body::Early { .. }))
    }
}

impl fmt::Debug for Envelope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}: {} {:?}", self.from, self.to, self.message.term, self.message.body)
    }
}

/// How often each thing may still happen.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Budget {
    pub writes: u8,
    pub retries: u8,
    pub reads: u8,
    pub vouching: bool,
    pub crashes: u8,
    pub takeovers: u8,
    pub duplicates: u8,
    pub member_change: bool,
    pub ordered: bool,
    pub prompt_views: bool,
    pub instant_views: bool,
    pub forwarder: Option<NodeId>,
    /// See [`WorldState::prune`].
    pub prune: bool,
}

/// One state of a world. States share parts until one of them changes.
#[derive(Clone)]
pub struct WorldState {
    /// By ID, starting with 1.
    pub nodes: Vec<Arc<Node>>,
    /// Sorted by fingerprint. If messages keep their order: by connection, oldest first.
    pub network: Vec<(u64, Arc<Envelope>)>,
    pub viewleaders: Arc<Viewleaders>,
    /// Activations that primaries have requested (P16, starting a term).
    pub reports: Vec<(NodeId, Incarnation, Term)>,
    /// The answers of the viewleaders.
    pub answers: Vec<(NodeId, Incarnation, Term, bool)>,
    /// Reads on their way to a primary, each with the term that its sender vouches for.
    pub forwarded: Vec<(NodeId, RequestHandle, Term)>,
    pub budget: Budget,
    pub history: Arc<History>,
}

impl WorldState {
    /// The partition's current configuration.
    pub(crate) fn configuration(&self) -> &Arc<Configuration> {
        let view = self.viewleaders.state.view().expect("the cluster is bootstrapped");
        view.configuration(PARTITION).expect("every world begins with a partition map")
    }

    pub fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id.0 as usize - 1]
    }

    /// Call [`WorldState::changed`] afterwards.
    pub(crate) fn node_mut(&mut self, id: NodeId) -> &mut Node {
        Arc::make_mut(&mut self.nodes[id.0 as usize - 1])
    }

    /// Updates the node's fingerprint.
    pub(crate) fn changed(&mut self, id: NodeId) {
        self.node_mut(id).rehash();
    }

    /// Sends a message, unless its receiver is down or has started again.
    pub(crate) fn post(&mut self, envelope: Envelope) {
        let there = self.node(envelope.to);
        if there.replica.is_some() && there.incarnation == envelope.incarnation {
            let hash = hash_of(&envelope);
            let place = match self.budget.ordered {
                true => self.network.partition_point(|(_, other)| other.link() <= envelope.link()),
                false => self.network.partition_point(|(other, _)| *other < hash),
            };
            self.network.insert(place, (hash, Arc::new(envelope)));
        }
    }

    /// Drops messages that this node would ignore: those of a term below its promise, and answers that it no longer
    /// waits for. Otherwise, states would differ only in such leftovers. Wrong code may not ignore them: see
    /// [`crate::explore::World::expecting_violation`].
    pub(crate) fn prune(&mut self, id: NodeId) {
        if !self.budget.prune {
            return;
        }
        let Some(replica) = &self.nodes[id.0 as usize - 1].replica else { return };
        let promised = replica.meta().promised;
        let role = replica.role();
        self.network.retain(|(_, envelope)| {
            let term = envelope.message.term;
            let over = match (&envelope.message.body, role) {
                (Body::Sealed { .. } | Body::Fetched { .. }, RoleSummary::TakingOver(own)) => term < own,
                (Body::Sealed { .. } | Body::Fetched { .. }, _) => term <= promised && role_term(role) >= Some(term),
                // Nodes answer these in any term.
                (Body::CountPromises { .. } | Body::PromisesCounted { .. }, _) => return true,
                // A follower must refuse these by itself.
                (Body::Early { .. }, _) => return true,
                _ => false,
            };
            envelope.to != id || term >= promised && !over
        });
    }

    /// Removes one copy of a message.
    pub(crate) fn unpost(&mut self, envelope: &Arc<Envelope>) {
        if let Some(place) = self.network.iter().position(|(_, there)| there == envelope) {
            self.network.remove(place);
        }
    }
}

impl Hash for WorldState {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        for node in &self.nodes {
            node.hash.hash(hasher);
        }
        for (hash, _) in &self.network {
            hash.hash(hasher);
        }
        (self.network.len(), self.viewleaders.fingerprint(), &self.reports, &self.answers, self.budget).hash(hasher);
        (&self.forwarded, &self.history).hash(hasher);
    }
}

impl PartialEq for WorldState {
    fn eq(&self, other: &WorldState) -> bool {
        hash_of(self) == hash_of(other)
    }
}

impl fmt::Debug for WorldState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorldState").field("nodes", &self.nodes).field("history", &self.history).finish_non_exhaustive()
    }
}

fn role_term(role: RoleSummary) -> Option<Term> {
    match role {
        RoleSummary::TakingOver(term) | RoleSummary::Starting(term) | RoleSummary::Serving(term) => Some(term),
        RoleSummary::None | RoleSummary::OutOfService | RoleSummary::Follower => None,
    }
}
