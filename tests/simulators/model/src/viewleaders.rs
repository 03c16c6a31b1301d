//! The viewleader group, and how nodes register with it.

use crate::fingerprint::hash_of;
use types::{BootNonce, ClusterId, Epoch, Incarnation, NodeId, Term};
use viewcore::{ClusterState, Registration};

pub(crate) const CLUSTER: ClusterId = ClusterId(7);

#[derive(Clone, Debug)]
pub struct Viewleaders {
    pub state: ClusterState,
    hash: u64,
}

impl Viewleaders {
    pub fn new(state: ClusterState) -> Viewleaders {
        let hash = hash_of(&format!("{state:?}"));
        Viewleaders { state, hash }
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        self.hash
    }

    pub fn epoch(&self) -> Epoch {
        self.state.epoch()
    }
}

/// What a node says when it registers.
pub(crate) fn registration(
    node: Option<NodeId>,
    incarnation: Incarnation,
    nonce: BootNonce,
    highest_epoch: Epoch,
    highest_promised: Term,
) -> Registration {
    Registration {
        cluster: if node.is_some() { CLUSTER } else { ClusterId::NONE },
        node,
        incarnation,
        nonce,
        address: "host:1".into(),
        http_address: String::new(),
        zone: String::new(),
        weight: 100,
        highest_epoch,
        highest_promised,
    }
}
