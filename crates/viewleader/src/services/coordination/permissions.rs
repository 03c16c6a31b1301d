//! What clients may do with leases and locks.
//!
//! A lease belongs to the user who created it. A user who could end another user's lease could delete the keys and release the
//! locks that depend on it. Lists show only what their reader may use.
//!
//! P70 (one restore at a time): the lock of a restore needs no more than the permission to write the keys that it covers.

use super::client_request::{Acquire, ClientRequest};
use crate::raft::LockTable;
use daemon::gate::Principal;
use types::LeaseId;
use types::access::{Action, Denied};
use viewcore::coordination::Request;
use wire::restore_locks;

/// The most leases that an anonymous client may renew in one request. The answer lists them all as gone, and stays in memory
/// until the client reads it.
const ANONYMOUS_LEASES_MAX: usize = 16;

/// Checks that the principal may make the request. A request for a new lease gets the principal as the lease's owner.
pub(super) fn permitted(
    principal: &mut Principal,
    mut request: ClientRequest,
    table: &LockTable,
) -> Result<ClientRequest, Denied> {
    if principal.is_unlimited() {
        return Ok(request);
    }
    let use_lease = |principal: &mut Principal, lease: LeaseId| {
        principal.check(&Action::UseLease { owner: table.read().leases().owner(lease) })
    };
    match &mut request {
        ClientRequest::Grant(lease) => {
            principal.check(&Action::CreateLease)?;
            if let Some(lock) = lease.lock.as_ref().filter(|lock| !may_restore(principal, &lock.name)) {
                principal.check(&Action::UseLock(&lock.name))?;
            }
            lease.owner = principal.owner();
        }
        ClientRequest::Revoke { lease, .. } | ClientRequest::ListLeases(Some(lease)) => {
            use_lease(principal, *lease)?;
        }
        ClientRequest::Acquire(Acquire { name, claim, .. }) => {
            if !(claim.bound && may_restore(principal, name)) {
                principal.check(&Action::UseLock(name))?;
            }
            use_lease(principal, claim.lease)?;
        }
        ClientRequest::Change(Request::Abandon { name, lease, .. }) => {
            principal.check(&Action::UseLock(name))?;
            use_lease(principal, *lease)?;
        }
        ClientRequest::Change(Request::Release { name, .. })
        | ClientRequest::ListLocks(Some(name))
        | ClientRequest::Observe(name) => principal.check(&Action::UseLock(name))?,
        // Only operators restore backups. Clients don't send the others.
        ClientRequest::Change(
            Request::RetireTokens(_)
            | Request::RetireLeases(_)
            | Request::SkipNumbers(_)
            | Request::Grant { .. }
            | Request::GrantTo { .. }
            | Request::GrantWithLock { .. }
            | Request::KeepAlive(_)
            | Request::Revoke(_)
            | Request::Acquire { .. }
            | Request::AcquireByName { .. }
            | Request::AcquireOrKeep { .. }
            | Request::PlaceKeys(_)
            | Request::KeysGone(_)
            | Request::Expire(_),
        ) => {
            principal.check(&Action::Operate)?;
        }
        // The answers to these leave out what the client may not use.
        ClientRequest::ListLeases(None) | ClientRequest::ListLocks(None) => principal.check(&Action::Look)?,
        ClientRequest::KeepAlive(leases) if leases.len() > ANONYMOUS_LEASES_MAX => principal.check(&Action::Look)?,
        ClientRequest::KeepAlive(_) | ClientRequest::Forget(_) => {}
    }
    Ok(request)
}

/// Separates the leases that the principal may use from all others. A lease that does not exist is among the others:
/// its ID may be granted to another user before the principal's request is committed.
pub(super) fn own_leases(
    principal: &Principal,
    leases: Vec<LeaseId>,
    table: &LockTable,
) -> (Vec<LeaseId>, Vec<LeaseId>) {
    let mut principal = principal.clone();
    if principal.is_unlimited() {
        return (leases, Vec::new());
    }
    let table = table.read();
    leases.into_iter().partition(|lease| {
        table.leases().get(*lease).is_some()
            && principal.may_see(&Action::UseLease { owner: table.leases().owner(*lease) })
    })
}

/// Whether this is the lock of a restore, and the principal may write all keys that it covers.
fn may_restore(principal: &mut Principal, lock: &str) -> bool {
    restore_locks::prefix_of(lock).is_some_and(|prefix| principal.may_see(&Action::Write(prefix.as_bytes())))
}

/// Leaves out locks that the principal may not use. A restore also sees the locks of wider restores that overlap its own.
pub(super) fn retain_locks(principal: &Principal, names: &mut Vec<String>) {
    let mut principal = principal.clone();
    let restores: Vec<String> = names.iter().filter(|name| may_restore(&mut principal, name)).cloned().collect();
    let is_rival = |name: &str| restores.iter().any(|own| restore_locks::overlap(own, name));
    names.retain(|name| principal.may_see(&Action::UseLock(name)) || is_rival(name));
}
