//! A disk in memory, for tests: it forgets what was not synced, fails on demand, and lets tests change bytes.
//!
//! It behaves worse than real disks, but not impossibly:
//!
//! - After a power failure, any combination of the unsynced sectors and directory changes may survive
//!   ([`SimulatedDisk::restart`]). A sector itself is written completely or not at all.
//! - After a failed sync, the changes stay visible but never become durable, however often the sync is repeated. Linux
//!   does the same.

use parking_lot::{Condvar, Mutex};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use wal::{File, Files};

const SECTOR_BYTES: usize = 512;

/// The kinds of file operations. The power can fail at each of them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum DiskOperation {
    /// [`Files::create`].
    Create,
    /// [`File::write_at`].
    Write,
    /// [`File::sync_data`].
    Sync,
    /// [`Files::rename`].
    Rename,
    /// [`Files::remove`].
    Remove,
    /// [`Files::sync_directory`].
    SyncDirectory,
}

/// What happens to unsynced changes when the power fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Survival {
    /// All of them are lost.
    Nothing,
    /// All of them survive.
    Everything,
    /// A coin toss with this seed decides for each sector, length and directory change.
    Random(u64),
}

/// The disk. Clones share it.
#[derive(Clone, Default)]
pub struct SimulatedDisk {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    disk: Mutex<DiskState>,
    gate: Condvar,
}

#[derive(Default)]
struct DiskState {
    contents: Vec<FileContent>,
    /// The files that `list` and `open` see, with their index in `contents`.
    names: BTreeMap<PathBuf, usize>,
    durable_names: BTreeMap<PathBuf, usize>,
    /// Directory changes since the last sync of their directory, in order.
    pending: Vec<DirectoryChange>,
    steps: u64,
    counts: BTreeMap<DiskOperation, u64>,
    /// The step at which the power fails.
    power_off_at: Option<u64>,
    /// Fails one operation of this kind, after letting this many pass.
    failure: Option<(DiskOperation, u64, io::ErrorKind)>,
    capacity_bytes: Option<u64>,
    /// How many more file syncs may proceed. `None`: all of them.
    syncs_let_through: Option<u64>,
    syncs_held: u64,
}

#[derive(Clone, Default)]
struct FileContent {
    bytes: Vec<u8>,
    durable: Vec<u8>,
    /// Sectors written since the last sync.
    dirty: BTreeSet<usize>,
}

#[derive(Clone)]
enum DirectoryChange {
    Add(PathBuf, usize),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
}

impl SimulatedDisk {
    /// An empty disk.
    pub fn new() -> SimulatedDisk {
        SimulatedDisk::default()
    }

    /// The number of operations so far that changed something.
    pub fn steps(&self) -> u64 {
        self.shared.disk.lock().steps
    }

    /// The number of operations of this kind so far.
    pub fn count(&self, operation: DiskOperation) -> u64 {
        self.shared.disk.lock().counts.get(&operation).copied().unwrap_or(0)
    }

    /// Makes the power fail at step number `step`, counted from 0 since the disk was created. This operation and all
    /// later ones fail, but a write or rename at this step may still have happened.
    pub fn power_off_at(&self, step: u64) {
        self.shared.disk.lock().power_off_at = Some(step);
    }

    /// Fails the `nth` operation of this kind from now on, counted from 0. Only that one fails.
    pub fn fail(&self, operation: DiskOperation, nth: u64, kind: io::ErrorKind) {
        self.shared.disk.lock().failure = Some((operation, nth, kind));
    }

    /// Limits the total length of all files. Writing more fails as on a full disk.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.shared.disk.lock().capacity_bytes = bytes;
    }

    /// From now on, file syncs wait until they are let through.
    pub fn hold_syncs(&self) {
        self.shared.disk.lock().syncs_let_through = Some(0);
    }

    /// Lets `count` syncs proceed.
    pub fn let_syncs_through(&self, count: u64) {
        if let Some(let_through) = &mut self.shared.disk.lock().syncs_let_through {
            *let_through += count;
        }
        self.shared.gate.notify_all();
    }

    /// Syncs don't wait any more.
    pub fn release_syncs(&self) {
        self.shared.disk.lock().syncs_let_through = None;
        self.shared.gate.notify_all();
    }

    /// Waits until a file has been renamed to `path`.
    pub fn wait_for_renamed(&self, path: &Path) {
        let mut disk = self.shared.disk.lock();
        while !disk.names.contains_key(path) {
            self.shared.gate.wait(&mut disk);
        }
    }

    /// Waits until a sync is being held back.
    pub fn wait_for_held_sync(&self) {
        let mut disk = self.shared.disk.lock();
        while disk.syncs_held == 0 {
            self.shared.gate.wait(&mut disk);
        }
    }

    /// The disk as it is after a power failure. This disk stays unchanged.
    pub fn restart(&self, survival: Survival) -> SimulatedDisk {
        let disk = self.shared.disk.lock();
        let mut coin = Coin::new(survival);
        let mut names = disk.durable_names.clone();
        for change in &disk.pending {
            if coin.toss() {
                apply(&mut names, change);
            }
        }
        let mut contents = disk.contents.clone();
        for content in &mut contents {
            content.lose_unsynced(&mut coin);
        }
        let disk = DiskState { contents, durable_names: names.clone(), names, ..DiskState::default() };
        SimulatedDisk { shared: Arc::new(Shared { disk: Mutex::new(disk), gate: Condvar::new() }) }
    }

    /// A copy of the disk, including unsynced changes.
    pub fn duplicate(&self) -> SimulatedDisk {
        let disk = self.shared.disk.lock();
        let copy = DiskState {
            contents: disk.contents.clone(),
            names: disk.names.clone(),
            durable_names: disk.durable_names.clone(),
            pending: disk.pending.clone(),
            ..DiskState::default()
        };
        SimulatedDisk { shared: Arc::new(Shared { disk: Mutex::new(copy), gate: Condvar::new() }) }
    }

    /// The paths of all files, sorted.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.shared.disk.lock().names.keys().cloned().collect()
    }

    /// A file's content, including unsynced changes.
    pub fn read(&self, path: &Path) -> Option<Vec<u8>> {
        let disk = self.shared.disk.lock();
        Some(disk.contents[*disk.names.get(path)?].bytes.clone())
    }

    /// Replaces or adds a file, durably and at once, as damage or a person would.
    pub fn replace(&self, path: &Path, bytes: Vec<u8>) {
        let mut disk = self.shared.disk.lock();
        let at = disk.contents.len();
        disk.contents.push(FileContent { durable: bytes.clone(), bytes, dirty: BTreeSet::new() });
        disk.names.insert(path.to_path_buf(), at);
        disk.durable_names.insert(path.to_path_buf(), at);
    }

    /// Removes a file, durably and at once.
    pub fn lose(&self, path: &Path) {
        let mut disk = self.shared.disk.lock();
        disk.names.remove(path);
        disk.durable_names.remove(path);
    }
}

impl DiskState {
    /// Counts a step. On an error, the operation must not happen, or must fail after it has happened.
    fn step(&mut self, operation: DiskOperation) -> io::Result<()> {
        let step = self.steps;
        self.steps += 1;
        *self.counts.entry(operation).or_default() += 1;
        if self.power_off_at.is_some_and(|off| step >= off) {
            return Err(io::Error::other("the power is off"));
        }
        if let Some((failing, nth, kind)) = &mut self.failure
            && *failing == operation
        {
            if *nth == 0 {
                let kind = *kind;
                self.failure = None;
                return Err(kind.into());
            }
            *nth -= 1;
        }
        Ok(())
    }

    fn is_powered(&self) -> bool {
        self.power_off_at.is_none_or(|off| self.steps < off)
    }

    /// Whether the power fails at this very step. The operation may then have happened, but reports an error.
    fn is_last_step(&self) -> bool {
        self.power_off_at == Some(self.steps)
    }

    fn change(&mut self, change: DirectoryChange) {
        apply(&mut self.names, &change);
        self.pending.push(change);
    }

    fn require(&self, path: &Path) -> io::Result<usize> {
        self.names.get(path).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

fn apply(names: &mut BTreeMap<PathBuf, usize>, change: &DirectoryChange) {
    match change {
        DirectoryChange::Add(path, at) => {
            names.insert(path.clone(), *at);
        }
        DirectoryChange::Rename(from, to) => {
            if let Some(at) = names.remove(from) {
                names.insert(to.clone(), at);
            }
        }
        DirectoryChange::Remove(path) => {
            names.remove(path);
        }
    }
}

impl FileContent {
    fn write(&mut self, bytes: &[u8], offset: usize) {
        let end = offset + bytes.len();
        if self.bytes.len() < end {
            self.bytes.resize(end, 0);
        }
        self.bytes[offset..end].copy_from_slice(bytes);
        self.dirty.extend(offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES));
    }

    /// Makes the dirty sectors durable. A clean sector keeps its durable content, whatever the cache shows.
    fn sync(&mut self) {
        self.durable.resize(self.bytes.len(), 0);
        for sector in std::mem::take(&mut self.dirty) {
            self.keep(sector);
        }
    }

    fn keep(&mut self, sector: usize) {
        let start = sector * SECTOR_BYTES;
        let end = (start + SECTOR_BYTES).min(self.durable.len());
        if start < end {
            self.durable[start..end].copy_from_slice(&self.bytes[start..end]);
        }
    }

    fn lose_unsynced(&mut self, coin: &mut Coin) {
        if self.bytes.len() > self.durable.len() && coin.toss() {
            self.durable.resize(self.bytes.len(), 0);
        }
        for sector in std::mem::take(&mut self.dirty) {
            if coin.toss() {
                self.keep(sector);
            }
        }
        self.bytes = self.durable.clone();
    }
}

/// A small deterministic random source (splitmix64).
struct Coin {
    survival: Survival,
    state: u64,
}

impl Coin {
    fn new(survival: Survival) -> Coin {
        let state = if let Survival::Random(seed) = survival { seed } else { 0 };
        Coin { survival, state }
    }

    fn toss(&mut self) -> bool {
        match self.survival {
            Survival::Nothing => false,
            Survival::Everything => true,
            Survival::Random(_) => {
                self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
                let mut mixed = self.state;
                mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
                mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
                (mixed ^ (mixed >> 31)) & 1 == 1
            }
        }
    }
}

impl Files for SimulatedDisk {
    fn create_directory(&self, _directory: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let disk = self.shared.disk.lock();
        let here = disk.names.keys().filter(|path| path.parent() == Some(directory));
        Ok(here.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect())
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let mut disk = self.shared.disk.lock();
        disk.step(DiskOperation::Create)?;
        let at = disk.contents.len();
        disk.contents.push(FileContent::default());
        disk.change(DirectoryChange::Add(path.to_path_buf(), at));
        Ok(Box::new(SimulatedFile { files: self.clone(), at }))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let at = self.shared.disk.lock().require(path)?;
        Ok(Box::new(SimulatedFile { files: self.clone(), at }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.shared.disk.lock();
        disk.require(from)?;
        let last = disk.is_last_step();
        let outcome = disk.step(DiskOperation::Rename);
        if outcome.is_ok() || last {
            disk.change(DirectoryChange::Rename(from.to_path_buf(), to.to_path_buf()));
            self.shared.gate.notify_all();
        }
        outcome
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.shared.disk.lock();
        disk.require(path)?;
        let last = disk.is_last_step();
        let outcome = disk.step(DiskOperation::Remove);
        if outcome.is_ok() || last {
            disk.change(DirectoryChange::Remove(path.to_path_buf()));
        }
        outcome
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        let mut disk = self.shared.disk.lock();
        let powered = disk.is_powered();
        if let Err(error) = disk.step(DiskOperation::SyncDirectory) {
            if powered {
                disk.pending.clear();
            }
            return Err(error);
        }
        let mut kept = Vec::new();
        for change in std::mem::take(&mut disk.pending) {
            let (DirectoryChange::Add(path, _) | DirectoryChange::Rename(path, _) | DirectoryChange::Remove(path)) =
                &change;
            if path.parent() == Some(directory) {
                apply(&mut disk.durable_names, &change);
            } else {
                kept.push(change);
            }
        }
        disk.pending = kept;
        Ok(())
    }
}

struct SimulatedFile {
    files: SimulatedDisk,
    at: usize,
}

impl File for SimulatedFile {
    fn length(&self) -> io::Result<u64> {
        Ok(self.files.shared.disk.lock().contents[self.at].bytes.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let disk = self.files.shared.disk.lock();
        let rest = disk.contents[self.at].bytes.get(offset as usize..).unwrap_or_default();
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut disk = self.files.shared.disk.lock();
        let last = disk.is_last_step();
        let outcome = disk.step(DiskOperation::Write);
        if outcome.is_err() && !last {
            return outcome;
        }
        let length = disk.contents[self.at].bytes.len() as u64;
        let growth = (offset + bytes.len() as u64).saturating_sub(length);
        let used: u64 = disk.names.values().map(|&at| disk.contents[at].bytes.len() as u64).sum();
        if growth > 0 && disk.capacity_bytes.is_some_and(|capacity| used + growth > capacity) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        disk.contents[self.at].write(bytes, offset as usize);
        outcome
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut disk = self.files.shared.disk.lock();
        disk.syncs_held += 1;
        self.files.shared.gate.notify_all();
        while disk.syncs_let_through == Some(0) {
            self.files.shared.gate.wait(&mut disk);
        }
        disk.syncs_held -= 1;
        if let Some(let_through) = &mut disk.syncs_let_through {
            *let_through -= 1;
        }
        let powered = disk.is_powered();
        let outcome = disk.step(DiskOperation::Sync);
        let content = &mut disk.contents[self.at];
        match &outcome {
            Ok(()) => content.sync(),
            // Like Linux: after a failed sync the pages count as clean. They can be read, and never reach the disk.
            Err(_) if powered => content.dirty.clear(),
            Err(_) => {}
        }
        outcome
    }
}
