//! Locks and elections. An election is a lock whose holder publishes a value.

use super::claims::Claim;
use super::leases::Lease;
use super::requests::{Call, Coordination, mismatch};
use crate::error::Error;
use bytes::Bytes;
use std::time::Duration;
use tokio::time::Instant;
use types::{ErrorCode, Fence, FencingToken, LeaseId};
use wire::v1;
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_request::Request;

/// How to acquire a lock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LockRequest {
    /// A label for the holder. Another client with the same label waits like any other. Only a lock that doesn't end with its lease
    /// belongs to this name: a client that asks for such a lock under the holder's name gets the same grant.
    pub client: String,
    /// Whether the lock is released when the lease ends. If not, only the place in the queue depends on the lease.
    pub ends_with_lease: bool,
    /// What observers of the lock see.
    pub value: Bytes,
    /// How long to wait while another client holds the lock; `None` waits for ever.
    pub wait: Option<Duration>,
}

impl LockRequest {
    /// Waits for as long as it takes, publishes no value, and ends with the lease.
    pub fn new(client: impl Into<String>) -> LockRequest {
        LockRequest { client: client.into(), ends_with_lease: true, value: Bytes::new(), wait: None }
    }

    /// Without the claim's number.
    pub(super) fn to_wire(&self, name: &str, lease: LeaseId) -> v1::AcquireLock {
        v1::AcquireLock {
            name: name.to_owned(),
            client: self.client.clone(),
            lease: lease.0,
            bound: self.ends_with_lease,
            value: self.value.clone(),
            wait: self.wait != Some(Duration::ZERO),
            ..Default::default()
        }
    }
}

/// A lock that was acquired. It is not released when this value is dropped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HeldLock {
    /// The lock's name.
    pub name: String,
    /// The holder's name.
    pub client: String,
    /// Greater than the token of every earlier holder of this lock.
    pub token: FencingToken,
}

impl HeldLock {
    /// The lock's name and token, for example for another process.
    pub fn fence(&self) -> Fence {
        Fence::new(self.name.clone(), self.token)
    }
}

/// A lock as the leading viewleader knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LockStatus {
    /// The lock's name.
    pub name: String,
    /// The holder's name.
    pub client: String,
    /// The holder's fencing token.
    pub token: FencingToken,
    /// The lease that it depends on; `None` if it is held until it is released.
    pub lease: Option<LeaseId>,
    /// The value that the holder publishes.
    pub value: Bytes,
    /// The names of up to a hundred waiting clients, the next holder first.
    pub waiting: Vec<String>,
    /// How many clients wait.
    pub waiting_count: u32,
}

impl From<v1::LockInfo> for LockStatus {
    fn from(info: v1::LockInfo) -> Self {
        LockStatus {
            name: info.name,
            client: info.client,
            token: FencingToken(info.token),
            lease: (info.lease != 0).then_some(LeaseId(info.lease)),
            value: info.value,
            waiting: info.waiting,
            waiting_count: info.waiting_count,
        }
    }
}

impl Coordination {
    /// Lets the cluster issue only fencing tokens after this one, because a backup is restored into it. With token 0, nothing
    /// changes. Returns the newest token. Needs the permission `operate`.
    ///
    /// # Errors
    /// [`Error::NoViewleader`], [`Error::NotDone`], [`Error::Invalid`], [`Error::CoordinationUnknown`].
    pub async fn retire_tokens(&self, through: FencingToken) -> Result<FencingToken, Error> {
        match self.request(Request::RetireTokens(v1::RetireTokens { through: through.0 }), self.deadline()).await? {
            Reply::TokensRetired(retired) => Ok(FencingToken(retired.newest)),
            other => Err(mismatch(&other)),
        }
    }

    /// Acquires a lock with a new lease of its own. If the lock is free, that takes one step. Revoking the lease releases the lock, and
    /// so does dropping it. If the call fails or its future is dropped, the lease is revoked in the background.
    ///
    /// # Errors
    /// As [`Coordination::grant`] and [`Coordination::lock`].
    pub async fn lock_with_lease(
        &self,
        name: &str,
        ttl: Duration,
        request: impl Into<LockRequest>,
    ) -> Result<(Lease, HeldLock), Error> {
        let request = request.into();
        let (lease, held) = self.grant_and_try_lock(name, ttl, &request).await?;
        let held = match held {
            Some(held) => held,
            None => self.lock(name, &lease, request).await?,
        };
        Ok((lease, held))
    }

    /// The first step of [`Coordination::lock_with_lease`], for a program that needs the lease while it waits. `None` says nothing
    /// about the lock: go on with [`Coordination::lock`] and the same request, or drop the lease.
    ///
    /// # Errors
    /// As [`Coordination::grant`].
    pub async fn grant_and_try_lock(
        &self,
        name: &str,
        ttl: Duration,
        request: &LockRequest,
    ) -> Result<(Lease, Option<HeldLock>), Error> {
        let (name, client) = (name.to_owned(), request.client.clone());
        // P111 (a lease with its lock): if the answer is lost, only the end of the lease frees the lock.
        let lock = request.ends_with_lease.then(|| v1::FreeLock {
            name: name.clone(),
            client: client.clone(),
            value: request.value.clone(),
        });
        let (lease, token) = self.grant_with(ttl, lock).await?;
        let Some(token) = token else { return Ok((lease, None)) };
        Claim::new(self, (name.clone(), client.clone()), &lease, true).is_granted();
        Ok((lease, Some(HeldLock { name, client, token })))
    }

    /// Acquires a lock with a lease that exists already. Clients that wait get it in the order in which they asked. The first answer has to come within the
    /// timeout, and so has the last one after the wait is over. If the call fails or its future is dropped, its claim is given
    /// up in the background.
    ///
    /// # Errors
    /// [`Error::Held`] if another client kept it for too long; [`Error::LeaseGone`]; [`Error::NoViewleader`],
    /// [`Error::Invalid`], [`Error::NotDone`]; [`Error::CoordinationUnknown`], after which a lock that doesn't end with its
    /// lease may be held.
    pub async fn lock(&self, name: &str, lease: &Lease, request: impl Into<LockRequest>) -> Result<HeldLock, Error> {
        let request = request.into();
        let mut claim = Claim::new(self, (name.to_owned(), request.client.clone()), lease, request.ends_with_lease);
        let token = tokio::select! {
            biased;
            () = lease.lost() => return Err(lease.lost_error()),
            held = self.acquire(&mut claim, request.to_wire(name, lease.id()), request.wait) => FencingToken(held?.token),
        };
        claim.is_granted();
        Ok(HeldLock { name: name.to_owned(), client: request.client, token })
    }

    pub(super) async fn acquire(
        &self,
        claim: &mut Claim,
        acquire: v1::AcquireLock,
        wait: Option<Duration>,
    ) -> Result<v1::LockHeld, Error> {
        let wait_until = wait.and_then(|wait| Instant::now().checked_add(wait));
        if let Some(held) = self.wait_for_grant(claim, &acquire, wait_until).await? {
            return Ok(held);
        }
        let deadline = self.deadline();
        match claim.abandon(deadline).await? {
            Some(token) => Ok(v1::LockHeld { token: token.0, ttl_ms: 0 }),
            None => Err(self.held_error(&acquire.name, deadline).await),
        }
    }

    /// `None` if the claim still waits at `wait_until`.
    async fn wait_for_grant(
        &self,
        claim: &mut Claim,
        acquire: &v1::AcquireLock,
        wait_until: Option<Instant>,
    ) -> Result<Option<v1::LockHeld>, Error> {
        let send = |claim: &mut Claim| {
            self.call(Request::Acquire(v1::AcquireLock { claim: claim.renumber(), ..acquire.clone() }))
        };
        let (mut call, first_answer_by) = (send(claim), self.deadline());
        // Whether the claim was ever queued, and whether that was the answer to the last request.
        let (mut has_queued, mut is_queued) = (false, false);
        loop {
            let answer = tokio::select! {
                biased;
                answer = call.next() => answer,
                () = sleep_until(wait_until), if has_queued => return Ok(None),
                () = sleep_until(Some(first_answer_by)), if !has_queued => {
                    if !call.was_sent() {
                        claim.is_refused();
                    }
                    return Err(self.unanswered(&call));
                }
            };
            match answer {
                Ok(Some(Reply::Held(held))) => return Ok(Some(held)),
                Ok(Some(Reply::Queued(_))) => {
                    claim.is_queued();
                    (has_queued, is_queued) = (true, true);
                }
                Ok(None) => is_queued = false,
                Ok(Some(other)) => return Err(mismatch(&other)),
                // A later claim of this lease has ended, so the request looks like a delayed copy. A new number keeps the place.
                Err(Error::NotDone { code: ErrorCode::Conflict, .. }) if !is_queued => call = send(claim),
                Err(error) => {
                    if !has_queued {
                        claim.is_refused();
                    }
                    return Err(error);
                }
            }
        }
    }

    async fn held_error(&self, name: &str, deadline: Instant) -> Error {
        let holder = match self.list_locks(name, deadline).await.map(|mut locks| locks.pop()) {
            Ok(Some(lock)) => lock.client,
            Ok(None) => "another client until a moment ago".to_owned(),
            Err(error) => return error,
        };
        Error::Held { holder }
    }

    /// Releases a lock. Returns whether it was still held with this token.
    ///
    /// # Errors
    /// [`Error::Held`] if another client holds it; [`Error::NoViewleader`], [`Error::NotDone`],
    /// [`Error::CoordinationUnknown`].
    pub async fn release(&self, name: &str, client: &str, token: FencingToken) -> Result<bool, Error> {
        let request = v1::ReleaseLock { name: name.to_owned(), client: client.to_owned(), token: token.0 };
        self.wanted_locks().released(&(name.to_owned(), client.to_owned()));
        match self.request(Request::Release(request), self.deadline()).await? {
            Reply::Released(released) => Ok(released.was_held),
            other => Err(mismatch(&other)),
        }
    }

    /// A lock's state, or `None` if it is free.
    ///
    /// # Errors
    /// [`Error::NotDone`].
    pub async fn lock_status(&self, name: &str) -> Result<Option<LockStatus>, Error> {
        let locks = self.list_locks(name, self.deadline()).await?;
        Ok(locks.into_iter().find(|lock| lock.name == name))
    }

    /// All held locks, by name.
    ///
    /// # Errors
    /// [`Error::NotDone`].
    pub async fn locks(&self) -> Result<Vec<LockStatus>, Error> {
        self.list_locks("", self.deadline()).await
    }

    /// The empty name stands for all locks.
    async fn list_locks(&self, name: &str, deadline: Instant) -> Result<Vec<LockStatus>, Error> {
        let page = |reply| match reply {
            Reply::Locks(page) => Ok((page.locks.into_iter().map(LockStatus::from).collect(), page.last)),
            other => Err(mismatch(&other)),
        };
        self.list(Request::ListLocks(v1::ListLocks { name: name.to_owned() }), deadline, page).await
    }

    /// Observes who holds a lock.
    ///
    /// # Errors
    /// [`Error::NotDone`].
    pub async fn observe(&self, name: &str) -> Result<LockObserver, Error> {
        let call = self.call(Request::Observe(v1::ObserveLock { name: name.to_owned() }));
        Ok(LockObserver { coordination: self.clone(), name: name.to_owned(), call, reported: None })
    }
}

/// Reports the holder of a lock, and each change. Changes in quick succession may be reported as one.
#[derive(Debug)]
pub struct LockObserver {
    coordination: Coordination,
    name: String,
    call: Call,
    /// The token of the last reported holder, or `Some(None)` if the lock was reported as free.
    reported: Option<Option<FencingToken>>,
}

impl LockObserver {
    /// Waits for the next change. The first result is the current holder. `None` means that the lock is free.
    ///
    /// # Errors
    /// [`Error::NotDone`].
    pub async fn next(&mut self) -> Result<Option<LockStatus>, Error> {
        loop {
            match self.call.next_reply().await {
                Ok(Reply::Observed(observed)) => {
                    let holder = observed.holder.map(LockStatus::from);
                    let token = holder.as_ref().map(|holder| holder.token);
                    // A new connection repeats what the last one reported.
                    if self.reported.replace(token) != Some(token) {
                        return Ok(holder);
                    }
                }
                Ok(other) => return Err(mismatch(&other)),
                // The caller was too slow to take all changes. Start again from the current holder.
                Err(Error::NotDone { code: ErrorCode::ShuttingDown, .. }) if self.coordination.is_running() => {
                    let request = Request::Observe(v1::ObserveLock { name: self.name.clone() });
                    self.call = self.coordination.call(request);
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// `None` is never reached.
async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
