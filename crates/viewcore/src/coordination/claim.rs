//! A claim on a lock: the client that wants the lock, and the lease that the claim belongs to.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::LeaseId;

/// A client's request to hold a lock.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Claim {
    /// The client's name, for people.
    pub client: String,
    /// The lease that the claim belongs to.
    pub lease: LeaseId,
    /// The owner of the lease numbers its claims from 1. A retry has the same number.
    pub number: u64,
    /// Whether the lock is released when the lease ends.
    pub bound: bool,
    /// Shown to clients that observe the lock.
    pub value: Bytes,
}

/// A lock that a new lease takes, if it is free.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FreeLock {
    /// The name of the lock.
    pub name: String,
    /// The client's name, for people.
    pub client: String,
    /// Shown to clients that observe the lock.
    pub value: Bytes,
}

impl FreeLock {
    /// The first claim of the lease. It is bound, because the client may never learn of it.
    pub(super) fn claim(&self, lease: LeaseId) -> Claim {
        Claim { client: self.client.clone(), lease, number: 1, bound: true, value: self.value.clone() }
    }
}

/// What makes two claims on a lock those of one client. The later claim then replaces the earlier one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Identity {
    /// P90 (a holder's name is a label): the same name and lease. Locks that outlive their leases have nothing but the name.
    Lease,
    /// The same name, as in the log entries of version 0.7.
    Name,
}

impl Identity {
    pub(super) fn is_same(self, one: &Claim, other: &Claim) -> bool {
        one.client == other.client
            && (self == Identity::Name || one.lease == other.lease || !(one.bound || other.bound))
    }
}
