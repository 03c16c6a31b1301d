//! The disks of the servers: which can lose power, and which may be damaged because a fault has flipped bits there.

use super::{ServerRole, ServerSlot, TestCluster};
use crate::error::Error;
use faults::power::Disk;
use std::cell::Cell;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

impl TestCluster {
    /// The disk of a slot, if it can lose power.
    pub(crate) fn disk(&self, index: usize) -> Option<&Disk> {
        self.disks[index].power.as_ref()
    }

    /// Call this before changing a server's files. No power cut will undo the change, or anything before it.
    pub(crate) fn sync_disk(&self, index: usize) {
        self.disk(index).inspect(|disk| disk.sync_all());
    }

    /// Call this before flipping bits in a server's files.
    pub(crate) fn expect_damage(&mut self, index: usize) -> Result<(), Error> {
        self.sync_disk(index);
        self.check_no_damage()?;
        self.disks[index].may_be_damaged = true;
        Ok(())
    }

    pub(super) fn may_be_damaged(&self, index: usize) -> bool {
        self.disks[index].may_be_damaged
    }

    /// Deletes the files of a server that has ended.
    pub(crate) fn remove_directory(&mut self, index: usize) -> Result<(), Error> {
        self.sync_disk(index);
        self.check_no_damage()?;
        self.disks[index].may_be_damaged = false;
        let directory = &self.slots[index].data_dir;
        std::fs::remove_dir_all(directory).map_err(Error::file(directory))
    }

    /// Checks that no storage node with a sound disk has reported a damaged replica or moved its store aside. The other
    /// replicas would repair that, so the clients would not notice.
    ///
    /// # Errors
    /// [`Error::Cluster`] with the line of the log.
    pub(crate) fn check_no_damage(&self) -> Result<(), Error> {
        let nodes = self.slots.iter().zip(&self.disks).skip(self.shape.viewleaders.into());
        for (slot, disk) in nodes.filter(|(slot, _)| slot.log.exists()) {
            let lines = new_lines(slot, &disk.log_checked).map_err(Error::file(&slot.log))?;
            let aside = file_names(&slot.data_dir).find(|name| name.contains(".quarantine-"));
            let damage = lines.lines().find(|line| reports_damage(line)).or(aside.as_deref());
            if let Some(line) = damage.filter(|_| !disk.may_be_damaged) {
                return Err(Error::Cluster(format!(
                    "{} reports damage, although no bit was flipped: {line}",
                    slot.name
                )));
            }
        }
        Ok(())
    }

    /// The number of each storage node's oldest log segment. A node drops a segment only after a checkpoint of its engine.
    pub(crate) fn oldest_segments(&self) -> Vec<u64> {
        let oldest = |index: usize| {
            let names = file_names(&self.slots[index].data_dir.join("wal"));
            names.filter_map(|name| name.strip_suffix(".wal")?.parse().ok()).min().unwrap_or(0)
        };
        self.running(Some(ServerRole::Storaged)).into_iter().map(oldest).collect()
    }
}

/// Empty if the directory does not exist.
fn file_names(directory: &Path) -> impl Iterator<Item = String> + use<> {
    std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.file_name().display().to_string())
}

/// The complete lines of a server's log after `checked`, which is advanced.
fn new_lines(slot: &ServerSlot, checked: &Cell<u64>) -> std::io::Result<String> {
    let (mut log, mut bytes) = (File::open(&slot.log)?, Vec::new());
    log.seek(SeekFrom::Start(checked.get()))?;
    log.read_to_end(&mut bytes)?;
    bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1));
    checked.set(checked.get() + bytes.len() as u64);
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Servers log "damaged" for a part of the data, "corrupt" for a store that they move aside, and "ignored the file" for a
/// damaged file that they can do without.
pub(crate) fn reports_damage(line: &str) -> bool {
    let has = |words: &[&str]| words.iter().any(|word| line.contains(word));
    has(&["ERROR", "WARN"]) && has(&["damaged", "corrupt", "ignored the file"])
}
