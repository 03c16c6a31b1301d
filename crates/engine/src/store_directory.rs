//! A store's directory: its lock, and the engine that it belongs to.
//!
//! ```text
//! lock       held by the process that has the store open
//! format     names the engine and its format; contains "creating" until the store is complete for the first time
//! damaged    what is wrong with the store, if an engine has noticed that while it was running
//! sled/      or redb/: the engine's own files
//! ```
//!
//! An engine may keep more files beside these.

use crate::own_volume::{has_folder, remove_folder};
use crate::uncached_file::evict_file;
use crate::{EngineError, EngineKind};
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

/// What tells the stores of one engine from others.
#[derive(Debug)]
pub(crate) struct StoreFormat {
    pub(crate) engine: EngineKind,
    /// The first words of the file `format`, for each version. A store has the first one until it needs more.
    pub(crate) names: &'static [&'static str],
    /// Files that every complete store has in the engine's folder.
    pub(crate) files: &'static [&'static str],
}

/// A store's directory. It stays locked as long as this value lives, unless the store steps aside.
#[derive(Debug)]
pub(crate) struct StoreDirectory {
    path: PathBuf,
    format: &'static StoreFormat,
    /// Which of the format's names the store has.
    version: AtomicUsize,
    lock: Option<Lock>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Contents {
    /// No store yet, or the remains of an interrupted creation.
    Fresh,
    /// A store in the format that this program knows.
    Store,
}

impl StoreDirectory {
    /// Locks `path`. Creates it if it doesn't exist.
    pub(crate) fn lock(path: &Path, format: &'static StoreFormat) -> Result<StoreDirectory, EngineError> {
        Ok(StoreDirectory { path: path.to_owned(), format, version: AtomicUsize::new(0), lock: Some(lock(path)?) })
    }

    /// See [`Original::step_aside`](crate::replacement::Original::step_aside).
    pub(crate) fn step_aside(&mut self, place: &Path) {
        drop(self.lock.take());
        place.clone_into(&mut self.path);
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The folder with the engine's own files.
    pub(crate) fn folder(&self) -> PathBuf {
        self.path.join(self.format.engine.name())
    }

    /// Reads the store's format. If there is no store yet, prepares the directory for one.
    pub(crate) fn prepare(&self) -> Result<Contents, EngineError> {
        let path = self.path.join("format");
        match fs::read_to_string(&path) {
            Ok(found) if self.version_of(found.as_bytes()).is_some() => {
                self.version.store(self.version_of(found.as_bytes()).unwrap_or(0), Ordering::Relaxed);
                let mut files = self.format.files.iter().map(|name| self.folder().join(name));
                if let Some(missing) = files.find(|file| !file.exists()) {
                    return Err(EngineError::corrupt(format!("{} is missing", missing.display())));
                }
                match fs::read_to_string(self.path.join("damaged")) {
                    Ok(what) => Err(EngineError::corrupt(what)),
                    Err(error) if error.kind() == ErrorKind::NotFound => Ok(Contents::Store),
                    Err(error) => Err(EngineError::io("read", self.path.join("damaged"))(error)),
                }
            }
            Ok(found) if found == self.creating_line() => {
                self.make_room()?;
                Ok(Contents::Fresh)
            }
            Ok(found) => match engine_of(&found).filter(|engine| *engine != self.format.engine) {
                Some(stored) => Err(EngineError::OtherEngine { directory: self.path.clone(), stored }),
                None => Err(EngineError::Version {
                    path,
                    found: found.trim_end().to_owned(),
                    known: self.format.names[self.newest()],
                }),
            },
            Err(error) if error.kind() == ErrorKind::NotFound => {
                if EngineKind::ALL.iter().any(|engine| has_folder(&self.path, engine.name())) {
                    // Every store starts with a format file, so it was lost here, and the format is unknown.
                    return Err(EngineError::corrupt(format!("{} is missing", path.display())));
                }
                self.write_marker(&self.creating_line())?;
                self.make_room()?;
                Ok(Contents::Fresh)
            }
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                Err(EngineError::corrupt(format!("{} is not text", path.display())))
            }
            Err(error) => Err(EngineError::io("read", path)(error)),
        }
    }

    /// Marks the store as complete. From now on a missing file counts as damage.
    pub(crate) fn complete(&self) -> Result<(), EngineError> {
        self.write_marker(&format!("{}\n", self.format.names[0]))
    }

    /// Call this before anything is written that only the newest format has.
    pub(crate) fn raise_format(&self) -> Result<(), EngineError> {
        if self.version.load(Ordering::Relaxed) < self.newest() {
            self.write_marker(&format!("{}\n", self.format.names[self.newest()]))?;
            self.version.store(self.newest(), Ordering::Relaxed);
        }
        Ok(())
    }

    /// Makes the names of the engine's files durable.
    pub(crate) fn sync(&self) -> Result<(), EngineError> {
        sync_file(&self.folder())?;
        sync_file(&self.path)
    }

    /// Checks that the next start will find the file `format` as it was written.
    pub(crate) fn verify_format(&self) -> Result<(), EngineError> {
        let path = self.path.join("format");
        evict_file(&path)?;
        // The format may be raised at this moment.
        let at_least = Some(self.version.load(Ordering::Relaxed));
        if self.version_of(&fs::read(&path).map_err(EngineError::io("read", &path))?) < at_least {
            return Err(EngineError::corrupt(format!("{} has changed", path.display())));
        }
        Ok(())
    }

    /// Makes the next start report the store as corrupt, even if it doesn't come across the damage.
    pub(crate) fn remember_damage(&self, what: &str) {
        // The process ends because of the damage either way.
        let _not_remembered = self.write("damaged", what);
    }

    fn newest(&self) -> usize {
        self.format.names.len() - 1
    }

    /// `None` unless this is the line of a complete store.
    fn version_of(&self, line: &[u8]) -> Option<usize> {
        self.format.names.iter().position(|name| line.strip_suffix(b"\n") == Some(name.as_bytes()))
    }

    fn creating_line(&self) -> String {
        format!("{} creating\n", self.format.names[0])
    }

    fn make_room(&self) -> Result<(), EngineError> {
        let folder = self.folder();
        remove_folder(&self.path, self.format.engine.name())?;
        fs::create_dir_all(&folder).map_err(EngineError::io("create", folder))?;
        sync_file(&self.path)
    }

    fn write_marker(&self, line: &str) -> Result<(), EngineError> {
        self.write("format", line)
    }

    /// Replaces a small file durably.
    fn write(&self, name: &str, content: &str) -> Result<(), EngineError> {
        let (path, beside) = (self.path.join(name), self.path.join(format!("{name}.new")));
        let write = || -> io::Result<()> {
            let mut file = File::create(&beside)?;
            file.write_all(content.as_bytes())?;
            file.sync_all()?;
            fs::rename(&beside, &path)
        };
        write().map_err(EngineError::io("write", &path))?;
        sync_file(&self.path)
    }
}

/// Whether the engine has marked the store in `directory` as corrupt, so that it won't open again.
pub fn is_given_up(directory: &Path) -> bool {
    directory.join("damaged").exists()
}

/// The engine that has written the store in `directory`. `None` if there is no store, or if its format is damaged.
pub(crate) fn engine_in(directory: &Path) -> Option<EngineKind> {
    let format = fs::read_to_string(directory.join("format")).ok();
    let named = format.and_then(|format| engine_of(&format));
    named.or_else(|| EngineKind::ALL.into_iter().find(|engine| has_folder(directory, engine.name())))
}

fn engine_of(format: &str) -> Option<EngineKind> {
    format.strip_prefix("ringleader engine ")?.split_whitespace().next()?.parse().ok()
}

/// A directory stays locked as long as this value lives.
#[derive(Debug)]
pub(crate) struct Lock(File);

impl Drop for Lock {
    /// Closing the file is not enough: a child process that is just starting has a copy of it, and would keep the lock.
    fn drop(&mut self) {
        let _ends_with_the_last_copy = self.0.unlock();
    }
}

/// Locks a directory. Creates it if it doesn't exist.
pub(crate) fn lock(path: &Path) -> Result<Lock, EngineError> {
    if !path.exists() {
        fs::create_dir_all(path).map_err(EngineError::io("create", path))?;
        sync_file(parent(path))?;
    }
    let lock_path = path.join("lock");
    let lock = OpenOptions::new().create(true).truncate(false).write(true).open(&lock_path);
    let lock = lock.map_err(EngineError::io("open", &lock_path))?;
    match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Lock(lock)),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(EngineError::InUse { directory: path.to_owned() }),
        Err(errno) => Err(EngineError::io("lock", lock_path)(errno.into())),
    }
}

pub(crate) fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Makes a file durable, or the names in a directory.
pub(crate) fn sync_file(path: &Path) -> Result<(), EngineError> {
    File::open(path).and_then(|file| file.sync_all()).map_err(EngineError::io("sync", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a closed store that is still "in use", because another thread is starting a program.
    #[test]
    fn a_copy_of_the_file_does_not_keep_the_lock() {
        let directory = tempfile::tempdir().unwrap();
        let held = lock(directory.path()).unwrap();
        let _copy_in_a_child = held.0.try_clone().unwrap();
        assert!(matches!(lock(directory.path()), Err(EngineError::InUse { .. })));
        drop(held);
        lock(directory.path()).unwrap();
    }
}
