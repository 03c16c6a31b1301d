//! Leases, locks and elections.
//!
//! [`Coordination`] keeps one connection to the leading viewleader and finds the next one if it fails. Requests that got no
//! answer are repeated; the viewleaders recognize repeated requests. A [`Lease`] renews itself and reports when it is
//! lost. A [`HeldLock`] is a lock that depends on a lease, with its fencing token.
//!
//! The client considers a lease lost a little before the viewleaders do: it counts from when the last successful
//! renewal was sent, also while the machine sleeps. Still, a process that was suspended can act on a lock that it lost
//! without noticing. Its writes are rejected if they carry the fencing token.

mod boot_clock;
mod claims;
mod grants;
mod leader_connection;
mod leader_search;
mod leases;
mod locks;
mod on_behalf;
mod open_requests;
mod renewals;
mod requests;
mod wanted_locks;

pub use boot_clock::BootInstant;
pub use leases::{Lease, LeaseStatus};
pub use locks::{HeldLock, LockObserver, LockRequest, LockStatus};
pub use on_behalf::Renewed;
pub use requests::Coordination;
