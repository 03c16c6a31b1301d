//! A disk that can lose power under a real process.
//!
//! The process works on real files. A [`Disk`] traces it, and remembers how to undo each change in the data directory
//! until the process syncs it. A power cut undoes a random part of these changes.
//!
//! ```text
//! process ──system call──► tracer ──► calls (what it means) ──► contents (sectors and lengths of one file)
//!                                                           └─► names (creations, renames and removals)
//! ```
//!
//! - The kernel reports the calls (seccomp and ptrace), so it doesn't matter which library makes them. No root is needed.
//! - Only `fsync`, `fdatasync`, `O_SYNC` and `O_DSYNC` make anything durable. `sync_file_range` and `O_DIRECT` don't.
//! - Syncing a file does not make its name durable, and syncing a directory does not make its files' contents durable.
//! - The disk outlives its processes: what a killed process has not synced is still unsynced for the next one.
//! - A change that the disk can't undo, such as a shared memory mapping, makes the next power cut fail.

mod calls;
mod contents;
mod names;
mod tracer;
mod unsynced;

pub use calls::report_calls;
pub use tracer::TracedProcess;
pub use unsynced::{Loss, Losses, Mishap};

use parking_lot::{Mutex, MutexGuard};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use unsynced::{Stall, Trap, Unsynced};

/// The disk under one directory.
#[derive(Clone)]
pub struct Disk(Arc<Mutex<Unsynced>>);

impl Disk {
    /// The directory need not exist yet. Everything that it already contains counts as durable.
    ///
    /// # Errors
    /// If the directory's parent does not exist.
    pub fn new(directory: &Path) -> io::Result<Disk> {
        Ok(Disk(Arc::new(Mutex::new(Unsynced::new(calls::resolved(directory)?)))))
    }

    /// Starts a process on this disk. It must call [`report_calls`] before it starts a thread or changes a file.
    ///
    /// # Errors
    /// If the process can't be started or traced.
    pub fn spawn(
        &self,
        command: Command,
        on_end: impl FnOnce(ExitStatus) + Send + 'static,
    ) -> io::Result<TracedProcess> {
        self.unsynced().stall = Stall::No;
        tracer::spawn(command, self.0.clone(), on_end)
    }

    /// Makes syncs hang until the process ends, from the first one whose path `begins` accepts. Writes go on, as they
    /// do in the page cache. This widens the moment at which a power cut does most harm.
    pub fn stall_from(&self, begins: impl FnMut(&Path) -> bool + Send + 'static) {
        let stall = &mut self.unsynced().stall;
        if !matches!(stall, Stall::At(_)) {
            *stall = Stall::From(Box::new(begins));
        }
    }

    /// The file or directory whose sync was the first to hang.
    pub fn stalled_at(&self) -> Option<PathBuf> {
        match &self.unsynced().stall {
            Stall::At(path) => Some(path.clone()),
            Stall::No | Stall::From(_) => None,
        }
    }

    /// Lets so many steps pass, and has a mishap at the next one. A step is a sync, or the change of a name.
    pub fn trap(&self, steps: usize, mishap: Mishap) {
        self.unsynced().trap = Some(Trap { steps_left: steps, mishap, sprung_at: None });
    }

    /// Removes the trap. Returns the file or directory of its step, if the process has got that far.
    pub fn remove_trap(&self) -> Option<PathBuf> {
        self.unsynced().trap.take()?.sprung_at
    }

    /// Undoes a random part of the unsynced changes, and makes the rest durable. The process must have ended.
    /// `below(n)` returns a random number below `n`.
    ///
    /// # Errors
    /// If a change can't be undone, or could not be recorded.
    pub fn cut_power(&self, below: &mut dyn FnMut(u64) -> u64) -> io::Result<Losses> {
        self.unsynced().lose_some(below)
    }

    /// Makes everything durable. Call this when files are changed or replaced behind the disk's back.
    pub fn sync_all(&self) {
        self.unsynced().sync_all();
    }

    fn unsynced(&self) -> MutexGuard<'_, Unsynced> {
        self.0.lock()
    }
}

impl std::fmt::Debug for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Disk").field(&self.unsynced().directory).finish()
    }
}
