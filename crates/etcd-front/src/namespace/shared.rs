//! What the tasks of a namespace share.

use super::lease_clock::LeaseClock;
use super::memory::Claim;
use crate::machine::{Draft, State};
use crate::refusal::Refusal;
use crate::storage::{Error, Head, Log};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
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
}

/// The newest snapshot, or why the front can't follow the log. That is [`Refusal::NoLeader`] only while it loads it.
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
    pub(super) memory: Claim,
    pub(super) clock: LeaseClock,
    pub(super) published: watch::Sender<Published>,
    /// The newest version of the head that any task has seen. The writer catches up if it lacks it.
    pub(super) seen: watch::Sender<u64>,
    /// Rings when the store reports a head.
    pub(super) heard: Notify,
    /// The front has fallen behind a checkpoint, and the namespace is large.
    pub(super) is_reloading: watch::Sender<bool>,
    /// One bit for each kind.
    outages: watch::Sender<u8>,
}

impl Shared {
    /// As a version that was seen: it makes the writer read the head in any case.
    pub(super) const UNKNOWN: u64 = u64::MAX;

    pub(super) fn new(log: Log, memory: Claim) -> Shared {
        let (published, seen) = (watch::Sender::new(Err(Refusal::NoLeader)), watch::Sender::new(Shared::UNKNOWN));
        let (is_reloading, outages) = (watch::Sender::new(false), watch::Sender::new(0));
        Shared { log, memory, clock: LeaseClock::new(), published, seen, heard: Notify::new(), is_reloading, outages }
    }

    pub(super) fn note_version(&self, version: u64) {
        self.seen.send_if_modified(|seen| version > std::mem::replace(seen, version.max(*seen)));
    }

    pub(super) fn draft(&self, snapshot: &Snapshot) -> Draft {
        let room_bytes = snapshot.head.settings.quota_bytes.min(self.memory.room_bytes());
        Draft::new(snapshot.state.clone(), room_bytes, self.clock.now_ms())
    }

    pub(super) fn set_outage(&self, outage: Outage, holds: bool) {
        let (bit, namespace) = (1 << outage as u8, self.log.name());
        let with_it = |bits: u8| if holds { bits | bit } else { bits & !bit };
        if self.outages.send_if_modified(|bits| std::mem::replace(bits, with_it(*bits)) != *bits) {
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

    /// Returns as soon as there is one.
    pub(super) async fn outage(&self) {
        drop(self.outages.subscribe().wait_for(|bits| *bits != 0).await);
    }

    /// Whether any call waits for [`Shared::outage`].
    pub(super) fn is_outage_awaited(&self) -> bool {
        self.outages.receiver_count() > 0
    }

    /// Waits for the answer to a call, but not longer than its client should.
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
            Error::Store(client::Error::NotDone { code: ErrorCode::DiskFull, .. }) => Refusal::NoSpace,
            Error::Store(client::Error::NotDone { code: ErrorCode::Refused, message }) => {
                Refusal::Unusable(format!("the cluster refuses this front: {message}"))
            }
            Error::Store(_) => Refusal::Timeout,
            other => Refusal::Unusable(other.to_string()),
        }
    }
}
