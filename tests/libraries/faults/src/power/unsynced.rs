//! Everything that a disk has not made durable yet, and how each call changes that.

use super::calls::{Call, OpenFile};
use super::contents::UnsyncedContents;
use super::names::{NameChange, NameChangeKind, UnsyncedNames};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// What a power cut has undone, by path within the disk's directory.
pub type Losses = BTreeMap<PathBuf, Loss>;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Loss {
    pub sectors: usize,
    pub length: bool,
    /// The name was created or removed, or was the target of a rename.
    pub name: bool,
}

pub(super) struct Unsynced {
    pub(super) directory: PathBuf,
    /// By inode, with the name that the file had at its first change.
    files: BTreeMap<u64, (PathBuf, UnsyncedContents)>,
    names: UnsyncedNames,
    pub(super) stall: Stall,
    pub(super) trap: Option<Trap>,
    /// Why the record is incomplete.
    pub(super) failure: Option<io::Error>,
}

pub(super) enum Stall {
    No,
    From(Box<dyn FnMut(&Path) -> bool + Send>),
    At(PathBuf),
}

/// See [`Disk::trap`](super::Disk::trap).
pub(super) struct Trap {
    pub(super) steps_left: usize,
    pub(super) mishap: Mishap,
    pub(super) sprung_at: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mishap {
    /// The call has no effect, and returns EIO.
    Fails,
    /// The process is killed before the call.
    Kills,
}

/// What the tracer does with a stopped thread.
pub(super) enum Next {
    Continue,
    Hang,
    Suffer(Mishap),
    /// Let it make the call, and then call [`Unsynced::after`].
    Follow(Unfinished),
}

pub(super) enum Unfinished {
    Name(NameChange),
    SynchronousWrite(OpenFile, Range<u64>),
}

impl Unsynced {
    pub(super) fn new(directory: PathBuf) -> Unsynced {
        Unsynced {
            directory,
            files: BTreeMap::new(),
            names: UnsyncedNames::default(),
            stall: Stall::No,
            trap: None,
            failure: None,
        }
    }

    /// Records a call that is about to be made. A sync takes effect at once, so it covers no later write.
    pub(super) fn before(&mut self, call: Call) -> io::Result<Next> {
        if let (Some(trap @ Trap { sprung_at: None, .. }), Some(path)) = (&mut self.trap, call.step()) {
            let Some(steps_left) = trap.steps_left.checked_sub(1) else {
                trap.sprung_at = Some(path.to_owned());
                return Ok(Next::Suffer(trap.mishap));
            };
            trap.steps_left = steps_left;
        }
        let follow = |path, kind| Ok(Next::Follow(Unfinished::Name(NameChange::before(path, kind)?)));
        match call {
            Call::Write { file, bytes, is_synchronous } => {
                self.contents(&file)?.before_write(bytes.clone())?;
                if is_synchronous {
                    return Ok(Next::Follow(Unfinished::SynchronousWrite(file, bytes)));
                }
            }
            Call::Resize { file, to } => self.contents(&file)?.before_resize(to)?,
            Call::Sync(file) if self.hangs(&file.path) => return Ok(Next::Hang),
            Call::Sync(file) => {
                let inode = fs::metadata(&file.handle)?.ino();
                self.files.remove(&inode);
                self.names.sync(inode);
            }
            Call::Create(path) => return follow(path, NameChangeKind::Create),
            Call::Remove(path) => return follow(path, NameChangeKind::Remove),
            Call::Rename { from, to } => return follow(to, NameChangeKind::Rename { from }),
        }
        Ok(Next::Continue)
    }

    /// Records a call that has returned, or whose thread has died.
    pub(super) fn after(&mut self, call: Unfinished) -> io::Result<Next> {
        match call {
            Unfinished::Name(change) => self.names.attempted(change),
            Unfinished::SynchronousWrite(file, _) if self.hangs(&file.path) => return Ok(Next::Hang),
            Unfinished::SynchronousWrite(file, bytes) => self.contents(&file)?.after_durable_write(bytes)?,
        }
        Ok(Next::Continue)
    }

    fn hangs(&mut self, path: &Path) -> bool {
        if let Stall::From(begins) = &mut self.stall
            && begins(path)
        {
            self.stall = Stall::At(path.to_owned());
        }
        matches!(self.stall, Stall::At(_))
    }

    fn contents(&mut self, file: &OpenFile) -> io::Result<&mut UnsyncedContents> {
        let (_, contents) = match self.files.entry(fs::metadata(&file.handle)?.ino()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let own = File::options().read(true).write(true).open(&file.handle)?;
                new.insert((file.path.clone(), UnsyncedContents::new(own)))
            }
        };
        Ok(contents)
    }

    pub(super) fn sync_all(&mut self) {
        (self.files, self.names) = Default::default();
    }

    pub(super) fn lose_some(&mut self, below: &mut dyn FnMut(u64) -> u64) -> io::Result<Losses> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let within = |path: &Path| path.strip_prefix(&self.directory).unwrap_or(path).to_owned();
        let mut losses = Losses::new();
        // Contents come first, because a removed file returns as a copy.
        for (path, contents) in std::mem::take(&mut self.files).into_values() {
            let (sectors, length) = contents.lose_some(below)?;
            if sectors > 0 || length {
                losses.insert(within(&path), Loss { sectors, length, name: false });
            }
        }
        for path in std::mem::take(&mut self.names).lose_some(below)? {
            losses.entry(within(&path)).or_default().name = true;
        }
        Ok(losses)
    }
}
