//! A lease that renews itself, and the lock that it may hold.

use crate::call::{Call, lock};
use crate::errors::exception;
use crate::unforked::Unforked;
use client::{Coordination, Error, HeldLock, LockRequest};
use pyo3::prelude::*;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use types::{ClusterId, ErrorCode, Fence, LeaseId};

/// When to ask again, if the leader has no room for another observer.
const NO_ROOM_PAUSE: Duration = Duration::from_secs(5);

/// Dropping it revokes the lease.
struct Held {
    /// The task in `guard` owns it.
    lease: Weak<client::Lease>,
    id: LeaseId,
    coordination: Coordination,
    cluster: ClusterId,
    /// `None` without a lock.
    fence: Option<Fence>,
    /// Each call that carries the fence has a receiver.
    calls: watch::Sender<()>,
    /// Its channel closes when the lease or the lock is lost.
    holds: watch::Receiver<()>,
    guard: Mutex<JoinSet<()>>,
    runtime: Handle,
}

/// A lock's grant, as one call uses it.
pub(crate) struct Grant {
    pub(crate) cluster: ClusterId,
    pub(crate) fence: Fence,
    /// When the call began.
    pub(crate) is_held: bool,
    _in_use: watch::Receiver<()>,
}

#[pyclass(frozen, module = "ringleader._native")]
pub(crate) struct Lease(Unforked<Held>);

impl Lease {
    /// If the future is dropped, so is the lease, and with it the place in the lock's queue.
    pub(crate) async fn grant(
        coordination: &Coordination,
        cluster: ClusterId,
        ttl_ms: u64,
        lock: Option<(String, LockRequest)>,
    ) -> PyResult<Lease> {
        let ttl = Duration::from_millis(ttl_ms);
        let granted = match lock {
            Some((name, request)) => {
                coordination.lock_with_lease(&name, ttl, request).await.map(|(lease, held)| (lease, Some(held)))
            }
            None => coordination.grant(ttl).await.map(|lease| (lease, None)),
        };
        let (lease, held) = granted.map_err(exception)?;
        let lease = Arc::new(lease);
        let (fence, calls) = (held.as_ref().map(HeldLock::fence), watch::Sender::new(()));
        let (holding, holds) = watch::channel(());
        let mut guard = JoinSet::new();
        let (id, observer) = (lease.id(), coordination.clone());
        let (lease, guarded) = (Arc::downgrade(&lease), lease);
        guard.spawn(async move {
            tokio::select! {
                () = guarded.lost() => {}
                Some(()) = taken_away(&observer, held) => {}
            }
            drop(holding);
        });
        let (coordination, runtime) = (coordination.clone(), Handle::current());
        Ok(Lease(Unforked::new(Held {
            lease,
            id,
            coordination,
            cluster,
            fence,
            calls,
            holds,
            guard: guard.into(),
            runtime,
        })))
    }

    /// `None` if it has no lock.
    pub(crate) fn lend(&self) -> PyResult<Option<Grant>> {
        let (Held { cluster, fence, calls, .. }, is_held) = (self.0.get()?, self.is_held()?);
        Ok(fence.clone().map(|fence| Grant { cluster: *cluster, fence, is_held, _in_use: calls.subscribe() }))
    }
}

/// An operator can release a lock whose lease lives. `None` if that can't be observed.
async fn taken_away(coordination: &Coordination, held: Option<HeldLock>) -> Option<()> {
    let HeldLock { name, token, .. } = held?;
    let mut observer = coordination.observe(&name).await.ok()?;
    loop {
        match observer.next().await {
            Ok(Some(holder)) if holder.token <= token => {}
            Ok(_) => return Some(()),
            Err(Error::NotDone { code: ErrorCode::Overloaded, .. }) => tokio::time::sleep(NO_ROOM_PAUSE).await,
            Err(_) => return None,
        }
    }
}

#[pymethods]
impl Lease {
    fn id(&self) -> PyResult<u64> {
        Ok(self.0.get()?.id.0)
    }

    fn token(&self) -> PyResult<u64> {
        Ok(self.0.get()?.fence.as_ref().map_or(0, |fence| fence.token.0))
    }

    /// It asks the clock itself, so it is right even just after the process was paused.
    fn is_held(&self) -> PyResult<bool> {
        let Held { lease, holds, .. } = self.0.get()?;
        Ok(lease.upgrade().is_some_and(|lease| lease.is_held()) && holds.has_changed().is_ok())
    }

    fn lost(&self) -> PyResult<Call> {
        let Held { holds, runtime, .. } = self.0.get()?;
        let mut holds = holds.clone();
        Ok(Call::start(runtime, async move { Ok(holds.changed().await.is_err()) }))
    }

    /// It first waits for other tasks' calls that carry the fence, which would otherwise be refused. The renewals end even if the
    /// call fails or is cancelled.
    fn revoke(&self) -> PyResult<Call> {
        let Held { id, coordination, calls, guard, runtime, .. } = self.0.get()?;
        let renewals = std::mem::take(&mut *lock(guard));
        let (coordination, id, calls) = (coordination.clone(), *id, calls.clone());
        Ok(Call::start(runtime, async move {
            calls.closed().await;
            drop(renewals);
            coordination.revoke(id).await.map_err(exception)
        }))
    }
}
