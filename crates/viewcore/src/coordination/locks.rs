//! The locks: the holder of each, and the clients that wait for it.
//!
//! Every claim on a lock belongs to a lease. A *bound* claim ends with the lease. Other claims need the lease only
//! while they wait. Once granted, such a lock belongs to the client's name until it is released. An election is a lock
//! whose claims carry a value.
//!
//! The fencing tokens of all locks come from one counter, which never goes back. So a lock that is free needs no
//! record.

use super::claim::Identity;
use super::{Claim, Done, Leases, Outcome, Refusal};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use types::limits::{LOCK_CLAIMS_MAX, LOCK_QUEUE_MAX};
use types::{EndedGrants, FencingToken, LeaseId};

/// A claim that was granted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Holding {
    pub claim: Claim,
    /// Greater than all tokens that were issued before.
    pub token: FencingToken,
}

/// A lock that is held.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lock {
    /// The claim that holds it.
    pub holder: Holding,
    /// The claims that wait for it, the next one first.
    pub queue: VecDeque<Claim>,
}

/// All locks that are held.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "StoredLocks")]
pub struct Locks {
    tokens_minted: u64,
    locks: BTreeMap<String, Lock>,
    /// Tokens up to this one were issued by a cluster whose backup was restored here.
    retired_tokens: FencingToken,
    /// The number of all claims, both granted and waiting.
    #[serde(skip)]
    claims: usize,
    /// The tokens of all holders.
    #[serde(skip)]
    held: BTreeSet<FencingToken>,
}

/// The stored part of [`Locks`].
#[derive(Deserialize)]
pub(crate) struct StoredLocks {
    pub(crate) tokens_minted: u64,
    pub(crate) locks: BTreeMap<String, Lock>,
    pub(crate) retired_tokens: FencingToken,
}

impl From<StoredLocks> for Locks {
    fn from(StoredLocks { tokens_minted, locks, retired_tokens }: StoredLocks) -> Self {
        let claims = locks.values().map(|lock| 1 + lock.queue.len()).sum();
        let held = locks.values().map(|lock| lock.holder.token).collect();
        Locks { tokens_minted, locks, retired_tokens, claims, held }
    }
}

impl Locks {
    /// A lock; `None` if it is free.
    pub fn get(&self, name: &str) -> Option<&Lock> {
        self.locks.get(name)
    }

    /// All locks that are held, in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Lock)> {
        self.locks.iter().map(|(name, lock)| (name.as_str(), lock))
    }

    /// The token of this claim, if it holds the lock.
    pub fn token_of(&self, name: &str, lease: LeaseId, number: u64) -> Option<FencingToken> {
        self.get(name).filter(|lock| is_of(&lock.holder.claim, lease, number)).map(|lock| lock.holder.token)
    }

    /// The token, if the claim's client holds the lock, and it ends with the claim's lease.
    pub(super) fn token_of_client(&self, name: &str, claim: &Claim) -> Option<FencingToken> {
        let Holding { claim: held, token } = &self.get(name)?.holder;
        (held.bound && Identity::Lease.is_same(held, claim)).then_some(*token)
    }

    /// Whether the grant with this token still lasts.
    pub fn is_held_with(&self, token: FencingToken) -> bool {
        self.held.contains(&token)
    }

    /// The newest fencing token of all locks. Storage nodes accept no newer token.
    pub fn tokens_issued(&self) -> FencingToken {
        FencingToken(self.tokens_minted)
    }

    /// The tokens up to this one were issued by a cluster whose backup was restored here.
    pub fn retired_tokens(&self) -> FencingToken {
        self.retired_tokens
    }

    pub(crate) fn to_stored(&self) -> StoredLocks {
        StoredLocks {
            tokens_minted: self.tokens_minted,
            locks: self.locks.clone(),
            retired_tokens: self.retired_tokens,
        }
    }

    /// Issues only tokens after `through` from now on. Returns the newest token.
    pub(super) fn retire_tokens(&mut self, through: FencingToken) -> FencingToken {
        if through.0 > self.tokens_minted {
            self.tokens_minted = through.0;
            self.retired_tokens = through;
        }
        self.tokens_issued()
    }

    /// Skips this many tokens. Returns the newest token.
    pub(super) fn skip_tokens(&mut self, count: u32) -> FencingToken {
        self.tokens_minted = self.tokens_minted.saturating_add(count.into());
        self.tokens_issued()
    }

    /// The grants that have ended. An ended grant never comes back, so a member that is behind may report this, too.
    pub fn ended_grants(&self) -> EndedGrants {
        EndedGrants::new(FencingToken(self.tokens_minted), self.held.iter().copied())
    }

    /// The number of claims that wait before this one, if it waits for the lock.
    pub fn place_of(&self, name: &str, lease: LeaseId, number: u64) -> Option<usize> {
        self.get(name)?.queue.iter().position(|claim| is_of(claim, lease, number))
    }

    pub(super) fn acquire(
        &mut self,
        leases: &mut Leases,
        name: &str,
        (claim, identity): (&Claim, Identity),
        wait: bool,
        touched: &mut BTreeSet<String>,
    ) -> Outcome {
        leases.check_claim(claim)?;
        let Some(lock) = self.locks.get_mut(name) else {
            self.check_room()?;
            let holder = Holding { claim: claim.clone(), token: self.next_token() };
            let token = holder.token;
            self.locks.insert(name.to_owned(), Lock { holder, queue: VecDeque::new() });
            self.claims += 1;
            self.update_lease(leases, name, claim.lease);
            touched.insert(name.to_owned());
            return Ok(Done::Held(token));
        };
        let held = &lock.holder.claim;
        if identity.is_same(held, claim) {
            // A retry, or another request of a client that is identified only by its name.
            if is_of(held, claim.lease, claim.number) || !(held.bound || claim.bound) {
                return Ok(Done::Held(lock.holder.token));
            }
            check_newer(held, claim)?;
            // The same client with a new claim. It replaces the old grant.
            let token = self.next_token();
            let granted = Holding { claim: claim.clone(), token };
            let before = std::mem::replace(&mut self.get_mut(name).holder, granted);
            self.held.remove(&before.token);
            self.replaced(leases, name, &before.claim, claim.lease);
            touched.insert(name.to_owned());
            return Ok(Done::Held(token));
        }
        if !wait {
            return Err(Refusal::HeldBy { holder: held.client.clone() });
        }
        let own = lock.queue.iter().position(|waiting| waiting.client == claim.client && waiting.lease == claim.lease);
        if let Some(ahead) = own.or_else(|| lock.queue.iter().position(|waiting| identity.is_same(waiting, claim))) {
            if is_of(&lock.queue[ahead], claim.lease, claim.number) {
                return Ok(Done::Queued { ahead });
            }
            check_newer(&lock.queue[ahead], claim)?;
            // The client keeps its place in the queue.
            let before = std::mem::replace(&mut lock.queue[ahead], claim.clone());
            self.replaced(leases, name, &before, claim.lease);
            touched.insert(name.to_owned());
            return Ok(Done::Queued { ahead });
        }
        let ahead = lock.queue.len();
        if ahead >= LOCK_QUEUE_MAX {
            return Err(Refusal::Full(format!("{LOCK_QUEUE_MAX} clients already wait for the lock, the maximum")));
        }
        self.check_room()?;
        self.get_mut(name).queue.push_back(claim.clone());
        self.claims += 1;
        self.update_lease(leases, name, claim.lease);
        touched.insert(name.to_owned());
        Ok(Done::Queued { ahead })
    }

    pub(super) fn release(
        &mut self,
        leases: &mut Leases,
        name: &str,
        client: &str,
        token: FencingToken,
        touched: &mut BTreeSet<String>,
    ) -> Outcome {
        let Some(lock) = self.locks.get(name) else { return Ok(Done::Released(false)) };
        let holder = &lock.holder;
        if holder.token != token {
            // This grant is already over: the request is a retry, or the lease has ended.
            return Ok(Done::Released(false));
        }
        if holder.claim.client != client {
            return Err(Refusal::HeldBy { holder: holder.claim.client.clone() });
        }
        self.free(leases, name, touched);
        Ok(Done::Released(true))
    }

    pub(super) fn abandon(
        &mut self,
        leases: &mut Leases,
        name: &str,
        lease: LeaseId,
        number: u64,
        touched: &mut BTreeSet<String>,
    ) -> Done {
        if let Some(token) = self.token_of(name, lease, number) {
            return Done::Held(token);
        }
        if self.place_of(name, lease, number).is_some() {
            let queue = &mut self.get_mut(name).queue;
            let before = queue.len();
            queue.retain(|claim| !is_of(claim, lease, number));
            self.claims -= before - self.get_mut(name).queue.len();
            touched.insert(name.to_owned());
        }
        leases.claim_over(lease, number);
        self.update_lease(leases, name, lease);
        Done::Abandoned
    }

    /// Releases the locks and drops the waiting claims of a lease that has ended. `names` are the locks that it had
    /// claims on.
    pub(super) fn lease_ended(
        &mut self,
        leases: &mut Leases,
        lease: LeaseId,
        names: &BTreeSet<String>,
        touched: &mut BTreeSet<String>,
    ) {
        for name in names {
            let Some(lock) = self.locks.get_mut(name) else { continue };
            let before = lock.queue.len();
            lock.queue.retain(|claim| claim.lease != lease);
            self.claims -= before - lock.queue.len();
            touched.insert(name.clone());
            if lock.holder.claim.lease == lease && lock.holder.claim.bound {
                self.free(leases, name, touched);
            }
        }
    }

    /// Takes the lock from its holder and grants it to the first claim in the queue.
    fn free(&mut self, leases: &mut Leases, name: &str, touched: &mut BTreeSet<String>) {
        let Some(lock) = self.locks.get_mut(name) else { return };
        touched.insert(name.to_owned());
        self.claims -= 1;
        let next = lock.queue.pop_front();
        let before = match next {
            Some(claim) => {
                let lease = claim.lease;
                let granted = Holding { claim, token: self.next_token() };
                let before = std::mem::replace(&mut self.get_mut(name).holder, granted);
                self.update_lease(leases, name, lease);
                before
            }
            None => match self.locks.remove(name) {
                Some(lock) => lock.holder,
                None => return,
            },
        };
        self.held.remove(&before.token);
        leases.claim_over(before.claim.lease, before.claim.number);
        self.update_lease(leases, name, before.claim.lease);
    }

    /// Updates both leases after a claim of `lease` has replaced the claim `before`.
    fn replaced(&self, leases: &mut Leases, name: &str, before: &Claim, lease: LeaseId) {
        leases.claim_over(before.lease, before.number);
        self.update_lease(leases, name, before.lease);
        self.update_lease(leases, name, lease);
    }

    /// Updates the lease's record of whether this lock is held or waited for on it.
    fn update_lease(&self, leases: &mut Leases, name: &str, lease: LeaseId) {
        let is_claimed = self.get(name).is_some_and(|lock| {
            let holder = &lock.holder.claim;
            (holder.bound && holder.lease == lease) || lock.queue.iter().any(|claim| claim.lease == lease)
        });
        leases.set_claimed(lease, name, is_claimed);
    }

    /// The token for a grant that begins now.
    fn next_token(&mut self) -> FencingToken {
        self.tokens_minted += 1;
        self.held.insert(FencingToken(self.tokens_minted));
        FencingToken(self.tokens_minted)
    }

    fn get_mut(&mut self, name: &str) -> &mut Lock {
        self.locks.get_mut(name).expect("the caller has just found this lock")
    }

    fn check_room(&self) -> Result<(), Refusal> {
        if self.claims >= LOCK_CLAIMS_MAX {
            let why = format!("clients already hold or wait for {LOCK_CLAIMS_MAX} locks, the maximum");
            return Err(Refusal::Full(why));
        }
        Ok(())
    }
}

fn is_of(claim: &Claim, lease: LeaseId, number: u64) -> bool {
    claim.lease == lease && claim.number == number
}

/// Refuses a claim that would replace a later one of the same lease.
fn check_newer(before: &Claim, claim: &Claim) -> Result<(), Refusal> {
    if before.lease == claim.lease && claim.number < before.number { Err(Refusal::Late) } else { Ok(()) }
}
