//! Keeps this member's [`History`] up to date, and provides the clock for its timestamps.

use crate::raft::Group;
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use tokio::time::Instant;
use types::View;
use viewcore::{Heartbeat, History};

/// The history that this member knows. Clones share it.
#[derive(Clone)]
pub(crate) struct HistoryKeeper {
    history: Arc<Mutex<History>>,
    began: Instant,
    began_ms: u64,
}

impl HistoryKeeper {
    /// Follows the views that `group` applies. `wall_clock_ms` is the time at which the clock starts.
    pub(crate) fn begin(group: &Group, wall_clock_ms: u64) -> HistoryKeeper {
        let keeper = HistoryKeeper { history: Arc::default(), began: Instant::now(), began_ms: wall_clock_ms };
        let observer = keeper.clone();
        let mut state = group.state();
        tokio::spawn(async move {
            loop {
                let view = state.borrow_and_update().view().cloned();
                if let Some(view) = view {
                    observer.lock().observe(observer.now_ms(), &view);
                }
                // An error means that this member is stopping.
                if state.changed().await.is_err() {
                    return;
                }
            }
        });
        keeper
    }

    /// Records that this member begins to lead. `view` is the newest view.
    pub(crate) fn begin_leading(&self, view: Option<&Arc<View>>) {
        let (mut history, now_ms) = (self.lock(), self.now_ms());
        if let Some(view) = view {
            history.observe(now_ms, view);
        }
        history.begin_leading();
    }

    /// Records a heartbeat that a primary has sent to this member, the leader. `view` is the newest view: the primary may have
    /// seen it before the task that follows the views did.
    pub(crate) fn heard(&self, view: Option<&Arc<View>>, heartbeat: &Heartbeat) {
        let (mut history, now_ms) = (self.lock(), self.now_ms());
        if let Some(view) = view {
            history.observe(now_ms, view);
        }
        history.heard(now_ms, heartbeat);
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    /// Milliseconds since 1970. Unlike the wall clock, it never jumps.
    pub(crate) fn now_ms(&self) -> u64 {
        self.began_ms + self.began.elapsed().as_millis() as u64
    }
}
