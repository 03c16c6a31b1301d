//! Wakes the watch streams that a commit concerns, and leaves the others asleep.

use super::shared::{Published, Snapshot};
use crate::machine::{Audience, StreamId, Watchers};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{Notify, watch};

/// How many changes are announced before other tasks can run.
const CHANGES_PER_STEP: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Announcer(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    audience: Audience,
    /// The ID of the namespace whose revisions are announced.
    namespace: Option<u64>,
    wakeups: BTreeMap<StreamId, Arc<Notify>>,
    last_stream: StreamId,
}

/// A stream's place in the audience.
#[derive(Debug)]
pub(crate) struct Wakeups {
    announcer: Arc<Announcer>,
    stream: StreamId,
    wakeup: Arc<Notify>,
}

impl Announcer {
    pub(super) fn listen(self: &Arc<Self>) -> Wakeups {
        let mut inner = self.0.lock();
        let wakeup = Arc::new(Notify::new());
        let stream = inner.last_stream + 1;
        inner.last_stream = stream;
        inner.wakeups.insert(stream, wakeup.clone());
        Wakeups { announcer: self.clone(), stream, wakeup }
    }

    pub(super) async fn run(self: Arc<Self>, mut published: watch::Receiver<Published>) {
        while published.changed().await.is_ok() {
            let newest = published.borrow_and_update().clone();
            match newest {
                Ok(snapshot) => self.announce(&snapshot).await,
                Err(_) => self.0.lock().wake_all(),
            }
        }
    }

    async fn announce(&self, Snapshot { head, state, .. }: &Snapshot) {
        let next = self.0.lock().audience.revision() + 1;
        let mut changes = state.keys.changes_since(next).peekable();
        loop {
            {
                let mut inner = self.0.lock();
                let is_other_namespace = inner.namespace != Some(head.id);
                inner.namespace = Some(head.id);
                if is_other_namespace || next < state.keys.events_from() {
                    inner.audience.announce_anything();
                    inner.reach(state.revision);
                    inner.wake_all();
                    return;
                }
                if !inner.audience.is_empty() {
                    for (key, revision) in changes.by_ref().take(CHANGES_PER_STEP) {
                        inner.audience.announce(key, revision);
                    }
                }
                if inner.audience.is_empty() || changes.peek().is_none() {
                    inner.reach(state.revision);
                    return;
                }
            }
            tokio::task::yield_now().await;
        }
    }
}

impl Inner {
    fn reach(&mut self, revision: i64) {
        for stream in self.audience.reach(revision) {
            if let Some(wakeup) = self.wakeups.get(&stream) {
                wakeup.notify_one();
            }
        }
    }

    fn wake_all(&self) {
        for wakeup in self.wakeups.values() {
            wakeup.notify_one();
        }
    }
}

impl Wakeups {
    /// Returns when it is time for a round, or when the namespace has failed. Safe to cancel.
    pub(crate) async fn woken(&self) {
        self.wakeup.notified().await;
    }

    /// As [`Watchers::begin_round`], for watchers of the namespace with this ID.
    pub(crate) fn begin_round(&self, watchers: &mut Watchers, namespace: u64) -> bool {
        let mut inner = self.announcer.0.lock();
        inner.namespace == Some(namespace) && watchers.begin_round(&mut inner.audience, self.stream)
    }
}

impl Drop for Wakeups {
    fn drop(&mut self) {
        let mut inner = self.announcer.0.lock();
        inner.audience.remove(self.stream);
        inner.wakeups.remove(&self.stream);
    }
}
