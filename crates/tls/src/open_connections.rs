//! Ends open connections whose other side is not trusted any more: its certificate has expired or was revoked, its
//! authority was replaced, or the connection is not encrypted and the cluster now demands that.

use crate::peer::Peer;
use crate::verifier::Verifier;
use futures::task::AtomicWaker;
use rustls::pki_types::CertificateDer;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Context;

/// The connections of a process.
#[derive(Debug, Default)]
pub(crate) struct OpenConnections {
    next: AtomicU64,
    open: Mutex<BTreeMap<u64, Arc<Entry>>>,
}

#[derive(Debug)]
struct Entry {
    peer: Peer,
    /// The certificate of the other side, and those of its authorities.
    chain: Vec<CertificateDer<'static>>,
    is_refused: AtomicBool,
    connection: AtomicWaker,
}

/// A connection's place in the list, until this is dropped.
#[derive(Debug)]
pub(crate) struct Place {
    all: Arc<OpenConnections>,
    number: u64,
    entry: Arc<Entry>,
}

impl OpenConnections {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Entry>>> {
        // Nothing that runs under the lock leaves the list half-changed.
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(self: &Arc<OpenConnections>, peer: Peer, chain: Vec<CertificateDer<'static>>) -> Place {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let (is_refused, connection) = (AtomicBool::new(false), AtomicWaker::new());
        let entry = Arc::new(Entry { peer, chain, is_refused, connection });
        self.lock().insert(number, entry.clone());
        Place { all: self.clone(), number, entry }
    }

    /// After a renewal or a change of the trust: checks all certificates again.
    pub(crate) fn check(&self, verifier: &Verifier, accepts_plain: bool) {
        let open: Vec<Arc<Entry>> = self.lock().values().cloned().collect();
        for entry in open {
            let is_refused = match &entry.peer {
                Peer::Unsecured => !accepts_plain,
                Peer::Anonymous => false,
                Peer::Certified { issued_s, .. } => verifier.check_open(&entry.chain, *issued_s).is_err(),
            };
            if is_refused {
                entry.refuse();
            }
        }
    }

    /// Called again and again, because certificates expire by themselves.
    pub(crate) fn end_expired(&self, now_s: u64) {
        for entry in self.lock().values() {
            if let Peer::Certified { expires_s, .. } = &entry.peer
                && *expires_s < now_s
            {
                entry.refuse();
            }
        }
    }
}

impl Entry {
    fn refuse(&self) {
        self.is_refused.store(true, Ordering::Release);
        self.connection.wake();
    }
}

impl Place {
    pub(crate) fn peer(&self) -> &Peer {
        &self.entry.peer
    }

    /// Wakes the task when the connection has to end. Check [`Place::is_refused`] afterwards, so that nothing is missed.
    pub(crate) fn wake_if_refused(&self, context: &Context<'_>) {
        self.entry.connection.register(context.waker());
    }

    /// Whether the connection has to end.
    pub(crate) fn is_refused(&self) -> bool {
        self.entry.is_refused.load(Ordering::Acquire)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.all.lock().remove(&self.number);
    }
}
