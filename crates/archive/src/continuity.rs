//! P42 (one history): finds out whether the cluster still has the history that the archive was written from.
//!
//! Positions and epochs can't tell, because a cluster that was put back from a cold copy uses them all again. But to put a copy back,
//! the operator must stop all servers. So a viewleader process that has run ever since a point proves that this didn't happen.

use crate::error::Error;
use store::Store;
use types::ErrorCode;

/// A point stores only the newest viewleader processes. This is twice the largest group of viewleaders.
const PROCESSES_MAX: usize = 10;

/// The random IDs of viewleader processes that have run during one history. The newest comes last.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ViewleaderProcesses(pub(crate) Vec<u64>);

impl ViewleaderProcesses {
    /// Processes that were all running at one instant during this call.
    pub(crate) async fn ask(store: &Store, known: &ViewleaderProcesses) -> Result<ViewleaderProcesses, Error> {
        let mut running = store.viewleader_processes().await;
        // The answers come one after the other, so a new process may belong to a later history than the others.
        if running.iter().any(|process| !known.0.contains(process)) {
            let still_running = store.viewleader_processes().await;
            running.retain(|process| still_running.contains(process));
        }
        if running.is_empty() {
            let message = "no viewleader answers; see dhtctl status".to_owned();
            return Err(client::Error::NotDone { code: ErrorCode::Unavailable, message }.into());
        }
        Ok(ViewleaderProcesses(running.into_iter().collect()))
    }

    pub(crate) fn vouch_for(&self, running: &ViewleaderProcesses) -> bool {
        running.0.iter().any(|process| self.0.contains(process))
    }

    /// The caller must have checked that `running` belongs to the same history.
    pub(crate) fn add(&mut self, running: ViewleaderProcesses) {
        self.0.retain(|process| !running.0.contains(process));
        self.0.extend(running.0);
        let excess = self.0.len().saturating_sub(PROCESSES_MAX);
        self.0.drain(..excess);
    }
}
