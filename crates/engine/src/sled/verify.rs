//! Checks sled's files on the disk while sled uses them.
//!
//! A step checks one segment. Messages that later ones have replaced count too, because the next start may replay them. The
//! long values follow after the last segment.
//!
//! Not noticed: a segment that is zero from end to end, which is how free segments look.

use super::durable_marker::MarkerFile;
use super::log_check::{corrupt, newest_snapshot};
use super::log_format::{LogSegmentHeader, MESSAGE_HEADER_BYTES_MAX, SEGMENT_BYTES, SegmentEnd, walk};
use super::{SledEngine, layout, watchdog};
use crate::store_failure::write_panicked;
use crate::uncached_file::{UncachedFile, evict_file};
use crate::{EngineError, VerifyStep};
use std::fs;

impl SledEngine {
    /// See [`Engine::verify_step`](crate::Engine::verify_step). The position is the segment's index.
    pub(super) fn verify_segment(&self, position: &[u8]) -> Result<VerifyStep, EngineError> {
        let index = position.try_into().map_or(0, u32::from_le_bytes);
        if index == 0 {
            self.verify_small_files()?;
        }
        let offset = u64::from(index) * SEGMENT_BYTES as u64;
        let read_bytes = self.check_segment(offset).or_else(|_| {
            // Sled may have been writing there. Readers can make it write too.
            let _quiet = self.keyspaces.write().map_err(|_| write_panicked())?;
            watchdog::flush(&self.db).map_err(|error| self.fail("write", error))?;
            self.check_segment(offset)
        })?;
        let next = if read_bytes > 0 { (index + 1).to_le_bytes().to_vec() } else { layout::place_key(0, 0) };
        Ok(VerifyStep { read_bytes, next: Some(next) })
    }

    /// Returns the segment's length in the file.
    fn check_segment(&self, offset: u64) -> Result<u64, EngineError> {
        let written_lsn = self.db.context.pagecache.log.stable_offset();
        let content = UncachedFile::open(&self.path).and_then(|file| file.read(offset, SEGMENT_BYTES));
        let content = content.map_err(EngineError::io("read", &self.path))?;
        let bad_at = match content.first_chunk().map(LogSegmentHeader::parse) {
            Some(LogSegmentHeader::Used { lsn, .. }) => match walk(&content, lsn, drop) {
                SegmentEnd::Whole(_) => None,
                // Sled leaves a segment without padding if it starts at the last place where a message fits.
                SegmentEnd::BadAt(at) if at + MESSAGE_HEADER_BYTES_MAX == SEGMENT_BYTES => None,
                SegmentEnd::BadAt(at) | SegmentEnd::Blob(at) => Some(at).filter(|at| lsn + *at as i64 <= written_lsn),
            },
            // A segment without a header is free, and sled has filled it with zeros.
            _ => content.iter().position(|byte| *byte != 0),
        };
        match bad_at {
            Some(at) => corrupt(&self.path, offset + at as u64, "the content doesn't match its checksum"),
            None => Ok(content.len() as u64),
        }
    }

    /// The files that only the next start reads.
    fn verify_small_files(&self) -> Result<(), EngineError> {
        self.directory.verify_format()?;
        let (conf, marker) = (self.directory.sled().join("conf"), self.directory.marker_file());
        for path in self.directory.snapshots()?.values().chain([&conf, &marker]) {
            evict_file(path)?;
        }
        let content = fs::read(&conf).map_err(EngineError::io("read", &conf))?;
        if content.split_last_chunk().is_none_or(|(body, crc)| *crc != crc32fast::hash(body).to_le_bytes()) {
            return corrupt(&conf, 0, "the content doesn't match its checksum");
        }
        let snapshot_lsn = newest_snapshot(&self.directory)?;
        let checked = self.durability.with_marker(|newest| {
            if snapshot_lsn < newest.snapshot_lsn {
                return Err(EngineError::corrupt(format!("the snapshot of {} is missing", self.path.display())));
            }
            if MarkerFile::open(&marker)?.newest() != newest {
                return corrupt(&marker, 0, "the content doesn't match its checksum");
            }
            Ok(())
        });
        checked.unwrap_or_else(|| self.usable())
    }
}
