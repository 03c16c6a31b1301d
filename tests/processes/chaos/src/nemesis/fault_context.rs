//! What a fault may use while it runs.

use super::FaultKind;
use crate::cluster::{ServerRole, TestCluster};
use crate::error::Error;
use crate::progress_display::ProgressDisplay;
use crate::random::Random;
use crate::workload::SharedLoad;
use std::time::{Duration, Instant};

/// Everything that a fault can work with.
pub(crate) struct FaultContext<'a> {
    pub(crate) cluster: &'a mut TestCluster,
    pub(crate) random: Random,
    /// How long the fault should last.
    pub(crate) hold: Duration,
    pub(crate) display: &'a ProgressDisplay,
    pub(crate) load: &'a SharedLoad,
    pub(crate) kind: FaultKind,
    /// The target and start of the fault, once they are known.
    pub(crate) began: Option<(String, Instant)>,
    /// When the fault was removed.
    pub(crate) ended: Option<Instant>,
}

impl FaultContext<'_> {
    /// Records that the fault takes effect now.
    pub(super) fn begin(&mut self, target: impl Into<String>) {
        let target = target.into();
        self.display.fault_begins(self.kind.name(), &target);
        self.began = Some((target, Instant::now()));
        self.load.meter.fault_begins();
    }

    /// Records that the fault has been removed and the cluster can recover.
    pub(super) fn end(&mut self) {
        self.ended = Some(Instant::now());
        self.load.meter.fault_ends();
    }

    pub(super) async fn hold(&self) {
        tokio::time::sleep(self.hold).await;
    }

    /// Picks a running server, of one role or any.
    pub(super) fn choose(&mut self, role: Option<ServerRole>) -> Result<usize, Error> {
        let running = self.cluster.running(role);
        let chosen = self.random.choose(&running).copied();
        chosen.ok_or_else(|| Error::NotLanded("no suitable server is running".to_owned()))
    }

    /// Picks different running servers of a role. `count` turns the number of candidates into the number to pick.
    pub(super) fn choose_several(&mut self, role: ServerRole, count: impl FnOnce(usize) -> usize) -> Vec<usize> {
        let mut running = self.cluster.running(Some(role));
        self.random.shuffle(&mut running);
        running.truncate(count(running.len()));
        running.sort_unstable();
        running
    }

    pub(super) fn name(&self, index: usize) -> String {
        self.cluster.slot(index).name.clone()
    }
}
