//! Finds out whether other fronts have written.

use super::shared::{Published, Shared};
use crate::refusal::Refusal;
use crate::storage::Error;
use client::WatchEvent;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// How often the head is read if its watch is silent. A front that is cut off notices it this way.
const POLL_EVERY: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Answers each request with a snapshot that has every write that was acknowledged before.
pub(super) async fn serve_reads(
    shared: Arc<Shared>,
    mut requests: mpsc::UnboundedReceiver<oneshot::Sender<Published>>,
) {
    let mut waiting = Vec::new();
    // P36 (etcd namespaces): a request that arrives while the head is being read waits for the next read.
    while requests.recv_many(&mut waiting, usize::MAX).await > 0 {
        let current = current(&shared).await;
        for reader in waiting.drain(..) {
            let _abandoned = reader.send(current.clone());
        }
    }
}

async fn current(shared: &Shared) -> Published {
    let mut published = shared.published.subscribe();
    let known_before = published.borrow().as_ref().map_or(0, |snapshot| snapshot.head.version());
    let head = shared.log.head().await.map_err(|error| Refusal::from(&error))?;
    let has_head = |published: &Published| match published {
        Ok(snapshot) => snapshot.head == head || snapshot.head.version() > head.version().max(known_before),
        Err(refusal) => *refusal != Refusal::Timeout,
    };
    if !has_head(&published.borrow()) {
        // Versions go back only if the store has lost writes.
        shared.note_version(if head.version() > known_before { head.version() } else { Shared::UNKNOWN });
    }
    let found = timeout(POLL_EVERY, published.wait_for(has_head)).await;
    found.ok().and_then(Result::ok).map_or(Err(Refusal::Timeout), |published| published.clone())
}

/// Tells the writer about changes of the head, so that watchers hear of them without a read.
pub(super) async fn follow_head(shared: Arc<Shared>) {
    loop {
        if let Err(error) = follow_once(&shared).await {
            tracing::debug!(namespace = %shared.log.name(), %error, "watching the head again");
        }
        shared.note_version(Shared::UNKNOWN);
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn follow_once(shared: &Shared) -> Result<(), Error> {
    let mut watch = shared.log.watch_head()?;
    loop {
        match timeout(POLL_EVERY, watch.next()).await.ok().transpose()? {
            Some(WatchEvent::Changed { version, .. }) => shared.note_version(version.0),
            _ => shared.note_version(Shared::UNKNOWN),
        }
    }
}
