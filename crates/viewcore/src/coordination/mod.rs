//! Leases and locks, which clients use to coordinate among themselves.
//!
//! [`Coordination`] is replicated beside the view and independent of it, because locks may change hands hundreds of
//! times per second. [`leases`] keeps the leases, [`locks`] the holders and queues of the locks. An election is a lock
//! as well.
//!
//! # Guarantees
//!
//! - A lock has at most one holder. Only the holder can release it.
//! - P90 (a holder's name is a label): a client with another lease waits, whatever its name.
//! - Waiting clients get a lock in the order in which they asked for it.
//! - When a lease ends, the locks that were taken on it are free, and claims on it stop waiting.
//! - Every request can be repeated, however late, and takes effect only once. So a client that got no answer asks
//!   again.
//!
//! # When a lease ends
//!
//! Only the leader measures time, with a [`LeaseClock`]. When a lease has expired, the leader proposes to end it and
//! names the renewal that it counted from. If the client has renewed the lease since, the proposal has no effect. So a
//! leader that was suspended or cut off can't end a lease too early.
//!
//! An expired lease stays alive a little longer: until the next tick of the clock, and the commit of the proposal. Time
//! without a leader does not count. A new leader continues with the ages that earlier ones have reported ([`lease_ages`]), so
//! each change of the leader prolongs a lease by at most [`lease_clock::MARGIN_MS`].
//!
//! # Fencing tokens
//!
//! A client that holds a lock may be suspended, and continue after its lease has ended. Therefore each grant of a lock
//! has a *fencing token* that is greater than all earlier ones. A write to the storage nodes can carry the lock's name
//! and token, and is refused if that grant has ended. This module issues the tokens, and answers the storage nodes' questions about
//! them ([`Coordination::answer`]).

mod claim;
mod key_places;
pub mod lease_ages;
pub mod lease_clock;
pub mod leases;
pub mod locks;
mod request;

pub use claim::{Claim, FreeLock};
pub use key_places::KeyPlaces;
pub use lease_ages::{LeaseAges, TimeReport};
pub use lease_clock::{LeaseClock, LedTime};
pub use leases::{Lease, Leases};
pub use locks::{Holding, Lock, Locks};
pub use request::{Done, Outcome, Refusal, Request, check_lock_name};

use claim::Identity;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use types::{GrantAnswer, GrantQuestion, LeaseId, PartitionId};

/// All leases and locks. Its encoding is part of a [`Snapshot`](crate::Snapshot).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Coordination {
    pub(crate) leases: Leases,
    pub(crate) locks: Locks,
    pub(crate) key_places: KeyPlaces,
}

impl Coordination {
    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// All locks that are held.
    pub fn locks(&self) -> &Locks {
        &self.locks
    }

    /// The partitions that may have keys of each lease.
    pub fn key_places(&self) -> &KeyPlaces {
        &self.key_places
    }

    /// P89 (keys of leases): what has to be committed with [`Request::PlaceKeys`] before this question is answered.
    pub fn new_places(&self, question: &GrantQuestion) -> Vec<(LeaseId, PartitionId)> {
        let is_new = |(lease, partition): &(LeaseId, PartitionId)| {
            !self.leases.has_ended(*lease) && !self.key_places.contains(*lease, *partition)
        };
        question.leases.iter().copied().filter(is_new).collect()
    }

    /// P86 (exact fences): the answer to a storage node. This state must contain everything that was committed before the question
    /// arrived, and its [new places](Coordination::new_places).
    pub fn answer(&self, question: &GrantQuestion) -> GrantAnswer {
        let ended_leases =
            question.leases.iter().filter(|(lease, partition)| !self.key_places.contains(*lease, *partition));
        GrantAnswer {
            ended_tokens: question.tokens.iter().copied().filter(|token| !self.locks.is_held_with(*token)).collect(),
            ended_leases: ended_leases.map(|(lease, _)| *lease).collect(),
            newest_token: self.locks.tokens_issued(),
        }
    }

    /// A claim of this lease on this lock is late unless it has a greater number.
    pub fn newest_claim(&self, name: &str, lease: LeaseId) -> u64 {
        let claims = self.locks.get(name).into_iter().flat_map(|lock| lock.queue.iter().chain([&lock.holder.claim]));
        let numbers = claims.filter(|claim| claim.lease == lease).map(|claim| claim.number);
        numbers.fold(self.leases.claims_over_through(lease), u64::max)
    }

    /// Applies one request. The names of all locks that got another holder or queue are added to `touched`. Like
    /// [`ClusterState::apply`](crate::ClusterState::apply), this is deterministic.
    ///
    /// # Errors
    /// A [`Refusal`]. Then nothing has changed.
    pub fn apply(&mut self, request: &Request, touched: &mut BTreeSet<String>) -> Outcome {
        request.check()?;
        match request {
            Request::Grant { request, ttl_ms } => {
                let (lease, ttl_ms) = self.leases.grant(*request, *ttl_ms, None)?;
                Ok(Done::Granted { lease, ttl_ms })
            }
            Request::GrantTo { owner, request, ttl_ms } => {
                let (lease, ttl_ms) = self.leases.grant(*request, *ttl_ms, Some(owner))?;
                Ok(Done::Granted { lease, ttl_ms })
            }
            Request::GrantWithLock { owner, request, ttl_ms, lock } => {
                let newest_before = self.leases.minted();
                let (lease, ttl_ms) = self.leases.grant(*request, *ttl_ms, owner.as_deref())?;
                // P111 (a lease with its lock): a copy of the request must not take a lock that its client has given up.
                let is_new = lease.0 > newest_before;
                let claim = (&lock.claim(lease), Identity::Lease);
                Ok(match is_new.then(|| self.locks.acquire(&mut self.leases, &lock.name, claim, false, touched)) {
                    Some(Ok(Done::Held(token))) => Done::GrantedWithLock { lease, ttl_ms, token },
                    _ => Done::Granted { lease, ttl_ms },
                })
            }
            Request::KeepAlive(leases) => {
                Ok(Done::KeptAlive(leases.iter().map(|lease| self.leases.keep_alive(*lease)).collect()))
            }
            Request::Revoke(lease) => Ok(Done::Revoked(self.end_lease(*lease, touched))),
            Request::Expire(expired) => {
                if let Some(report) = TimeReport::read(expired) {
                    self.leases.grow_older(report);
                }
                let is_over = |(lease, renewal): &&(LeaseId, u64)| self.leases.is_over(*lease, *renewal);
                let over: Vec<LeaseId> = expired.iter().filter(is_over).map(|(lease, _)| *lease).collect();
                Ok(Done::Expired(over.into_iter().filter(|lease| self.end_lease(*lease, touched)).count()))
            }
            Request::Acquire { name, claim, wait } => {
                self.locks.acquire(&mut self.leases, name, (claim, Identity::Lease), *wait, touched)
            }
            Request::AcquireOrKeep { name, claim, wait } => {
                let done = match self.locks.token_of_client(name, claim) {
                    Some(token) => Done::Held(token),
                    None => self.locks.acquire(&mut self.leases, name, (claim, Identity::Lease), *wait, touched)?,
                };
                self.leases.keep_alive(claim.lease);
                Ok(done)
            }
            Request::AcquireByName { name, claim, wait } => {
                self.locks.acquire(&mut self.leases, name, (claim, Identity::Name), *wait, touched)
            }
            Request::PlaceKeys(places) => {
                let alive = places.iter().filter(|(lease, _)| self.leases.get(*lease).is_some());
                alive.for_each(|(lease, partition)| self.key_places.add(*lease, *partition));
                Ok(Done::Noted)
            }
            Request::KeysGone(places) => {
                places.iter().for_each(|(lease, partition)| self.key_places.on_keys_gone(*lease, *partition));
                Ok(Done::Noted)
            }
            Request::Release { name, client, token } => {
                self.locks.release(&mut self.leases, name, client, *token, touched)
            }
            Request::Abandon { name, lease, number } => {
                Ok(self.locks.abandon(&mut self.leases, name, *lease, *number, touched))
            }
            Request::RetireTokens(through) => Ok(Done::TokensRetired(self.locks.retire_tokens(*through))),
            Request::RetireLeases(through) => {
                self.leases.retire(*through);
                Ok(Done::TokensRetired(self.locks.tokens_issued()))
            }
            Request::SkipNumbers(count) => {
                self.leases.skip(*count);
                Ok(Done::TokensRetired(self.locks.skip_tokens(*count)))
            }
        }
    }

    /// Ends a lease and everything that depends on it. Returns whether it was alive.
    fn end_lease(&mut self, lease: LeaseId, touched: &mut BTreeSet<String>) -> bool {
        let Some(ended) = self.leases.remove(lease) else { return false };
        self.locks.lease_ended(&mut self.leases, lease, &ended.claims, touched);
        self.key_places.on_lease_ended(lease);
        true
    }
}
