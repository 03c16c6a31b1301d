//! Reads a segment of an open log again, to find damage before the next start does (P3, damage).

use crate::files::Files;
use crate::format::{self, FIRST_FRAME_OFFSET, FRAME_HEADER_BYTES, FrameHeader};
use crate::segment_pool::{FileKind, Segment};
use crate::{SegmentNumber, WalError, replay};
use std::ops::Range;
use std::path::Path;

const STEP_BYTES: usize = 1 << 20;

/// Checks the frames of one segment, a step at a time.
///
/// A segment may be released and recycled meanwhile. So an error only counts if the log still has the segment afterwards.
pub struct SegmentCheck {
    segment: Segment,
    log_id: u64,
    /// The frames that are left, and where the first of them begins.
    frames: Range<u64>,
    offset: u64,
}

impl SegmentCheck {
    /// `frames` comes from [`Writer::durable_frames`](crate::Writer::durable_frames).
    ///
    /// # Errors
    /// [`WalError::Damaged`], [`WalError::Io`].
    pub fn begin(
        files: &dyn Files,
        directory: &Path,
        number: SegmentNumber,
        frames: Range<u64>,
    ) -> Result<SegmentCheck, WalError> {
        #[cfg(target_os = "linux")]
        if let Ok(file) = std::fs::File::open(FileKind::Segment.path(directory, number)) {
            // The page cache may have a good copy of a bad sector.
            let _only_advice = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        }
        let (segment, log_id) = replay::open_segment(files, directory, number, None)?;
        Ok(SegmentCheck { segment, log_id, frames, offset: FIRST_FRAME_OFFSET })
    }

    /// Whether the next start won't read this segment. A released one stays on the disk for a moment.
    pub fn is_removed(files: &dyn Files, directory: &Path, number: SegmentNumber) -> bool {
        let is_it =
            |name: &String| matches!(FileKind::parse(name), Some((FileKind::Segment, found)) if found == number);
        files.list(directory).is_ok_and(|names| !names.iter().any(is_it))
    }

    /// Checks about a megabyte, and returns its length. `None` if nothing is left.
    ///
    /// # Errors
    /// [`WalError::Damaged`], [`WalError::Io`].
    pub fn step(&mut self) -> Result<Option<u64>, WalError> {
        if self.frames.is_empty() {
            return Ok(None);
        }
        let start = self.offset;
        let mut content = self.read(start, STEP_BYTES)?;
        while !self.frames.is_empty() && self.offset - start < STEP_BYTES as u64 {
            let at = (self.offset - start) as usize;
            let expected = (self.log_id, self.segment.number, self.frames.start);
            let header = content.get(at..).and_then(FrameHeader::decode);
            let header = header.filter(|header| (header.log_id, header.segment, header.number) == expected);
            let header = header.ok_or_else(|| self.damaged())?;
            let payload = at + FRAME_HEADER_BYTES..at + FRAME_HEADER_BYTES + header.payload_bytes as usize;
            if payload.end > content.len() {
                content.extend(self.read(start + content.len() as u64, payload.end - content.len())?);
            }
            if content.get(payload).map(crc32c::crc32c) != Some(header.payload_checksum) {
                return Err(self.damaged());
            }
            self.offset += format::frame_bytes(header.payload_bytes as usize);
            self.frames.start += 1;
        }
        Ok(Some(self.offset - start))
    }

    fn read(&self, offset: u64, bytes: usize) -> Result<Vec<u8>, WalError> {
        let mut content = vec![0; bytes];
        let read = self.segment.file.read_at(&mut content, offset);
        content.truncate(read.map_err(|error| WalError::io("read", &self.segment.path, error))?);
        Ok(content)
    }

    fn damaged(&self) -> WalError {
        let what = format!("frame {} doesn't match its checksum", self.frames.start);
        WalError::damaged(&self.segment.path, self.offset, what)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RealFiles, Records, Wal, WalOptions, Writer, frame_positions};
    use std::sync::Arc;

    /// Guards against damage that only the next start notices, also in the last frame, and against a damaged segment that
    /// can't be left.
    #[test]
    fn damage_is_found_in_an_open_log_and_released() {
        let directory = tempfile::tempdir().unwrap();
        let options = || WalOptions { background: false, segment_bytes: 4 << 20, ..WalOptions::default() };
        let open = || Wal::open(Arc::new(RealFiles), directory.path(), options(), &mut |_, _| Ok(()));
        let writer = Writer::inline(open().unwrap(), |error| panic!("{error}"));
        let append = |bytes: usize| {
            let mut records = Records::new();
            records.push(&vec![7; bytes]);
            writer.submit(records, drop);
        };
        let check = |number| {
            let mut check =
                SegmentCheck::begin(&RealFiles, directory.path(), number, writer.durable_frames(number).unwrap())?;
            while check.step()?.is_some() {}
            Ok::<(), WalError>(())
        };
        [10, 3 * STEP_BYTES / 2, 20, 30].into_iter().for_each(append);
        let last = writer.counters().current_segment;
        (1..=last.0).for_each(|number| check(SegmentNumber(number)).unwrap());
        let path = FileKind::Segment.path(directory.path(), last);
        let whole = std::fs::read(&path).unwrap();
        let frames = frame_positions(&whole).unwrap();
        assert!(!frames.is_empty());
        for at in frames.iter().flat_map(|frame| [frame.start, frame.end - 1]).chain([20]) {
            let mut flipped = whole.clone();
            flipped[at] ^= 4;
            std::fs::write(&path, &flipped).unwrap();
            assert!(matches!(check(last), Err(WalError::Damaged { .. })), "byte {at}");
        }
        let is_removed = || SegmentCheck::is_removed(&RealFiles, directory.path(), last);
        assert!(!is_removed());
        writer.leave_segment(last);
        append(40);
        writer.release_before(last.next());
        assert_eq!(writer.durable_frames(last), None);
        assert!(is_removed());
        check(last.next()).unwrap();
        writer.shutdown().unwrap();
        open().unwrap();
    }
}
