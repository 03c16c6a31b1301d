//! The files of the write-ahead log. The input replaces the first segment.
//!
//! The checksums are corrected, because otherwise they would reject nearly every input.

use crate::Target;
use doubles::simulated_disk::SimulatedDisk;
use std::path::Path;
use std::sync::Arc;
use wal::{Records, Wal, WalOptions};

pub(super) const TARGET: Target = Target { name: "write_ahead_log", seeds, check };

const SECTOR_BYTES: usize = 512;

fn options() -> WalOptions {
    WalOptions {
        segment_bytes: 8192,
        first_segment_bytes: 4096,
        frame_bytes_max: 1500,
        fill_step_bytes: 4096,
        background: false,
        log_id: Some(42),
        ..WalOptions::default()
    }
}

/// A log with two segments.
fn disk(closed: bool) -> SimulatedDisk {
    let files = SimulatedDisk::new();
    let mut wal = open(&files).expect("an empty disk is a new log");
    for length in [3, 700, 0, 900, 400, 900, 800] {
        let mut records = Records::new();
        records.push(&vec![7; length]);
        records.push(b"second");
        wal.append(&records).expect("the disk works");
    }
    if closed {
        wal.close().expect("the disk works");
    }
    files
}

fn open(files: &SimulatedDisk) -> Result<Wal, wal::WalError> {
    Wal::open(Arc::new(files.clone()), Path::new("/log"), options(), &mut |_, _| Ok(()))
}

fn seeds() -> Vec<Vec<u8>> {
    let first = |files: SimulatedDisk| files.paths().first().and_then(|path| files.read(path)).expect("a segment");
    [false, true].map(|closed| first(disk(closed))).into()
}

fn check(input: &[u8]) {
    let mut corrected = input.to_vec();
    correct_checksums(&mut corrected);
    for content in [input.to_vec(), corrected] {
        let files = disk(false);
        let path = files.paths().swap_remove(0);
        files.replace(&path, content);
        let Ok(mut wal) = open(&files) else { continue };
        // What was accepted once must stay readable.
        let mut records = Records::new();
        records.push(b"later");
        wal.append(&records).expect("the disk works");
        drop(wal);
        open(&files).expect("an accepted log can be opened again");
    }
}

/// See `crates/wal/src/format.rs`.
fn correct_checksums(segment: &mut [u8]) {
    let put = |bytes: &mut [u8], at: usize, checksum: u32| bytes[at..at + 4].copy_from_slice(&checksum.to_le_bytes());
    let number = |bytes: &[u8], at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
    if segment.len() >= 64 {
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&segment[0..12]), &segment[16..64]);
        put(segment, 12, checksum);
    }
    for start in (SECTOR_BYTES..segment.len()).step_by(SECTOR_BYTES) {
        let frame = &mut segment[start..];
        if frame.len() < 64 || !frame.starts_with(b"RLfr") {
            continue;
        }
        let (header, rest) = frame.split_at_mut(64);
        let payload_bytes = (number(header, 48) as usize).min(rest.len());
        let payload = &mut rest[..payload_bytes];
        let mut at = 0;
        while at + 8 <= payload.len() {
            let end = (at + 8).saturating_add(number(payload, at) as usize).min(payload.len());
            let checksum = crc32c::crc32c_append(crc32c::crc32c(&payload[at..at + 4]), &payload[at + 8..end]);
            put(payload, at + 4, checksum);
            at = end;
        }
        put(header, 56, crc32c::crc32c(payload));
        let checksum = crc32c::crc32c(&header[8..]);
        put(header, 4, checksum);
    }
}
