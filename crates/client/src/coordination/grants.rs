//! One request for a new lease, which may take a free lock in the same step.
//!
//! P111 (a lease with its lock): a call that is cancelled, or gets no answer, may have left a lease that holds the lock. The program doesn't
//! know that lease. So a task asks for its ID, and revokes it.

use super::open_requests::mark_repeated;
use super::requests::{Call, Coordination, mismatch};
use crate::error::Error;
use tokio::time::{Instant, timeout_at};
use types::{FencingToken, LeaseId};
use wire::v1;
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_request::Request;

pub(super) struct Grant {
    coordination: Coordination,
    call: Call,
    /// The request, while its lease may hold a lock that the program doesn't know of.
    unsettled: Option<v1::GrantLease>,
}

impl Grant {
    pub(super) fn send(coordination: &Coordination, ttl_ms: u64, lock: Option<v1::FreeLock>) -> Grant {
        let (client, counter) = (coordination.client_id(), coordination.next_number());
        let request = v1::GrantLease { client, counter, ttl_ms, lock, repeated: false };
        let unsettled = request.lock.is_some().then(|| request.clone());
        Grant { coordination: coordination.clone(), call: coordination.call(Request::Grant(request)), unsettled }
    }

    /// The lease, and the token if it has taken the lock.
    pub(super) async fn answer(&mut self, deadline: Instant) -> Result<(LeaseId, Option<FencingToken>), Error> {
        match timeout_at(deadline, self.call.next_reply()).await {
            Ok(Ok(Reply::Granted(v1::LeaseGranted { lease, token, .. }))) => {
                Ok((LeaseId(lease), (token != 0).then_some(FencingToken(token))))
            }
            Ok(Ok(other)) => Err(mismatch(&other)),
            Ok(Err(error)) => {
                if !matches!(error, Error::CoordinationUnknown { .. }) {
                    self.settle();
                }
                Err(error)
            }
            Err(_) => Err(self.coordination.unanswered(&self.call)),
        }
    }

    /// The program gets the lease, or there is none.
    pub(super) fn settle(&mut self) {
        self.unsettled = None;
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        let Some(mut request) = self.unsettled.take().filter(|_| self.call.was_sent()) else { return };
        mark_repeated(&mut request);
        let coordination = self.coordination.clone();
        self.coordination.runtime().spawn(async move {
            // If no leader answers in time, the lease ends after its TTL.
            if let Ok(Reply::Granted(granted)) =
                coordination.request(Request::Grant(request), coordination.deadline()).await
            {
                coordination.notify(revocation(LeaseId(granted.lease)));
            }
        });
    }
}

pub(super) fn revocation(lease: LeaseId) -> Request {
    Request::Revoke(v1::RevokeLease { lease: lease.0, with_progress: true })
}
