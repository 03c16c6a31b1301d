//! Incidents that the viewleader must act on. Each is sent at once, as a message of its own.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Notify;
use types::{NodeId, PartitionId, Term};
use wire::convert::nodes_to_wire;
use wire::v1;
use wire::v1::node_message::Message;

#[derive(Debug)]
pub(crate) struct Incidents {
    state: Mutex<State>,
    hurry: Arc<Notify>,
}

/// See [`replcore::Effect::ReportStuck`].
#[derive(Debug, Default)]
pub(crate) struct Stuck {
    pub(crate) term: Term,
    pub(crate) unreachable: Vec<NodeId>,
    pub(crate) holder: Option<NodeId>,
    pub(crate) waited_ms: u32,
}

#[derive(Debug, Default)]
struct State {
    activated: BTreeMap<PartitionId, Term>,
    stuck: BTreeMap<PartitionId, Stuck>,
    damaged: BTreeMap<PartitionId, Term>,
    /// Peers that refused a connection, and have not come back since.
    suspects: BTreeSet<NodeId>,
    unsent_suspects: BTreeSet<NodeId>,
}

impl Incidents {
    pub(super) fn new(hurry: Arc<Notify>) -> Incidents {
        Incidents { state: Mutex::default(), hurry }
    }

    /// P16 (starting a term): the new replicas hold the log and can be activated.
    pub(crate) fn activated(&self, partition: PartitionId, term: Term) {
        self.state.lock().activated.insert(partition, term);
        self.hurry.notify_one();
    }

    /// P19 (failover): a primary here makes no progress.
    pub(crate) fn stuck(&self, partition: PartitionId, stuck: Stuck) {
        self.state.lock().stuck.insert(partition, stuck);
        self.hurry.notify_one();
    }

    /// P3 (damage): a replica here is damaged.
    pub(crate) fn damaged(&self, partition: PartitionId, term: Term) {
        self.state.lock().damaged.insert(partition, term);
        self.hurry.notify_one();
    }

    /// A peer refused a connection: its process has ended.
    pub(crate) fn suspect(&self, node: NodeId) {
        let mut state = self.state.lock();
        if state.suspects.insert(node) {
            state.unsent_suspects.insert(node);
            self.hurry.notify_one();
        }
    }

    /// A peer is reachable again.
    pub(crate) fn trust(&self, node: NodeId) {
        let mut state = self.state.lock();
        state.suspects.remove(&node);
        state.unsent_suspects.remove(&node);
    }

    pub(super) fn send_again(&self) {
        let mut state = self.state.lock();
        state.unsent_suspects = state.suspects.clone();
    }

    /// Removes and returns at most `count` unsent incidents, the most urgent first.
    pub(crate) fn take(&self, count: usize) -> Vec<Message> {
        let mut state = self.state.lock();
        let mut messages = Vec::new();
        while messages.len() < count {
            let message = if let Some(node) = state.unsent_suspects.pop_first() {
                Message::Suspect(v1::Suspect { node: node.0 })
            } else if let Some((partition, term)) = state.damaged.pop_first() {
                Message::Damaged(v1::Damaged { partition: partition.0, term: term.0 })
            } else if let Some((partition, term)) = state.activated.pop_first() {
                Message::Activated(v1::Activated { partition: partition.0, term: term.0 })
            } else if let Some((partition, Stuck { term, unreachable, holder, waited_ms })) = state.stuck.pop_first() {
                let unreachable = nodes_to_wire(&unreachable);
                let holder = holder.unwrap_or_default().0;
                Message::Stuck(v1::Stuck { partition: partition.0, term: term.0, unreachable, holder, waited_ms })
            } else {
                break;
            };
            messages.push(message);
        }
        messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against memory that fills while no viewleader can be reached.
    #[test]
    fn repeated_reports_are_kept_once() {
        let incidents = Incidents::new(Arc::default());
        for term in 1..1000 {
            incidents.stuck(PartitionId(1), Stuck { term: Term(term), ..Stuck::default() });
            incidents.activated(PartitionId(1), Term(term));
        }
        assert_eq!(incidents.take(usize::MAX).len(), 2);
    }

    /// Guards against a node that reports nothing because its reports don't fit into the stream at once.
    #[test]
    fn many_reports_are_sent_in_pieces() {
        let incidents = Incidents::new(Arc::default());
        for partition in 0..1000 {
            incidents.damaged(PartitionId(partition), Term(1));
        }
        let mut sent = 0;
        while let count @ 1.. = incidents.take(255).len() {
            assert!(count <= 255);
            sent += count;
        }
        assert_eq!(sent, 1000);
    }
}
