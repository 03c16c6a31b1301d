//! The unsynced changes to the content of one file.
//!
//! After a power cut, each sector has one of the contents that it has had since the last sync, independently of the
//! other sectors. The file has one of the lengths that it has had, or ends at a sector within an append.

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

const SECTOR: u64 = 512;

pub(super) struct UnsyncedContents {
    /// Open for reading and writing, so that it can be restored under any name.
    file: File,
    changes: Vec<Change>,
}

struct Change {
    kind: ChangeKind,
    length_before: u64,
    /// Whole sectors as they were before the change. Beyond the end of the file, they are zeros.
    offset: u64,
    before: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ChangeKind {
    Write,
    /// A completed write with `O_DSYNC`.
    DurableWrite,
    Resize {
        to: u64,
    },
}

/// What a file loses in a power cut. Each finds other bugs: a single hole is easily missed, for example.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Everything,
    WholeWrites,
    HalfOfTheSectors,
    AFewSectors,
}

const FATES: [Fate; 4] = [Fate::Everything, Fate::WholeWrites, Fate::HalfOfTheSectors, Fate::AFewSectors];

impl UnsyncedContents {
    pub(super) fn new(file: File) -> UnsyncedContents {
        UnsyncedContents { file, changes: Vec::new() }
    }

    pub(super) fn before_write(&mut self, bytes: Range<u64>) -> io::Result<()> {
        self.remember(ChangeKind::Write, bytes)
    }

    /// The written sectors are durable, and so is the length. Other sectors are not.
    pub(super) fn after_durable_write(&mut self, bytes: Range<u64>) -> io::Result<()> {
        self.remember(ChangeKind::DurableWrite, bytes)
    }

    pub(super) fn before_resize(&mut self, to: u64) -> io::Result<()> {
        let length = self.file.metadata()?.len();
        self.remember(ChangeKind::Resize { to }, to..length.max(to))
    }

    fn remember(&mut self, kind: ChangeKind, bytes: Range<u64>) -> io::Result<()> {
        let offset = bytes.start / SECTOR * SECTOR;
        let before = self.read(offset..bytes.end.next_multiple_of(SECTOR))?;
        self.changes.push(Change { kind, length_before: self.file.metadata()?.len(), offset, before });
        Ok(())
    }

    fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let mut filled = 0;
        while filled < bytes.len() {
            match self.file.read_at(&mut bytes[filled..], range.start + filled as u64)? {
                0 => break,
                read => filled += read,
            }
        }
        Ok(bytes)
    }

    /// Undoes some changes, newest first. Returns how many sectors have changed, and whether the length has.
    pub(super) fn lose_some(self, below: &mut dyn FnMut(u64) -> u64) -> io::Result<(usize, bool)> {
        let fate = FATES[below(FATES.len() as u64) as usize];
        let length_now = self.file.metadata()?.len();
        let (lengths_kept, length) = self.choose_length(fate, length_now, below);
        let written_sectors = self.changes.iter().map(|change| change.before.len() as u64 / SECTOR).sum();
        // Sectors whose content is decided, so that older changes must not be undone there.
        let (mut kept, mut lost) = (HashSet::new(), HashSet::new());
        let mut cut_off_at = u64::MAX;
        for (number, change) in self.changes.iter().enumerate().rev() {
            if let (ChangeKind::Resize { to }, true) = (change.kind, number < lengths_kept) {
                cut_off_at = cut_off_at.min(to);
                continue;
            }
            let loses_write = below(2) == 0;
            let now = self.read(change.offset..change.offset + change.before.len() as u64)?;
            let sectors = change.before.chunks(SECTOR as usize).zip(now.chunks(SECTOR as usize));
            for (offset, (before, now)) in (change.offset..).step_by(SECTOR as usize).zip(sectors) {
                let is_undone = match (change.kind, fate) {
                    (ChangeKind::Resize { .. }, _) => true,
                    (ChangeKind::DurableWrite, _) => false,
                    _ if kept.contains(&offset) => false,
                    (_, Fate::Everything) => true,
                    (_, Fate::WholeWrites) => loses_write,
                    (_, Fate::HalfOfTheSectors) => below(2) == 0,
                    (_, Fate::AFewSectors) => below(written_sectors) < 2,
                };
                let bytes = cut_off_at.saturating_sub(offset).min(SECTOR) as usize;
                if !is_undone {
                    kept.insert(offset);
                } else if before[..bytes] != now[..bytes] {
                    self.file.write_all_at(&before[..bytes], offset)?;
                    lost.insert(offset);
                }
            }
        }
        self.file.set_len(length)?;
        Ok((lost.len(), length != length_now))
    }

    /// For how many changes the new length has reached the disk, and the length that the file gets.
    fn choose_length(&self, fate: Fate, now: u64, below: &mut dyn FnMut(u64) -> u64) -> (usize, u64) {
        let length_after = |count: usize| self.changes.get(count).map_or(now, |next| next.length_before);
        let durable = self.changes.iter().rposition(|change| change.kind == ChangeKind::DurableWrite);
        let (least, most) = (durable.map_or(0, |number| number + 1), self.changes.len());
        if fate == Fate::Everything {
            return (least, length_after(least));
        }
        let count = if below(2) == 0 { most } else { least + below((most - least + 1) as u64) as usize };
        let length = length_after(count);
        let is_write = self.changes.get(count).is_some_and(|change| change.kind == ChangeKind::Write);
        let appended = if is_write { length_after(count + 1).saturating_sub(length) } else { 0 };
        (count, length.max((length + below(appended + 1)) / SECTOR * SECTOR))
    }
}
