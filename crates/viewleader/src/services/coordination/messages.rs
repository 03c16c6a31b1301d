//! Replies to clients.

use crate::lease_expiry::LeaseExpiry;
use crate::raft::{Group, LockTable};
use types::{FencingToken, LeaseId};
use viewcore::coordination::{Done, Lock, Refusal};
use wire::v1;
use wire::v1::coordination_refused::Reason;
use wire::v1::coordination_reply::Reply;

/// The most waiting clients that a reply names.
const WAITING_NAMED_MAX: usize = 100;

pub(super) fn done(done: &Done) -> Reply {
    match *done {
        Done::Granted { lease, ttl_ms } => Reply::Granted(v1::LeaseGranted { lease: lease.0, ttl_ms, token: 0 }),
        Done::GrantedWithLock { lease, ttl_ms, token } => {
            Reply::Granted(v1::LeaseGranted { lease: lease.0, ttl_ms, token: token.0 })
        }
        Done::Revoked(was_alive) => Reply::Revoked(v1::LeaseRevoked { was_alive, keys_remain: false }),
        Done::Held(token) => Reply::Held(v1::LockHeld { token: token.0, ttl_ms: 0 }),
        Done::Queued { ahead } => Reply::Queued(v1::LockQueued { ahead: u32::try_from(ahead).unwrap_or(u32::MAX) }),
        Done::Released(was_held) => Reply::Released(v1::LockReleased { was_held }),
        Done::Abandoned => Reply::Abandoned(v1::ClaimAbandoned {}),
        Done::TokensRetired(newest) => Reply::TokensRetired(v1::TokensRetired { newest: newest.0 }),
        // These are never the result of a single client's request.
        Done::KeptAlive(_) | Done::Expired(_) | Done::Noted => Reply::Kept(v1::LeasesKept::default()),
    }
}

pub(super) fn refused(refusal: &Refusal) -> Reply {
    Reply::Refused(refusal_of(refusal))
}

pub(super) fn held(table: &LockTable, token: FencingToken, lease: LeaseId) -> Reply {
    let ttl_ms = table.read().leases().get(lease).map_or(0, |lease| lease.ttl_ms);
    Reply::Held(v1::LockHeld { token: token.0, ttl_ms })
}

/// Tells a claim that is late which number to take.
pub(super) fn late(table: &LockTable, name: &str, lease: LeaseId) -> Reply {
    let newest_claim = table.read().newest_claim(name, lease);
    Reply::Refused(v1::CoordinationRefused { newest_claim, ..refusal_of(&Refusal::Late) })
}

fn refusal_of(refusal: &Refusal) -> v1::CoordinationRefused {
    let (reason, holder) = match refusal {
        Refusal::NoLease(_) => (Reason::NoLease, String::new()),
        Refusal::HeldBy { holder } => (Reason::Held, holder.clone()),
        Refusal::Late => (Reason::Late, String::new()),
        Refusal::Invalid(_) => (Reason::Invalid, String::new()),
        Refusal::Full(_) => (Reason::Full, String::new()),
    };
    v1::CoordinationRefused { reason: reason.into(), message: refusal.to_string(), holder, newest_claim: 0 }
}

/// A lease as clients see it; `None` if it has ended.
pub(super) fn lease_info(group: &Group, expiry: &LeaseExpiry, lease: LeaseId) -> Option<v1::LeaseInfo> {
    let (ttl_ms, locks) = {
        let table = group.lock_table().read();
        let found = table.leases().get(lease)?;
        (found.ttl_ms, found.claims().map(str::to_owned).collect())
    };
    Some(v1::LeaseInfo { lease: lease.0, ttl_ms, remaining_ms: expiry.remaining_ms(group, lease), locks })
}

/// A lock as clients see it; `None` if it is free.
pub(super) fn lock_info(table: &LockTable, name: &str) -> Option<v1::LockInfo> {
    table.read().locks().get(name).map(|lock| v1::LockInfo {
        waiting: lock.queue.iter().take(WAITING_NAMED_MAX).map(|claim| claim.client.clone()).collect(),
        waiting_count: u32::try_from(lock.queue.len()).unwrap_or(u32::MAX),
        ..holder_info(name, lock)
    })
}

/// The holder of a lock, without the waiting clients.
pub(super) fn holder(table: &LockTable, name: &str) -> Option<v1::LockInfo> {
    table.read().locks().get(name).map(|lock| holder_info(name, lock))
}

fn holder_info(name: &str, lock: &Lock) -> v1::LockInfo {
    let claim = &lock.holder.claim;
    v1::LockInfo {
        name: name.to_owned(),
        client: claim.client.clone(),
        token: lock.holder.token.0,
        lease: if claim.bound { claim.lease.0 } else { 0 },
        value: claim.value.clone(),
        waiting: Vec::new(),
        waiting_count: 0,
    }
}
