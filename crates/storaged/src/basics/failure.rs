//! How any part of the node ends the whole node.

use crate::basics::error::Error;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The first failure that the node can't survive. P2 (durable before answered): a failed write or fsync is never retried.
#[derive(Debug, Default)]
pub(crate) struct NodeFailure {
    first: Mutex<Option<Error>>,
    reported: Notify,
}

impl NodeFailure {
    /// Ends the node with this error, unless another one came first. May be called from any thread.
    pub(crate) fn report(&self, error: Error) {
        let mut first = self.first.lock();
        if first.is_none() {
            *first = Some(error);
            drop(first);
            self.reported.notify_one();
        } else {
            drop(first);
            tracing::error!(%error, "another failure while the node is ending");
        }
    }

    /// Waits for a failure.
    pub(crate) async fn reported(&self) -> Error {
        loop {
            self.reported.notified().await;
            let error = self.first.lock().take();
            if let Some(error) = error {
                return error;
            }
        }
    }
}
