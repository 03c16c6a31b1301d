//! All of a node's outboxes for peers, and the delays of their lines.

use super::peer::PeerOutbox;
use crate::basics::clock::TICK_MS;
use parking_lot::RwLock;
use replcore::Delays;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::NodeId;

/// The outboxes of all other nodes in the view.
#[derive(Debug, Default)]
pub(crate) struct PeerOutboxes {
    outboxes: RwLock<BTreeMap<NodeId, Arc<PeerOutbox>>>,
    delays: RwLock<Delays>,
}

impl PeerOutboxes {
    /// P78 (slow is not dead): the lines that were slow at the last [`PeerOutboxes::measure_delays`].
    pub(crate) fn delays(&self) -> Delays {
        self.delays.read().clone()
    }

    pub(crate) fn measure_delays(&self) {
        let delays = Delays::new(self.all().iter().map(|outbox| (outbox.peer(), outbox.delay_ms())), TICK_MS);
        *self.delays.write() = delays;
    }

    pub(crate) fn all(&self) -> Vec<Arc<PeerOutbox>> {
        self.outboxes.read().values().cloned().collect()
    }

    pub(crate) fn get(&self, peer: NodeId) -> Option<Arc<PeerOutbox>> {
        self.outboxes.read().get(&peer).cloned()
    }

    pub(crate) fn insert(&self, outbox: Arc<PeerOutbox>) {
        self.outboxes.write().insert(outbox.peer(), outbox);
    }

    pub(crate) fn remove(&self, peer: NodeId) -> Option<Arc<PeerOutbox>> {
        self.outboxes.write().remove(&peer)
    }
}
