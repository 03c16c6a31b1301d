//! Notices a disk that hangs, and a data directory that a restart would not find.
//!
//! Neither shows by itself. An idle server never touches its disk, and writes to open files succeed after they were deleted. So
//! a thread looks at the directory several times a second, and now and then syncs a page of a file that has no name.

use crate::Error;
use crate::process::volume_space::VolumeSpace;
use parking_lot::Mutex;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use types::health::{Severity, Trouble};

const ROUND_PAUSE: Duration = Duration::from_millis(200);
const PROBE_EVERY_ROUNDS: u32 = 10;
const PROBE_FILE: &str = "pulse";
const PROBE_BYTES: usize = 4096;
/// A busy disk takes a second or two for a small write.
const HANGS_AFTER: Duration = Duration::from_secs(4);
const SLOW_AFTER: Duration = Duration::from_millis(500);
/// The directory counts as lost when it has been missing for this many rounds.
const DIRECTORY_MISSES_MAX: u32 = 2;
/// An entry gets more rounds, because it is missing for the duration of a sync while it is replaced.
const ENTRY_MISSES_MAX: u32 = 15;

/// A server's data directory, and what in it must stay.
#[derive(Clone, Copy, Debug)]
pub struct Watched<'a> {
    pub data_dir: &'a Path,
    /// The directory of the write-ahead log in it.
    pub log: &'a str,
    /// Other entries without which a restart would lose something. They may be replaced, but not removed.
    pub others: &'a [&'a str],
    /// The server has its own way to deal with a full disk.
    pub manages_space: bool,
}

/// The thread ends when this is dropped.
pub(super) struct DiskWatch {
    shared: Arc<Mutex<Shared>>,
    directory: PathBuf,
    /// When the round began that was under way at the last look.
    seen_round: Option<Instant>,
    /// For how long this process has seen that round.
    seen_for: Duration,
}

#[derive(Default)]
struct Shared {
    round_began: Option<Instant>,
    state: DiskState,
}

#[derive(Clone, Default)]
pub(super) struct DiskState {
    /// Why a restart would not find what the server writes.
    pub(super) lost: Option<String>,
    pub(super) trouble: Option<Trouble>,
    pub(super) free_bytes: Option<u64>,
}

impl DiskWatch {
    pub(super) fn begin(watched: Watched<'_>, files: Arc<dyn wal::Files>) -> Result<DiskWatch, Error> {
        let failed = |source| Error::Io { action: "watch", path: watched.data_dir.to_owned(), source };
        let directory = std::path::absolute(watched.data_dir).map_err(failed)?;
        let log = directory.join(watched.log);
        let others = watched.others.iter().map(|name| directory.join(name)).filter(|path| path.exists()).collect();
        let open_log = File::open(&log).map_err(failed)?;
        let checker = Checker { directory: directory.clone(), log, open_log, others, files, probe_file: None };
        let shared = Arc::default();
        let of_thread = Arc::downgrade(&shared);
        let thread = std::thread::Builder::new().name("disk-watch".to_owned()).spawn(move || checker.run(&of_thread));
        thread.map_err(|source| Error::Thread { job: "watches the disk", source })?;
        Ok(DiskWatch { shared, directory, seen_round: None, seen_for: Duration::ZERO })
    }

    /// Must be called every `interval`. Time in which the process did not run then doesn't count against the disk.
    pub(super) fn look(&mut self, interval: Duration) -> DiskState {
        let shared = self.shared.lock();
        if self.seen_round == shared.round_began {
            self.seen_for += interval;
        } else {
            self.seen_round = shared.round_began;
            self.seen_for = Duration::ZERO;
        }
        let mut state = shared.state.clone();
        if shared.round_began.is_some_and(|began| began.elapsed().min(self.seen_for) >= HANGS_AFTER) {
            state.trouble =
                Some(Severity::Disabling.because(format!("the disk with {} hangs", self.directory.display())));
        }
        state
    }
}

struct Checker {
    directory: PathBuf,
    log: PathBuf,
    /// While the log's directory is open, no other directory can get its inode number.
    open_log: File,
    others: Vec<PathBuf>,
    files: Arc<dyn wal::Files>,
    probe_file: Option<Box<dyn wal::File>>,
}

impl Checker {
    fn run(mut self, shared: &Weak<Mutex<Shared>>) {
        let mut state = DiskState::default();
        let mut misses = 0;
        for round in (0..PROBE_EVERY_ROUNDS).cycle() {
            std::thread::sleep(ROUND_PAUSE);
            let Some(shared) = shared.upgrade() else { return };
            shared.lock().round_began = Some(Instant::now());
            let missing = self.missing();
            misses = if missing.is_some() { misses + 1 } else { 0 };
            let misses_max = if missing == Some(&self.directory) { DIRECTORY_MISSES_MAX } else { ENTRY_MISSES_MAX };
            state.lost = missing.filter(|_| misses >= misses_max).map(|path| {
                format!("{} was deleted, moved or unmounted, so a restart would lose its data", path.display())
            });
            if round == 0 && misses == 0 {
                state.trouble = self.probe_disk();
                let volumes = [&self.directory, &self.log].map(|folder| VolumeSpace::of(folder));
                state.free_bytes = volumes.iter().flatten().map(|volume| volume.free_bytes).min();
            }
            *shared.lock() = Shared { round_began: None, state: state.clone() };
        }
    }

    /// What a restart would not find. Other errors, such as too many open files, prove nothing.
    fn missing(&self) -> Option<&Path> {
        let is_gone = |found: io::Result<bool>| match found {
            Ok(is_there) => !is_there,
            Err(error) => matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory),
        };
        let has_content = |path: &Path| Ok(!fs::metadata(path)?.is_dir() || fs::read_dir(path)?.next().is_some());
        let is_same_log = || {
            let open = self.open_log.metadata()?;
            let named = fs::metadata(&self.log)?;
            Ok((open.dev(), open.ino()) == (named.dev(), named.ino()) && has_content(&self.log)?)
        };
        if is_gone(is_same_log()) {
            return Some(&self.directory);
        }
        self.others.iter().map(PathBuf::as_path).find(|path| is_gone(has_content(path)))
    }

    /// Syncs a small write, and reports if that is slow or fails.
    fn probe_disk(&mut self) -> Option<Trouble> {
        let began = Instant::now();
        let outcome = self.write_probe();
        let directory = self.directory.display();
        match outcome {
            Ok(()) if began.elapsed() < SLOW_AFTER => None,
            Ok(()) => {
                Some(Severity::Notice.because(format!("a small write to {directory} takes more than {SLOW_AFTER:?}")))
            }
            // The free space is measured, and a failed write to the log ends the server.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => None,
            Err(error) => {
                Some(Severity::Warning.because(format!("it can't write to {directory}: {error}; check the disk")))
            }
        }
    }

    fn write_probe(&mut self) -> io::Result<()> {
        let probe_file = match &mut self.probe_file {
            Some(probe_file) => probe_file,
            none => {
                let path = self.directory.join(PROBE_FILE);
                let file = self.files.create(&path)?;
                self.files.remove(&path)?;
                none.insert(file)
            }
        };
        probe_file.write_at(&[0; PROBE_BYTES], 0)?;
        probe_file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a server that acknowledges writes which its next start won't find.
    #[test]
    fn every_way_to_lose_a_directory_is_noticed() {
        let fill = |data: &Path| {
            fs::create_dir_all(data.join("wal")).unwrap();
            ["wal/1", "identity"].iter().for_each(|name| fs::write(data.join(name), "x").unwrap());
        };
        let losses: [&dyn Fn(&Path); 5] = [
            &|data| fs::remove_dir_all(data).unwrap(),
            &|data| fs::rename(data, data.with_extension("old")).unwrap(),
            &|data| fs::remove_file(data.join("wal/1")).unwrap(),
            &|data| fs::remove_file(data.join("identity")).unwrap(),
            &|data| fs::remove_dir_all(data).map(|()| fill(data)).unwrap(),
        ];
        for (number, lose) in losses.iter().enumerate() {
            let root = tempfile::tempdir().unwrap();
            let directory = root.path().join("data");
            fill(&directory);
            let log = directory.join("wal");
            let others = vec![directory.join("identity")];
            let files = Arc::new(wal::RealFiles);
            let mut checker =
                Checker { directory, open_log: File::open(&log).unwrap(), log, others, files, probe_file: None };
            checker.write_probe().unwrap();
            assert_eq!(checker.missing(), None);
            assert!(!checker.directory.join(PROBE_FILE).exists());
            lose(&checker.directory);
            assert!(checker.missing().is_some(), "loss {number}");
        }
    }
}
