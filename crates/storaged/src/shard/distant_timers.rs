//! Timers that don't fit into a shard's memory. They wait in a file until they are due.
//!
//! The file consists of blocks with a few hundred timers that end at about the same time. Only the earliest end time of each
//! block stays in memory. The file has no name and is never synced, because a new primary reads all lifetimes from the store
//! anyway.

use bytes::{Buf, BufMut, Bytes};
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Bound;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use types::Seq;

const BLOCK_BYTES: usize = 16 << 10;
/// A block is a checksum, the number of its timers, and the timers.
const HEADER_BYTES: usize = 8;
/// The encoded size of a timer without its key.
const TIMER_BYTES: usize = 26;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct DistantTimer {
    pub(super) end_ms: u64,
    pub(super) version: Seq,
    pub(super) slot: usize,
    /// How often the slot's replica had ceased to serve when the timer was written. A timer of an earlier tenure is dropped.
    pub(super) tenure: u32,
    pub(super) key: Bytes,
}

/// The earliest end time in a block, and the block's offset in the file.
type Block = (u64, u64);

#[derive(Debug, Default)]
pub(super) struct DistantTimers {
    directory: PathBuf,
    file: Option<File>,
    blocks: BTreeSet<Block>,
    free_offsets: Vec<u64>,
    last_taken: Block,
    /// The blocks that the present sweep has not taken yet.
    unswept: BTreeSet<Block>,
    timers: usize,
}

impl DistantTimers {
    pub(super) fn new(directory: PathBuf) -> DistantTimers {
        DistantTimers { directory, ..DistantTimers::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.timers
    }

    pub(super) fn first_end_ms(&self) -> Option<u64> {
        self.blocks.first().map(|(end_ms, _)| *end_ms)
    }

    /// Writes as many timers as fit into a block, and returns them.
    pub(super) fn add(&mut self, timers: impl Iterator<Item = DistantTimer>) -> io::Result<Vec<DistantTimer>> {
        let mut bytes = HEADER_BYTES;
        let fits = |timer: &DistantTimer| {
            bytes += TIMER_BYTES + timer.key.len();
            bytes <= BLOCK_BYTES
        };
        let timers: Vec<_> = timers.take_while(fits).collect();
        let Some(first_ms) = timers.iter().map(|timer| timer.end_ms).min() else { return Ok(timers) };
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile_in(&self.directory)?),
        };
        let offset = self.free_offsets.last().copied().unwrap_or((self.blocks.len() * BLOCK_BYTES) as u64);
        file.write_all_at(&encode(&timers), offset)?;
        self.free_offsets.pop();
        self.blocks.insert((first_ms, offset));
        self.timers += timers.len();
        Ok(timers)
    }

    /// Removes the block with the earliest end time, and returns its timers.
    pub(super) fn take_first(&mut self) -> io::Result<Vec<DistantTimer>> {
        self.take(self.blocks.first().copied())
    }

    /// [`DistantTimers::take_next`] takes each of the present blocks before any later one.
    pub(super) fn begin_sweep(&mut self) {
        self.unswept.clone_from(&self.blocks);
    }

    pub(super) fn is_sweeping(&self) -> bool {
        !self.unswept.is_empty()
    }

    /// Removes a block and returns its timers. Successive calls cycle through all blocks.
    pub(super) fn take_next(&mut self) -> io::Result<Vec<DistantTimer>> {
        let mut later = self.blocks.range((Bound::Excluded(self.last_taken), Bound::Unbounded));
        let block = self.unswept.first().or_else(|| later.next()).or(self.blocks.first()).copied();
        self.last_taken = block.unwrap_or_default();
        self.take(block)
    }

    fn take(&mut self, block: Option<Block>) -> io::Result<Vec<DistantTimer>> {
        let (Some(block @ (_, offset)), Some(file)) = (block, &self.file) else { return Ok(Vec::new()) };
        let mut content = vec![0; BLOCK_BYTES];
        file.read_exact_at(&mut content, offset)?;
        let timers = decode(content.into()).ok_or_else(|| io::Error::other("a block doesn't match its checksum"))?;
        self.blocks.remove(&block);
        self.unswept.remove(&block);
        self.free_offsets.push(offset);
        self.timers -= timers.len();
        if self.blocks.is_empty() {
            (self.file, self.free_offsets) = (None, Vec::new());
        }
        Ok(timers)
    }
}

fn encode(timers: &[DistantTimer]) -> Vec<u8> {
    let mut block = vec![0; 4];
    block.put_u32(timers.len() as u32);
    for timer in timers {
        block.put_u64(timer.end_ms);
        block.put_u64(timer.version.0);
        block.put_u32(timer.slot as u32);
        block.put_u32(timer.tenure);
        block.put_u16(timer.key.len() as u16);
        block.put_slice(&timer.key);
    }
    block.resize(BLOCK_BYTES, 0);
    let (checksum, rest) = block.split_at_mut(4);
    checksum.copy_from_slice(&crc32c::crc32c(rest).to_be_bytes());
    block
}

fn decode(mut block: Bytes) -> Option<Vec<DistantTimer>> {
    let count = (block.get_u32() == crc32c::crc32c(&block)).then(|| block.get_u32())?;
    let timer = |_| {
        let (end_ms, version) = (block.get_u64(), Seq(block.get_u64()));
        let (slot, tenure, key_bytes) = (block.get_u32() as usize, block.get_u32(), block.get_u16());
        DistantTimer { end_ms, version, slot, tenure, key: block.split_to(key_bytes.into()) }
    };
    Some((0..count).map(timer).collect())
}
