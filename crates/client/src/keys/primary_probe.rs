//! P115 (waiting commits): the commit of a function is not repeated while its primary confirms that it still leads.
//!
//! Such a commit may wait for locks, a pause or slow disks. After a second copy, no refusal proves that it is not done. It would then
//! have to wait for its keys even if it has lost already, only to log that.

use crate::transport::pending::{PendingRequest, ReplyTo};
use crate::transport::view_cache::ViewCache;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::oneshot;
use types::{NodeId, PartitionId, RangeQuery};
use wire::ranges::RangeRead;
use wire::requests::ClientOperation;
use wire::v1;

/// A request on its way to the partition's primary.
#[derive(Clone, Copy)]
pub(super) struct SentToPrimary {
    pub(super) partition: PartitionId,
    pub(super) primary: NodeId,
    /// The node whose stream has the request: the primary, or one that forwards it.
    pub(super) node: NodeId,
    pub(super) number: u64,
    pub(super) patience: Duration,
}

impl SentToPrimary {
    /// Renews the request's patience with each confirmation. The question leaves early, so a silent primary gains no time.
    pub(super) async fn keep_waiting(self, views: &ViewCache) -> Infallible {
        loop {
            tokio::time::sleep(self.patience / 2).await;
            if self.still_leads(views).await
                && let Some(stream) = views.routes().stream(self.node)
            {
                stream.renew_patience(self.number);
            }
        }
    }

    /// P17 (confirmed reads): only a primary with a majority answers a read of the position. The read takes the request's way.
    async fn still_leads(self, views: &ViewCache) -> bool {
        let read = RangeRead::of_partition(self.partition, RangeQuery::position());
        let operation = Some(ClientOperation::ReadRange(Box::new(read)).to_wire());
        let timeout_ms = u32::try_from(self.patience.as_millis()).unwrap_or(u32::MAX);
        let (caller, reply) = oneshot::channel();
        if let Some(stream) = views.routes().stream(self.node) {
            let pending = PendingRequest::single(None, self.patience, ReplyTo::Caller(caller));
            stream.push(v1::Request { timeout_ms, operation, ..Default::default() }, pending);
        } else {
            return false;
        }
        let Ok(Ok(response)) = reply.await else { return false };
        NodeId(response.node) == self.primary && !matches!(response.result, None | Some(v1::response::Result::Error(_)))
    }
}
