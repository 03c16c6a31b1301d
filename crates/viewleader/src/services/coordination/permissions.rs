//! What clients may do with leases and locks.
//!
//! A lease belongs to the user who created it. Whoever could end a foreign lease could delete the keys and release the locks
//! that depend on it. Lists show only what their reader may use.

use super::client_request::ClientRequest;
use crate::raft::LockTable;
use daemon::gate::Visitor;
use types::LeaseId;
use types::access::{Action, Denied};
use viewcore::coordination::Request;

/// The answer to a stranger's renewal repeats all its leases as gone, and waits in memory until the stranger reads it.
const STRANGER_LEASES_MAX: usize = 16;

/// Checks a request, and notes whose the lease is that it creates.
pub(super) fn permitted(
    visitor: &mut Visitor,
    request: ClientRequest,
    table: &LockTable,
) -> Result<ClientRequest, Denied> {
    if visitor.is_unlimited() {
        return Ok(request);
    }
    let use_lease = |visitor: &mut Visitor, lease: LeaseId| {
        visitor.check(&Action::UseLease { owner: table.read().leases().owner(lease) })
    };
    match &request {
        ClientRequest::Change(Request::Grant { request, ttl_ms }) => {
            visitor.check(&Action::CreateLease)?;
            if let Some(owner) = visitor.owner() {
                let (request, ttl_ms) = (*request, *ttl_ms);
                return Ok(ClientRequest::Change(Request::GrantTo { owner, request, ttl_ms }));
            }
        }
        ClientRequest::Change(Request::Revoke(lease)) | ClientRequest::ListLeases(Some(lease)) => {
            use_lease(visitor, *lease)?;
        }
        ClientRequest::Change(Request::Acquire { name, claim, .. }) => {
            visitor.check(&Action::UseLock(name))?;
            use_lease(visitor, claim.lease)?;
        }
        ClientRequest::Change(Request::Abandon { name, lease, .. }) => {
            visitor.check(&Action::UseLock(name))?;
            use_lease(visitor, *lease)?;
        }
        ClientRequest::Change(Request::Release { name, .. })
        | ClientRequest::ListLocks(Some(name))
        | ClientRequest::Observe(name) => visitor.check(&Action::UseLock(name))?,
        // Only operators restore backups. Clients don't send the others.
        ClientRequest::Change(
            Request::RetireTokens(_)
            | Request::RetireLeases(_)
            | Request::SkipNumbers(_)
            | Request::GrantTo { .. }
            | Request::KeepAlive(_)
            | Request::Expire(_),
        ) => {
            visitor.check(&Action::Operate)?;
        }
        // The answers to these leave out what the client may not use.
        ClientRequest::ListLeases(None) | ClientRequest::ListLocks(None) => visitor.check(&Action::Look)?,
        ClientRequest::KeepAlive(leases) if leases.len() > STRANGER_LEASES_MAX => visitor.check(&Action::Look)?,
        ClientRequest::KeepAlive(_) | ClientRequest::Forget(_) => {}
    }
    Ok(request)
}

/// Separates the leases that the visitor may use from all others. A lease that does not exist is among the others:
/// its ID may be granted to another user before the visitor's request is committed.
pub(super) fn own_leases(visitor: &Visitor, leases: Vec<LeaseId>, table: &LockTable) -> (Vec<LeaseId>, Vec<LeaseId>) {
    let mut visitor = visitor.clone();
    if visitor.is_unlimited() {
        return (leases, Vec::new());
    }
    let table = table.read();
    leases.into_iter().partition(|lease| {
        table.leases().get(*lease).is_some()
            && visitor.may_see(&Action::UseLease { owner: table.leases().owner(*lease) })
    })
}

/// Leaves out locks that the visitor may not use.
pub(super) fn retain_locks(visitor: &Visitor, names: &mut Vec<String>) {
    let mut visitor = visitor.clone();
    names.retain(|name| visitor.may_see(&Action::UseLock(name)));
}
