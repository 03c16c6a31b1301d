//! What a front knows about one client's connection, and how it notices that the client has stopped reading.

use super::limits::Permit;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long an answer may wait for its client, plus a second for each megabyte.
const SEND_MAX: Duration = Duration::from_secs(30);
const CHECK_EVERY: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Connection {
    /// The front's end of it.
    pub(super) address: SocketAddr,
    /// The common name in the client's certificate.
    pub(super) certified: Option<Arc<str>>,
    pub(super) is_encrypted: bool,
    /// The deadlines of the answers that have not been sent, each with a serial number.
    unsent: Mutex<BTreeSet<(Instant, u64)>>,
    serial: AtomicU64,
}

/// The HTTP library drops it when it has written the last byte.
struct Unsent {
    bytes: Vec<u8>,
    connection: Arc<Connection>,
    entry: (Instant, u64),
    _room: Option<Permit>,
}

impl Connection {
    pub(super) fn plain(address: SocketAddr) -> Connection {
        Connection {
            address,
            certified: None,
            is_encrypted: false,
            unsent: Mutex::default(),
            serial: AtomicU64::new(0),
        }
    }

    pub(super) fn encrypted(address: SocketAddr, certified: Option<String>) -> Connection {
        Connection { certified: certified.map(Arc::from), is_encrypted: true, ..Connection::plain(address) }
    }

    fn unsent(&self) -> MutexGuard<'_, BTreeSet<(Instant, u64)>> {
        self.unsent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An answer that keeps its `room` until it is sent.
    pub(super) fn track(self: &Arc<Self>, bytes: Vec<u8>, room: Option<Permit>) -> Bytes {
        let deadline = Instant::now() + SEND_MAX + Duration::from_micros(bytes.len() as u64);
        let entry = (deadline, self.serial.fetch_add(1, Ordering::Relaxed));
        self.unsent().insert(entry);
        Bytes::from_owner(Unsent { bytes, connection: self.clone(), entry, _room: room })
    }

    /// Returns when an answer has waited too long.
    pub(super) async fn stalled(&self) {
        while self.unsent().first().is_none_or(|(deadline, _)| *deadline > Instant::now()) {
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.connection.unsent().remove(&self.entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against closing an idle connection, and against keeping one whose client reads nothing.
    #[tokio::test(start_paused = true)]
    async fn only_an_unsent_answer_stalls_a_connection() {
        let connection = Arc::new(Connection::plain(([127, 0, 0, 1], 2379).into()));
        drop(connection.track(vec![1], None));
        assert!(tokio::time::timeout(10 * SEND_MAX, connection.stalled()).await.is_err());
        let _unsent = connection.track(vec![1], None);
        assert!(tokio::time::timeout(SEND_MAX + 2 * CHECK_EVERY, connection.stalled()).await.is_ok());
    }
}
