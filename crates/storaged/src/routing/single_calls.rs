//! Routes requests that arrive one at a time, and implements [`dispatcher::Node`], the dispatcher's interface to the node.

use crate::messaging::reply_to::ReplyTo;
use crate::messaging::shard_inbox::ShardInput;
use crate::routing::admission::Admission;
use crate::routing::forwarding::forward;
use crate::routing::router::{Incoming, Route, route};
use crate::routing::sizes;
use daemon::gate::Principal;
use dispatcher::{KeyCount, Peer, ResponseSlot, Status};
use futures::FutureExt;
use futures::future::BoxFuture;
use replcore::VersionOffset;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use types::{ClusterId, Epoch, PartitionId};
use wire::requests::ClientOperation;

/// Routes a request, whose answer goes into `slot`. Waits while the shard's queue is full.
pub(crate) async fn send(admission: &Admission, principal: &Principal, request: Incoming, slot: ResponseSlot) {
    let node = match admission.accepting(ClusterId::NONE) {
        Ok(node) => node,
        Err(refusal) => return slot.fill(refusal),
    };
    let arrival = node.voucher.take_view(node.identity.node, &node.view);
    match route(node, &arrival, principal, request, node.clock.now()) {
        Route::Here(request) => node.shards.of(request.partition).send(ShardInput::ClientRequest(slot, request)).await,
        Route::Elsewhere(request) => forward(node, &arrival.view, request, ReplyTo::Call(slot)),
        Route::Refused(refusal) => slot.fill(refusal),
    }
}

impl dispatcher::Node for Admission {
    fn status(&self) -> Option<Status> {
        let node = self.node()?;
        let uptime = Duration::from_millis(node.clock.now().0);
        Some(Status { node: node.identity.node, view: node.view.borrow().clone(), uptime })
    }

    fn now_ms(&self) -> u64 {
        self.node().map_or(0, |node| node.clock.agreed_ms())
    }

    fn version_offset(&self) -> VersionOffset {
        self.node().map(|node| node.session_state.version_offset()).unwrap_or_default()
    }

    fn attempt<'a>(
        &'a self,
        principal: &'a Principal,
        operation: ClientOperation,
        timeout: Duration,
        slot: ResponseSlot,
    ) -> BoxFuture<'a, ()> {
        let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX).max(1);
        send(self, principal, Incoming::new(operation, timeout_ms), slot).boxed()
    }

    fn newer_view(&self, than: Epoch) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(mut views) = self.node().map(|node| node.view.clone())
                && views.wait_for(|view| view.epoch > than).await.is_ok()
            {
                return;
            }
            std::future::pending::<()>().await;
        })
    }

    fn write_time(&self) -> Duration {
        Duration::from_millis(self.node().map_or(0, |node| node.reports.write_ms.load(Relaxed).into()))
    }

    fn count_keys(&self, partitions: BTreeSet<PartitionId>) -> BoxFuture<'_, KeyCount> {
        Box::pin(async move {
            let Some(node) = self.node() else { return KeyCount::default() };
            sizes::of(node, &partitions).await
        })
    }

    fn peers(&self) -> Vec<Peer> {
        self.node().map(|node| node.peers.introduced()).unwrap_or_default()
    }
}
