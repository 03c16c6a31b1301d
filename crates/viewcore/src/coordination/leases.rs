//! The leases.
//!
//! All renewals are numbered from one counter. So an expiry can name the renewal that it was based on, and the leader's
//! clock can ask for all renewals since a number. Lease IDs are never reused.

use super::lease_ages::{LeaseAges, TimeReport};
use super::{Claim, Refusal};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::limits::LEASES_MAX;
use types::{LeaseId, RequestId};

/// A lease ends unless its client keeps renewing it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lease {
    /// The lease ends if it is not renewed for this long.
    pub ttl_ms: u64,
    /// The number of its last renewal. The grant counts as the first one.
    pub renewal: u64,
    /// The request that created it.
    request: RequestId,
    /// The names of locks that are held or waited for on this lease.
    pub(super) claims: BTreeSet<String>,
    /// All claims up to this number are over. If one of them arrives again, it is a delayed copy.
    claims_over_through: u64,
}

/// All leases that are alive.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "StoredLeases")]
pub struct Leases {
    minted: u64,
    renewals: u64,
    leases: BTreeMap<LeaseId, Lease>,
    /// The users who created leases. Leases that anyone may use are missing.
    owners: BTreeMap<LeaseId, String>,
    ages: LeaseAges,
    #[serde(skip)]
    by_renewal: BTreeMap<u64, LeaseId>,
    #[serde(skip)]
    by_request: BTreeMap<RequestId, LeaseId>,
}

/// The stored part of [`Leases`]. The indexes are rebuilt from it.
#[derive(Deserialize)]
pub(crate) struct StoredLeases {
    pub(crate) minted: u64,
    pub(crate) renewals: u64,
    pub(crate) leases: BTreeMap<LeaseId, Lease>,
    pub(crate) owners: BTreeMap<LeaseId, String>,
    pub(crate) ages: LeaseAges,
}

impl From<StoredLeases> for Leases {
    fn from(StoredLeases { minted, renewals, leases, owners, mut ages }: StoredLeases) -> Self {
        let by_renewal = leases.iter().map(|(id, lease)| (lease.renewal, *id)).collect();
        let by_request = leases.iter().map(|(id, lease)| (lease.request, *id)).collect();
        // Release 0.2 stored the ages that it had received, even if their leases had been renewed since.
        ages.retain(&by_renewal);
        Leases { minted, renewals, leases, owners, ages, by_renewal, by_request }
    }
}

impl Leases {
    /// A lease; `None` if it has ended.
    pub fn get(&self, lease: LeaseId) -> Option<&Lease> {
        self.leases.get(&lease)
    }

    /// The user who created the lease; `None` if anyone may use it, or if it has ended.
    pub fn owner(&self, lease: LeaseId) -> Option<&str> {
        self.owners.get(&lease).map(String::as_str)
    }

    /// How long ago the leases were renewed.
    pub fn ages(&self) -> &LeaseAges {
        &self.ages
    }

    pub(crate) fn to_stored(&self) -> StoredLeases {
        StoredLeases {
            minted: self.minted,
            renewals: self.renewals,
            leases: self.leases.clone(),
            owners: self.owners.clone(),
            ages: self.ages.clone(),
        }
    }

    pub(super) fn grow_older(&mut self, report: TimeReport) {
        self.ages.apply(report, &self.by_renewal);
    }

    /// All leases in the order of their IDs.
    pub fn iter(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.leases.iter().map(|(id, lease)| (*id, lease))
    }

    /// The number of leases.
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Whether this lease existed and has ended. False for an ID that this member has not seen yet.
    pub fn has_ended(&self, lease: LeaseId) -> bool {
        lease.0 <= self.minted && !self.leases.contains_key(&lease)
    }

    /// The number of leases that have ended since the group began.
    pub fn ended_count(&self) -> u64 {
        self.minted - self.leases.len() as u64
    }

    /// The highest lease ID that was ever issued.
    pub(crate) fn minted(&self) -> u64 {
        self.minted
    }

    /// Whether no two leases share a renewal or a request. Otherwise the indexes would miss one of them.
    pub(crate) fn are_distinct(&self) -> bool {
        self.by_renewal.len() == self.leases.len() && self.by_request.len() == self.leases.len()
    }

    /// The number of the latest renewal.
    pub(crate) fn renewals(&self) -> u64 {
        self.renewals
    }

    /// Whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// Whether the lease is alive and was not renewed after this renewal.
    pub fn is_over(&self, lease: LeaseId, renewal: u64) -> bool {
        self.get(lease).is_some_and(|lease| lease.renewal == renewal)
    }

    /// Leases whose last renewal has a higher number, in the order of their renewals.
    pub fn renewed_after(&self, after: u64) -> impl Iterator<Item = (LeaseId, &Lease)> {
        let newer = self.by_renewal.range(after.saturating_add(1)..);
        newer.filter_map(|(_, id)| self.leases.get(id).map(|lease| (*id, lease)))
    }

    /// Skips this many IDs, as if their leases had ended. Renewals may be lost too, so every TTL begins again.
    pub(super) fn skip(&mut self, count: u32) {
        self.ages = LeaseAges::default();
        self.minted = self.minted.saturating_add(count.into());
    }

    /// Issues only IDs after `through` from now on.
    pub(super) fn retire(&mut self, through: u64) {
        self.minted = self.minted.max(through);
    }

    pub(super) fn grant(
        &mut self,
        request: RequestId,
        ttl_ms: u64,
        owner: Option<&str>,
    ) -> Result<(LeaseId, u64), Refusal> {
        if let Some((id, lease)) = self.by_request.get(&request).and_then(|id| Some((*id, self.leases.get(id)?))) {
            return Ok((id, lease.ttl_ms));
        }
        if self.leases.len() >= LEASES_MAX {
            return Err(Refusal::Full(format!(
                "there are already {LEASES_MAX} leases, the maximum; revoke unused ones"
            )));
        }
        self.minted += 1;
        let id = LeaseId(self.minted);
        self.renewals += 1;
        let renewal = self.renewals;
        self.by_renewal.insert(renewal, id);
        self.by_request.insert(request, id);
        self.owners.extend(owner.map(|owner| (id, owner.to_owned())));
        self.leases.insert(id, Lease { ttl_ms, renewal, request, claims: BTreeSet::new(), claims_over_through: 0 });
        Ok((id, ttl_ms))
    }

    /// Renews a lease. Returns false if it has ended.
    pub(super) fn keep_alive(&mut self, lease: LeaseId) -> bool {
        let Some(renewed) = self.leases.get_mut(&lease) else { return false };
        self.renewals += 1;
        self.by_renewal.remove(&renewed.renewal);
        self.ages.forget(renewed.renewal);
        renewed.renewal = self.renewals;
        self.by_renewal.insert(renewed.renewal, lease);
        true
    }

    pub(super) fn remove(&mut self, lease: LeaseId) -> Option<Lease> {
        let removed = self.leases.remove(&lease)?;
        self.by_renewal.remove(&removed.renewal);
        self.ages.forget(removed.renewal);
        self.by_request.remove(&removed.request);
        self.owners.remove(&lease);
        Some(removed)
    }

    /// Refuses a claim if its lease has ended, or if the claim itself is already over.
    pub(super) fn check_claim(&self, claim: &Claim) -> Result<(), Refusal> {
        let lease = self.get(claim.lease).ok_or(Refusal::NoLease(claim.lease))?;
        let is_late = claim.number <= lease.claims_over_through;
        if is_late { Err(Refusal::Late) } else { Ok(()) }
    }

    /// Records whether the lock with this name is held or waited for on the lease.
    pub(super) fn set_claimed(&mut self, lease: LeaseId, name: &str, is_claimed: bool) {
        let Some(lease) = self.leases.get_mut(&lease) else { return };
        if is_claimed {
            lease.claims.insert(name.to_owned());
        } else {
            lease.claims.remove(name);
        }
    }

    pub(super) fn claims_over_through(&self, lease: LeaseId) -> u64 {
        self.get(lease).map_or(0, |lease| lease.claims_over_through)
    }

    /// Records that a claim is over. A delayed copy of it will be refused.
    pub(super) fn claim_over(&mut self, lease: LeaseId, number: u64) {
        if let Some(lease) = self.leases.get_mut(&lease) {
            lease.claims_over_through = lease.claims_over_through.max(number);
        }
    }
}

impl Lease {
    /// The names of locks that are held or waited for on this lease.
    pub fn claims(&self) -> impl Iterator<Item = &str> {
        self.claims.iter().map(String::as_str)
    }
}
