//! Leases: they end after a time to live (TTL) unless they are renewed.

use super::boot_clock::{BootInstant, LOOK_EVERY};
use super::grants::{Grant, revocation};
use super::leader_connection::Command;
use super::renewals::{Keeper, LeaseState, renewal_due};
use super::requests::{Coordination, mismatch};
use crate::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use types::{ErrorCode, FencingToken, LeaseId};
use wire::v1;
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_request::Request;

/// A lease counts as lost this part of its TTL early (1/20), because two clocks may run at different speeds.
const SAFETY_MARGIN_DIVISOR: u32 = 20;

/// A lease that is renewed in the background, each time a third of its TTL has passed. Dropping it revokes it.
#[derive(Debug)]
pub struct Lease {
    coordination: Coordination,
    id: LeaseId,
    keeper: Keeper,
    ttl: Duration,
    pub(super) state: watch::Receiver<LeaseState>,
    /// The program has been told, and must not see it valid again.
    was_lost: AtomicBool,
    revoke_on_drop: bool,
}

/// A lease as the leading viewleader knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaseStatus {
    /// Its ID. Never reused.
    pub lease: LeaseId,
    /// How long it lasts without a renewal.
    pub ttl: Duration,
    /// When it will end if it is not renewed, from now.
    pub remaining: Duration,
    /// The names of the locks whose holders or waiting clients depend on it.
    pub locks: Vec<String>,
}

impl From<v1::LeaseInfo> for LeaseStatus {
    fn from(info: v1::LeaseInfo) -> Self {
        LeaseStatus {
            lease: LeaseId(info.lease),
            ttl: Duration::from_millis(info.ttl_ms),
            remaining: Duration::from_millis(info.remaining_ms),
            locks: info.locks,
        }
    }
}

impl Coordination {
    /// Creates a lease that is renewed until it is revoked, dropped or lost.
    ///
    /// # Errors
    /// [`Error::NoViewleader`], [`Error::Invalid`], [`Error::NotDone`]; [`Error::CoordinationUnknown`], after which a
    /// lease may exist until its TTL has passed.
    pub async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        Ok(self.grant_with(ttl, None).await?.0)
    }

    /// Also returns the token, if the lease has taken the lock.
    pub(super) async fn grant_with(
        &self,
        ttl: Duration,
        lock: Option<v1::FreeLock>,
    ) -> Result<(Lease, Option<FencingToken>), Error> {
        let ttl = Duration::from_millis(milliseconds(ttl));
        let deadline = self.deadline();
        loop {
            // Any attempt may have created the lease, and repeating a grant doesn't renew it. So the time counts from here.
            let mut sent_at = BootInstant::now();
            let mut grant = Grant::send(self, milliseconds(ttl), lock.clone());
            let (id, token) = grant.answer(deadline).await?;
            // After a slow grant, little or nothing of that time is left.
            if renewal_due(sent_at, ttl) <= Instant::now() {
                sent_at = match self.refresh(id, ttl, deadline).await {
                    Err(Error::LeaseGone { .. }) if Instant::now() < deadline => continue,
                    Err(Error::LeaseGone { .. }) => return Err(ended_before_its_answer(id)),
                    renewed => renewed?,
                };
            }
            grant.settle();
            return Ok((Lease::keep(self, id, ttl, sent_at), token));
        }
    }

    /// Renews a lease until a third of its time or more is left after the answer. Returns from when it counts.
    async fn refresh(&self, lease: LeaseId, ttl: Duration, deadline: Instant) -> Result<BootInstant, Error> {
        loop {
            let sent_at = BootInstant::now();
            self.renew_by(lease, deadline).await?;
            if sent_at.instant().elapsed() <= ttl * 2 / 3 {
                return Ok(sent_at);
            }
        }
    }

    /// Creates a lease and does not renew it.
    ///
    /// # Errors
    /// As [`Coordination::grant`].
    pub async fn grant_without_renewal(&self, ttl: Duration) -> Result<LeaseId, Error> {
        Ok(Grant::send(self, milliseconds(ttl), None).answer(self.deadline()).await?.0)
    }

    /// Renews a lease once.
    ///
    /// # Errors
    /// [`Error::LeaseGone`]; [`Error::NoViewleader`], [`Error::NotDone`]; [`Error::CoordinationUnknown`].
    pub async fn keep_alive(&self, lease: LeaseId) -> Result<(), Error> {
        self.renew_by(lease, self.deadline()).await
    }

    async fn renew_by(&self, lease: LeaseId, deadline: Instant) -> Result<(), Error> {
        match self.request(Request::Keep(v1::KeepLeases { leases: vec![lease.0] }), deadline).await? {
            Reply::Kept(kept) if kept.gone.is_empty() => Ok(()),
            Reply::Kept(_) => Err(lease_gone(lease)),
            other => Err(mismatch(&other)),
        }
    }

    /// Renews an existing lease from now on, for example one that another process created. Dropping the result ends the
    /// renewals and does not revoke the lease.
    ///
    /// # Errors
    /// As [`Coordination::keep_alive`].
    pub async fn adopt(&self, lease: LeaseId) -> Result<Lease, Error> {
        let deadline = self.deadline();
        let found = self.list_leases(lease.0, deadline).await?.into_iter().find(|status| status.lease == lease);
        let ttl = found.ok_or_else(|| lease_gone(lease))?.ttl;
        let mut adopted = Lease::keep(self, lease, ttl, self.refresh(lease, ttl, deadline).await?);
        adopted.detach();
        Ok(adopted)
    }

    /// Ends a lease, frees its locks at once, and waits until its keys are gone. Returns whether it still existed.
    ///
    /// # Errors
    /// [`Error::NoViewleader`], [`Error::NotDone`]; [`Error::CoordinationUnknown`], also if keys may remain.
    pub async fn revoke(&self, lease: LeaseId) -> Result<bool, Error> {
        let (mut call, deadline) = (self.call(revocation(lease)), self.deadline());
        // Known once the lease has ended. A request that is repeated at another leader finds no lease.
        let mut was_alive = None;
        while let Ok(reply) = timeout_at(deadline, call.next_reply()).await {
            let revoked = match reply? {
                Reply::Revoked(revoked) => revoked,
                other => return Err(mismatch(&other)),
            };
            let was_alive = *was_alive.get_or_insert(revoked.was_alive);
            if !revoked.keys_remain {
                return Ok(was_alive);
            }
        }
        Err(if was_alive.is_some() { keys_may_remain(lease) } else { self.unanswered(&call) })
    }

    /// A lease's state, or `None` if it has ended.
    ///
    /// # Errors
    /// [`Error::NoViewleader`], [`Error::NotDone`].
    pub async fn lease(&self, lease: LeaseId) -> Result<Option<LeaseStatus>, Error> {
        let leases = self.list_leases(lease.0, self.deadline()).await?;
        Ok(leases.into_iter().find(|status| status.lease == lease))
    }

    /// All leases, by ID.
    ///
    /// # Errors
    /// [`Error::NoViewleader`], [`Error::NotDone`].
    pub async fn leases(&self) -> Result<Vec<LeaseStatus>, Error> {
        self.list_leases(0, self.deadline()).await
    }

    /// 0 stands for all leases.
    async fn list_leases(&self, lease: u64, deadline: Instant) -> Result<Vec<LeaseStatus>, Error> {
        let page = |reply| match reply {
            Reply::Leases(page) => Ok((page.leases.into_iter().map(LeaseStatus::from).collect(), page.last)),
            other => Err(mismatch(&other)),
        };
        self.list(Request::ListLeases(v1::ListLeases { lease }), deadline, page).await
    }
}

impl Lease {
    /// Starts to renew a lease. `sent_at` is no later than the first attempt of the request that created or last renewed it.
    pub(super) fn keep(coordination: &Coordination, id: LeaseId, ttl: Duration, sent_at: BootInstant) -> Lease {
        let ((sender, state), keeper) = (watch::channel(LeaseState::RenewedAt(sent_at)), coordination.next_number());
        coordination.command(Command::Keep { keeper, lease: id, ttl, state: sender });
        let (coordination, was_lost) = (coordination.clone(), AtomicBool::new(false));
        Lease { coordination, id, keeper, ttl, state, was_lost, revoke_on_drop: true }
    }

    /// Its ID, as `dhtctl lease list` shows it.
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// How long it lasts without a renewal.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Whether the lease is certainly still valid. Time in which the machine has slept counts.
    pub fn is_held(&self) -> bool {
        self.end().is_some_and(|end| BootInstant::now() < end)
    }

    /// Resolves once the lease may have ended. After that it never counts as valid again, even if a late renewal succeeds. So
    /// drop it, which frees its locks for others.
    pub async fn lost(&self) {
        self.ran_out().await;
        self.was_lost.store(true, Ordering::Relaxed);
    }

    async fn ran_out(&self) {
        let mut state = self.state.clone();
        loop {
            state.mark_unchanged();
            let Some(end) = self.end() else { return };
            tokio::select! {
                biased;
                () = end.reached() => {
                    // It may have been renewed at the last moment.
                    if !self.is_held() {
                        return;
                    }
                }
                changed = state.changed() => if changed.is_err() {
                    // The renewals have ended.
                    end.reached().await;
                    return;
                }
            }
        }
    }

    pub(super) fn lost_error(&self) -> Error {
        let message = format!("lease {} could not be renewed in time; the locks that depend on it are lost", self.id);
        Error::LeaseGone { message }
    }

    /// Keeps the lease when this value is dropped. It then ends after its TTL, unless another process renews it.
    pub fn detach(&mut self) {
        self.revoke_on_drop = false;
    }

    /// Ends the lease, frees its locks at once, and waits until its keys are gone. Returns whether it still existed.
    ///
    /// # Errors
    /// As [`Coordination::revoke`]. The lease then ends after its TTL.
    pub async fn revoke(mut self) -> Result<bool, Error> {
        self.revoke_on_drop = false;
        self.coordination.command(Command::StopRenewing(self.keeper));
        self.coordination.revoke(self.id).await
    }

    /// Until when the lease is certainly valid, unless it is revoked; `None` if it has ended or was [lost](Lease::lost). Each renewal moves this time.
    /// It also moves closer when the machine has slept, because an `Instant` stands still meanwhile.
    pub fn valid_until(&self) -> Option<Instant> {
        self.end().map(BootInstant::instant)
    }

    /// Resolves once [`Lease::valid_until`] differs from `known`.
    pub async fn changed(&self, known: Option<Instant>) {
        let mut state = self.state.clone();
        while self.valid_until() == known {
            tokio::select! {
                biased;
                // An error means that the renewals have ended.
                Ok(()) = state.changed() => {}
                () = sleep(LOOK_EVERY) => {}
            }
        }
    }

    /// Counted from when the last successful renewal was sent. The viewleader starts counting later.
    fn end(&self) -> Option<BootInstant> {
        match *self.state.borrow() {
            _ if self.was_lost.load(Ordering::Relaxed) => None,
            LeaseState::RenewedAt(sent_at) => Some(sent_at + valid_for(self.ttl)),
            LeaseState::Gone => None,
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.coordination.command(Command::StopRenewing(self.keeper));
        if self.revoke_on_drop {
            // If no leader answers in time, the lease ends after its TTL.
            self.coordination.notify(revocation(self.id));
        }
    }
}

/// For how long after a renewal was sent a lease is certainly valid.
pub(super) fn valid_for(ttl: Duration) -> Duration {
    ttl.saturating_sub(ttl / SAFETY_MARGIN_DIVISOR)
}

fn keys_may_remain(lease: LeaseId) -> Error {
    let message =
        format!("lease {lease} has ended, but keys of it may remain until their partitions work; see dhtctl status");
    Error::CoordinationUnknown { message }
}

pub(super) fn lease_gone(lease: LeaseId) -> Error {
    Error::LeaseGone { message: format!("lease {lease} does not exist; it has expired or was revoked") }
}

fn ended_before_its_answer(lease: LeaseId) -> Error {
    let message = format!("lease {lease} ended before its grant was answered; try again, or choose a longer TTL");
    Error::NotDone { code: ErrorCode::NoLeader, message }
}

fn milliseconds(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)
}
