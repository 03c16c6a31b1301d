//! A claim on a lock: the client that wants the lock, and the lease that the claim belongs to.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::LeaseId;

/// A client's request to hold a lock.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Claim {
    /// The client's name.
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
