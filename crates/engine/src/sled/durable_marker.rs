//! Remembers how far sled's log is durable, in a file of our own.
//!
//! The file has two slots, each with a checksum, which are written in turn. If a write is torn, the previous marker is
//! still there.
//!
//! A second copy of the checksum follows the slot if [`DurableMarker::limits_reuse`] is set. Version 0.2.0 didn't write
//! these bytes, so they don't match in a marker that it has left.

use crate::EngineError;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

const SLOT_BYTES: usize = 36;
/// So far apart that no disk writes both slots at once.
const SLOT_STRIDE_BYTES: u64 = 4096;

/// What is certain about sled's log, whatever happens later.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct DurableMarker {
    /// Sled's log is durable up to this log sequence number (LSN). -1 if nothing is.
    pub stable_lsn: i64,
    /// The LSN up to which the newest snapshot reaches. Sled replays its log from there.
    pub snapshot_lsn: Option<i64>,
    /// Whether sled has only given up segments from before `stable_lsn`, as [`durability`](super::durability) ensures.
    pub limits_reuse: bool,
}

impl DurableMarker {
    /// Nothing is durable yet.
    const NOTHING: DurableMarker = DurableMarker { stable_lsn: -1, snapshot_lsn: None, limits_reuse: false };
}

/// The file with the newest marker.
#[derive(Debug)]
pub(super) struct MarkerFile {
    file: File,
    /// The number of the newest marker, and the marker.
    newest: (u64, DurableMarker),
}

impl MarkerFile {
    /// Creates a file without a marker.
    pub(super) fn create(path: &Path) -> Result<MarkerFile, EngineError> {
        let file = File::options().create(true).truncate(true).read(true).write(true).open(path);
        Ok(MarkerFile { file: file.map_err(EngineError::io("create", path))?, newest: (0, DurableMarker::NOTHING) })
    }

    /// Opens a file that contains a marker.
    pub(super) fn open(path: &Path) -> Result<MarkerFile, EngineError> {
        let file = match File::options().read(true).write(true).open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(EngineError::corrupt(format!("{} is missing", path.display())));
            }
            file => file.map_err(EngineError::io("open", path))?,
        };
        let slots = [read_slot(&file, path, 0)?, read_slot(&file, path, 1)?];
        match slots.into_iter().flatten().max_by_key(|slot| slot.0) {
            Some((count, mut marker)) => {
                // A damaged slot may have held a later marker.
                marker.limits_reuse &= slots.iter().all(Option::is_some);
                Ok(MarkerFile { file, newest: (count, marker) })
            }
            None => Err(EngineError::corrupt(format!("{} doesn't match its checksum", path.display()))),
        }
    }

    /// Writes a new marker, durably.
    pub(super) fn write(&mut self, marker: &DurableMarker) -> io::Result<()> {
        let count = self.newest.0 + 1;
        let slot = encode(count, marker);
        let flag = if marker.limits_reuse { &slot[..4] } else { &[] };
        self.file.write_all_at(&[&slot, flag].concat(), (count % 2) * SLOT_STRIDE_BYTES)?;
        self.file.sync_data()?;
        self.newest = (count, *marker);
        Ok(())
    }

    /// Whether no marker was ever written.
    pub(super) fn is_empty(&self) -> bool {
        self.newest.0 == 0
    }

    pub(super) fn newest(&self) -> &DurableMarker {
        &self.newest.1
    }
}

fn encode(count: u64, marker: &DurableMarker) -> [u8; SLOT_BYTES] {
    let mut slot = [0; SLOT_BYTES];
    slot[4..12].copy_from_slice(&count.to_le_bytes());
    slot[12..20].copy_from_slice(&marker.stable_lsn.to_le_bytes());
    slot[20..28].copy_from_slice(&u64::from(marker.snapshot_lsn.is_some()).to_le_bytes());
    slot[28..].copy_from_slice(&marker.snapshot_lsn.unwrap_or(0).to_le_bytes());
    let crc = crc32c::crc32c(&slot[4..]);
    slot[..4].copy_from_slice(&crc.to_le_bytes());
    slot
}

/// Number and marker in a slot. `None` if the slot was never written completely.
fn read_slot(file: &File, path: &Path, index: u64) -> Result<Option<(u64, DurableMarker)>, EngineError> {
    let mut slot = [0; SLOT_BYTES];
    match file.read_exact_at(&mut slot, index * SLOT_STRIDE_BYTES) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        result => result.map_err(EngineError::io("read", path))?,
    }
    let number = |at: usize| {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&slot[at..at + 8]);
        i64::from_le_bytes(bytes)
    };
    let mut flag = [0; 4];
    let flag_bytes = file.read_at(&mut flag, index * SLOT_STRIDE_BYTES + SLOT_BYTES as u64);
    let limits_reuse = flag[..flag_bytes.map_err(EngineError::io("read", path))?] == slot[..4];
    let snapshot_lsn = (number(20) != 0).then(|| number(28));
    let marker = DurableMarker { stable_lsn: number(12), snapshot_lsn, limits_reuse };
    let count = number(4) as u64;
    Ok((encode(count, &marker) == slot).then_some((count, marker)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against cutting the log at a marker that sled's reuse of segments may have passed.
    #[test]
    fn only_the_newest_marker_of_this_version_limits_reuse() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("marker");
        let limits_reuse = || MarkerFile::open(&path).unwrap().newest().limits_reuse;
        let mut file = MarkerFile::create(&path).unwrap();
        for (stable_lsn, limits) in [(1, false), (2, true), (3, true), (4, false), (5, true), (6, true)] {
            file.write(&DurableMarker { stable_lsn, snapshot_lsn: None, limits_reuse: limits }).unwrap();
            assert_eq!(limits_reuse(), limits, "marker {stable_lsn}");
        }
        file.file.write_all_at(b"rot", 12).unwrap();
        assert!(!limits_reuse());
    }

    /// Guards against a torn or damaged write that destroys the older marker, or is trusted.
    #[test]
    fn a_damaged_slot_leaves_the_note_before() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("marker");
        let markers = [(7, None), (8, Some(3)), (-1, Some(i64::MAX))].map(|(stable_lsn, snapshot_lsn)| DurableMarker {
            stable_lsn,
            snapshot_lsn,
            limits_reuse: false,
        });
        let mut file = MarkerFile::create(&path).unwrap();
        for marker in &markers {
            file.write(marker).unwrap();
            assert_eq!(MarkerFile::open(&path).unwrap().newest(), marker);
        }
        let whole = std::fs::read(&path).unwrap();
        let newest = SLOT_STRIDE_BYTES as usize;
        for bit in 0..SLOT_BYTES * 8 {
            let mut damaged = whole.clone();
            damaged[newest + bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&path, &damaged).unwrap();
            assert_eq!(*MarkerFile::open(&path).unwrap().newest(), markers[1], "bit {bit}");
        }
        std::fs::write(&path, b"").unwrap();
        assert!(matches!(MarkerFile::open(&path), Err(EngineError::Corrupt { .. })));
    }
}
