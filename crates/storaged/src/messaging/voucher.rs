//! P17 (confirmed reads): what [`VouchingNode`] has to know about this node, so that it can vouch in forwarded reads and in receipts.

use parking_lot::Mutex;
use replcore::VouchingNode;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::watch;
use types::{Epoch, NodeId, View};

/// Shared by the shards, which know the replicas, and the router, which vouches.
#[derive(Debug, Default)]
pub(crate) struct Voucher {
    out_of_service: AtomicUsize,
    /// The map digest of the last view that a receipt has named.
    digest: Mutex<Option<(Epoch, u64)>>,
}

/// The node's newest view, taken after a request has arrived.
pub(crate) struct ViewOnArrival {
    pub(crate) view: Arc<View>,
    pub(crate) vouching_node: VouchingNode,
}

impl Voucher {
    /// Counts a replica that goes out of service or returns. Call this before sending any message that depends on the change.
    pub(crate) fn replica_changed(&self, was_out_of_service: bool, is_out_of_service: bool) {
        if is_out_of_service && !was_out_of_service {
            self.out_of_service.fetch_add(1, Ordering::SeqCst);
        } else if was_out_of_service && !is_out_of_service {
            self.out_of_service.fetch_sub(1, Ordering::SeqCst);
        }
    }

    pub(crate) fn take_view(&self, node: NodeId, views: &watch::Receiver<Arc<View>>) -> ViewOnArrival {
        // Read the count before the view. A newer view puts a damaged replica back in service, and the node must not then vouch
        // for the older view.
        let vouching_node = VouchingNode { node, has_damaged_replica: self.out_of_service.load(Ordering::SeqCst) > 0 };
        ViewOnArrival { view: views.borrow().clone(), vouching_node }
    }

    /// [`View::map_digest`], computed once per view.
    pub(crate) fn map_digest(&self, view: &View) -> u64 {
        let mut known = self.digest.lock();
        known.take_if(|(epoch, _)| *epoch != view.epoch);
        known.get_or_insert_with(|| (view.epoch, view.map_digest())).1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{ClusterId, Configuration, PartitionCount, Term};

    /// Guards against receipts for an old term after the view has changed.
    #[test]
    fn the_digest_follows_the_view() {
        let voucher = Voucher::default();
        let digest = |epoch, term| {
            let mut view = View::new(ClusterId(1), PartitionCount::new(1).unwrap(), 3);
            view.epoch = Epoch(epoch);
            view.configurations = vec![Arc::new(Configuration { term: Term(term), ..Default::default() })].into();
            voucher.map_digest(&view)
        };
        assert_eq!(digest(1, 1), digest(2, 1));
        assert_ne!(digest(2, 1), digest(3, 3));
    }
}
