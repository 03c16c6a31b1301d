//! The format of sled's log, as far as [`log_check`](super::log_check) has to know it.
//!
//! From sled's `pagecache/{logger,iterator,snapshot}.rs` and `serialization.rs`. Integers are little-endian.
//!
//! ```text
//! file     = segments of SEGMENT_BYTES, in any order; all zero where free
//! segment  = crc32 ^ ~0 u32, lsn ^ i64::MAX, stable lsn ^ i64::MAX; messages; fewer than 32 bytes of anything
//! message  = crc32 ^ ~0 u32 (of body, then of what follows), kind u8, length, segment number, page: varints; body
//! snapshot = body, its length u64, crc32 of the body u32; the name has the lsn in hexadecimal
//! ```

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

pub(super) const SEGMENT_HEADER_BYTES: usize = 20;
/// No message starts in the last bytes of a segment.
pub(super) const MESSAGE_HEADER_BYTES_MAX: usize = 32;
/// A disk writes this many bytes completely or not at all.
const SECTOR_BYTES: usize = 512;

pub(super) const KIND_CAP: u8 = 2;
const KIND_BATCH_MANIFEST: u8 = 3;
/// Messages that make all earlier ones of their page useless.
pub(super) const KINDS_REPLACE: [u8; 4] = [4, 5, 6, 8];
pub(super) const KIND_LINK: u8 = 10;
const KIND_MAX: u8 = 11;
/// Messages whose content is in a separate file.
pub(super) const KINDS_BLOB: [u8; 3] = [7, 9, 11];

/// The LSN at which a segment starts, for any LSN in it.
pub(super) fn segment_of(lsn: i64) -> i64 {
    lsn - lsn % SEGMENT_BYTES as i64
}

pub(super) enum LogSegmentHeader {
    Free,
    Damaged,
    Used { lsn: i64, stable_lsn: i64 },
}

impl LogSegmentHeader {
    pub(super) fn parse(header: &[u8; SEGMENT_HEADER_BYTES]) -> LogSegmentHeader {
        if *header == [0; SEGMENT_HEADER_BYTES] {
            return LogSegmentHeader::Free;
        }
        let (crc, numbers) = header.split_at(4);
        let number = |at: usize| {
            let mut bytes = [0; 8];
            bytes.copy_from_slice(&numbers[at..at + 8]);
            i64::from_le_bytes(bytes) ^ i64::MAX
        };
        let (lsn, stable_lsn) = (number(0), number(8));
        let is_whole = crc == (!crc32fast::hash(numbers)).to_le_bytes();
        if is_whole && lsn >= 0 && lsn == segment_of(lsn) {
            LogSegmentHeader::Used { lsn, stable_lsn }
        } else {
            LogSegmentHeader::Damaged
        }
    }
}

pub(super) fn read_header(file: &File, offset: u64) -> io::Result<LogSegmentHeader> {
    let mut header = [0; SEGMENT_HEADER_BYTES];
    file.read_exact_at(&mut header, offset)?;
    Ok(LogSegmentHeader::parse(&header))
}

pub(super) fn encode_header(lsn: i64, stable_lsn: i64) -> Vec<u8> {
    let numbers = [(lsn ^ i64::MAX).to_le_bytes(), (stable_lsn ^ i64::MAX).to_le_bytes()].concat();
    [&(!crc32fast::hash(&numbers)).to_le_bytes(), &numbers[..]].concat()
}

/// Where the valid messages of a segment end.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum SegmentEnd {
    /// The segment is full. From this byte on it has only padding.
    Whole(usize),
    /// At this byte, which is followed by something else.
    BadAt(usize),
    /// At this byte, with a kind of message that this program never causes.
    Blob(usize),
}

/// Checks the messages of a segment in order. Calls `replaced` for each page that one of them replaces.
pub(super) fn walk(content: &[u8], lsn: i64, mut replaced: impl FnMut(u64)) -> SegmentEnd {
    let mut at = SEGMENT_HEADER_BYTES;
    while at + MESSAGE_HEADER_BYTES_MAX <= SEGMENT_BYTES {
        let message = LogMessage::parse(content.get(at..).unwrap_or_default(), lsn).filter(LogMessage::is_intact);
        let Some(message) = message else { return SegmentEnd::BadAt(at) };
        match message.kind {
            KIND_CAP => return SegmentEnd::Whole(at),
            kind if KINDS_BLOB.contains(&kind) => return SegmentEnd::Blob(at),
            kind if KINDS_REPLACE.contains(&kind) => replaced(message.page),
            _ => {}
        }
        at += message.bytes();
    }
    SegmentEnd::Whole(SEGMENT_BYTES)
}

/// The pages that a damaged segment is known to have messages for.
pub(super) fn pages_in_damaged(content: &[u8], lsn: i64) -> BTreeSet<u64> {
    let mut pages = BTreeSet::new();
    let (mut at, mut is_message_start) = (SEGMENT_HEADER_BYTES, true);
    while at < content.len() {
        let message = LogMessage::parse(&content[at..], lsn);
        let is_intact = message.as_ref().is_some_and(LogMessage::is_intact);
        // The header of a bad message still names its page, unless a torn write can have changed a part of it.
        let known = message.filter(|message| {
            is_intact || (is_message_start && at % SECTOR_BYTES + message.header.len() <= SECTOR_BYTES)
        });
        if let Some(message) = &known
            && (message.kind == KIND_LINK || KINDS_REPLACE.contains(&message.kind))
        {
            pages.insert(message.page);
        }
        at += known.filter(|_| is_intact).map_or(1, |message| message.bytes());
        is_message_start = is_intact;
    }
    pages
}

/// A message whose checksum isn't compared yet.
struct LogMessage<'a> {
    kind: u8,
    page: u64,
    header: &'a [u8],
    body: &'a [u8],
}

impl LogMessage<'_> {
    /// `None` unless `input` begins like a message of the segment at `lsn`.
    fn parse(input: &[u8], lsn: i64) -> Option<LogMessage<'_>> {
        let (&kind, mut rest) = input.get(4..)?.split_first()?;
        if kind == 0 || kind > KIND_MAX {
            return None;
        }
        let length = usize::try_from(take_varint(&mut rest)?).ok()?;
        let is_of_segment = take_varint(&mut rest)? == (lsn / SEGMENT_BYTES as i64) as u64;
        if !is_of_segment || (kind == KIND_BATCH_MANIFEST && length != 8) {
            return None;
        }
        let page = take_varint(&mut rest)?;
        Some(LogMessage { kind, page, header: &input[..input.len() - rest.len()], body: rest.get(..length)? })
    }

    fn is_intact(&self) -> bool {
        let (crc, header) = self.header.split_at(4);
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(self.body);
        hasher.update(header);
        crc == (!hasher.finalize()).to_le_bytes()
    }

    fn bytes(&self) -> usize {
        self.header.len() + self.body.len()
    }
}

/// Reads one of sled's variable-length integers.
fn take_varint(input: &mut &[u8]) -> Option<u64> {
    let (&first, rest) = input.split_first()?;
    let (number, bytes) = match first {
        0..=240 => (u64::from(first), 0),
        241..=248 => (240 + 256 * (u64::from(first) - 241) + u64::from(*rest.first()?), 1),
        249 => (2288 + 256 * u64::from(*rest.first()?) + u64::from(*rest.get(1)?), 2),
        _ => {
            let bytes = usize::from(first) - 247;
            let mut number = [0; 8];
            number[..bytes].copy_from_slice(rest.get(..bytes)?);
            (u64::from_le_bytes(number), bytes)
        }
    };
    *input = &rest[bytes..];
    Some(number)
}

/// Sled writes and reuses its file in units of this size. It is stored with the data and can't be changed later.
pub(super) const SEGMENT_BYTES: usize = 2 << 20;
