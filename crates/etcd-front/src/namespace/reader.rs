//! Finds out whether other fronts have written, and whether the store still answers.

use super::shared::{Outage, Published, Shared};
use crate::refusal::Refusal;
use crate::storage::Head;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

/// How often the head is read if its watch is silent, and if a client wants to hear of an outage.
const POLL_EVERY: Duration = Duration::from_secs(1);
/// Otherwise, only one in this many polls is made.
const IDLE_POLLS: u32 = 5;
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
    shared.set_outage(Outage::CutOff, false);
    let has_head = |published: &Published| match published {
        Ok(snapshot) => snapshot.head == head || snapshot.head.version() > head.version().max(known_before),
        Err(refusal) => *refusal != Refusal::NoLeader,
    };
    if published.borrow().is_err() || !has_head(&published.borrow()) {
        // Versions go back only if the store has lost writes.
        shared.note_version(if head.version() > known_before { head.version() } else { Shared::UNKNOWN });
    }
    shared.in_time(async { published.wait_for(has_head).await.ok().map(|published| published.clone()) }).await
}

/// Reads the head while the store reports no changes of it. The watch may have missed one, or the store may be gone.
pub(super) async fn poll_head(shared: Arc<Shared>) {
    let mut silent_polls = 0;
    loop {
        match timeout(POLL_EVERY, shared.heard.notified()).await {
            Ok(()) => {}
            Err(_) if silent_polls + 1 < IDLE_POLLS && !shared.is_outage_awaited() => {
                silent_polls += 1;
                continue;
            }
            Err(_) => poll(&shared).await,
        }
        silent_polls = 0;
    }
}

/// Reads the head, however long that takes.
async fn poll(shared: &Shared) {
    let head = shared.or_outage(Outage::CutOff, answer_of_store(shared)).await;
    shared.set_outage(Outage::CutOff, false);
    if shared.published.borrow().as_ref().ok().zip(head).is_none_or(|(known, head)| known.head != head) {
        shared.note_version(Shared::UNKNOWN);
    }
}

/// `None` if the store says why the head can't be read.
async fn answer_of_store(shared: &Shared) -> Option<Head> {
    loop {
        match shared.log.head().await {
            Err(error) if Refusal::from(&error) == Refusal::Timeout => sleep(RETRY_PAUSE).await,
            head => return head.ok(),
        }
    }
}
