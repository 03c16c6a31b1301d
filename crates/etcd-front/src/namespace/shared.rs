//! What the tasks of a namespace share.

use super::lease_clock::LeaseClock;
use crate::machine::{Draft, State};
use crate::refusal::Refusal;
use crate::storage::{Error, Head, Log};
use std::sync::Arc;
use tokio::sync::watch;
use types::ErrorCode;

/// A committed state.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) head: Head,
    pub(crate) state: State,
}

/// The newest snapshot, or why the front can't follow the log.
pub(crate) type Published = Result<Arc<Snapshot>, Refusal>;

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) log: Log,
    pub(super) clock: LeaseClock,
    pub(super) published: watch::Sender<Published>,
    /// The newest version of the head that any task has seen. The writer catches up if it lacks it.
    pub(super) seen: watch::Sender<u64>,
}

impl Shared {
    /// As a version that was seen: it makes the writer read the head in any case.
    pub(super) const UNKNOWN: u64 = u64::MAX;

    pub(super) fn new(log: Log) -> Shared {
        let (published, seen) = (watch::Sender::new(Err(Refusal::Timeout)), watch::Sender::new(Shared::UNKNOWN));
        Shared { log, clock: LeaseClock::new(), published, seen }
    }

    pub(super) fn note_version(&self, version: u64) {
        self.seen.send_if_modified(|seen| version > std::mem::replace(seen, version.max(*seen)));
    }

    pub(super) fn draft(&self, snapshot: &Snapshot) -> Draft {
        Draft::new(snapshot.state.clone(), snapshot.head.settings.quota_bytes, self.clock.now_ms())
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
