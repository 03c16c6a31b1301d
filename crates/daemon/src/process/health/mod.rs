//! P37 (sick servers): what a server knows to be wrong with itself. It reaches the viewleaders, `/readyz` and the metrics.
//!
//! [`Health::watch`] looks after what every server has: its disk and its open files. Other parts add their troubles
//! with [`Health::set`].

mod disk_watch;

pub use disk_watch::Watched;

use crate::observation::{audit, logging, process_metrics};
use crate::{Environment, Error};
use disk_watch::{DiskState, DiskWatch};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;
use types::health::{Severity, Trouble};

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Counting the open files takes a while if there are thousands.
const FILES_EVERY_LOOKS: u32 = 20;
/// Warnings and failures count once they have lasted this long. Many end by themselves, for example just after a start.
const LASTING: Duration = Duration::from_secs(3);
/// With less free space, a viewleader may soon be unable to write its log or a snapshot.
const FREE_BYTES_MIN: u64 = 64 << 20;

/// Where a trouble comes from. Each source has at most one at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Source {
    /// The data directory is not the one that a restart would find.
    Directory,
    Disk,
    StateStore,
    /// A storage node can't repair its damaged store.
    Repair,
    FreeSpace,
    OpenFiles,
    Time,
    Detours,
    /// No other viewleader can open a new connection to this one.
    Dialling,
    Memory,
}

/// The troubles of one server. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Health(Arc<watch::Sender<BTreeMap<Source, (Trouble, Instant)>>>);

impl Health {
    /// Begins, changes or ends the trouble of a source.
    pub fn set(&self, source: Source, trouble: Option<Trouble>) {
        self.0.send_if_modified(|troubles| {
            let before = troubles.remove(&source);
            let has_changed = before.as_ref().map(|(before, _)| before) != trouble.as_ref();
            let is_disabling = |trouble: &&Trouble| has_changed && trouble.severity == Severity::Disabling;
            match (trouble.as_ref().filter(is_disabling), before.as_ref().map(|it| &it.0).filter(is_disabling)) {
                (Some(now), _) => {
                    tracing::warn!(why = now.what, "this server can't work; others take over if they can");
                }
                (None, Some(before)) => tracing::info!(was = before.what, "this server works again"),
                (None, None) => {}
            }
            let since = before.map_or_else(Instant::now, |(_, since)| since);
            troubles.extend(trouble.map(|trouble| (source, (trouble, since))));
            has_changed
        });
    }

    pub fn has(&self, source: Source) -> bool {
        self.0.borrow().contains_key(&source)
    }

    /// Why the server can't work, if it can't.
    pub fn disabling(&self) -> Option<String> {
        let troubles = self.0.borrow();
        troubles.values().find(|(trouble, _)| trouble.severity == Severity::Disabling).map(|it| it.0.what.clone())
    }

    /// Resolves at the next change after this call.
    pub fn changed(&self) -> impl Future<Output = ()> + use<> {
        let (kept, mut changes) = (self.clone(), self.0.subscribe());
        async move {
            let _never_closed = changes.changed().await;
            drop(kept);
        }
    }

    /// Everything that operators should hear of.
    pub fn troubles(&self) -> Vec<Trouble> {
        let counts = |(trouble, since): &&(Trouble, Instant)| {
            trouble.severity == Severity::Disabling || since.elapsed() >= LASTING
        };
        let mut troubles: Vec<Trouble> = self.0.borrow().values().filter(counts).map(|it| it.0.clone()).collect();
        troubles.extend(logging::troubles());
        if let lost @ 1.. = audit::lines_lost() {
            troubles
                .push(Severity::Notice.because(format!("{lost} lines since its start are missing in its audit log")));
        }
        troubles
    }

    /// Begins to watch a data directory whose log is open. The future works until it is dropped.
    ///
    /// # Errors
    /// If the directory can't be opened, or a thread can't be started.
    pub fn watch(
        &self,
        watched: Watched<'_>,
        environment: &Environment,
    ) -> Result<impl Future<Output = ()> + use<>, Error> {
        let (health, manages_space) = (self.clone(), watched.manages_space);
        let mut disk = DiskWatch::begin(watched, environment.log_files.clone())?;
        Ok(async move {
            let mut looks = tokio::time::interval(LOOK_EVERY);
            looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            for number in (0..FILES_EVERY_LOOKS).cycle() {
                looks.tick().await;
                let DiskState { lost, trouble, free_bytes } = disk.look(LOOK_EVERY);
                health.set(Source::Directory, lost.map(|what| Severity::Disabling.because(what)));
                health.set(Source::Disk, trouble);
                health.set(Source::FreeSpace, free_bytes.filter(|_| !manages_space).and_then(little_space));
                if number == 0 {
                    health.set(Source::OpenFiles, process_metrics::open_files().and_then(many_files));
                }
                health.show();
            }
        })
    }

    fn show(&self) {
        let troubles = self.troubles();
        for severity in Severity::ALL {
            let count = troubles.iter().filter(|trouble| trouble.severity == severity).count();
            metrics::gauge!("server_troubles", "severity" => severity.name()).set(count as f64);
        }
    }
}

fn little_space(free_bytes: u64) -> Option<Trouble> {
    let what = "its disk is nearly full, and it ends when no room is left; free some space there";
    (free_bytes < FREE_BYTES_MIN).then(|| Severity::Warning.because(what))
}

/// Servers refuse new connections at seven eighths of the limit.
fn many_files((open, limit): (f64, f64)) -> Option<Trouble> {
    let what = format!(
        "it has nearly used up its limit of {limit} open files; raise the limit, or find the client that leaks"
    );
    (open >= limit * 0.8).then(|| Severity::Warning.because(what))
}
