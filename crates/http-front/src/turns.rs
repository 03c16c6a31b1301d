//! Long JSON texts are read and written in turns.
//!
//! A mebibyte takes milliseconds, on the threads that also serve partitions and send heartbeats. Without turns, all requests that
//! are ready would run one after another, and the viewleader could take the node for dead.

use dispatcher::memory::SMALL_BYTES;
use tokio::sync::Semaphore;

/// After about so many bytes, the node's other tasks run.
const TURN_BYTES: usize = 1 << 20;

static TURN: Semaphore = Semaphore::const_new(TURN_BYTES);

/// Call this just before `bytes` are converted to or from JSON.
pub(super) async fn wait(bytes: usize) {
    if bytes >= SMALL_BYTES {
        // The semaphore is never closed.
        let _permits = TURN.acquire_many(bytes.min(TURN_BYTES) as u32).await;
        tokio::task::yield_now().await;
    }
}
