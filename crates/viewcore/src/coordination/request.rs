//! Requests about leases and locks, their limits and their outcomes.

use super::claim::{Claim, FreeLock};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::limits::{LEASE_TTL_MAX, LEASE_TTL_MIN, LOCK_NAME_BYTES_MAX, LOCK_VALUE_BYTES_MAX};
use types::{FencingToken, LeaseId, PartitionId, RequestId};

/// A request for leases or locks. The log contains its encoding, which names variants and fields by their position:
/// append new ones at the end, never reorder or remove any.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Creates a lease. The same request again gets the same lease while it is alive.
    Grant {
        /// Identifies the request.
        request: RequestId,
        /// The lease ends if it is not renewed for this long.
        ttl_ms: u64,
    },
    /// Renews leases.
    KeepAlive(Vec<LeaseId>),
    /// Ends a lease now.
    Revoke(LeaseId),
    /// Ends expired leases. Each comes with the renewal that the leader's clock counted from. A [`TimeReport`](super::TimeReport) is
    /// encoded as this request, too.
    Expire(Vec<(LeaseId, u64)>),
    /// [`Request::Acquire`] before protocol level 0.8: the claim replaces any other with the same client's name.
    AcquireByName {
        /// The name of the lock.
        name: String,
        /// The client and its lease.
        claim: Claim,
        /// Whether to wait if the lock is held. Otherwise the request is refused then.
        wait: bool,
    },
    /// Releases a lock.
    Release {
        /// The name of the lock.
        name: String,
        /// The client that holds it.
        client: String,
        /// The token of the grant. If the client has taken the lock again since, that newer grant stays.
        token: FencingToken,
    },
    /// Stops waiting for a lock.
    Abandon {
        /// The name of the lock.
        name: String,
        /// The lease of the claim.
        lease: LeaseId,
        /// The number of the claim.
        number: u64,
    },
    /// As [`Request::Grant`], for a lease that only its owner may use.
    GrantTo {
        /// The name of the user who asks.
        owner: String,
        /// Identifies the request.
        request: RequestId,
        /// The lease ends if it is not renewed for this long.
        ttl_ms: u64,
    },
    /// Issue only tokens after this one. Those up to it belong to a cluster whose backup was restored here. With 0, this only
    /// asks for the newest token.
    RetireTokens(FencingToken),
    /// Skips this many lease IDs and fencing tokens, so that none is issued twice. It is used when the end of the group's log may be
    /// lost, together with the leases and locks in it.
    SkipNumbers(u32),
    /// Issue only lease IDs after this one, so that no client of an earlier cluster or group renews another client's lease.
    RetireLeases(u64),
    /// Takes a lock. This request and all that follow need protocol level 0.8.
    Acquire {
        /// The name of the lock.
        name: String,
        /// The client and its lease.
        claim: Claim,
        /// Whether to wait if the lock is held. Otherwise the request is refused then.
        wait: bool,
    },
    /// P89 (keys of leases): these partitions are about to bind keys to these leases.
    PlaceKeys(Vec<(LeaseId, PartitionId)>),
    /// P89 (keys of leases): these partitions have deleted the keys of these ended leases.
    KeysGone(Vec<(LeaseId, PartitionId)>),
    /// P111 (a lease with its lock): as [`Request::Grant`] or [`Request::GrantTo`]. If the lease is new and the lock is free, the lease
    /// takes it.
    GrantWithLock {
        /// The name of the user who asks; `None` if anyone may use the lease.
        owner: Option<String>,
        /// Identifies the request.
        request: RequestId,
        /// The lease ends if it is not renewed for this long.
        ttl_ms: u64,
        lock: FreeLock,
    },
    /// P114 (a lease's own grant): as [`Request::Acquire`], and renews the lease. If the client holds the lock with this lease, that
    /// grant stays.
    AcquireOrKeep {
        /// The name of the lock.
        name: String,
        /// The client and its lease.
        claim: Claim,
        /// Whether to wait if another client holds the lock.
        wait: bool,
    },
}

impl Request {
    /// Checks names, values and times against their limits. Servers check a request before it goes into the log, where
    /// an oversized one would do harm. [`Coordination::apply`] checks it again.
    ///
    /// # Errors
    /// [`Refusal::Invalid`].
    pub fn check(&self) -> Result<(), Refusal> {
        match self {
            Request::Grant { ttl_ms, .. } => check_ttl(*ttl_ms),
            Request::GrantTo { owner, ttl_ms, .. } => {
                check_name("user", owner)?;
                check_ttl(*ttl_ms)
            }
            Request::GrantWithLock { owner, ttl_ms, lock, .. } => {
                owner.iter().try_for_each(|owner| check_name("user", owner))?;
                check_ttl(*ttl_ms)?;
                check_claim(&lock.name, &lock.client, &lock.value)
            }
            Request::KeepAlive(_) | Request::Revoke(_) | Request::Expire(_) => Ok(()),
            Request::PlaceKeys(_) | Request::KeysGone(_) => Ok(()),
            Request::RetireTokens(through) if *through > RETIRED_TOKENS_MAX => {
                Err(Refusal::Invalid(format!("no cluster has issued the fencing token {}", through.0)))
            }
            Request::RetireLeases(through) if *through > RETIRED_TOKENS_MAX.0 => {
                Err(Refusal::Invalid(format!("no cluster has issued the lease ID {through}")))
            }
            Request::RetireTokens(_) | Request::SkipNumbers(_) | Request::RetireLeases(_) => Ok(()),
            Request::Acquire { name, claim, .. }
            | Request::AcquireByName { name, claim, .. }
            | Request::AcquireOrKeep { name, claim, .. } => check_claim(name, &claim.client, &claim.value),
            Request::Release { name, client, .. } => {
                check_lock_name(name)?;
                check_name("client", client)
            }
            Request::Abandon { name, .. } => check_lock_name(name),
        }
    }
}

/// The effect of a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Done {
    /// The lease exists.
    Granted {
        lease: LeaseId,
        /// Its time to live without a renewal.
        ttl_ms: u64,
    },
    /// For each lease, in the same order, whether it is alive.
    KeptAlive(Vec<bool>),
    /// The lease has ended. The value is true if this request ended it.
    Revoked(bool),
    /// The number of leases that ended.
    Expired(usize),
    /// The client holds the lock.
    Held(FencingToken),
    /// The client waits for the lock.
    Queued {
        /// The number of clients that wait before it.
        ahead: usize,
    },
    /// The client does not hold the lock with this token any more. The value is true if this request released the lock.
    Released(bool),
    /// The client does not wait any more.
    Abandoned,
    /// The newest token. All later ones are greater.
    TokensRetired(FencingToken),
    /// The places of keys are up to date.
    Noted,
    /// The lease is new, and holds the lock.
    GrantedWithLock {
        lease: LeaseId,
        /// Its time to live without a renewal.
        ttl_ms: u64,
        token: FencingToken,
    },
}

/// Why a request changed nothing: one line for the client's user.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    /// There is no such lease.
    #[error("there is no lease {0}: it has expired or was revoked")]
    NoLease(LeaseId),
    /// Another client holds the lock.
    #[error("{holder} holds the lock")]
    HeldBy {
        /// The client that holds it.
        holder: String,
    },
    /// A delayed copy of a request that was completed or replaced before.
    #[error("the request arrived too late, after a newer one; try again")]
    Late,
    /// A name, value or time to live is outside its limits.
    #[error("{0}")]
    Invalid(String),
    /// A limit on the number of leases or claims is reached.
    #[error("{0}")]
    Full(String),
}

/// The result of applying a request. It is the same on every member.
pub type Outcome = Result<Done, Refusal>;

/// Checks the name of a lock against its limits.
///
/// # Errors
/// [`Refusal::Invalid`].
pub fn check_lock_name(name: &str) -> Result<(), Refusal> {
    check_name("lock", name)
}

fn check_ttl(ttl_ms: u64) -> Result<(), Refusal> {
    let (ttl_min_ms, ttl_max_ms) = (LEASE_TTL_MIN.as_millis() as u64, LEASE_TTL_MAX.as_millis() as u64);
    if !(ttl_min_ms..=ttl_max_ms).contains(&ttl_ms) {
        return Err(Refusal::Invalid(format!("the TTL of a lease must be 1 second to 1 day, not {ttl_ms} ms")));
    }
    Ok(())
}

fn check_name(what: &str, name: &str) -> Result<(), Refusal> {
    if name.is_empty() || name.len() > LOCK_NAME_BYTES_MAX || name.chars().any(char::is_control) {
        let why = format!("the name of a {what} must have 1 to {LOCK_NAME_BYTES_MAX} bytes and no control characters");
        return Err(Refusal::Invalid(why));
    }
    Ok(())
}

fn check_claim(lock: &str, client: &str, value: &Bytes) -> Result<(), Refusal> {
    check_lock_name(lock)?;
    check_name("client", client)?;
    if value.len() > LOCK_VALUE_BYTES_MAX {
        let why = format!("the value has {} bytes, but only {LOCK_VALUE_BYTES_MAX} are allowed", value.len());
        return Err(Refusal::Invalid(why));
    }
    Ok(())
}

/// The highest fencing token or lease ID that may be retired. No cluster issues that many, and programs that keep numbers as 64-bit
/// floats can still represent it.
const RETIRED_TOKENS_MAX: FencingToken = FencingToken(1 << 53);
