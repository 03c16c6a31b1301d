//! One state of a world.

use super::history::History;
use super::world::Request;
use crate::fingerprint::hash_of;
use crate::node::Node;
use crate::viewleaders::Viewleaders;
use replcore::TransactionMessage;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use types::PartitionId;

/// A message to the primary of another partition.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct PartitionMessage {
    pub(super) to: PartitionId,
    pub(super) message: TransactionMessage,
}

impl fmt::Debug for PartitionMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TransactionMessage { attempt, from, body } = &self.message;
        write!(f, "{from} to {}: {attempt:?} {body:?}", self.to)
    }
}

/// How often each thing may still happen.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Budget {
    pub(super) retries: u8,
    pub(super) reads: u8,
    pub(super) crashes: u8,
    pub(super) ticks: u8,
    pub(super) duplicates: u8,
}

#[derive(Clone)]
pub struct WorldState {
    pub(super) nodes: [Arc<Node>; 2],
    /// Sorted by fingerprint. Copies are dropped, because a message may arrive at any time.
    pub(super) messages: Vec<(u64, Arc<PartitionMessage>)>,
    pub(super) viewleaders: Arc<Viewleaders>,
    pub(super) budget: Budget,
    pub(super) requests: &'static [Request],
    /// By number: whether the client has not sent it yet.
    pub(super) to_begin: Vec<bool>,
    pub(super) history: Arc<History>,
}

impl Hash for WorldState {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.nodes.iter().for_each(|node| node.fingerprint().hash(hasher));
        self.messages.iter().for_each(|(hash, _)| hash.hash(hasher));
        (self.messages.len(), self.viewleaders.fingerprint(), self.budget, &self.to_begin).hash(hasher);
        self.history.hash(hasher);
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
