//! The namespaces that have no credentials yet. A front doesn't serve them, but reports them, so that operators see a new tenant at once.

use super::report;
use crate::storage::{Error, Head, Name};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use types::health::Task;

/// The report about each namespace, and when the store last sent its head.
#[derive(Default)]
pub(super) struct Unserved(Mutex<BTreeMap<Name, (Task, Instant)>>);

impl Unserved {
    pub(super) fn observe(&self, name: &Name, head: Result<&Head, &Error>) {
        let mut all = self.0.lock();
        match head {
            Ok(head) if head.credentials.is_none() && !head.is_removed => {
                all.insert(name.clone(), (report::unserved(name, head), Instant::now()));
            }
            Err(Error::Store(_)) => {}
            _ => drop(all.remove(name)),
        }
    }

    /// Forgets a namespace that the store has not named for `silence_max`: no watch reports that a cold copy lacks it.
    pub(super) fn tasks(&self, silence_max: Duration) -> Vec<Task> {
        let mut all = self.0.lock();
        all.retain(|_, (_, heard_at)| heard_at.elapsed() <= silence_max);
        all.values().map(|(task, _)| task.clone()).collect()
    }
}
