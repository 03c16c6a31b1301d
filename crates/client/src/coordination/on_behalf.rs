//! Leases and locks for a caller that keeps no connection, such as a client of HTTP. The caller renews its lease, and may send each
//! request to another process.

use super::boot_clock::BootInstant;
use super::claims::Claim;
use super::leases::{lease_gone, valid_for};
use super::locks::{HeldLock, LockRequest};
use super::renewals::renewal_due;
use super::requests::Coordination;
use crate::error::Error;
use std::time::Duration;
use tokio::time::Instant;
use types::{FencingToken, LeaseId};
use wire::v1;

/// What a renewal has made certain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Renewed {
    /// How long the lease lasts without a renewal.
    pub ttl: Duration,
    sent_at: BootInstant,
}

impl Renewed {
    /// As [`Lease::valid_until`](crate::Lease::valid_until).
    pub fn valid_until(&self) -> Instant {
        (self.sent_at + valid_for(self.ttl)).instant()
    }
}

impl Coordination {
    /// As [`Coordination::keep_alive`], and tells how long the lease is valid now.
    ///
    /// # Errors
    /// As there.
    pub async fn renew(&self, lease: LeaseId) -> Result<Renewed, Error> {
        let sent_at = BootInstant::now();
        let (status, kept) = tokio::join!(self.lease(lease), self.keep_alive(lease));
        let ttl = status?.ok_or_else(|| lease_gone(lease))?.ttl;
        kept.map(|()| Renewed { ttl, sent_at })
    }

    /// P114 (a lease's own grant): as [`Coordination::lock`], for a lease that is renewed elsewhere. If that lease holds the lock under
    /// the same name, it gets the same grant. So a call that is dropped gives up its place in the queue, but never a grant.
    ///
    /// It needs protocol level 0.8.
    ///
    /// # Errors
    /// As there; [`ErrorCode::Conflict`](types::ErrorCode::Conflict) if a later call for this lease has taken over its place.
    pub async fn lock_for(
        &self,
        name: &str,
        lease: LeaseId,
        request: LockRequest,
    ) -> Result<(HeldLock, Renewed), Error> {
        let (mut token, mut renewed) = self.claim_for(name, lease, &request, request.wait).await?;
        // The request has renewed the lease before its wait. Its repetition does so again.
        if renewal_due(renewed.sent_at, renewed.ttl) <= Instant::now() {
            let repeated = self.claim_for(name, lease, &request, Some(Duration::ZERO)).await;
            (token, renewed) = repeated.map_err(|error| match error {
                Error::LeaseGone { .. } | Error::Held { .. } => error,
                _ => Error::CoordinationUnknown { message: format!("the lease may hold the lock: {error}") },
            })?;
        }
        Ok((HeldLock { name: name.to_owned(), client: request.client, token }, renewed))
    }

    async fn claim_for(
        &self,
        name: &str,
        lease: LeaseId,
        request: &LockRequest,
        wait: Option<Duration>,
    ) -> Result<(FencingToken, Renewed), Error> {
        let (mut claim, sent_at) =
            (Claim::for_lease(self, (name.to_owned(), request.client.clone()), lease), BootInstant::now());
        // Even a call that doesn't wait joins the queue. So it replaces a claim that a dead process has left there, and gives that up.
        let acquire = v1::AcquireLock { keep_grant: true, wait: true, ..request.to_wire(name, lease) };
        let held = self.acquire(&mut claim, acquire, wait).await?;
        claim.is_granted();
        Ok((FencingToken(held.token), Renewed { ttl: Duration::from_millis(held.ttl_ms), sent_at }))
    }

    /// As [`Coordination::release`], for a caller that only knows the token. `usual` is the most likely name of the holder.
    ///
    /// # Errors
    /// As there.
    pub async fn release_grant(&self, name: &str, usual: &str, token: FencingToken) -> Result<bool, Error> {
        match self.release(name, usual, token).await {
            Err(Error::Held { holder }) => self.release(name, &holder, token).await,
            released => released,
        }
    }
}
