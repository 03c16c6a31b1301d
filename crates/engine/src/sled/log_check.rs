//! Checks sled's log for damage before sled opens it.
//!
//! # Why
//!
//! When sled opens, it replays its log from the last snapshot on. If a message doesn't match its checksum, sled assumes
//! that the segment ends there, and continues with the next segment. Updates in the middle would be missing, and no
//! record's checksum would show it. So the same messages are checked here first. (Pages from before the snapshot are
//! checked by sled itself when it reads them.)
//!
//! # Damage, or just the end of the log?
//!
//! Nothing may be missing up to the newest snapshot or our own [marker](super::durable_marker), whichever is later. The
//! first gap after that is the end of the log. The segments' headers also name a stable LSN, but a header may reach the
//! disk before the bytes that it speaks for.
//!
//! Sled reuses segments from before the marker ([`durability`](super::durability)), so such a segment may be missing. A
//! power cut may also leave it half overwritten, under its old header. This looks like damage, but differs in one way:
//! later messages have replaced all of its pages.
//!
//! Version 0.2.0 let sled reuse segments by the headers alone. Its log may end before the LSN in a header only if this LSN
//! is in the marker's segment. Otherwise sled may have overwritten the last copy of a page.
//!
//! Not checked: whether all old segments that the snapshot needs are still in the file. Sled panics if the file was cut
//! in the middle, but no crash does that.

use super::directory::Directory;
use super::durability::IS_HOOKED;
use super::durable_marker::DurableMarker;
use super::log_format::{
    LogSegmentHeader, SEGMENT_BYTES, SEGMENT_HEADER_BYTES, SegmentEnd, pages_in_damaged, read_header, segment_of, walk,
};
use crate::EngineError;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

const SNAPSHOT_TRAILER_BYTES: usize = 12;

/// What has to change in an intact log before sled reads it.
#[derive(Debug)]
pub(super) struct LogRepair {
    /// Sled will find everything up to this LSN.
    pub durable_lsn: i64,
    /// LSN and offset of the segment with `durable_lsn`, if sled will replay it.
    pub last_durable_segment: Option<(i64, u64)>,
    /// Offsets of the segments after the end of the log, and of the half overwritten ones.
    pub useless_segments: Vec<u64>,
}

/// Checks everything that sled is about to replay.
///
/// # Errors
/// [`EngineError::Corrupt`] with the place of the damage, [`EngineError::Io`].
pub(super) fn check_log(directory: &Directory, file: &File, marker: &DurableMarker) -> Result<LogRepair, EngineError> {
    let path = directory.sled_file();
    let snapshot_lsn = newest_snapshot(directory)?;
    if snapshot_lsn < marker.snapshot_lsn {
        return Err(EngineError::corrupt(format!("the newest snapshot in {} is missing", directory.sled().display())));
    }
    let replayed_from = segment_of(snapshot_lsn.unwrap_or(0));
    let (offsets, claimed_lsn) = read_headers(file, &path, replayed_from)?;
    let mut marked_through = snapshot_lsn.map_or(-1, |lsn| lsn - 1).max(marker.stable_lsn);
    if !IS_HOOKED {
        marked_through = marked_through.max(claimed_lsn);
    }
    // The LSN up to which the log has no gap.
    let mut end_lsn = segment_of(marked_through.max(0)).max(replayed_from);
    if marked_through >= end_lsn && !offsets.contains_key(&end_lsn) {
        // The segment with the last marker may be missing for two reasons: sled has reused it, or sled found nothing in
        // it that it needed when it opened, and was about to start the next one.
        let is_used_again = !marker.limits_reuse && offsets.keys().any(|lsn| *lsn > end_lsn);
        let was_left = snapshot_lsn.is_some_and(|lsn| {
            segment_of(lsn) == end_lsn
                && (marker.stable_lsn < lsn || marker.stable_lsn + 1 == end_lsn + SEGMENT_BYTES as i64)
        });
        if is_used_again || was_left {
            end_lsn += SEGMENT_BYTES as i64;
        }
    }
    let mut durable_lsn = marked_through;
    let mut useless_segments = Vec::new();
    // Pages with a message in a damaged segment that nothing has replaced so far, and the place of the damage.
    let mut endangered = BTreeMap::new();
    let mut content = Vec::new();
    for (&lsn, &offset) in &offsets {
        if lsn > end_lsn {
            useless_segments.push(offset);
            continue;
        }
        read_segment(file, offset, &mut content).map_err(EngineError::io("read", &path))?;
        let replaced = |page| {
            if lsn <= marked_through {
                endangered.remove(&page);
            }
        };
        match walk(&content, lsn, replaced) {
            SegmentEnd::Whole(padding_at) if lsn == end_lsn => {
                end_lsn += SEGMENT_BYTES as i64;
                if !offsets.contains_key(&end_lsn) {
                    // Sled will erase the padding and continue there.
                    durable_lsn = durable_lsn.min(lsn + padding_at as i64 - 1);
                }
            }
            SegmentEnd::Whole(_) => {}
            SegmentEnd::Blob(at) => {
                return corrupt(&path, offset + at as u64, "a blob, which this program never writes");
            }
            SegmentEnd::BadAt(at) if lsn == end_lsn => end_lsn += at as i64,
            SegmentEnd::BadAt(at) => {
                endangered.extend(pages_in_damaged(&content, lsn).into_iter().map(|page| (page, offset + at as u64)));
                useless_segments.push(offset);
            }
        }
    }
    let may_have_reused = !marker.limits_reuse && segment_of(claimed_lsn) > segment_of(marked_through);
    if end_lsn <= if may_have_reused { claimed_lsn } else { marked_through } {
        let at = offsets.get(&segment_of(end_lsn)).map_or(0, |offset| offset + (end_lsn % SEGMENT_BYTES as i64) as u64);
        return corrupt(&path, at, "a message is missing or doesn't match its checksum");
    }
    if let Some(at) = endangered.into_values().min() {
        return corrupt(&path, at, "a message doesn't match its checksum");
    }
    let last_durable_segment = offsets.get_key_value(&segment_of(durable_lsn)).map(|(lsn, offset)| (*lsn, *offset));
    Ok(LogRepair { durable_lsn, last_durable_segment, useless_segments })
}

pub(super) fn corrupt<T>(path: &Path, at: u64, what: &str) -> Result<T, EngineError> {
    Err(EngineError::corrupt(format!("{} at byte {at}: {what}", path.display())))
}

/// The offsets of the segments from `first_lsn` on, by LSN, and the highest LSN that their headers call stable.
fn read_headers(file: &File, path: &Path, first_lsn: i64) -> Result<(BTreeMap<i64, u64>, i64), EngineError> {
    let (mut offsets, mut claimed_lsn) = (BTreeMap::new(), -1);
    for offset in segment_offsets(file, path)? {
        match read_header(file, offset).map_err(EngineError::io("read", path))? {
            LogSegmentHeader::Free => {}
            LogSegmentHeader::Damaged => return corrupt(path, offset, "a segment's header doesn't match its checksum"),
            LogSegmentHeader::Used { lsn, .. } if lsn < first_lsn => {}
            LogSegmentHeader::Used { lsn, stable_lsn } => {
                claimed_lsn = claimed_lsn.max(stable_lsn);
                if offsets.insert(lsn, offset).is_some() {
                    return corrupt(path, offset, "two segments have the same number");
                }
            }
        }
    }
    Ok((offsets, claimed_lsn))
}

/// The LSN up to which the newest snapshot reaches, after checking that the snapshot is intact. `None` if there is
/// none.
pub(super) fn newest_snapshot(directory: &Directory) -> Result<Option<i64>, EngineError> {
    let Some((lsn, path)) = directory.snapshots()?.pop_last() else { return Ok(None) };
    let content = fs::read(&path).map_err(EngineError::io("read", &path))?;
    let is_whole = content.len().checked_sub(SNAPSHOT_TRAILER_BYTES).is_some_and(|body_bytes| {
        let (body, trailer) = content.split_at(body_bytes);
        trailer[8..] == crc32fast::hash(body).to_le_bytes() && trailer[..8] == (body_bytes as u64).to_le_bytes()
    });
    if !is_whole {
        return Err(EngineError::corrupt(format!("{} doesn't match its checksum", path.display())));
    }
    Ok(Some(lsn))
}

fn segment_offsets(file: &File, path: &Path) -> Result<impl Iterator<Item = u64>, EngineError> {
    let file_bytes = file.metadata().map_err(EngineError::io("read", path))?.len();
    // Sled ignores a last segment without a complete header.
    Ok((0..(file_bytes.saturating_sub(SEGMENT_HEADER_BYTES as u64 - 1))).step_by(SEGMENT_BYTES))
}

/// Reads a segment. The last one may be shorter.
fn read_segment(file: &File, offset: u64, content: &mut Vec<u8>) -> std::io::Result<()> {
    content.resize(SEGMENT_BYTES, 0);
    let mut filled = 0;
    while filled < SEGMENT_BYTES {
        match file.read_at(&mut content[filled..], offset + filled as u64)? {
            0 => break,
            read => filled += read,
        }
    }
    content.truncate(filled);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sled::log_format::{
        KIND_CAP, KIND_LINK, KINDS_BLOB, KINDS_REPLACE, MESSAGE_HEADER_BYTES_MAX, encode_header,
    };

    const SEGMENT: i64 = SEGMENT_BYTES as i64;

    /// A message as sled writes it. Numbers up to 240 take one byte.
    fn message(kind: u8, segment_number: u8, body: &[u8]) -> Vec<u8> {
        let length = [251, body.len() as u8, (body.len() >> 8) as u8, (body.len() >> 16) as u8, 0];
        let rest = [&[kind], &length[..], &[segment_number, 7]].concat();
        let crc = !crc32fast::hash(&[body, &rest].concat());
        [&crc.to_le_bytes(), &rest[..], body].concat()
    }

    /// A segment with the given number of messages of 1000 bytes, or as many as fit.
    fn segment(lsn: i64, stable_lsn: i64, messages: usize) -> Vec<u8> {
        let mut content = encode_header(lsn, stable_lsn);
        let message = message(KIND_LINK, (lsn / SEGMENT) as u8, &[5; 1000]);
        let room = (SEGMENT_BYTES - MESSAGE_HEADER_BYTES_MAX - content.len()) / message.len();
        content.extend(message.repeat(messages.min(room)));
        if messages > room {
            let left = SEGMENT_BYTES - content.len();
            let header_bytes = message.len() - 1000;
            content.extend(self::message(KIND_CAP, (lsn / SEGMENT) as u8, &vec![0; left - header_bytes]));
        }
        content.resize(SEGMENT_BYTES, 0);
        content
    }

    fn whole(number: i64) -> Vec<u8> {
        segment(number * SEGMENT, number * SEGMENT - 1, usize::MAX)
    }

    /// Checks a file with these segments. The marker says how much was durable.
    fn audited(segments: &[Vec<u8>], stable_lsn: i64, limits_reuse: bool) -> Result<LogRepair, EngineError> {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::lock(temporary.path()).unwrap();
        directory.prepare().unwrap();
        fs::write(directory.sled_file(), segments.concat()).unwrap();
        let file = File::open(directory.sled_file()).unwrap();
        check_log(&directory, &file, &DurableMarker { stable_lsn, snapshot_lsn: None, limits_reuse })
    }

    /// Whether the log is accepted with a marker of version 0.2.0.
    fn is_sound(segments: &[Vec<u8>], stable_lsn: i64) -> bool {
        match audited(segments, stable_lsn, false) {
            Ok(_) => true,
            Err(EngineError::Corrupt { .. }) => false,
            Err(other) => panic!("{other}"),
        }
    }

    /// Guards against rejecting an intact log: segments in any order, free segments in between, a torn end.
    #[test]
    fn a_sound_log_is_accepted() {
        let free = vec![0; SEGMENT_BYTES];
        let tail = segment(3 * SEGMENT, 3 * SEGMENT - 1, 9);
        let mut torn = tail.clone();
        torn[20 + 8 * 1012 + 500] ^= 1;
        for tail in [tail, torn] {
            assert!(is_sound(&[whole(2), free.clone(), tail, whole(0), whole(1)], 3 * SEGMENT + 100));
        }
        assert!(is_sound(&[segment(0, -1, 0)], -1), "a store that was just created");
    }

    /// Guards against missing damage in a part that was once complete, whichever source says so.
    #[test]
    fn damage_before_the_end_is_noticed() {
        let damaged = |number| {
            let mut content = whole(number);
            content[500_000] ^= 0x10;
            content
        };
        let tail = segment(3 * SEGMENT, 3 * SEGMENT - 1, 9);
        for noted in [3 * SEGMENT + 100, 2 * SEGMENT, 0] {
            assert!(!is_sound(&[whole(0), damaged(1), whole(2), tail.clone()], noted), "noted through {noted}");
        }
        // Without a later header or marker, it counts as the end of the log.
        assert!(is_sound(&[whole(0), damaged(1)], SEGMENT));
        assert!(!is_sound(&[whole(0), damaged(1)], SEGMENT + 600_000));
    }

    /// Guards against confusing a lost segment with a reused one.
    #[test]
    fn a_segment_after_the_note_is_not_missed() {
        let tail = segment(4 * SEGMENT, 3 * SEGMENT, 9);
        let given_away = [whole(1), whole(2), whole(3), tail.clone()];
        assert!(is_sound(&given_away, SEGMENT + 5));
        assert!(is_sound(&given_away[1..], SEGMENT + 5), "the noted segment itself");
        assert!(!is_sound(&given_away[2..], SEGMENT + 5), "one after it");
        // The last header says that segment 3 was complete. Without that, segment 3 may be missing, and sled ends the
        // log there.
        assert!(!is_sound(&[whole(1), whole(2), tail], SEGMENT + 5));
        let unsure = segment(4 * SEGMENT, 3 * SEGMENT - 1, 9);
        assert!(is_sound(&[whole(1), whole(2), unsure], SEGMENT + 5));
        assert!(!is_sound(&[whole(1)], 2 * SEGMENT + 5), "the end");
    }

    /// Guards against believing a header that reached the disk before the bytes that it calls stable.
    #[test]
    fn the_log_ends_at_its_first_gap_after_the_marker() {
        let mut torn = whole(1);
        torn[512_000..516_096].fill(0);
        let log = [whole(0), torn, whole(2), whole(3)];
        let repair = audited(&log, SEGMENT + 100, true).unwrap();
        assert_eq!(repair.useless_segments, [2 * SEGMENT as u64, 3 * SEGMENT as u64]);
        assert_eq!(repair.last_durable_segment, Some((SEGMENT, SEGMENT as u64)));
        assert!(audited(&log, SEGMENT + 600_000, true).is_err(), "a gap before the marker");
        assert!(audited(&log[2..], SEGMENT + 100, true).is_err(), "the marker's segment is missing");
        assert!(is_sound(&log[..3], SEGMENT + 100), "version 0.2.0 can't have reused anything yet");
        assert!(!is_sound(&log, SEGMENT + 100), "version 0.2.0 may have");
    }

    /// Guards against a marker in padding that sled erases, which would then count as lost data.
    #[test]
    fn the_marker_leaves_the_padding_at_the_end_of_the_log() {
        let SegmentEnd::Whole(padding_at) = walk(&whole(0), 0, drop) else { panic!("not whole") };
        assert_eq!(audited(&[whole(0)], SEGMENT - 1, true).unwrap().durable_lsn, padding_at as i64 - 1);
        assert_eq!(audited(&[whole(0), whole(1)], SEGMENT - 1, true).unwrap().durable_lsn, SEGMENT - 1);
    }

    /// Guards against a store that can't be opened after a crash while a segment was reused, and against taking damage
    /// for that.
    #[test]
    fn a_segment_that_is_being_written_again_is_no_damage() {
        let mut overwritten = whole(0);
        overwritten[699_904..700_416].fill(6);
        let mut replacing = segment(2 * SEGMENT, 2 * SEGMENT - 1, 0);
        let replacement = message(KINDS_REPLACE[3], 2, &[6; 3000]);
        replacing[SEGMENT_HEADER_BYTES..][..replacement.len()].copy_from_slice(&replacement);
        let log = [overwritten, whole(1), replacing];
        assert_eq!(audited(&log, 2 * SEGMENT + 100, true).unwrap().useless_segments, [0]);
        assert!(audited(&log[..2], 2 * SEGMENT - 1, true).is_err(), "its page is still needed");
        let mut only_message = segment(0, -1, 1);
        only_message[500] ^= 1;
        assert!(audited(&[only_message, whole(1)], SEGMENT + 100, true).is_err(), "the bad message is still needed");
    }

    /// Guards against content in separate files, which sled never syncs.
    #[test]
    fn a_blob_is_refused() {
        let mut content = segment(0, -1, 0);
        let blob = message(KINDS_BLOB[1], 0, &8i64.to_le_bytes());
        content[SEGMENT_HEADER_BYTES..SEGMENT_HEADER_BYTES + blob.len()].copy_from_slice(&blob);
        assert!(audited(&[content], -1, true).unwrap_err().to_string().contains("blob"));
    }
}
