//! P38 (tasks): keeps this member's [`Roster`] in a small file, and the reports of programs in memory.
//!
//! Nothing waits for the file. A member that loses it gets the roster back from the others.

use daemon::DataDirectory;
use daemon::agreed_clock::AgreedClock;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use types::NodeId;
use types::health::{Program, Task};
use viewcore::notes::{Moment, NodeNotes, Notes, Start, Starts, ViewleaderNotes};
use viewcore::tasks::{Programs, Roster};

const FILE: &str = "tasks";
/// Where the steady clock begins. It must be able to express what happened before this member was started.
const CLOCK_BEGINS_MS: u64 = 1 << 40;

/// Clones share the tasks.
#[derive(Clone)]
pub(crate) struct TaskKeeper {
    known: Arc<Mutex<(Roster, Programs)>>,
    changed: Arc<Notify>,
    agreed_clock: AgreedClock,
    began: Instant,
}

impl TaskKeeper {
    pub(crate) fn open(directory: &DataDirectory, agreed_clock: AgreedClock) -> TaskKeeper {
        let roster = directory.read_small(FILE).map_err(|error| error.to_string()).and_then(|content| {
            content
                .map_or(Ok(Roster::default()), |content| serde_json::from_slice(&content).map_err(|it| it.to_string()))
        });
        let roster = roster.inspect_err(|why| tracing::warn!(why, "ignored the file `{FILE}`; it is written again"));
        let known = Arc::new(Mutex::new((roster.unwrap_or_default(), Programs::default())));
        TaskKeeper { known, changed: Arc::default(), agreed_clock, began: Instant::now() }
    }

    /// The steady clock. The leader's task uses it too.
    pub(crate) fn now_ms(&self) -> u64 {
        CLOCK_BEGINS_MS + self.began.elapsed().as_millis() as u64
    }

    fn moment(&self) -> Moment {
        Moment { steady_ms: self.now_ms(), agreed_ms: self.agreed_clock.now_ms() }
    }

    /// P62 (lasting knowledge): called when this member begins to lead. Returns the notes of earlier leaders, and the present moment.
    pub(crate) fn recall(&self) -> (Notes, Moment) {
        let ((roster, programs), now) = (&mut *self.known.lock(), self.moment());
        let notes = stored_notes(roster);
        programs.recall(&notes, now);
        (notes, now)
    }

    /// P39 (an address is no identity): clears the notes, so that a copy of a cluster names neither the original's fronts
    /// nor its data directories.
    pub(crate) fn forget_notes(&self) {
        self.change(|roster, _, agreed_ms| roster.set_notes(String::new(), agreed_ms));
    }

    /// P62 (lasting knowledge): brings the notes up to date. Only the leader does that.
    pub(crate) fn note(&self, nodes: Vec<NodeNotes>, node_starts: BTreeMap<NodeId, Start>) {
        self.change_notes(|notes, programs| {
            (notes.written, notes.nodes, notes.fronts) = (self.moment(), nodes, programs.notes(self.now_ms()));
            notes.starts.nodes = node_starts;
        });
    }

    /// As [`TaskKeeper::note`], for the members of the group.
    pub(crate) fn note_viewleaders(&self, viewleaders: BTreeMap<u64, ViewleaderNotes>) {
        self.change_notes(|notes, _| notes.starts.viewleaders = viewleaders);
    }

    /// How the servers were started, as the last leader has noted it.
    pub(crate) fn starts(&self) -> Starts {
        stored_notes(&self.known.lock().0).starts
    }

    fn change_notes(&self, change: impl FnOnce(&mut Notes, &Programs)) {
        self.change(|roster, programs, agreed_ms| {
            let stored = stored_notes(roster);
            let mut notes = stored.clone();
            change(&mut notes, programs);
            let text = || serde_json::to_string(&notes).expect("notes have only numbers and text");
            notes.differ_from(&stored) && roster.set_notes(text(), agreed_ms)
        });
    }

    /// Calls `change` with the agreed time. `change` returns whether it has changed the roster, which is then saved.
    fn change(&self, change: impl FnOnce(&mut Roster, &mut Programs, u64) -> bool) {
        let (roster, programs) = &mut *self.known.lock();
        if change(roster, programs, self.agreed_clock.now_ms()) {
            self.changed.notify_one();
        }
    }

    pub(crate) fn report(&self, program: Program) {
        self.change(|roster, programs, agreed_ms| programs.report(program, roster, self.now_ms(), agreed_ms));
    }

    pub(crate) fn finish(&self, task: &Task) {
        self.change(|roster, _, agreed_ms| roster.finish(task, agreed_ms));
    }

    /// Merges the roster of another member, in the format of [`TaskKeeper::to_json`].
    pub(crate) fn merge(&self, json: &[u8]) {
        if let Ok(other) = serde_json::from_slice(json) {
            self.change(|roster, _, agreed_ms| roster.merge(&other, agreed_ms));
        }
    }

    pub(crate) fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(&self.known.lock().0).expect("a roster has only numbers and text")
    }

    /// The running programs, and the tasks that are not done: see [`Programs::tasks`].
    pub(crate) fn survey(&self, has_listened: bool) -> (Vec<Program>, Vec<Task>) {
        let ((roster, programs), now_ms) = (&*self.known.lock(), self.now_ms());
        (
            programs.running(now_ms).into_iter().cloned().collect(),
            programs.tasks(roster, (now_ms, self.agreed_clock.now_ms()), has_listened),
        )
    }

    /// See [`Programs::dead_fronts`].
    pub(crate) fn dead_fronts(&self) -> Vec<String> {
        self.known.lock().1.dead_fronts(self.now_ms())
    }

    /// Saves the roster after each change, until `stop` is cancelled.
    pub(crate) async fn keep(self, directory: Arc<DataDirectory>, stop: CancellationToken) {
        loop {
            tokio::select! {
                biased;
                () = self.changed.notified() => {}
                () = stop.cancelled() => return,
            }
            let (directory, json) = (directory.clone(), self.to_json());
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || directory.write_small(FILE, &json)).await {
                tracing::warn!(%error, "after a restart, this member may not know of fronts and restores");
            }
        }
    }
}

/// The notes in the roster. If they are unreadable, the leader starts with empty notes.
fn stored_notes(roster: &Roster) -> Notes {
    serde_json::from_str(roster.notes()).unwrap_or_default()
}
