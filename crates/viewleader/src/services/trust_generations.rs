//! Which generation of the trust each storage node uses, and when its certificate expires.

use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::NodeId;

/// What the storage nodes have reported to this leader about their credentials. Clones share it.
#[derive(Clone, Default)]
pub(super) struct TrustGenerations(Arc<Mutex<Known>>);

#[derive(Default)]
pub(super) struct Known {
    pub(super) nodes: BTreeMap<NodeId, u64>,
    /// When each node's certificate expires.
    expires_s: BTreeMap<NodeId, u64>,
    /// The newest generation that all servers have, and since when.
    everywhere: Option<(u64, Instant)>,
}

impl TrustGenerations {
    pub(super) fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock()
    }

    /// Records which generation a storage node uses, and when its certificate expires.
    pub(super) fn note(&self, node: NodeId, generation: u64, expires_s: u64) {
        let mut known = self.lock();
        known.nodes.insert(node, generation);
        known.expires_s.insert(node, expires_s);
    }

    /// When the node's certificate expires, in seconds since 1970; 0 if it has none or has not reported it.
    pub(super) fn expires_s(&self, node: NodeId) -> u64 {
        self.lock().expires_s.get(&node).copied().unwrap_or(0)
    }

    /// How long all servers have had this generation, counted from the first call with it.
    pub(super) fn everywhere_for(&self, generation: u64) -> Duration {
        let everywhere = &mut self.lock().everywhere;
        let (_, since) = everywhere.filter(|(known, _)| *known == generation).unwrap_or((generation, Instant::now()));
        *everywhere = Some((generation, since));
        since.elapsed()
    }
}
