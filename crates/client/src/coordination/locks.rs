//! Locks and elections. An election is a lock whose holder publishes a value.

use super::leases::Lease;
use super::requests::{Call, Coordination, mismatch};
use crate::error::Error;
use bytes::Bytes;
use std::time::Duration;
use types::{ErrorCode, FencingToken, LeaseId};
use wire::v1;
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_request::Request;

/// How to acquire a lock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LockRequest {
    /// The client's name. A holder that asks again under the same name gets the same lock again.
    pub client: String,
    /// Whether the lock is released when the lease ends. If not, only the place in the queue depends on the lease.
    pub ends_with_lease: bool,
    /// What observers of the lock see.
    pub value: Bytes,
    /// How long to wait while another client holds the lock; `None` waits for ever.
    pub wait: Option<Duration>,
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

/// How an attempt to acquire a lock ended.
enum ClaimOutcome {
    Granted(FencingToken),
    WaitedTooLong,
    /// A later claim with the same lease overtook this one, so it does not count. Try again.
    Overtaken,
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
        match self.request(Request::RetireTokens(v1::RetireTokens { through: through.0 })).await? {
            Reply::TokensRetired(retired) => Ok(FencingToken(retired.newest)),
            other => Err(mismatch(&other)),
        }
    }

    /// Acquires a lock. Clients that wait get it in the order in which they asked. If the future is dropped, the place
    /// in the queue remains until the lease ends, so revoke the lease.
    ///
    /// # Errors
    /// [`Error::Held`] if another client kept it for too long; [`Error::LeaseGone`]; [`Error::NoViewleader`],
    /// [`Error::Invalid`], [`Error::NotDone`]; [`Error::CoordinationUnknown`], after which the lock may be held until
    /// the lease ends.
    pub async fn lock(&self, name: &str, lease: &Lease, request: impl Into<LockRequest>) -> Result<HeldLock, Error> {
        let request = request.into();
        let wait = request.wait != Some(Duration::ZERO);
        let deadline = request.wait.and_then(|wait| tokio::time::Instant::now().checked_add(wait));
        loop {
            let claim = self.next_number();
            let acquire = Request::Acquire(v1::AcquireLock {
                name: name.to_owned(),
                client: request.client.clone(),
                lease: lease.id().0,
                claim,
                bound: request.ends_with_lease,
                value: request.value.clone(),
                wait,
            });
            let mut call = self.call(acquire).await?;
            let outcome = tokio::select! {
                outcome = self.wait_for_grant(&mut call) => outcome?,
                () = lease.lost() => return Err(lease.lost_error()),
                () = sleep_until(deadline) => {
                    drop(call);
                    self.abandon(name, lease.id(), claim).await?
                }
            };
            match outcome {
                ClaimOutcome::Granted(token) => {
                    return Ok(HeldLock { name: name.to_owned(), client: request.client, token });
                }
                ClaimOutcome::WaitedTooLong => return Err(self.held_error(name).await),
                ClaimOutcome::Overtaken => {}
            }
        }
    }

    async fn wait_for_grant(&self, call: &mut Call) -> Result<ClaimOutcome, Error> {
        // The first answer must come in time. If the claim is queued, the grant may take as long as it wants.
        let mut reply = match self.answer_in_time(call).await {
            Err(Error::NotDone { code: ErrorCode::Conflict, .. }) => return Ok(ClaimOutcome::Overtaken),
            first => first?,
        };
        loop {
            match reply {
                Reply::Held(held) => return Ok(ClaimOutcome::Granted(FencingToken(held.token))),
                Reply::Queued(_) => reply = call.next().await?,
                other => return Err(mismatch(&other)),
            }
        }
    }

    /// Gives up the place in the queue, unless the lock was granted meanwhile.
    async fn abandon(&self, name: &str, lease: LeaseId, claim: u64) -> Result<ClaimOutcome, Error> {
        let request = Request::Abandon(v1::AbandonClaim { name: name.to_owned(), lease: lease.0, claim });
        match self.request(request).await? {
            Reply::Held(held) => Ok(ClaimOutcome::Granted(FencingToken(held.token))),
            Reply::Abandoned(_) => Ok(ClaimOutcome::WaitedTooLong),
            other => Err(mismatch(&other)),
        }
    }

    async fn held_error(&self, name: &str) -> Error {
        let holder = match self.lock_status(name).await {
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
        match self.request(Request::Release(request)).await? {
            Reply::Released(released) => Ok(released.was_held),
            other => Err(mismatch(&other)),
        }
    }

    /// A lock's state, or `None` if it is free.
    ///
    /// # Errors
    /// [`Error::NotDone`].
    pub async fn lock_status(&self, name: &str) -> Result<Option<LockStatus>, Error> {
        let locks = self.list_locks(name).await?;
        Ok(locks.into_iter().find(|lock| lock.name == name))
    }

    /// All held locks, by name.
    ///
    /// # Errors
    /// [`Error::NotDone`].
    pub async fn locks(&self) -> Result<Vec<LockStatus>, Error> {
        self.list_locks("").await
    }

    /// The empty name stands for all locks.
    async fn list_locks(&self, name: &str) -> Result<Vec<LockStatus>, Error> {
        let mut call = self.call(Request::ListLocks(v1::ListLocks { name: name.to_owned() })).await?;
        let mut locks = Vec::new();
        loop {
            match self.read_in_time(&mut call).await? {
                Reply::Locks(page) => {
                    locks.extend(page.locks.into_iter().map(LockStatus::from));
                    if page.last {
                        return Ok(locks);
                    }
                }
                // The connection broke. The list starts over.
                Reply::NotLeader(_) => locks.clear(),
                other => return Err(mismatch(&other)),
            }
        }
    }

    /// Observes who holds a lock.
    ///
    /// # Errors
    /// [`Error::NotDone`].
    pub async fn observe(&self, name: &str) -> Result<LockObserver, Error> {
        let call = self.call(Request::Observe(v1::ObserveLock { name: name.to_owned() })).await?;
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
            match self.call.next().await {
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
                Err(Error::NotDone { code: ErrorCode::ShuttingDown, .. }) => {
                    let request = Request::Observe(v1::ObserveLock { name: self.name.clone() });
                    self.call = self.coordination.call(request).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// `None` is never reached.
async fn sleep_until(deadline: Option<tokio::time::Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
