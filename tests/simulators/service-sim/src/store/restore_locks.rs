//! The locks of restores, with their leases.

use crate::process::Machine;
use crate::world::Shared;
use async_trait::async_trait;
use bytes::Bytes;
use client::{Error, LockStatus};
use std::time::Duration;
use store::RestoreLock;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use types::{ErrorCode, FencingToken};

#[derive(Debug, Default)]
pub(crate) struct RestoreLocks {
    /// Each lock, with the end of its lease.
    held: Vec<(LockStatus, Shared<Instant>)>,
    issued: u64,
    /// No viewleader answers a request for a lock.
    pub(crate) are_unavailable: bool,
    /// Otherwise these calls draw no random number, so the seeds that tests name don't depend on them.
    pub(crate) take_time: bool,
}

impl RestoreLocks {
    pub(super) fn list(&self) -> Vec<LockStatus> {
        self.held.iter().filter(|(_, end)| Instant::now() < *end.lock()).map(|(lock, _)| lock.clone()).collect()
    }
}

pub(super) struct Held {
    locks: Shared<RestoreLocks>,
    machine: Shared<Machine>,
    lock: LockStatus,
    end: Shared<Instant>,
    renewals: JoinHandle<()>,
}

impl Held {
    pub(super) fn take(
        shared: &Shared<RestoreLocks>,
        machine: &Shared<Machine>,
        prefix: &str,
        value: Bytes,
        ttl: Duration,
    ) -> Result<Held, Error> {
        let locks = &mut *shared.lock();
        if locks.are_unavailable {
            return Err(Error::NotDone { code: ErrorCode::Unavailable, message: "no viewleader answers".to_owned() });
        }
        locks.issued += 1;
        let lock = LockStatus {
            name: store::restore_locks::name(locks.issued, prefix),
            client: String::new(),
            token: FencingToken(locks.issued),
            lease: None,
            value,
            waiting: Vec::new(),
            waiting_count: 0,
        };
        let end = Shared::new(Instant::now() + ttl);
        locks.held.push((lock.clone(), end.clone()));
        let renewals = tokio::spawn(keep_renewing(machine.clone(), end.clone(), ttl));
        Ok(Held { locks: shared.clone(), machine: machine.clone(), lock, end, renewals })
    }

    fn remove(&self) {
        self.locks.lock().held.retain(|(lock, _)| lock.token != self.lock.token);
    }
}

async fn keep_renewing(machine: Shared<Machine>, end: Shared<Instant>, ttl: Duration) {
    while Instant::now() < *end.lock() {
        if !machine.lock().holds_back_requests {
            *end.lock() = Instant::now() + ttl;
        }
        sleep(ttl / 3).await;
    }
}

#[async_trait]
impl RestoreLock for Held {
    fn name(&self) -> &str {
        &self.lock.name
    }

    fn token(&self) -> FencingToken {
        self.lock.token
    }

    fn is_held(&self) -> bool {
        Instant::now() < *self.end.lock()
    }

    async fn release(&self) -> Result<(), Error> {
        self.remove();
        Ok(())
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.renewals.abort();
        if !self.machine.lock().holds_back_requests {
            self.remove();
        }
    }
}
