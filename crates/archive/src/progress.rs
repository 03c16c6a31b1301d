//! How far an archiver is, and what holds it up.

use crate::error::Error;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use types::health::{Severity, Task};

/// A trouble counts as a failure once it has lasted this long. Shorter ones are normal.
const LASTING: Duration = Duration::from_secs(30);

/// What an archiver does concurrently. If several activities fail, the first in this order is most likely the cause.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Activity {
    Beginning,
    Writing,
    Upkeep,
    Inspecting,
    ReadingBack,
    Reading,
}

#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// The archive has every write that was acknowledged before this instant.
    pub current_at: Option<Instant>,
    /// The newest point that this process has written: its `time_ms`, and the instant that it shows.
    pub point: Option<(u64, Instant)>,
    /// For each failing activity: its latest error, and when it began to fail.
    troubles: BTreeMap<Activity, (String, Instant)>,
    /// What the newest point lacks, until the next one is written.
    flaw: Option<String>,
    /// Another cluster writes to the archive.
    rival: Option<&'static str>,
    /// What has cost older points.
    notice: Option<String>,
}

impl Progress {
    /// The error that holds the archiver up.
    pub fn trouble(&self) -> Option<&str> {
        self.troubles.values().next().map(|(what, _)| what.as_str())
    }

    pub(crate) fn is_failing(&self, activity: Activity) -> bool {
        self.troubles.contains_key(&activity)
    }

    pub(crate) fn note_failure(&mut self, activity: Activity, error: &Error) {
        let since = match self.troubles.get(&activity) {
            Some((_, since)) => *since,
            None => {
                tracing::warn!(%error, "the backup is held up");
                Instant::now()
            }
        };
        self.troubles.insert(activity, (error.to_string(), since));
    }

    pub(crate) fn note_success(&mut self, activity: Activity) {
        let was_failing = self.troubles.remove(&activity).is_some();
        if was_failing && self.troubles.is_empty() {
            tracing::info!("the backup goes on");
        }
    }

    pub(crate) fn note_point(&mut self, time_ms: u64, at: Instant) {
        self.point = Some((time_ms, at));
        self.current_at = self.current_at.max(Some(at));
        self.flaw = None;
    }

    /// The session has ended with [`Error::Flawed`], and the next one begins at once.
    pub(crate) fn note_flaw(&mut self, error: &Error) {
        tracing::warn!(%error, "the newest point can't be relied on");
        self.end_session();
        self.flaw = Some(error.to_string());
    }

    pub(crate) fn note_inspection(&mut self, rival: Option<&'static str>, notice: Option<String>) {
        if let Some(rival) = rival.filter(|_| self.rival.is_none()) {
            tracing::warn!("the archive is in trouble: {rival}");
        }
        (self.rival, self.notice) = (rival, notice);
    }

    /// Another archiver may do the work from now on. The cluster remembers how far this one has got.
    pub(crate) fn end_session(&mut self) {
        self.current_at = None;
        (self.flaw, self.rival, self.notice) = (None, None, None);
        self.troubles.retain(|activity, _| *activity == Activity::Beginning);
    }

    /// P38 (tasks), P46 (trouble is seen). `dhtctl status` shows a warning only if the backup is behind, and a failure in any case.
    pub(crate) fn task(&self, name: &str) -> Task {
        let lasting = self.troubles.values().find(|(_, since)| since.elapsed() >= LASTING);
        let failure = lasting.map(|(what, _)| what.as_str()).or(self.flaw.as_deref()).or(self.rival);
        let trouble = match (failure, self.trouble()) {
            (Some(what), _) => Some(Severity::Failure.because(what)),
            (None, Some(what)) => Some(Severity::Warning.because(what)),
            (None, None) => self.notice.as_ref().map(|notice| Severity::Notice.because(notice)),
        };
        let age_ms = self.current_at.map(|at| at.elapsed().as_millis() as u64);
        Task { age_ms, trouble, ..Task::new(Task::BACKUP, name) }
    }
}
