//! What the programs of all processes note for their judges.

use client::Lease;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::time::Instant;
use types::Seq;

/// What all programs have been told.
#[derive(Default)]
pub(crate) struct Ledger {
    pub(super) is_closed: AtomicBool,
    pub(super) counter: Mutex<Counter>,
    pub(super) sign_ups: Mutex<Vec<SignUp>>,
    pub(super) writes: Mutex<Vec<Write>>,
}

impl Ledger {
    /// The faults are over, and the programs may end.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }
}

/// A transaction that writes `mark` if it succeeds.
pub(super) struct SignUp {
    pub(super) mark: String,
    /// What its program was told. `None` if that is unknown.
    pub(super) has_succeeded: Option<bool>,
}

/// An acknowledged write of a key that is watched.
#[derive(Clone)]
pub(super) struct Write {
    pub(super) key: String,
    pub(super) version: Seq,
    pub(super) at: Instant,
}

/// A number that is only changed under a lock.
#[derive(Default)]
pub(super) struct Counter {
    /// The leases of the programs that have got the lock, and have not let it go.
    pub(super) holders: Vec<Weak<Lease>>,
    pub(super) acknowledged: BTreeSet<u64>,
}

impl Counter {
    /// How many programs believe that they hold the lock.
    pub(super) fn believers(&mut self) -> usize {
        self.holders.retain(|holder| holder.strong_count() > 0);
        self.holders.iter().filter_map(Weak::upgrade).filter(|lease| lease.is_held()).count()
    }
}
