//! The data directory: a lock that admits one process at a time, and small files that survive crashes and never go bad
//! unnoticed.
//!
//! A small file is written under another name, synced and renamed, so a crash leaves either the old or the new content.
//! Only the user who runs the server can read what is in it.
//!
//! The first line holds a checksum of the rest:
//!
//! ```text
//! ringleader 1 crc32c 9ae2c1f0
//! (content)
//! ```
//!
//! The file `FORMAT` contains a number. Without it, the directory has format 1. P83 (protocol level): a server raises the number
//! before it stores anything of a higher level. Earlier versions then refuse the directory, instead of calling it damaged.

use crate::Error;
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, Mode, flock};
use rustix::process::umask;
use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use types::ProtocolLevel;

const LOCK_FILE: &str = "LOCK";
const FORMAT_FILE: &str = "FORMAT";
const FORMAT: u32 = ProtocolLevel::NEWEST.format();
const HEADER: &str = "ringleader 1 crc32c ";
const HEADER_BYTES: usize = HEADER.len() + 8 + 1;

/// A locked data directory. The lock ends when the value is dropped or the process ends for any reason.
#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    lock: Option<File>,
    /// The level of the format on disk.
    level: Mutex<ProtocolLevel>,
}

impl DataDirectory {
    /// Creates the directory if necessary and locks it. Its name and the names in it are then durable.
    ///
    /// # Errors
    /// [`Error::DirectoryInUse`] if another process has locked it; [`Error::NewerFormat`].
    pub fn open(path: impl Into<PathBuf>) -> Result<DataDirectory, Error> {
        let path = path.into();
        check_format(&path)?;
        // For everything that this process creates, because the log and the storage engine open their files by themselves.
        umask(Mode::from_raw_mode(0o077));
        create_durably(&path)?;
        let lock_path = path.join(LOCK_FILE);
        make_private(&path, &lock_path)?;
        let mut lock = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&lock_path)
            .map_err(|source| Error::Io { action: "open", path: lock_path.clone(), source })?;
        let failed = |source| Error::Io { action: "lock", path: lock_path.clone(), source };
        take_lock(&path, &mut lock, FlockOperation::NonBlockingLockExclusive)?;
        lock.set_len(0).map_err(failed)?;
        lock.write_all(format!("{}\n", std::process::id()).as_bytes()).map_err(failed)?;
        // The last process may have been killed between a rename and its sync, and this one will rely on what it reads.
        sync_directory(&path)?;
        sync_own_name(&path)?;
        // The process that had the lock before may have raised the format after the first check.
        let level = Mutex::new(check_format(&path)?);
        Ok(DataDirectory { path, lock: Some(lock), level })
    }

    /// Opens the directory of a server that is not running, and keeps servers out. Changes nothing, so the disk may be
    /// read-only.
    ///
    /// # Errors
    /// As [`DataDirectory::open`].
    pub fn open_to_read(path: impl Into<PathBuf>) -> Result<DataDirectory, Error> {
        let path = path.into();
        let level = Mutex::new(check_format(&path)?);
        let mut lock = match File::open(path.join(LOCK_FILE)) {
            Ok(lock) => lock,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(DataDirectory { path, lock: None, level });
            }
            Err(source) => return Err(Error::Io { action: "open", path: path.join(LOCK_FILE), source }),
        };
        take_lock(&path, &mut lock, FlockOperation::NonBlockingLockShared)?;
        Ok(DataDirectory { path, lock: Some(lock), level })
    }

    /// The highest protocol level that the directory was marked with.
    pub fn level(&self) -> ProtocolLevel {
        *self.level.lock()
    }

    /// The level that the server of this directory announces. A `hold` has no effect once the directory has a higher level.
    pub fn level_to_announce(&self, hold: Option<ProtocolLevel>) -> ProtocolLevel {
        hold.unwrap_or(ProtocolLevel::NEWEST).max(self.level())
    }

    /// Marks the directory, so that versions without this level refuse it. The mark is on disk when this returns. If the directory
    /// has the level already, or a higher one, the disk is not touched.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn raise_level(&self, level: ProtocolLevel) -> Result<(), Error> {
        let mut marked = self.level.lock();
        if level > *marked {
            write_atomically(&self.path.join(FORMAT_FILE), format!("{}\n", level.format()).as_bytes())?;
            *marked = level;
            tracing::info!(%level, "the data directory has a new protocol level; earlier versions refuse it from now on");
        }
        Ok(())
    }

    /// Whether nothing was stored in it yet.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn is_empty(&self) -> Result<bool, Error> {
        let failed = |source| Error::Io { action: "list", path: self.path.clone(), source };
        let entries =
            std::fs::read_dir(&self.path).and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(failed)?;
        Ok(entries.iter().all(|entry| entry.file_name() == LOCK_FILE || entry.file_name() == "lost+found"))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Writes the small file `name`. It is on disk when this returns.
    ///
    /// # Errors
    /// [`Error::Io`]; the old content is then still there.
    pub fn write_small(&self, name: &str, content: &[u8]) -> Result<(), Error> {
        let mut whole = format!("{HEADER}{:08x}\n", crc32c::crc32c(content)).into_bytes();
        whole.extend_from_slice(content);
        write_atomically(&self.path.join(name), &whole)
    }

    /// Reads the small file `name`; `None` if it does not exist.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the header or the checksum is wrong.
    pub fn read_small(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        read_small(&self.path.join(name))
    }
}

impl Drop for DataDirectory {
    /// Closing the file is not enough: a child process that is just starting has a copy of it, and would keep the lock.
    fn drop(&mut self) {
        if let Some(lock) = &self.lock {
            let _ends_with_the_last_copy = lock.unlock();
        }
    }
}

fn take_lock(directory: &Path, lock: &mut File, operation: FlockOperation) -> Result<(), Error> {
    match flock(&*lock, operation) {
        Ok(()) => Ok(()),
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let mut holder = String::new();
            // The process ID only improves the error message.
            let pid = lock.read_to_string(&mut holder).ok().and_then(|_| holder.trim().parse().ok());
            Err(Error::DirectoryInUse { path: directory.to_owned(), pid })
        }
        Err(errno) => Err(Error::Io { action: "lock", path: directory.join(LOCK_FILE), source: errno.into() }),
    }
}

/// Refuses a directory that a newer version has written. Returns the level of its format.
pub(crate) fn check_format(directory: &Path) -> Result<ProtocolLevel, Error> {
    let path = directory.join(FORMAT_FILE);
    if !path.exists() {
        return Ok(ProtocolLevel::V0_7);
    }
    let text = std::fs::read(&path).map_err(|source| Error::Io { action: "read", path: path.clone(), source })?;
    match String::from_utf8_lossy(&text).trim().parse() {
        Ok(format @ ..=FORMAT) => Ok(ProtocolLevel::of_format(format)),
        Ok(found) => Err(Error::NewerFormat { path: directory.to_owned(), found, known: FORMAT }),
        Err(_) => Err(Error::Corrupt { path, reason: "it contains no number" }),
    }
}

/// As [`DataDirectory::read_small`], before the directory is locked.
pub(crate) fn read_small(path: &Path) -> Result<Option<Vec<u8>>, Error> {
    let whole = match std::fs::read(path) {
        Ok(whole) => whole,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(Error::Io { action: "read", path: path.to_owned(), source }),
    };
    let corrupt = |reason| Error::Corrupt { path: path.to_owned(), reason };
    if whole.len() < HEADER_BYTES || !whole.starts_with(HEADER.as_bytes()) || whole[HEADER_BYTES - 1] != b'\n' {
        return Err(corrupt("the first line is not a valid header"));
    }
    let content = &whole[HEADER_BYTES..];
    if whole[HEADER.len()..HEADER_BYTES - 1] != *format!("{:08x}", crc32c::crc32c(content)).as_bytes() {
        return Err(corrupt("the checksum is wrong"));
    }
    Ok(Some(content.to_vec()))
}

/// Writes a file without a checksum, for use by other programs. It is on disk when this returns.
///
/// # Errors
/// [`Error::Io`]; the old content is then still there.
pub fn write_atomically(path: &Path, content: &[u8]) -> Result<(), Error> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    let beside = path.with_file_name(name);
    let failed = |action| {
        let path = path.to_owned();
        move |source| Error::Io { action, path, source }
    };
    let mut file = File::create(&beside).map_err(failed("create"))?;
    file.write_all(content).and_then(|()| file.sync_all()).map_err(failed("write"))?;
    std::fs::rename(&beside, path).map_err(failed("replace"))?;
    sync_directory(parent_of(path))
}

/// Makes creations, renames and removals in a directory durable.
pub fn sync_directory(path: &Path) -> Result<(), Error> {
    File::open(path).and_then(|directory| directory.sync_all()).map_err(|source| Error::Io {
        action: "sync",
        path: path.to_owned(),
        source,
    })
}

/// Creates a directory and its missing parents durably.
pub(crate) fn create_durably(path: &Path) -> Result<(), Error> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = parent_of(path);
    if parent != path {
        create_durably(parent)?;
    }
    match std::fs::create_dir(path) {
        Ok(()) => sync_directory(parent),
        Err(_) if path.is_dir() => Ok(()),
        Err(source) => Err(Error::Io { action: "create", path: path.to_owned(), source }),
    }
}

/// Syncs the parent of an existing directory. A parent that can't be synced, such as the read-only root of a container,
/// is left alone: no server has created the directory there.
fn sync_own_name(path: &Path) -> Result<(), Error> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
    match sync_directory(parent_of(path)) {
        Err(Error::Io { source, .. })
            if [PermissionDenied, InvalidInput, ReadOnlyFilesystem].contains(&source.kind()) =>
        {
            Ok(())
        }
        synced => synced,
    }
}

/// Takes the access of other users to an existing data directory away. A directory that has other files, such as `/tmp`,
/// stays as it is.
fn make_private(path: &Path, lock_path: &Path) -> Result<(), Error> {
    let failed = |source| Error::Io { action: "set the permissions of", path: path.to_owned(), source };
    let is_ours = lock_path.exists() || std::fs::read_dir(path).map_err(failed)?.next().is_none();
    let mode = std::fs::metadata(path).map_err(failed)?.permissions().mode();
    if is_ours && mode & 0o077 != 0 {
        std::fs::set_permissions(path, Permissions::from_mode(0o700)).map_err(failed)?;
    }
    Ok(())
}

fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
        None => path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against two processes using one directory. The error names the other process.
    #[test]
    fn a_directory_admits_one_process() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("a/b");
        let held = DataDirectory::open(&path).unwrap();
        let error = DataDirectory::open(&path).unwrap_err().to_string();
        assert!(error.contains("in use") && error.contains(&std::process::id().to_string()), "{error}");
        let _copy_in_a_child = held.lock.as_ref().unwrap().try_clone().unwrap();
        drop(held);
        DataDirectory::open(&path).unwrap();
    }

    /// Guards against closing the way back too early, and against a hold that locks a server out after the level has risen.
    #[test]
    fn the_format_follows_the_protocol_level_and_never_falls() {
        let root = tempfile::tempdir().unwrap();
        let (format, hold) = (root.path().join(FORMAT_FILE), Some(ProtocolLevel::V0_7));
        let directory = DataDirectory::open(root.path()).unwrap();
        directory.raise_level(ProtocolLevel::V0_7).unwrap();
        assert!(!format.exists());
        assert_eq!(directory.level_to_announce(None), ProtocolLevel::NEWEST);
        assert_eq!(directory.level_to_announce(hold), ProtocolLevel::V0_7);
        directory.raise_level(ProtocolLevel::V0_8).unwrap();
        drop(directory);
        let directory = DataDirectory::open(root.path()).unwrap();
        directory.raise_level(ProtocolLevel::V0_7).unwrap();
        assert_eq!(std::fs::read_to_string(format).unwrap(), "2\n");
        assert_eq!(directory.level_to_announce(hold), ProtocolLevel::V0_8);
    }

    /// Guards against damaged files that are read as valid or reported as missing.
    #[test]
    fn every_flipped_or_missing_byte_of_a_small_file_is_detected() {
        let root = tempfile::tempdir().unwrap();
        let directory = DataDirectory::open(root.path()).unwrap();
        assert_eq!(directory.read_small("identity").unwrap(), None);
        directory.write_small("identity", b"old").unwrap();
        directory.write_small("identity", b"node = 7\n").unwrap();
        assert_eq!(directory.read_small("identity").unwrap().as_deref(), Some(&b"node = 7\n"[..]));
        let path = root.path().join("identity");
        let whole = std::fs::read(&path).unwrap();
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            std::fs::write(&path, &flipped).unwrap();
            assert!(matches!(directory.read_small("identity"), Err(Error::Corrupt { .. })), "flipped at {at}");
            std::fs::write(&path, &whole[..at]).unwrap();
            assert!(matches!(directory.read_small("identity"), Err(Error::Corrupt { .. })), "cut at {at}");
        }
    }

    /// Guards against other users of the machine who read keys and values from the disk.
    #[test]
    fn other_users_can_not_read_the_data() {
        let root = tempfile::tempdir().unwrap();
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let path = root.path().join("new/data");
        let directory = DataDirectory::open(&path).unwrap();
        directory.write_small("identity", b"x").unwrap();
        assert_eq!((mode(&path), mode(&path.join("identity")), mode(&path.join(LOCK_FILE))), (0o700, 0o600, 0o600));
        drop(directory);
        std::fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
        DataDirectory::open(&path).unwrap();
        assert_eq!(mode(&path), 0o700, "an existing directory is tightened");
        let shared = root.path().join("shared");
        std::fs::create_dir(&shared).unwrap();
        std::fs::write(shared.join("of somebody else"), b"x").unwrap();
        std::fs::set_permissions(&shared, Permissions::from_mode(0o755)).unwrap();
        DataDirectory::open(&shared).unwrap();
        assert_eq!(mode(&shared), 0o755, "a directory with other files stays as it is");
    }

    /// Guards against a misleading error if the path belongs to a file.
    #[test]
    fn a_file_instead_of_a_directory_is_reported() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("file");
        std::fs::write(&path, b"x").unwrap();
        let error = DataDirectory::open(&path).unwrap_err().to_string();
        assert!(error.contains("there is a file with this name"), "{error}");
    }
}
