//! One call's claim on a lock. If the call ends without the lock, so does the claim.
//!
//! A call that is cancelled, or gets no answer, may have left its claim in the queue, or even have got the lock. Nobody would
//! release that lock while the lease lives. So a task gives the claim up, as soon as a leader can be reached.

use super::leases::Lease;
use super::renewals::LeaseState;
use super::requests::{Coordination, mismatch};
use super::wanted_locks::Names;
use crate::error::Error;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use types::{ErrorCode, FencingToken, LeaseId};
use wire::v1;
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_request::Request;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// All that is needed to give a claim up.
#[derive(Clone)]
struct Trace {
    coordination: Coordination,
    names: Names,
    lease: LeaseId,
    /// `None` if the lease is renewed elsewhere.
    state: Option<watch::Receiver<LeaseState>>,
    ends_with_lease: bool,
    /// Those under which the leader may know the claim, the newest last.
    numbers: Vec<u64>,
}

pub(super) struct Claim(Trace);

impl Claim {
    pub(super) fn new(coordination: &Coordination, names: Names, lease: &Lease, ends_with_lease: bool) -> Claim {
        let mut claim = Claim::for_lease(coordination, names, lease.id());
        (claim.0.state, claim.0.ends_with_lease) = (Some(lease.state.clone()), ends_with_lease);
        claim
    }

    /// For a lease that is renewed elsewhere.
    pub(super) fn for_lease(coordination: &Coordination, names: Names, lease: LeaseId) -> Claim {
        coordination.wanted_locks().change(&names, |wanted| wanted.calls.push(lease));
        let coordination = coordination.clone();
        Claim(Trace { coordination, names, lease, state: None, ends_with_lease: true, numbers: Vec::new() })
    }

    /// The number for the next request.
    pub(super) fn renumber(&mut self) -> u64 {
        let number = self.0.coordination.next_number();
        self.0.numbers.push(number);
        number
    }

    /// The leader has queued the newest number, in place of any earlier one.
    pub(super) fn is_queued(&mut self) {
        self.0.numbers.drain(..self.0.numbers.len() - 1);
    }

    /// The leader has certainly not taken the newest number.
    pub(super) fn is_refused(&mut self) {
        self.0.numbers.pop();
    }

    pub(super) fn is_granted(&mut self) {
        let Trace { coordination, names, lease, state, numbers, .. } = &mut self.0;
        if let Some(state) = state {
            coordination.wanted_locks().change(names, |wanted| wanted.held_with = Some((*lease, state.clone())));
        }
        numbers.clear();
    }

    /// Gives up the place in the queue. Returns the token if the lock was granted meanwhile.
    pub(super) async fn abandon(&mut self, deadline: Instant) -> Result<Option<FencingToken>, Error> {
        self.0.abandon(deadline).await
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let Trace { coordination, names, lease, numbers, .. } = &self.0;
        coordination.wanted_locks().change(names, |wanted| wanted.end_call(*lease));
        if !numbers.is_empty() {
            coordination.runtime().spawn(self.0.clone().remove());
        }
    }
}

impl Trace {
    /// The newest number comes first, so that its request can't replace an earlier one afterwards.
    async fn abandon(&mut self, deadline: Instant) -> Result<Option<FencingToken>, Error> {
        while let Some(&claim) = self.numbers.last() {
            let request = Request::Abandon(v1::AbandonClaim { name: self.names.0.clone(), lease: self.lease.0, claim });
            match self.coordination.request(request, deadline).await? {
                Reply::Held(held) => return Ok(Some(FencingToken(held.token))),
                Reply::Abandoned(_) => self.numbers.pop(),
                other => return Err(mismatch(&other)),
            };
        }
        Ok(None)
    }

    /// Tries until the renewals here have ended.
    async fn remove(mut self) {
        let state = self.state.clone();
        let renewals_ended = async {
            let Some(mut state) = state else { return std::future::pending().await };
            drop(state.wait_for(|state| *state == LeaseState::Gone).await);
        };
        let removing = async {
            while let Err(error) = self.remove_once().await
                && !matches!(error, Error::Invalid(_) | Error::NotDone { code: ErrorCode::Refused, .. })
            {
                sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            () = renewals_ended => {}
            () = removing => {}
        }
    }

    async fn remove_once(&mut self) -> Result<(), Error> {
        let deadline = self.coordination.deadline();
        let Some(token) = self.abandon(deadline).await? else { return Ok(()) };
        let is_wanted = self.coordination.wanted_locks().contains(&self.names, self.lease);
        // A lock that outlives its lease belongs to its client's name, which another process may use, too. P114 (a lease's own
        // grant): so may a lease that is renewed elsewhere.
        if is_wanted || !self.ends_with_lease || self.state.is_none() {
            return Ok(());
        }
        let (name, client) = self.names.clone();
        let release = Request::Release(v1::ReleaseLock { name, client, token: token.0 });
        self.coordination.request(release, deadline).await.map(drop)
    }
}
