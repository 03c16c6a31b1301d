//! The log itself: open, append, release, close. Used by one thread.

use crate::files::Files;
use crate::format::{
    self, FIRST_FRAME_OFFSET, FRAME_HEADER_BYTES, FrameHeader, PAGE_BYTES, RECORD_BYTES_MAX, SECTOR_BYTES,
};
use crate::options::WalOptions;
use crate::records::Records;
use crate::replay::{self, LogEnd, ReplaySink, ReplaySummary, ReplayedSegment};
use crate::segment_pool::{FileKind, Segment, SegmentPool, SegmentPreparer};
use crate::{SegmentNumber, WalError};
use bytes::Bytes;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

/// Totals since the log was opened.
#[derive(Clone, Copy, Default)]
pub(crate) struct WrittenTotals {
    pub(crate) frames: u64,
    pub(crate) records: u64,
    /// Bytes of frames, without the padding at the end of pages.
    pub(crate) bytes: u64,
}

/// A write-ahead log that is open for appending.
///
/// Dropping it without [`Wal::close`] has the same effect as a crash. Acknowledged records are safe, but the next start
/// can't tell damage to the last frame from a torn tail.
pub struct Wal {
    options: WalOptions,
    preparer: SegmentPreparer,
    log_id: u64,
    /// The segment being written. It is also the last one in `live`.
    current: Segment,
    /// Where the next frame goes in `current`.
    position: u64,
    /// All segments that are not released, from the lowest to the current one.
    live: VecDeque<ReplayedSegment>,
    /// Prepared segments after the current one that were found at startup. Those prepared since then follow them.
    ahead: VecDeque<Segment>,
    next_frame: u64,
    first_needed: SegmentNumber,
    /// The frame being built: space for its header, then the payload.
    frame: Vec<u8>,
    work: WrittenTotals,
    /// Whether the last frame is the marker of a clean shutdown.
    marked: bool,
    /// Whether a write or sync has failed (P2, durable before answered).
    failed: bool,
    recovery: ReplaySummary,
}

impl Wal {
    /// Opens the log in `directory`, or creates one, and passes every record to `replay` in order.
    ///
    /// When this returns, all replayed records are durable. Memory use doesn't depend on the size of the log. A
    /// record's bytes share the memory of their frame and keep it alive.
    ///
    /// # Errors
    ///
    /// Damage, an unknown format, a record that `replay` rejects, or a failed file operation. None of these changes the
    /// log's content.
    pub fn open(
        files: Arc<dyn Files>,
        directory: &Path,
        options: WalOptions,
        replay: &mut dyn FnMut(SegmentNumber, Bytes) -> Result<(), String>,
    ) -> Result<Wal, WalError> {
        let options = options.rounded();
        let io = |operation, error| WalError::io(operation, directory, error);
        files.create_directory(directory).map_err(|error| io("create", error))?;
        let (mut segments, mut spares) = (Vec::new(), Vec::new());
        for name in files.list(directory).map_err(|error| io("list", error))? {
            match FileKind::parse(&name) {
                Some((FileKind::Segment, number)) => segments.push(number),
                Some((FileKind::Spare, number)) => spares.push(FileKind::Spare.path(directory, number)),
                Some((FileKind::Unfinished, number)) => {
                    let path = FileKind::Unfinished.path(directory, number);
                    files.remove(&path).map_err(|error| WalError::io("remove", &path, error))?;
                }
                None => {
                    tracing::warn!(name, directory = %directory.display(), "ignoring a file that doesn't belong to the log");
                }
            }
        }
        segments.sort_unstable();
        spares.sort_unstable();
        let wal = if segments.is_empty() {
            if let Some(spare) = spares.first() {
                // A segment is released only while a later one is in use.
                return Err(WalError::damaged(spare, 0, "there is a released segment, but none in use"));
            }
            Wal::create(files, directory, options)?
        } else {
            Wal::recover(&files, directory, options, &segments, spares, replay)?
        };
        if let Some(cut) = &wal.recovery.cut
            && !wal.recovery.closed_cleanly
        {
            tracing::info!(file = %cut.file.display(), offset = cut.offset, what = cut.what, "the log was not closed cleanly; it ends here");
        }
        Ok(wal)
    }

    fn create(files: Arc<dyn Files>, directory: &Path, options: WalOptions) -> Result<Wal, WalError> {
        let log_id = match options.log_id {
            Some(log_id) => log_id,
            None => getrandom::u64().map_err(|error| {
                WalError::io("draw a random id for", directory, std::io::Error::other(error.to_string()))
            })?,
        };
        let number = SegmentNumber(1);
        let mut pool = SegmentPool::new(files, directory, log_id, number, &options);
        let Some(current) = pool.prepare(options.first_segment_bytes)? else {
            return Err(WalError::Failed);
        };
        let end = LogEnd {
            log_id,
            recovery: ReplaySummary { created: true, ..ReplaySummary::default() },
            segments: vec![ReplayedSegment { number, bytes: current.bytes, first_frame: 1 }],
            segment: 0,
            offset: FIRST_FRAME_OFFSET,
            next_frame: 1,
            first_needed: number,
            last_frame: None,
        };
        Wal::start(options, pool, end, current, VecDeque::new())
    }

    fn recover(
        files: &Arc<dyn Files>,
        directory: &Path,
        options: WalOptions,
        numbers: &[SegmentNumber],
        spares: Vec<PathBuf>,
        sink: ReplaySink<'_>,
    ) -> Result<Wal, WalError> {
        let mut end = replay::replay(&**files, directory, numbers, sink)?;
        let open = |number| Ok::<_, WalError>(replay::open_segment(&**files, directory, number, Some(end.log_id))?.0);
        if let Some((number, offset, frame)) = end.last_frame.as_ref() {
            // P2 (durable before answered): the sync of this last frame may have failed or never run. The page cache
            // may then show data that the disk doesn't have, and consider it clean, so that a sync alone would do
            // nothing. Writing it again makes sure. For all earlier frames, the sync has returned.
            let segment = open(*number)?;
            let write = segment.file.write_at(frame, *offset);
            write.map_err(|error| WalError::io("write", &segment.path, error))?;
            segment.file.sync_data().map_err(|error| WalError::io("sync", &segment.path, error))?;
        }
        let current = open(end.segments[end.segment].number)?;
        let next = end.segments.last().map_or(current.number, |last| last.number).next();
        let ahead: Result<VecDeque<_>, WalError> =
            end.segments.split_off(end.segment + 1).iter().map(|found| open(found.number)).collect();
        let ahead = ahead?;
        let mut pool = SegmentPool::new(files.clone(), directory, end.log_id, next, &options);
        for spare in spares {
            pool.adopt_spare(spare)?;
        }
        files.sync_directory(directory).map_err(|error| WalError::io("sync", directory, error))?;
        Wal::start(options, pool, end, current, ahead)
    }

    fn start(
        options: WalOptions,
        pool: SegmentPool,
        end: LogEnd,
        current: Segment,
        ahead: VecDeque<Segment>,
    ) -> Result<Wal, WalError> {
        let preparer = if options.background { SegmentPreparer::spawn(pool)? } else { SegmentPreparer::inline(pool) };
        let mut wal = Wal {
            options,
            preparer,
            log_id: end.log_id,
            current,
            position: end.offset,
            live: end.segments.into(),
            ahead,
            next_frame: end.next_frame,
            first_needed: end.first_needed,
            frame: Vec::new(),
            work: WrittenTotals::default(),
            marked: end.recovery.closed_cleanly,
            failed: false,
            recovery: end.recovery,
        };
        wal.hand_over_released();
        wal.order_ahead();
        Ok(wal)
    }

    /// What was found when the log was opened.
    pub fn recovery(&self) -> &ReplaySummary {
        &self.recovery
    }

    /// The lowest segment that is not released.
    pub fn first_segment(&self) -> SegmentNumber {
        self.live.front().map_or(self.current.number, |first| first.number)
    }

    /// The segment being written.
    pub fn current_segment(&self) -> SegmentNumber {
        self.current.number
    }

    /// Disk space of records that are not released, in bytes.
    pub fn bytes(&self) -> u64 {
        let all: u64 = self.live.iter().map(|segment| segment.bytes).sum();
        all - self.current.bytes + self.position
    }

    /// The first frame of each segment that is not released.
    pub(crate) fn first_frames(&self) -> impl Iterator<Item = u64> {
        self.live.iter().map(|segment| segment.first_frame)
    }

    pub(crate) fn next_frame(&self) -> u64 {
        self.next_frame
    }

    /// Makes the next frame begin a new segment, if `number` is the current one.
    pub(crate) fn leave_segment(&mut self, number: SegmentNumber) {
        if number == self.current.number {
            self.position = self.current.bytes;
        }
    }

    pub(crate) fn work(&self) -> WrittenTotals {
        self.work
    }

    /// Appends `records`. They are durable when this returns. The result is the segment of the first record. If the
    /// records don't fit into one frame, others may be in later segments.
    ///
    /// # Errors
    ///
    /// After a failed write or sync, every later call fails too (P2, durable before answered). A record that is too
    /// long changes nothing.
    pub fn append(&mut self, records: &Records) -> Result<SegmentNumber, WalError> {
        if records.encoded().len() <= self.options.frame_bytes_max {
            return self.append_group(std::iter::once(records));
        }
        check_lengths(records)?;
        let mut first = None;
        let mut rest = records.encoded();
        while !rest.is_empty() {
            let (bytes, count) = leading_records(rest, self.options.frame_bytes_max);
            self.begin_frame();
            self.frame.extend_from_slice(&rest[..bytes]);
            let segment = self.write_frame(count, false)?;
            first.get_or_insert(segment);
            rest = &rest[bytes..];
        }
        Ok(first.unwrap_or(self.current.number))
    }

    /// Appends several submissions as one frame. Together they must fit into a frame.
    pub(crate) fn append_group<'a>(
        &mut self,
        group: impl Iterator<Item = &'a Records>,
    ) -> Result<SegmentNumber, WalError> {
        self.begin_frame();
        let mut count = 0;
        for records in group {
            check_lengths(records)?;
            self.frame.extend_from_slice(records.encoded());
            count += records.len() as u32;
        }
        if count == 0 {
            return if self.failed { Err(WalError::Failed) } else { Ok(self.current.number) };
        }
        self.write_frame(count, false)
    }

    /// How many bytes a group may have to fit into one frame.
    pub(crate) fn frame_bytes_max(&self) -> usize {
        self.options.frame_bytes_max
    }

    /// Releases all segments below `number`: their records are no longer needed, and their files are reused or removed.
    /// The current segment always stays.
    ///
    /// # Errors
    ///
    /// As [`Wal::append`]: the release itself is written to the log before any file is removed.
    pub fn release_before(&mut self, number: SegmentNumber) -> Result<(), WalError> {
        if self.note_release(number) {
            self.begin_frame();
            self.write_frame(0, false)?;
        }
        Ok(())
    }

    /// Remembers a release, which takes effect with the next frame. Returns whether it releases anything.
    pub(crate) fn note_release(&mut self, number: SegmentNumber) -> bool {
        self.first_needed = self.first_needed.max(number.min(self.current.number));
        self.first_segment() < self.first_needed
    }

    /// Closes the log with a marker. With it, the next start can detect damage even to the last records.
    ///
    /// # Errors
    ///
    /// As [`Wal::append`].
    pub fn close(mut self) -> Result<(), WalError> {
        if self.failed {
            return Err(WalError::Failed);
        }
        if !self.marked {
            self.begin_frame();
            self.write_frame(0, true)?;
        }
        Ok(())
    }

    fn begin_frame(&mut self) {
        if self.frame.capacity() > 4 * self.options.frame_bytes_max {
            // An unusually long record doesn't keep its memory forever.
            self.frame = Vec::new();
        }
        self.frame.clear();
        self.frame.resize(FRAME_HEADER_BYTES, 0);
    }

    /// Writes the frame that was built, and syncs it.
    fn write_frame(&mut self, records: u32, closed: bool) -> Result<SegmentNumber, WalError> {
        if self.failed {
            return Err(WalError::Failed);
        }
        let outcome = self.try_write_frame(records, closed);
        // P2 (durable before answered): after any failure nothing is retried.
        self.failed = outcome.is_err();
        outcome
    }

    fn try_write_frame(&mut self, records: u32, closed: bool) -> Result<SegmentNumber, WalError> {
        self.preparer.check()?;
        let payload_bytes = self.frame.len() - FRAME_HEADER_BYTES;
        let frame_bytes = format::frame_bytes(payload_bytes);
        if self.position + frame_bytes > self.current.bytes {
            self.rotate(frame_bytes)?;
        }
        let first_needed_frame = self.live.iter().find(|segment| segment.number >= self.first_needed);
        let header = FrameHeader {
            log_id: self.log_id,
            segment: self.current.number,
            number: self.next_frame,
            first_needed: self.first_needed,
            first_needed_frame: first_needed_frame.map_or(self.next_frame, |segment| segment.first_frame),
            payload_bytes: payload_bytes as u32,
            records,
            payload_checksum: crc32c::crc32c(&self.frame[FRAME_HEADER_BYTES..]),
            closed,
        };
        self.frame[..FRAME_HEADER_BYTES].copy_from_slice(&header.encode());
        // Zeros up to the end of the page. Then the kernel never has to read a page to change part of it.
        let end = (self.position + frame_bytes).next_multiple_of(PAGE_BYTES).min(self.current.bytes);
        self.frame.resize((end - self.position) as usize, 0);
        let Segment { file, path, .. } = &self.current;
        file.write_at(&self.frame, self.position).map_err(|error| WalError::io("write", path, error))?;
        // P2 (durable before answered): a failed sync is never retried.
        let began = Instant::now();
        file.sync_data().map_err(|error| WalError::io("sync", path, error))?;
        metrics::histogram!("log_sync_duration_seconds").record(began.elapsed());
        self.position += frame_bytes;
        self.next_frame += 1;
        self.marked = closed;
        self.work.frames += 1;
        self.work.records += u64::from(records);
        self.work.bytes += frame_bytes;
        self.hand_over_released();
        self.order_ahead();
        Ok(self.current.number)
    }

    /// Moves to the next segment with room for `frame_bytes`. A segment that is too small stays empty.
    fn rotate(&mut self, frame_bytes: u64) -> Result<(), WalError> {
        let needed = (FIRST_FRAME_OFFSET + frame_bytes).next_multiple_of(PAGE_BYTES);
        loop {
            let next = match self.ahead.pop_front() {
                Some(next) => next,
                None => self.take_next(needed)?,
            };
            let (number, bytes) = (next.number, next.bytes);
            self.live.push_back(ReplayedSegment { number, bytes, first_frame: self.next_frame });
            self.current = next;
            self.position = FIRST_FRAME_OFFSET;
            if needed <= bytes {
                return Ok(());
            }
        }
    }

    /// The next segment that was ordered. If the disk was full at that time, there may be space by now.
    fn take_next(&mut self, needed: u64) -> Result<Segment, WalError> {
        while self.preparer.ordered() > 0 {
            match self.preparer.take() {
                Err(WalError::DiskFull { .. }) => {}
                outcome => return outcome,
            }
        }
        self.preparer.order(self.next_bytes().max(needed));
        self.preparer.take()
    }

    /// Orders the next segment, and more of them once the current one is mostly full. A log that hardly grows takes little
    /// space, and a new one does not keep the disk busy with segments that it may never need.
    fn order_ahead(&mut self) {
        if self.position > self.current.bytes / 8 {
            self.preparer.hurry(self.current.number.next());
        }
        let is_in_use = self.position > self.current.bytes / 4 * 3;
        let wanted = if is_in_use { self.options.segments_ahead.max(1) } else { 1 };
        while self.ahead.len() + self.preparer.ordered() < wanted {
            self.preparer.order(self.next_bytes());
        }
    }

    /// The size of a segment that is ordered now: each one is twice as large as the one before.
    fn next_bytes(&self) -> u64 {
        let before = self.ahead.len() + self.preparer.ordered();
        (0..=before).fold(self.current.bytes, |bytes, _| bytes.saturating_mul(2)).min(self.options.segment_bytes)
    }

    /// Passes on the segments that are no longer needed as of the last durable frame.
    fn hand_over_released(&mut self) {
        while let Some(first) = self.live.front()
            && first.number < self.first_needed
            && first.number < self.current.number
        {
            self.preparer.release(first.number, first.bytes);
            self.live.pop_front();
        }
    }
}

fn check_lengths(records: &Records) -> Result<(), WalError> {
    match records.longest_bytes() {
        bytes if bytes > RECORD_BYTES_MAX => Err(WalError::RecordTooLong { bytes, max: RECORD_BYTES_MAX }),
        _ => Ok(()),
    }
}

/// How many bytes and records of `encoded` go into the next frame: as many as fit into `bytes_max`, but at least one.
fn leading_records(encoded: &[u8], bytes_max: usize) -> (usize, u32) {
    let (mut bytes, mut count) = (0, 0);
    while bytes < encoded.len() {
        let next = bytes + format::record_bytes(&encoded[bytes..]);
        if count > 0 && next > bytes_max {
            break;
        }
        bytes = next;
        count += 1;
    }
    (bytes, count)
}

const _: () = assert!(PAGE_BYTES.is_multiple_of(SECTOR_BYTES));
