//! Clients' requests, checked against the limits and translated.

use types::{FencingToken, LeaseId, ProtocolLevel, RequestId};
use viewcore::coordination::{Claim, FreeLock, Refusal, Request, check_lock_name};
use wire::convert::{Malformed, required};
use wire::v1;
use wire::v1::coordination_request::Request as Wire;

/// The most leases that one request renews.
const RENEWED_MAX: usize = 10_000;

pub(super) enum ClientRequest {
    /// A change that the group has to commit.
    Change(Request),
    Grant(NewLease),
    Acquire(Acquire),
    /// End a lease, and wait until its keys are gone. `with_progress` asks for an answer before that wait.
    Revoke {
        lease: LeaseId,
        with_progress: bool,
    },
    KeepAlive(Vec<LeaseId>),
    /// List one lease or all of them.
    ListLeases(Option<LeaseId>),
    /// List one lock or all of them.
    ListLocks(Option<String>),
    /// Report the holder of a lock, now and after every change.
    Observe(String),
    /// Cancel the request with this number.
    Forget(u64),
}

pub(super) struct NewLease {
    pub(super) request: RequestId,
    pub(super) ttl_ms: u64,
    /// `None` if anyone may use the lease.
    pub(super) owner: Option<String>,
    pub(super) lock: Option<FreeLock>,
    /// An earlier copy of the request had a lock.
    pub(super) is_repeated: bool,
}

pub(super) struct Acquire {
    pub(super) name: String,
    pub(super) claim: Claim,
    pub(super) wait: bool,
    pub(super) keeps_grant: bool,
}

impl Acquire {
    /// P83 (protocol level): the request that all members understand.
    pub(super) fn to_request(&self, level: ProtocolLevel) -> Result<Request, Refusal> {
        let (name, claim, wait) = (self.name.clone(), self.claim.clone(), self.wait);
        match (level >= ProtocolLevel::V0_8, self.keeps_grant) {
            (true, true) => Ok(Request::AcquireOrKeep { name, claim, wait }),
            (true, false) => Ok(Request::Acquire { name, claim, wait }),
            (false, false) => Ok(Request::AcquireByName { name, claim, wait }),
            (false, true) => Err(Refusal::Invalid("`keep_grant` needs protocol level 0.8; upgrade all servers".into())),
        }
    }
}

impl NewLease {
    pub(super) fn to_request(&self) -> Request {
        let NewLease { request, ttl_ms, .. } = *self;
        match (self.owner.clone(), self.lock.clone()) {
            (owner, Some(lock)) => Request::GrantWithLock { owner, request, ttl_ms, lock },
            (Some(owner), None) => Request::GrantTo { owner, request, ttl_ms },
            (None, None) => Request::Grant { request, ttl_ms },
        }
    }
}

impl ClientRequest {
    /// Checks what the request contains against the limits, before anything is done with it.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        match self {
            ClientRequest::Change(request) => request.check(),
            ClientRequest::Grant(lease) => lease.to_request().check(),
            ClientRequest::Acquire(acquire) => acquire.to_request(ProtocolLevel::V0_8)?.check(),
            ClientRequest::Observe(name) => check_lock_name(name),
            _ => Ok(()),
        }
    }
}

impl TryFrom<v1::CoordinationRequest> for ClientRequest {
    type Error = Malformed;

    fn try_from(message: v1::CoordinationRequest) -> Result<ClientRequest, Malformed> {
        Ok(match required(message.request, "the request")? {
            Wire::Grant(grant) => ClientRequest::Grant(NewLease {
                request: RequestId { client: grant.client, counter: grant.counter },
                ttl_ms: grant.ttl_ms,
                owner: None,
                lock: grant.lock.map(|v1::FreeLock { name, client, value }| FreeLock { name, client, value }),
                is_repeated: grant.repeated,
            }),
            Wire::Keep(keep) if keep.leases.len() > RENEWED_MAX => {
                let count = keep.leases.len();
                return Err(Malformed(format!("{count} leases in one request; at most {RENEWED_MAX} are allowed")));
            }
            Wire::Keep(keep) => ClientRequest::KeepAlive(keep.leases.into_iter().map(LeaseId).collect()),
            Wire::Revoke(revoke) => {
                ClientRequest::Revoke { lease: LeaseId(revoke.lease), with_progress: revoke.with_progress }
            }
            Wire::ListLeases(list) => ClientRequest::ListLeases((list.lease != 0).then_some(LeaseId(list.lease))),
            Wire::Acquire(acquire) if acquire.claim == 0 => {
                return Err(Malformed("the claim's number is 0; claims are numbered from 1".into()));
            }
            Wire::Acquire(acquire) => ClientRequest::Acquire(Acquire {
                name: acquire.name,
                claim: Claim {
                    client: acquire.client,
                    lease: LeaseId(acquire.lease),
                    number: acquire.claim,
                    bound: acquire.bound,
                    value: acquire.value,
                },
                wait: acquire.wait,
                keeps_grant: acquire.keep_grant,
            }),
            Wire::Release(release) => ClientRequest::Change(Request::Release {
                name: release.name,
                client: release.client,
                token: FencingToken(release.token),
            }),
            Wire::Abandon(abandon) => ClientRequest::Change(Request::Abandon {
                name: abandon.name,
                lease: LeaseId(abandon.lease),
                number: abandon.claim,
            }),
            Wire::ListLocks(list) => ClientRequest::ListLocks((!list.name.is_empty()).then_some(list.name)),
            Wire::RetireTokens(retire) => ClientRequest::Change(Request::RetireTokens(FencingToken(retire.through))),
            Wire::Observe(observe) => ClientRequest::Observe(observe.name),
            Wire::Forget(number) => ClientRequest::Forget(number),
        })
    }
}
