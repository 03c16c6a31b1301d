//! Turns changes, values and instants into blocks, and decides when a partition needs a new base. It has no I/O or clock.

use crate::block::{self, Base, Block, Chain, Fact, Point, Position, Record};
use crate::history::History;
use client::Cursor;
use types::{PartitionId, Seq};

/// The room that a block takes besides its records.
const BLOCK_OVERHEAD_BYTES: usize = 128;
const POSITION_BYTES: usize = size_of::<Position>();

/// What is known of one partition, since the last gap in its changes.
#[derive(Clone, Debug, Default)]
struct Track {
    /// All changes up to this position were received. `None` before the watch has begun.
    received: Option<u64>,
    /// The changes have no gap from this position on.
    began: u64,
    /// The position at which the last block of changes ends.
    written: u64,
    /// The records of the changes after `written`.
    unwritten: Vec<u8>,
    /// Points from this position on can be restored. `None` until the partition has a base.
    usable_from: Option<u64>,
    newest_base: Option<Base>,
    bytes_since_base: u64,
}

pub(crate) struct Recording {
    chain: Chain,
    block_bytes: usize,
    /// By partition.
    tracks: Vec<Track>,
    /// The blocks and points that wait for the next pack.
    blocks: Vec<Block>,
    points: Vec<Point>,
    waiting_bytes: usize,
    /// The stamp of the last point. The next one is later.
    pub(crate) last_stamp: u64,
    /// Whether a new point may differ from the last one.
    pub(crate) has_news: bool,
}

/// Whether an instant can become a point.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reach {
    Reached,
    /// Some changes up to the instant have not been received yet.
    Behind,
    /// A partition has a gap, or no base.
    Impossible,
}

impl Recording {
    pub(crate) fn new(chain: Chain, partitions: usize, last_stamp: u64, block_bytes: usize) -> Recording {
        let tracks = vec![Track::default(); partitions];
        Recording {
            chain,
            block_bytes,
            tracks,
            blocks: Vec::new(),
            points: Vec::new(),
            waiting_bytes: 0,
            last_stamp,
            has_news: true,
        }
    }

    /// Continues after a point, in the partitions that the archive has all blocks for.
    pub(crate) fn after(point: &Point, history: &History, block_bytes: usize) -> Recording {
        let mut recording = Recording::new(point.chain, point.partitions(), point.stamp, block_bytes);
        for (index, position) in point.positions.iter().enumerate() {
            let partition = PartitionId(index as u32);
            let Some(base) = history.base_for(point, partition) else { continue };
            let Some(blocks) = history.partition(point.chain, partition) else { continue };
            // P67 (damage is healed): an archiver that doesn't know of the damage would delete the base that is used instead.
            let is_substitute = blocks.newest_base.is_some_and(|newest| !blocks.has_base(&newest));
            recording.tracks[index] = Track {
                received: Some(position.reached),
                began: base.after,
                written: position.needed,
                unwritten: Vec::new(),
                usable_from: Some(base.through),
                newest_base: Some(base).filter(|_| !is_substitute),
                bytes_since_base: blocks.bytes_after(&base),
            };
        }
        recording
    }

    pub(crate) fn chain(&self) -> Chain {
        self.chain
    }

    /// Where the watch continues.
    pub(crate) fn cursor(&self) -> Cursor {
        let mut cursor = Cursor::default();
        for (index, track) in self.tracks.iter().enumerate() {
            if let Some(received) = track.received {
                cursor.positions.insert(PartitionId(index as u32), Seq(received));
            }
        }
        cursor
    }

    pub(crate) fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes as u64
    }

    /// The nodes have forgotten some changes of the partition. It needs a new base before the next point.
    pub(crate) fn note_gap(&mut self, partition: PartitionId) {
        self.cut_unless_empty(partition);
        self.tracks[partition.0 as usize] = Track::default();
        self.has_news = true;
    }

    /// The first call after a gap has no records, and tells where the changes begin.
    pub(crate) fn add_changes(&mut self, partition: PartitionId, records: impl Iterator<Item = Record>, through: u64) {
        let track = &mut self.tracks[partition.0 as usize];
        if track.received.is_none() {
            track.began = through;
            track.written = through;
        }
        track.received = Some(through);
        let bytes_before = track.unwritten.len();
        for record in records {
            block::append(&record, &mut track.unwritten);
        }
        let added_bytes = track.unwritten.len() - bytes_before;
        track.bytes_since_base += added_bytes as u64;
        self.waiting_bytes += added_bytes;
        self.has_news |= added_bytes > 0;
        if track.unwritten.len() >= self.block_bytes {
            self.cut_unless_empty(partition);
        }
    }

    fn cut_unless_empty(&mut self, partition: PartitionId) {
        if !self.tracks[partition.0 as usize].unwritten.is_empty() {
            self.cut(partition);
        }
    }

    /// Makes a block of the partition's changes since its last block.
    fn cut(&mut self, partition: PartitionId) {
        let track = &mut self.tracks[partition.0 as usize];
        let Some(through) = track.received else { return };
        let fact = Fact::Changes { partition, after: track.written, through };
        let bytes = std::mem::take(&mut track.unwritten);
        track.written = through;
        self.blocks.push(Block { chain: self.chain, fact, bytes });
        self.waiting_bytes += BLOCK_OVERHEAD_BYTES;
    }

    /// The partitions that need a new base. A new base keeps a restore short, and lets the upkeep delete old changes.
    pub(crate) fn lacking_bases(&self, stale_age_ms: u64) -> Vec<PartitionId> {
        let mut lacking = Vec::new();
        for (index, track) in self.tracks.iter().enumerate() {
            if self.needs_base(track, stale_age_ms) {
                lacking.push(PartitionId(index as u32));
            }
        }
        lacking
    }

    /// A stale base is replaced after any change. A younger one is replaced when the changes since it are larger than it is.
    fn needs_base(&self, track: &Track, stale_age_ms: u64) -> bool {
        if track.received.is_none() {
            return false;
        }
        let Some(base) = track.newest_base else { return true };
        let is_stale = base.since + stale_age_ms < self.last_stamp;
        let change_bytes_max = if is_stale { 0 } else { base.bytes.max(self.block_bytes as u64) };
        track.bytes_since_base > change_bytes_max
    }

    /// Adds the next part of a base that is being read.
    pub(crate) fn add_values(&mut self, partition: PartitionId, base: &mut Base, bytes: Vec<u8>) {
        let fact = Fact::Values { partition, base: base.id, part: base.parts };
        base.parts += 1;
        base.bytes += bytes.len() as u64;
        self.waiting_bytes += bytes.len() + BLOCK_OVERHEAD_BYTES;
        self.blocks.push(Block { chain: self.chain, fact, bytes });
    }

    /// Completes a base. It is dropped if the partition's changes have had a gap since the base began.
    pub(crate) fn add_base(&mut self, partition: PartitionId, mut base: Base) {
        let track = &mut self.tracks[partition.0 as usize];
        if track.received.is_none() || track.began > base.after {
            return;
        }
        base.since = self.last_stamp;
        if track.usable_from.is_none() {
            track.usable_from = Some(base.through);
        }
        track.newest_base = Some(base);
        track.bytes_since_base = 0;
        self.has_news = true;
        self.blocks.push(Block { chain: self.chain, fact: Fact::Base { partition, base }, bytes: Vec::new() });
        self.waiting_bytes += BLOCK_OVERHEAD_BYTES;
    }

    pub(crate) fn has_all_bases(&self) -> bool {
        self.tracks.iter().all(|track| track.usable_from.is_some())
    }

    /// `positions` are by partition.
    pub(crate) fn reach(&self, positions: &[u64]) -> Reach {
        if positions.len() != self.tracks.len() {
            return Reach::Impossible;
        }
        let mut reach = Reach::Reached;
        for (track, &position) in self.tracks.iter().zip(positions) {
            if track.usable_from.is_none_or(|from| from > position) {
                return Reach::Impossible;
            }
            if track.received.is_none_or(|received| received < position) {
                reach = Reach::Behind;
            }
        }
        reach
    }

    /// The positions must be [`Reach::Reached`]. The point's stamp must be later than that of the one before.
    pub(crate) fn add_point(&mut self, mut point: Point, positions: &[u64]) {
        self.has_news = false;
        for (index, &reached) in positions.iter().enumerate() {
            let partition = PartitionId(index as u32);
            let track = &self.tracks[index];
            // A base counts only together with the changes that were made while it was read. If there were none, an empty block
            // must say so.
            let base_lacks_changes = track.newest_base.is_some_and(|base| track.written < base.through.min(reached));
            if base_lacks_changes {
                self.cut(partition);
            } else {
                self.cut_unless_empty(partition);
            }
            let written = self.tracks[index].written;
            self.has_news |= written > reached;
            point.positions.push(Position { needed: reached.min(written), reached });
        }
        self.last_stamp = point.stamp;
        self.waiting_bytes += point.setup.len() + positions.len() * POSITION_BYTES;
        self.points.push(Point { chain: self.chain, ..point });
    }

    pub(crate) fn has_points(&self) -> bool {
        !self.points.is_empty()
    }

    /// Takes all waiting blocks, for the next pack. So a point is never written before the blocks that it needs.
    pub(crate) fn take(&mut self) -> Vec<Block> {
        for index in 0..self.tracks.len() {
            self.cut_unless_empty(PartitionId(index as u32));
        }
        let points = std::mem::take(&mut self.points);
        if !points.is_empty() {
            self.blocks.push(Block::of_points(self.chain, &points));
        }
        self.waiting_bytes = 0;
        std::mem::take(&mut self.blocks)
    }
}
