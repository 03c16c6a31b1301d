//! The unsynced creations, renames and removals in all directories of a disk.
//!
//! A power cut loses each of them independently, with two exceptions. A rename is atomic, and durable with its target's directory. And a change is lost if it
//! builds on a lost one: an earlier change of the same name, or of a directory above it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

#[derive(Default)]
pub(super) struct UnsyncedNames(Vec<NameChange>);

/// Gives `path` a new meaning, or none.
pub(super) struct NameChange {
    /// The inode of the directory that has to be synced.
    directory: u64,
    path: PathBuf,
    before: Entry,
    kind: NameChangeKind,
}

pub(super) enum NameChangeKind {
    Create,
    Remove,
    Rename { from: PathBuf },
}

enum Entry {
    Nothing,
    /// Only empty directories can be removed or replaced.
    Directory,
    /// It stays open, so that its content outlives its name.
    File(File),
    Link(PathBuf),
}

/// Unlike [`Path::exists`], this does not follow a link.
pub(super) fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

impl NameChange {
    /// Describes a change that is about to be attempted.
    pub(super) fn before(path: PathBuf, kind: NameChangeKind) -> io::Result<NameChange> {
        let before = match path.symlink_metadata() {
            Ok(found) if found.is_dir() => Entry::Directory,
            Ok(found) if found.is_symlink() => Entry::Link(fs::read_link(&path)?),
            Ok(_) => Entry::File(File::open(&path)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Entry::Nothing,
            Err(error) => return Err(error),
        };
        Ok(NameChange { directory: fs::metadata(path.parent().unwrap_or(&path))?.ino(), path, before, kind })
    }

    /// The files tell, because a process that is killed during the call returns no result.
    fn has_happened(&self) -> bool {
        let existed = !matches!(self.before, Entry::Nothing);
        match &self.kind {
            NameChangeKind::Create => !existed && exists(&self.path),
            NameChangeKind::Remove => existed && !exists(&self.path),
            NameChangeKind::Rename { from } => !exists(from),
        }
    }

    fn paths(&self) -> impl Iterator<Item = &Path> {
        let from = match &self.kind {
            NameChangeKind::Rename { from } => Some(from.as_path()),
            NameChangeKind::Create | NameChangeKind::Remove => None,
        };
        from.into_iter().chain([self.path.as_path()])
    }

    /// Whether one of its names is one of `other`'s, or lies in such a directory.
    fn is_within(&self, other: &NameChange) -> bool {
        self.paths().any(|path| other.paths().any(|above| path.starts_with(above)))
    }

    fn undo(self) -> io::Result<()> {
        match &self.kind {
            NameChangeKind::Create if self.path.symlink_metadata()?.is_dir() => fs::remove_dir_all(&self.path)?,
            NameChangeKind::Create => fs::remove_file(&self.path)?,
            NameChangeKind::Rename { from } => fs::rename(&self.path, from)?,
            NameChangeKind::Remove => {}
        }
        match self.before {
            Entry::Nothing => Ok(()),
            Entry::Directory => fs::create_dir(&self.path),
            Entry::Link(target) => symlink(target, &self.path),
            Entry::File(mut file) => io::copy(&mut file, &mut File::create_new(&self.path)?).map(|_| ()),
        }
    }
}

impl UnsyncedNames {
    /// Call this when the attempt has ended.
    pub(super) fn attempted(&mut self, change: NameChange) {
        if change.has_happened() {
            self.0.push(change);
        }
    }

    /// Makes the changes in a directory durable. Removing or renaming a directory includes the earlier changes in it.
    pub(super) fn sync(&mut self, directory: u64) {
        let mut durable: Vec<NameChange> = Vec::new();
        for change in std::mem::take(&mut self.0).into_iter().rev() {
            if change.directory == directory || durable.iter().any(|later| change.is_within(later)) {
                durable.push(change);
            } else {
                self.0.push(change);
            }
        }
        self.0.reverse();
    }

    /// Undoes some changes, newest first, and returns their names.
    pub(super) fn lose_some(self, below: &mut dyn FnMut(u64) -> u64) -> io::Result<Vec<PathBuf>> {
        let mut lost: Vec<NameChange> = Vec::new();
        for change in self.0 {
            if lost.iter().any(|earlier| change.is_within(earlier) || earlier.is_within(&change)) || below(2) == 0 {
                lost.push(change);
            }
        }
        let names = lost.iter().map(|change| change.path.clone()).collect();
        lost.into_iter().rev().try_for_each(NameChange::undo)?;
        Ok(names)
    }
}
