//! What a front knows about one client's connection, and how it notices that the client has stopped reading.

use super::members::Members;
use crate::refusal::Refusal;
use crate::server::admission::sender::{AuthToken, Certificate, Sender};
use crate::server::limits::permits::Permit;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tls::Holder;
use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout};

/// How long a client may read nothing of an answer. The whole answer may take this long, plus a second per megabyte.
const SEND_MAX: Duration = Duration::from_secs(30);
/// The limit while another client waits for the memory that the answer takes.
const PRESSED_SEND_MAX: Duration = Duration::from_secs(2);
const CHECK_EVERY: Duration = Duration::from_secs(5);
const HEALTH_WATCHES_MAX: usize = 4;

#[derive(Debug)]
pub struct Connection {
    /// The front's own address on this connection.
    pub(crate) address: SocketAddr,
    /// Without a token, which belongs to a call.
    pub(crate) sender: Sender,
    /// The members that its port advertises.
    pub(crate) members: Arc<Members>,
    /// The answers that have not been sent, by a serial number.
    unsent: Mutex<BTreeMap<u64, Progress>>,
    serial: AtomicU64,
    health_watches: Arc<Semaphore>,
}

#[derive(Debug)]
struct Progress {
    deadline: Instant,
    moved_at: Instant,
    has_room: bool,
}

/// An answer that keeps its room until the last of its pieces is sent.
pub(crate) struct Unsent {
    connection: Arc<Connection>,
    serial: u64,
    _room: Option<Permit>,
}

/// The HTTP library drops it when it has written the last byte.
struct Piece {
    bytes: Vec<u8>,
    _answer: Arc<Unsent>,
}

impl Connection {
    /// `None` if the connection has ended.
    pub(crate) fn of(socket: &TcpStream, members: Arc<Members>) -> Option<Connection> {
        socket.set_nodelay(true).ok()?;
        Some(Connection::plain(socket.local_addr().ok()?, socket.peer_addr().ok()?.ip(), members))
    }

    pub fn plain(address: SocketAddr, client: IpAddr, members: Arc<Members>) -> Connection {
        let certificate = Certificate::Missing { is_encrypted: false };
        let sender = Sender { address: client, certificate, token: AuthToken::Missing };
        let health_watches = Arc::new(Semaphore::new(HEALTH_WATCHES_MAX));
        Connection { address, sender, members, unsent: Mutex::default(), serial: AtomicU64::new(0), health_watches }
    }

    /// A health watch has no user and never ends. Under the limit for anonymous clients, such watches would soon block all logins.
    pub(crate) fn admit_health_watch(&self) -> Result<Permit, Refusal> {
        let permit = self.health_watches.clone().try_acquire_owned().map_err(|_| Refusal::TooManyRequests)?;
        Ok((permit, None))
    }

    pub(crate) fn encrypted(mut self, holder: Option<Holder>) -> Connection {
        let named = holder.map(|holder| Certificate::Named(holder.user.into()));
        self.sender.certificate = named.unwrap_or(Certificate::Missing { is_encrypted: true });
        self
    }

    #[must_use]
    pub fn of_tenant(mut self, holder: Holder) -> Connection {
        self.sender.certificate = Certificate::OfTenant(holder.into());
        self
    }

    pub(crate) fn track(self: &Arc<Self>, bytes: usize, room: Option<Permit>) -> Arc<Unsent> {
        let moved_at = Instant::now();
        let serial = self.serial.fetch_add(1, Ordering::Relaxed);
        let deadline = moved_at + SEND_MAX + Duration::from_micros(bytes as u64);
        self.unsent.lock().insert(serial, Progress { deadline, moved_at, has_room: room.is_some() });
        Arc::new(Unsent { connection: self.clone(), serial, _room: room })
    }

    /// Returns when an answer has waited too long.
    pub(crate) async fn stalled(&self, pressure: &Notify) {
        loop {
            let is_pressed = timeout(CHECK_EVERY, pressure.notified()).await.is_ok();
            let now = Instant::now();
            let has_stalled = |answer: &Progress| {
                let patience = if is_pressed && answer.has_room { PRESSED_SEND_MAX } else { SEND_MAX };
                now >= answer.deadline.min(answer.moved_at + patience)
            };
            if self.unsent.lock().values().any(has_stalled) {
                return;
            }
        }
    }
}

impl Unsent {
    pub(crate) fn whole(self: Arc<Self>, bytes: Vec<u8>) -> Bytes {
        Bytes::from_owner(Piece { bytes, _answer: self })
    }

    /// The HTTP library asks for a piece only when the client has read earlier ones.
    pub(crate) fn piece(self: &Arc<Self>, bytes: Vec<u8>) -> Bytes {
        self.connection.unsent.lock().entry(self.serial).and_modify(|answer| answer.moved_at = Instant::now());
        self.clone().whole(bytes)
    }
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.connection.unsent.lock().remove(&self.serial);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection() -> Arc<Connection> {
        let address = ([127, 0, 0, 1], 2379).into();
        Arc::new(Connection::plain(address, address.ip(), Arc::new(Members::new(&[], address))))
    }

    /// Guards against closing an idle connection, and against keeping one whose client reads nothing.
    #[tokio::test(start_paused = true)]
    async fn only_an_unsent_answer_stalls_a_connection() {
        let connection = connection();
        let pressure = Notify::new();
        drop(connection.track(1, None).whole(vec![1]));
        assert!(timeout(10 * SEND_MAX, connection.stalled(&pressure)).await.is_err());
        let _unsent = connection.track(1, None).whole(vec![1]);
        assert!(timeout(SEND_MAX + 2 * CHECK_EVERY, connection.stalled(&pressure)).await.is_ok());
    }

    /// Guards against stalled clients that keep all room, and against closing the connection of one that reads.
    #[tokio::test(start_paused = true)]
    async fn an_answer_that_waits_for_room_ends_only_stalled_ones() {
        let limits = crate::server::limits::permits::Limits::new(
            &"a".parse().unwrap(),
            320 << 20,
            &crate::server::limits::permits::Pool::new(320 << 20),
        );
        let [slow, stalled] = [(); 2].map(|()| connection());
        let mut answers = Vec::new();
        for connection in [&slow, &stalled, &stalled, &stalled] {
            answers.push(connection.track(1 << 30, limits.answer(1 << 30).await));
        }
        assert!(timeout(Duration::ZERO, limits.answer(1 << 20)).await.is_ok(), "a medium answer waits");
        let reading = async {
            for _ in 0..5 {
                tokio::time::sleep(Duration::from_secs(1)).await;
                answers[0].piece(Vec::new());
            }
        };
        tokio::select! {
            biased;
            () = slow.stalled(&limits.pressure) => panic!("it reads"),
            () = stalled.stalled(&limits.pressure) => {}
            () = reading => panic!("the stalled connection stays"),
            _ = limits.answer(1 << 30) => panic!("there is no room"),
        }
    }
}
