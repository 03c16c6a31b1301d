//! The line in which writers wait when racing for the head doesn't work for them.
//!
//! While the key `turns` exists, ordinary commits fail. The key lists the writers that wait, and the first has its
//! turn. Each writer increments a counter as its heartbeat, and the others drop it from the list when that stops.
//!
//! Safety doesn't depend on the line: a writer that has lost its place still can't commit on an old head.

use bytes::Bytes;
use client::{DeleteOutcome, Error, PutOutcome};
use std::collections::BTreeMap;
use std::time::Duration;
use store::Store;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use types::Condition;

/// After this many races lost in a row, a writer waits in line.
pub(crate) const LOSSES_MAX: u32 = 4;
/// How often a writer that waits looks at the line.
const POLL_EVERY: Duration = Duration::from_millis(10);
const HEARTBEAT_EVERY: Duration = Duration::from_millis(200);
/// A writer is dropped if another one has sent more heartbeats than this since its last. That takes a second, and longer for just as
/// long as the store is slow.
const MISSED_BEATS_MAX: u64 = 5;
const LEAVING_MAX: Duration = Duration::from_secs(1);
/// More than any namespace has fronts.
const PLACES_MAX: usize = 256;
/// If leaving fails this often, the others drop the writer.
const LEAVING_ATTEMPTS: usize = 5;

/// Each writer's random ID, and its heartbeat counter.
type Line = Vec<(u64, u64)>;

/// A place in the line. It is given up when this is dropped.
#[derive(Debug)]
pub(crate) struct Turn {
    is_first: watch::Receiver<bool>,
    /// Dropping it tells the task to leave the line.
    stays: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Turn {
    pub(super) fn join(store: Store, key: Bytes) -> Turn {
        let (announce, is_first) = watch::channel(false);
        let (stays, leaves) = oneshot::channel();
        let id = store.random() >> 1;
        let waiter = Waiter { id, store, key, heartbeat_at: Instant::now(), others: Others::default() };
        let task = tokio::spawn(waiter.run(announce, leaves));
        Turn { is_first, stays, task }
    }

    /// Waits until all earlier writers have left, or until the store fails.
    pub(crate) async fn wait(&mut self) {
        let _failed = self.is_first.wait_for(|is_first| *is_first).await;
    }

    /// Unlike a drop, this waits until the place is removed, so that it doesn't block the writer's own next commit.
    pub(crate) async fn leave(self) {
        drop(self.stays);
        let _ended = timeout(LEAVING_MAX, self.task).await;
    }
}

struct Waiter {
    store: Store,
    key: Bytes,
    id: u64,
    heartbeat_at: Instant,
    others: Others,
}

impl Waiter {
    async fn run(mut self, is_first: watch::Sender<bool>, mut leaves: oneshot::Receiver<()>) {
        loop {
            let Ok(line) = self.update(true).await else { break };
            let has_turn = line.is_some_and(|line| line.first().is_some_and(|(id, _)| *id == self.id));
            is_first.send_replace(has_turn);
            let pause = if has_turn { HEARTBEAT_EVERY } else { POLL_EVERY };
            if timeout(pause, &mut leaves).await.is_ok() {
                break;
            }
        }
        drop(is_first);
        for _ in 0..LEAVING_ATTEMPTS {
            if !matches!(self.update(false).await, Ok(None)) {
                break;
            }
        }
    }

    /// Joins the line, sends a heartbeat or leaves, and drops dead writers. Returns the new line, or `None` if another
    /// writer has changed it meanwhile.
    async fn update(&mut self, stays: bool) -> Result<Option<Line>, Error> {
        let found = self.store.get(self.key.clone()).await?;
        let before = found.as_ref().map(|found| decode(&found.value)).unwrap_or_default();
        let mut line = self.others.alive(&before);
        if !stays {
            line.retain(|(id, _)| *id != self.id);
        } else if let Some((_, count)) = line.iter_mut().find(|(id, _)| *id == self.id) {
            if self.heartbeat_at.elapsed() >= HEARTBEAT_EVERY {
                *count = count.wrapping_add(1);
            }
        } else {
            line.push((self.id, self.store.random() >> 1));
        }
        if line == before {
            return Ok(Some(line));
        }
        let key = self.key.clone();
        let condition = found.map_or(Condition::Absent, |found| Condition::Version(found.version));
        let is_written = if line.is_empty() {
            self.store.delete(key, condition).await.map(|outcome| matches!(outcome, DeleteOutcome::Done(_)))
        } else {
            let value = serde_json::to_vec(&line).expect("a line has only numbers");
            self.store.put(key, value.into(), condition).await.map(|outcome| matches!(outcome, PutOutcome::Done(_)))
        };
        if !is_written? {
            return Ok(None);
        }
        self.heartbeat_at = Instant::now();
        self.others.own_beats += 1;
        Ok(Some(line))
    }
}

/// A line that can't be read is empty, so that the next writer replaces it.
fn decode(bytes: &[u8]) -> Line {
    serde_json::from_slice(bytes).ok().filter(|line: &Line| line.len() <= PLACES_MAX).unwrap_or_default()
}

#[derive(Default)]
struct Others {
    /// How often this writer has written the line.
    own_beats: u64,
    /// That number when it first saw each ID with its present counter.
    unchanged_since: BTreeMap<(u64, u64), u64>,
}

impl Others {
    fn alive(&mut self, line: &Line) -> Line {
        let since = |place| self.unchanged_since.get(place).copied().unwrap_or(self.own_beats);
        self.unchanged_since = line.iter().map(|place| (*place, since(place))).collect();
        line.iter().filter(|place| self.own_beats - self.unchanged_since[place] <= MISSED_BEATS_MAX).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a dead front that holds up the others for good, and against cutting a long turn short.
    #[test]
    fn only_a_writer_that_stops_counting_is_dropped() {
        let mut others = Others::default();
        let mut alive = |beats: u64| {
            others.own_beats = beats;
            others.alive(&vec![(1, beats), (2, 0)]).len()
        };
        assert_eq!([0, 5, 6, 900].map(&mut alive), [2, 2, 1, 1]);
    }
}
