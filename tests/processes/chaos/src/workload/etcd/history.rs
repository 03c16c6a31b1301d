//! What the clients of the fronts have seen.

use check::register::Operation;
use check::watches::{Watch, Write};
use parking_lot::{Mutex, MutexGuard};

/// The keys whose writes are recorded begin with this.
pub(super) const REGISTERS: &str = "register-";

#[derive(Default)]
pub(super) struct History(Mutex<Records>);

#[derive(Default)]
pub(super) struct Records {
    pub(super) operations: Vec<Operation>,
    pub(super) writes: Vec<Write>,
    pub(super) watches: Vec<Watch>,
    /// What a client has found wrong by itself.
    pub(super) violations: Vec<String>,
    pub(super) leases: usize,
    pub(super) slow_writes: usize,
    pub(super) slow_writes_done: usize,
    /// The newest revision that a write was answered with.
    pub(super) revision: i64,
    /// The clients that are still writing.
    pub(super) writers: usize,
}

impl History {
    pub(super) fn records(&self) -> MutexGuard<'_, Records> {
        self.0.lock()
    }
}
