//! Shared by the tests: tiny segments, records that contain their number, and a way to look into a log.

use doubles::simulated_disk::SimulatedDisk;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use wal::{Records, SegmentNumber, Wal, WalError, WalOptions};

pub(crate) fn directory() -> &'static Path {
    Path::new("/log")
}

/// Segments of one or two pages, frames of at most three sectors, and the same order of steps in every run.
pub(crate) fn tiny() -> WalOptions {
    WalOptions {
        segment_bytes: 8192,
        first_segment_bytes: 4096,
        frame_bytes_max: 1500,
        segments_ahead: 2,
        spares_max: 2,
        fill_step_bytes: 4096,
        background: false,
        log_id: Some(42),
    }
}

/// Record number `index`: the number, followed by up to about two sectors of bytes that depend on it.
pub(crate) fn record(index: usize) -> Vec<u8> {
    let mut bytes = (index as u64).to_le_bytes().to_vec();
    bytes.extend((0..(index * 397) % 900).map(|at| (at + index) as u8));
    bytes
}

pub(crate) fn records(range: std::ops::Range<usize>) -> Records {
    let mut records = Records::new();
    range.for_each(|index| records.push(&record(index)));
    records
}

/// Segment and number of a replayed record.
pub(crate) type Replayed = (SegmentNumber, usize);

/// Opens the log and returns what it replays. Panics if a record's content is wrong.
pub(crate) fn open(files: &SimulatedDisk, options: WalOptions) -> Result<(Wal, Vec<Replayed>), WalError> {
    let mut replayed = Vec::new();
    let wal = Wal::open(Arc::new(files.clone()), directory(), options, &mut |segment, bytes| {
        let index = u64::from_le_bytes(bytes[..8].try_into().expect("every record begins with its number")) as usize;
        assert_eq!(bytes, record(index), "record {index} is not what was written");
        replayed.push((segment, index));
        Ok(())
    })?;
    Ok((wal, replayed))
}

pub(crate) fn replayed(files: &SimulatedDisk) -> Result<Vec<usize>, WalError> {
    Ok(open(files, tiny())?.1.into_iter().map(|(_, index)| index).collect())
}

/// A frame found by its magic number, without the padding of its last sector.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct FoundFrame {
    pub(crate) path: PathBuf,
    pub(crate) start: usize,
    pub(crate) end: usize,
}

/// All frames on the disk, by file and offset. Without recycled files this is also their order in the log.
pub(crate) fn frames(files: &SimulatedDisk) -> Vec<FoundFrame> {
    let mut found = Vec::new();
    for path in files.paths() {
        let bytes = files.read(&path).expect("the path was just listed");
        for start in (0..bytes.len()).step_by(512) {
            if bytes[start..].starts_with(b"RLfr") {
                let payload = u32::from_le_bytes(bytes[start + 48..start + 52].try_into().expect("four bytes"));
                found.push(FoundFrame { path: path.clone(), start, end: start + 64 + payload as usize });
            }
        }
    }
    found
}
