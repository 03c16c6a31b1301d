//! The places for a listener's connections. When all are taken, a new connection replaces the one that nobody has used for
//! the longest time. So connections that are only held open can't keep others out.
//!
//! While anonymous clients hold many places, only their connections are replaced. So a flood does not cost users their idle connections.
//! While they hold few, any connection can be replaced, because each new client is an anonymous client until it has authenticated.

use crate::network::read_ahead::ReadAhead;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Context;
use std::time::{Duration, Instant};
use tls::Peer;
use tokio::sync::Notify;
use wire::Meter;

/// Anonymous clients hold many places if they hold more than one in this many.
const ANONYMOUS_SHARE: usize = 4;

static OPEN: AtomicUsize = AtomicUsize::new(0);

/// Of all listeners, with a place or without.
pub(crate) fn open_connections() -> usize {
    OPEN.load(Ordering::Relaxed)
}

#[derive(Debug)]
pub(crate) struct Places {
    begun: Instant,
    /// For each place, when its connection was last used: milliseconds since `begun`.
    used_ms: Box<[AtomicU64]>,
    /// For each place, whether its client has authenticated.
    authenticated: Box<[AtomicBool]>,
    taken: Mutex<Taken>,
    freed: Notify,
}

#[derive(Debug)]
struct Taken {
    free: Vec<usize>,
    /// `None` for free places, and for connections that are being closed.
    connections: Vec<Option<ConnectionHandle>>,
}

impl Places {
    pub(crate) fn new(count: usize) -> Arc<Places> {
        let taken = Taken { free: (0..count).rev().collect(), connections: vec![None; count] };
        let used_ms = (0..count).map(|_| AtomicU64::new(0)).collect();
        let authenticated = (0..count).map(|_| AtomicBool::new(false)).collect();
        Arc::new(Places {
            begun: Instant::now(),
            used_ms,
            authenticated,
            taken: Mutex::new(taken),
            freed: Notify::new(),
        })
    }

    /// A place for a new connection. If necessary, this closes another connection and waits until it has ended.
    pub(crate) async fn take(self: &Arc<Places>) -> Place {
        loop {
            if let Some(place) = self.try_take() {
                return place;
            }
            self.freed.notified().await;
        }
    }

    fn try_take(self: &Arc<Places>) -> Option<Place> {
        let mut taken = self.taken.lock();
        if let Some(index) = taken.free.pop() {
            let connection = ConnectionHandle::new(self.clone(), index);
            taken.connections[index] = Some(connection.clone());
            connection.used();
            self.authenticated[index].store(false, Ordering::Relaxed);
            OPEN.fetch_add(1, Ordering::Relaxed);
            return Some(Place(connection));
        }
        let last_used = |index: &usize| self.used_ms[*index].load(Ordering::Relaxed);
        let all = 0..self.used_ms.len();
        let anonymous = all.clone().filter(|index| !self.authenticated[*index].load(Ordering::Relaxed));
        let is_flooded = anonymous.clone().nth(all.len() / ANONYMOUS_SHARE).is_some();
        let idlest_anonymous = if is_flooded { anonymous.min_by_key(last_used) } else { None };
        let replaced = idlest_anonymous.or_else(|| all.min_by_key(last_used));
        if let Some(connection) = replaced.and_then(|index| taken.connections[index].take()) {
            metrics::counter!("connections_replaced_total").increment(1);
            connection.close();
        }
        None
    }
}

/// A connection's place, until this is dropped.
#[derive(Debug)]
pub(crate) struct Place(pub(crate) ConnectionHandle);

impl Drop for Place {
    fn drop(&mut self) {
        OPEN.fetch_sub(1, Ordering::Relaxed);
        self.0.leave_place();
    }
}

/// What a server knows of a connection. gRPC handlers find it in the extensions of their requests.
#[derive(Clone, Debug)]
pub struct ConnectionHandle(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    places: Arc<Places>,
    index: usize,
    has_place: AtomicBool,
    is_closed: AtomicBool,
    connection: AtomicWaker,
    arriving_bytes: AtomicUsize,
    read_ahead: ReadAhead,
    meter: Meter,
    is_watched: AtomicBool,
    /// Where the other side is, and who it is. The latter is unknown until the connection is open.
    address: OnceLock<IpAddr>,
    peer: OnceLock<Peer>,
}

impl ConnectionHandle {
    fn new(places: Arc<Places>, index: usize) -> ConnectionHandle {
        ConnectionHandle(Arc::new(Shared {
            places,
            index,
            has_place: AtomicBool::new(true),
            is_closed: AtomicBool::new(false),
            connection: AtomicWaker::new(),
            arriving_bytes: AtomicUsize::new(0),
            read_ahead: ReadAhead::default(),
            meter: Meter::default(),
            is_watched: AtomicBool::new(false),
            address: OnceLock::new(),
            peer: OnceLock::new(),
        }))
    }

    /// Closes the connection at once, with everything that was not sent.
    pub fn close(&self) {
        self.0.is_closed.store(true, Ordering::Release);
        self.0.connection.wake();
    }

    pub(crate) fn read_ahead(&self) -> &ReadAhead {
        &self.0.read_ahead
    }

    /// Counts all bytes that arrive.
    pub fn meter(&self) -> &Meter {
        &self.0.meter
    }

    /// For a connection of another server, whose end must be noticed sooner than that of a client's.
    pub fn close_when_silent(&self, limit: Duration) {
        if self.0.is_watched.swap(true, Ordering::Relaxed) {
            return;
        }
        let connection = self.clone();
        // A connection that has ended is silent, too.
        tokio::spawn(async move {
            connection.meter().silent_for(limit).await;
            connection.close();
        });
    }

    /// The connection no longer counts for its listener, and is never replaced or ended for its silence. The caller must limit such connections.
    pub fn leave_place(&self) {
        let Shared { places, index, has_place, .. } = &*self.0;
        if has_place.swap(false, Ordering::Relaxed) {
            let mut taken = places.taken.lock();
            taken.connections[*index] = None;
            taken.free.push(*index);
            drop(taken);
            places.freed.notify_one();
        }
    }

    pub(crate) fn has_place(&self) -> bool {
        self.0.has_place.load(Ordering::Relaxed)
    }

    /// Where the other end is.
    pub fn address(&self) -> Option<IpAddr> {
        self.0.address.get().copied()
    }

    pub(crate) fn set_address(&self, address: IpAddr) {
        self.0.address.get_or_init(|| address);
    }

    /// Who is at the other end.
    pub fn peer(&self) -> Peer {
        self.0.peer.get().cloned().unwrap_or(Peer::Anonymous)
    }

    pub(crate) fn set_peer(&self, peer: Peer) {
        if peer.identity().is_some() {
            self.set_authenticated();
        }
        self.0.peer.get_or_init(|| peer);
    }

    /// The client has shown a certificate or a valid token, or needs neither.
    pub(crate) fn set_authenticated(&self) {
        self.0.places.authenticated[self.0.index].store(true, Ordering::Relaxed);
    }

    /// Whether the connection was closed. If not, the task is woken when it is.
    pub(crate) fn is_closed(&self, context: &Context<'_>) -> bool {
        // Registered before the check, so that it is not missed.
        self.0.connection.register(context.waker());
        self.0.is_closed.load(Ordering::Acquire)
    }

    /// The client has asked for something.
    pub(crate) fn used(&self) {
        let now_ms = self.0.places.begun.elapsed().as_millis() as u64;
        if self.0.has_place.load(Ordering::Relaxed) {
            self.0.places.used_ms[self.0.index].store(now_ms, Ordering::Relaxed);
        }
    }

    /// The size of all messages that are arriving on this connection and not complete.
    pub(crate) fn arriving_bytes(&self) -> &AtomicUsize {
        &self.0.arriving_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against half-open connections that displace the idle ones of users, and against idle users who keep a new client
    /// from finishing its handshake.
    #[test]
    fn a_flood_replaces_its_own_connections() {
        for (users, replaced) in [(4, 4), (7, 0)] {
            let places = Places::new(8);
            let oldest_first: Vec<Place> = (0..8).map(|_| places.try_take().unwrap()).collect();
            oldest_first[..users].iter().for_each(|place| place.0.set_authenticated());
            assert!(places.try_take().is_none());
            let closed = oldest_first.iter().position(|place| place.0.0.is_closed.load(Ordering::Acquire));
            assert_eq!(closed, Some(replaced), "with {users} users");
        }
    }
}
