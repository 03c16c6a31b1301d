//! The directory with all files of a run. It is removed at the end, or kept for inspection if the run failed.

use crate::error::Error;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tempfile::TempDir;

/// How often to check that killed processes are gone before giving up.
const KILLED_WITHIN_LOOKS: usize = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The directory. It is removed when this is dropped, unless [`WorkDirectory::keep`] was called.
#[derive(Debug)]
pub(crate) struct WorkDirectory {
    directory: Option<TempDir>,
    path: PathBuf,
}

/// The directory to remove after a panic, which ends the process without dropping anything.
static LEFT_BY_A_PANIC: Mutex<Option<PathBuf>> = Mutex::new(None);
/// Whether there are network namespaces to remove after a panic.
static NAMESPACES_LEFT: AtomicBool = AtomicBool::new(false);

impl WorkDirectory {
    pub(super) fn new() -> Result<WorkDirectory, Error> {
        let directory = tempfile::Builder::new()
            .prefix("dht-chaos-")
            .tempdir()
            .map_err(Error::machine("create a temporary directory (TMPDIR selects another place)"))?;
        let path = directory.path().to_owned();
        *LEFT_BY_A_PANIC.lock() = Some(path.clone());
        Ok(WorkDirectory { directory: Some(directory), path })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Keeps the directory for inspection.
    pub(crate) fn keep(&mut self) -> &Path {
        if let Some(directory) = self.directory.take() {
            self.path = directory.keep();
        }
        &self.path
    }
}

/// Makes sure that a panic removes the network namespaces.
pub(super) fn remember_namespaces() {
    NAMESPACES_LEFT.store(true, Ordering::Relaxed);
}

/// After a panic, kills all servers and removes their files and network namespaces.
pub(crate) fn clean_up_on_panic() {
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        kill_children();
        let left = LEFT_BY_A_PANIC.try_lock().and_then(|mut left| left.take());
        if let Some(path) = left {
            // If this fails, the files remain in the directory for temporary files.
            let _left = std::fs::remove_dir_all(path);
        }
        if NAMESPACES_LEFT.load(Ordering::Relaxed) {
            crate::network::namespaces::delete_all();
        }
        before(panic);
    }));
}

/// Kills all child processes and waits until they have closed their files.
fn kill_children() {
    let tasks = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let children = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("children")).ok());
    let pids: Vec<i32> =
        children.flat_map(|pids| pids.split(' ').filter_map(|pid| pid.parse().ok()).collect::<Vec<_>>()).collect();
    for pid in pids.iter().filter_map(|pid| Pid::from_raw(*pid)) {
        // Fails if the process has already ended.
        let _gone = rustix::process::kill_process(pid, Signal::KILL);
    }
    // A zombie process has no executable, and no open files either.
    let runs = |pid: &i32| std::fs::read_link(format!("/proc/{pid}/exe")).is_ok();
    for _ in 0..KILLED_WITHIN_LOOKS {
        if !pids.iter().any(runs) {
            break;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The last line of a server's log, where it explains why it ended.
pub(super) fn last_line(log: &Path) -> String {
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    text.lines().last().unwrap_or("its log is empty").to_owned()
}
