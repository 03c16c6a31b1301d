//! What the tasks of a namespace share.

use super::lease_time::LeaseTime;
use super::memory::Claim;
use super::tail::Tail;
use crate::machine::{Draft, State};
use crate::refusal::Refusal;
use crate::storage::{Credential, Error, Head, Log};
use client::Found;
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use types::ErrorCode;

/// How long a request may wait. It is the same in etcd.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(7);
/// How long a call to the store may take.
pub(crate) const STORE_TIMEOUT: Duration = Duration::from_secs(5);
const _: () =
    assert!(STORE_TIMEOUT.as_secs() < CALL_TIMEOUT.as_secs(), "a stuck commit would fail the writes behind it");
/// How long a request may wait if nothing is wrong, because a long write is ahead of it.
const LONG_CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// After this long without the store, the front says that it has no leader. etcd ends streams after three election timeouts.
const OUTAGE_AFTER: Duration = Duration::from_secs(3);

/// A committed state.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) head: Head,
    pub(crate) state: State,
    pub(super) proof: Proof,
}

/// P49 (revoked): shows how new a snapshot is. A higher version doesn't, because it may belong to writes that the store has lost.
#[derive(Clone, Debug, Default)]
pub(super) struct Proof {
    /// The [`Shared::ticket`] from before the call that has read or written its head.
    pub(super) ticket: u64,
    /// If this front has committed it: one item for that commit, and for each earlier one that was in flight with it. An item is the
    /// head that the commit has replaced, as that was stored, and a ticket from after the commit.
    pub(super) replaced: Vec<(Found, u64)>,
}

/// What a front keeps of a namespace even while the namespace is not loaded.
#[derive(Debug)]
pub(crate) struct Retained {
    pub(crate) memory: Claim,
    pub(crate) leases: LeaseTime,
}

/// The newest snapshot, or why the front can't follow the log. [`Refusal::NoLeader`] means that it is loading.
pub(crate) type Published = Result<Arc<Snapshot>, Refusal>;

/// Why a front can't serve a namespace for the moment.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outage {
    /// The store doesn't answer.
    CutOff,
    /// The front can't read the log, or has to read all of it again.
    Behind,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) log: Log,
    pub(super) retained: Arc<Retained>,
    pub(super) published: watch::Sender<Published>,
    /// The newest version of the head that any task has seen. The writer catches up if it lacks it.
    pub(super) seen: watch::Sender<u64>,
    pub(super) tail: Tail,
    /// When the store has last reported a head.
    pub(super) heard_at: Mutex<Instant>,
    /// The credentials in the last head that the writer has read.
    pub(super) credentials: watch::Sender<Option<Vec<Credential>>>,
    tickets: AtomicU64,
    /// The front has fallen behind a checkpoint, and the namespace is large.
    pub(super) is_reloading: watch::Sender<bool>,
    /// One bit for each kind of [`Outage`].
    outages: watch::Sender<u8>,
}

impl Shared {
    /// Pass this to [`Shared::note_version`] to make the writer read the head in any case.
    pub(super) const UNKNOWN: u64 = u64::MAX;

    pub(super) fn new(log: Log, retained: Arc<Retained>) -> Shared {
        Shared {
            log,
            retained,
            published: watch::Sender::new(Err(Refusal::NoLeader)),
            seen: watch::Sender::new(Shared::UNKNOWN),
            tail: Tail::default(),
            heard_at: Mutex::new(Instant::now()),
            credentials: watch::Sender::new(None),
            tickets: AtomicU64::new(1),
            is_reloading: watch::Sender::new(false),
            outages: watch::Sender::new(0),
        }
    }

    /// A number that is higher than all earlier ones. It orders this front's calls to the store.
    pub(super) fn ticket(&self) -> u64 {
        self.tickets.fetch_add(1, SeqCst)
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.retained.leases.now_ms()
    }

    pub(super) fn note_version(&self, version: u64) {
        self.seen.send_if_modified(|seen| {
            let is_newer = version > *seen;
            if is_newer {
                *seen = version;
            }
            is_newer
        });
    }

    /// Waits until a later version of the head was seen, and returns it. That may be [`Shared::UNKNOWN`].
    pub(super) fn version_after(&self, version: u64) -> impl Future<Output = u64> + use<> {
        let mut seen = self.seen.subscribe();
        async move { seen.wait_for(|seen| *seen > version).await.map_or(Shared::UNKNOWN, |seen| *seen) }
    }

    pub(super) fn draft(&self, snapshot: &Snapshot) -> Draft {
        let room_bytes = snapshot.head.settings.quota_bytes.min(self.retained.memory.room_bytes());
        Draft::new(snapshot.state.clone(), room_bytes, self.now_ms())
    }

    pub(super) fn set_outage(&self, outage: Outage, holds: bool) {
        let bit: u8 = 1 << outage as u8;
        let has_changed = self.outages.send_if_modified(|bits| {
            let before = *bits;
            *bits = if holds { before | bit } else { before & !bit };
            *bits != before
        });
        if has_changed {
            let namespace = self.log.name();
            match outage {
                Outage::CutOff if holds => tracing::warn!(%namespace, "the store doesn't answer; see dhtctl status"),
                Outage::CutOff => tracing::info!(%namespace, "the store answers again"),
                Outage::Behind if holds => tracing::warn!(%namespace, "not serving until it has read the log"),
                Outage::Behind => tracing::info!(%namespace, "has caught up with the log"),
            }
        }
    }

    /// Declares an outage if `work` takes too long.
    pub(super) async fn or_outage<T>(&self, outage: Outage, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        if let Ok(outcome) = timeout(OUTAGE_AFTER, &mut work).await {
            return outcome;
        }
        self.set_outage(outage, true);
        work.await
    }

    pub(super) fn has_outage(&self) -> bool {
        *self.outages.borrow() != 0
    }

    /// Returns as soon as there is an outage.
    pub(super) async fn outage(&self) {
        drop(self.outages.subscribe().wait_for(|bits| *bits != 0).await);
    }

    /// Waits for the answer to a call. After [`CALL_TIMEOUT`] it gives up as soon as there is an outage, and after
    /// [`LONG_CALL_TIMEOUT`] in any case.
    pub(super) async fn in_time<T>(
        &self,
        answer: impl Future<Output = Option<Result<T, Refusal>>>,
    ) -> Result<T, Refusal> {
        let overdue = async {
            sleep(CALL_TIMEOUT).await;
            timeout(LONG_CALL_TIMEOUT - CALL_TIMEOUT, self.outage()).await
        };
        tokio::select! {
            biased;
            answer = answer => answer.unwrap_or(Err(Refusal::Timeout)),
            _ = overdue => Err(Refusal::Timeout),
        }
    }
}

impl From<&Error> for Refusal {
    fn from(error: &Error) -> Refusal {
        match error {
            Error::Store(client::Error::NotDone { code: ErrorCode::DiskFull, .. }) => Refusal::StoreFull,
            Error::Store(client::Error::NotDone { code: ErrorCode::Refused, message }) => {
                Refusal::Unusable(format!("the cluster refuses this front: {message}"))
            }
            Error::Store(_) => Refusal::Timeout,
            other => Refusal::Unusable(other.to_string()),
        }
    }
}
