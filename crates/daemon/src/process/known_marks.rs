//! P32 (stale copies): how far each storage node has told this server that its log is synced.
//!
//! The marks reach the disk within about a second, so that they also survive a restart of everything. Nothing waits for that.
//! A server that loses marks can only prove less, so an error here is logged and ends nothing.

use crate::DataDirectory;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use types::{Incarnation, LogMark, NodeId};

const FILE: &str = "marks";
const SAVE_EVERY: Duration = Duration::from_secs(1);

/// The content of the file: for each node its start and its position.
type Stored = BTreeMap<u64, (u64, u64)>;

/// Clones share the marks.
#[derive(Clone, Debug, Default)]
pub struct KnownMarks(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    marks: Mutex<BTreeMap<NodeId, LogMark>>,
    changed: Notify,
}

impl KnownMarks {
    /// The marks that were saved in this directory.
    pub fn open(directory: &DataDirectory) -> KnownMarks {
        let stored = directory.read_small(FILE).map_err(|error| error.to_string()).and_then(|content| {
            content.map_or(Ok(Stored::new()), |content| serde_json::from_slice(&content).map_err(|it| it.to_string()))
        });
        let stored = stored.inspect_err(|why| tracing::warn!(why, "ignored the file `{FILE}`; it is written again"));
        let known = KnownMarks::default();
        let mark = |(node, (start, position))| (NodeId(node), LogMark { start: Incarnation(start), position });
        known.0.marks.lock().extend(stored.unwrap_or_default().into_iter().map(mark));
        known
    }

    /// A node has confirmed this mark. The position 0 says nothing: the log is still empty.
    pub fn note(&self, node: NodeId, mark: LogMark) {
        let mut marks = self.0.marks.lock();
        if mark.position > 0 && marks.get(&node).is_none_or(|known| *known < mark) {
            marks.insert(node, mark);
            self.0.changed.notify_one();
        }
    }

    /// The newest mark of this node.
    pub fn of(&self, node: NodeId) -> Option<LogMark> {
        self.0.marks.lock().get(&node).copied()
    }

    /// Saves the marks when they change, and a last time after `stop`. It forgets nodes that have left the cluster.
    pub async fn keep(
        self,
        directory: Arc<DataDirectory>,
        is_member: impl Fn(NodeId) -> bool,
        stop: CancellationToken,
    ) {
        let mut has_warned = false;
        loop {
            tokio::select! {
                biased;
                () = self.0.changed.notified() => {}
                () = stop.cancelled() => return,
            }
            let is_last = stop.is_cancelled();
            self.0.marks.lock().retain(|node, _| is_member(*node));
            let stored: Stored =
                self.0.marks.lock().iter().map(|(node, mark)| (node.0, (mark.start.0, mark.position))).collect();
            let directory = directory.clone();
            let write = move || anyhow::Ok(directory.write_small(FILE, &serde_json::to_vec(&stored)?)?);
            if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await
                && !std::mem::replace(&mut has_warned, true)
            {
                tracing::warn!(%error, "after a restart, this server may not recognise a stale copy of a storage node");
            }
            if is_last {
                return;
            }
            stop.run_until_cancelled(tokio::time::sleep(SAVE_EVERY)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_newest_marks_of_members_survive_a_restart() {
        let place = tempfile::tempdir().unwrap();
        let directory = Arc::new(DataDirectory::open(place.path()).unwrap());
        let mark = |start, position| LogMark { start: Incarnation(start), position };
        let (known, stop) = (KnownMarks::open(&directory), CancellationToken::new());
        for (node, mark) in [(1, mark(2, 7)), (1, mark(2, 6)), (1, mark(3, 0)), (2, mark(1, 1))] {
            known.note(NodeId(node), mark);
        }
        stop.cancel();
        known.keep(directory.clone(), |node| node == NodeId(1), stop).await;
        let known = KnownMarks::open(&directory);
        assert_eq!((known.of(NodeId(1)), known.of(NodeId(2))), (Some(mark(2, 7)), None));
    }
}
