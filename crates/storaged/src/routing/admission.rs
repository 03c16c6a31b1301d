//! The services' access to the node, and whether the node takes requests.
//!
//! P20 (node registration): the services refuse all requests until the viewleaders have accepted this start of the node.

use crate::basics::clock::Clock;
use crate::basics::identity::AcceptedIdentity;
use crate::basics::partition_traffic::PartitionTraffic;
use crate::messaging::reply_to::refusal;
use crate::messaging::reports::Reports;
use crate::messaging::session_state::SessionState;
use crate::messaging::shard_inbox::Shards;
use crate::messaging::tickets::Tickets;
use crate::messaging::voucher::Voucher;
use crate::peers::supervisor::PeerStreams;
use crate::store::compaction::Compactor;
use crate::store::scrub::Scrub;
use client::NodeStreams;
use dispatcher::Response;
use engine::Engine;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;
use types::{ClusterId, ErrorCode, NodeId, View};

/// An accepted node, as its services use it.
pub(crate) struct AcceptedNode {
    pub(crate) identity: AcceptedIdentity,
    pub(crate) shards: Shards,
    /// The newest view on disk.
    pub(crate) view: watch::Receiver<Arc<View>>,
    pub(crate) voucher: Arc<Voucher>,
    pub(crate) tickets: Arc<Tickets>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) traffic: Arc<PartitionTraffic>,
    pub(crate) session_state: Arc<SessionState>,
    pub(crate) peers: Arc<PeerStreams>,
    /// For requests that another node must answer.
    pub(crate) streams: NodeStreams,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) scrub: Arc<Scrub>,
    pub(crate) compactor: Compactor,
    pub(crate) clock: Clock,
}

pub(crate) struct Admission {
    node: OnceLock<Arc<AcceptedNode>>,
    stopping: AtomicBool,
}

impl Admission {
    pub(crate) fn closed() -> Admission {
        Admission { node: OnceLock::new(), stopping: AtomicBool::new(false) }
    }

    /// The node is accepted: from now on its services answer.
    pub(crate) fn open(&self, node: Arc<AcceptedNode>) {
        if self.node.set(node).is_err() {
            tracing::error!("the node was accepted twice; the first acceptance counts");
        }
    }

    /// The node, once it is accepted.
    pub(crate) fn node(&self) -> Option<&Arc<AcceptedNode>> {
        self.node.get()
    }

    /// The node, if it takes requests for this cluster now. [`ClusterId::NONE`] stands for any cluster.
    ///
    /// # Errors
    /// The refusal to send for each request, if the node takes none.
    pub(crate) fn accepting(&self, cluster: ClusterId) -> Result<&Arc<AcceptedNode>, Response> {
        let Some(node) = self.node() else {
            return Err(
                self.refusal(ErrorCode::Unavailable, "no viewleader has accepted this node yet; ask another node")
            );
        };
        if self.is_stopping() {
            return Err(self.refusal(ErrorCode::ShuttingDown, "the node is shutting down; ask another node"));
        }
        if cluster != ClusterId::NONE && cluster != node.identity.cluster {
            let detail =
                format!("this node belongs to cluster {}, the request is for {cluster}", node.identity.cluster);
            return Err(self.refusal(ErrorCode::WrongCluster, &detail));
        }
        Ok(node)
    }

    /// For a request that is refused before its partition is known.
    pub(crate) fn refusal(&self, code: ErrorCode, detail: &str) -> Response {
        refusal(self.node().map_or(NodeId(0), |node| node.identity.node), None, None, code, Some(detail))
    }

    /// From now on new requests are refused.
    pub(crate) fn begin_to_stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }
}
