//! Turns changes, values and instants into blocks, and decides when a partition needs a new base. It has no I/O or clock.

use crate::block::{self, Base, Block, Chain, Fact, Point, Position, Record};
use crate::history::History;
use client::Cursor;
use types::{PartitionId, Seq};

/// What a block or a position takes besides its records.
const BLOCK_OVERHEAD_BYTES: usize = 128;
const POSITION_BYTES: usize = size_of::<Position>();

/// What is known of one partition, since the last gap in its changes.
#[derive(Clone, Debug, Default)]
struct Track {
    /// All changes up to here were taken. `None` before the watch has begun.
    heard: Option<u64>,
    /// The changes are complete from here on.
    began: u64,
    /// The blocks so far end here.
    written: u64,
    unwritten: Vec<u8>,
    /// Points from this position on can be restored.
    usable_from: Option<u64>,
    newest_base: Option<Base>,
    bytes_since_base: u64,
}

pub(crate) struct Recording {
    chain: Chain,
    block_bytes: usize,
    tracks: Vec<Track>,
    /// They wait for a pack.
    blocks: Vec<Block>,
    points: Vec<Point>,
    waiting_bytes: usize,
    /// The stamp of the last point. The next one is later.
    pub(crate) last_stamp: u64,
    /// The last point may lack a change.
    pub(crate) has_news: bool,
}

/// Whether an instant can become a point.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reach {
    Reached,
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
        for (id, (track, position)) in (0..).map(PartitionId).zip(recording.tracks.iter_mut().zip(&point.positions)) {
            let Some((base, lane)) = history.base_for(point, id).zip(history.lane(point.chain, id)) else { continue };
            (track.heard, track.began, track.written) = (Some(position.reached), base.after, position.needed);
            (track.usable_from, track.newest_base) = (Some(base.through), Some(base));
            track.bytes_since_base = lane.bytes_after(&base);
        }
        recording
    }

    /// Where the watch continues.
    pub(crate) fn cursor(&self) -> Cursor {
        let heard = (0..).map(PartitionId).zip(&self.tracks).filter_map(|(id, track)| Some((id, Seq(track.heard?))));
        Cursor { positions: heard.collect() }
    }

    pub(crate) fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes as u64
    }

    /// Changes of the partition are lost.
    pub(crate) fn note_gap(&mut self, partition: PartitionId) {
        self.cut(partition, false);
        (self.tracks[partition.0 as usize], self.has_news) = (Track::default(), true);
    }

    /// The first call after a gap has no records, and tells where the changes begin.
    pub(crate) fn add_changes(&mut self, partition: PartitionId, records: impl Iterator<Item = Record>, through: u64) {
        let track = &mut self.tracks[partition.0 as usize];
        if track.heard.replace(through).is_none() {
            (track.began, track.written) = (through, through);
        }
        let before = track.unwritten.len();
        for record in records {
            block::append(&record, &mut track.unwritten);
        }
        let bytes = track.unwritten.len() - before;
        (track.bytes_since_base, self.waiting_bytes) =
            (track.bytes_since_base + bytes as u64, self.waiting_bytes + bytes);
        self.has_news |= bytes > 0;
        if track.unwritten.len() >= self.block_bytes {
            self.cut(partition, false);
        }
    }

    fn cut(&mut self, partition: PartitionId, even_if_empty: bool) {
        let track = &mut self.tracks[partition.0 as usize];
        let Some(through) = track.heard.filter(|_| even_if_empty || !track.unwritten.is_empty()) else { return };
        let fact = Fact::Changes { partition, after: std::mem::replace(&mut track.written, through), through };
        self.blocks.push(Block { chain: self.chain, fact, bytes: std::mem::take(&mut track.unwritten) });
        self.waiting_bytes += BLOCK_OVERHEAD_BYTES;
    }

    /// A new base keeps a restore short, and lets old changes go. A base is old after `stale_age_ms`.
    pub(crate) fn lacking_bases(&self, stale_age_ms: u64) -> Vec<PartitionId> {
        let is_worn = |track: &Track, base: &Base| match base.since + stale_age_ms < self.last_stamp {
            true => track.bytes_since_base > 0,
            false => track.bytes_since_base > base.bytes.max(self.block_bytes as u64),
        };
        let lacks = |track: &Track| track.heard.is_some() && track.newest_base.is_none_or(|base| is_worn(track, &base));
        (0..).map(PartitionId).zip(&self.tracks).filter(|(_, track)| lacks(track)).map(|(id, _)| id).collect()
    }

    pub(crate) fn add_values(&mut self, partition: PartitionId, base: &mut Base, bytes: Vec<u8>) {
        let fact = Fact::Values { partition, base: base.id, part: base.parts };
        (base.parts, base.bytes) = (base.parts + 1, base.bytes + bytes.len() as u64);
        self.waiting_bytes += bytes.len() + BLOCK_OVERHEAD_BYTES;
        self.blocks.push(Block { chain: self.chain, fact, bytes });
    }

    /// It is of no use if the changes have had a gap since it began.
    pub(crate) fn add_base(&mut self, partition: PartitionId, base: Base) {
        let (track, base) = (&mut self.tracks[partition.0 as usize], Base { since: self.last_stamp, ..base });
        if track.heard.is_some() && track.began <= base.after {
            track.usable_from.get_or_insert(base.through);
            (track.newest_base, track.bytes_since_base, self.has_news) = (Some(base), 0, true);
            self.blocks.push(Block { chain: self.chain, fact: Fact::Base { partition, base }, bytes: Vec::new() });
            self.waiting_bytes += BLOCK_OVERHEAD_BYTES;
        }
    }

    pub(crate) fn has_all_bases(&self) -> bool {
        self.tracks.iter().all(|track| track.usable_from.is_some())
    }

    /// `positions` are by partition.
    pub(crate) fn reach(&self, positions: &[u64]) -> Reach {
        let each = || self.tracks.iter().zip(positions);
        if positions.len() != self.tracks.len()
            || each().any(|(track, at)| track.usable_from.is_none_or(|from| from > *at))
        {
            Reach::Impossible
        } else if each().any(|(track, at)| track.heard < Some(*at)) {
            Reach::Behind
        } else {
            Reach::Reached
        }
    }

    /// The positions must be [`Reach::Reached`]. The point's stamp must be later than that of the one before.
    pub(crate) fn add_point(&mut self, mut point: Point, positions: &[u64]) {
        self.has_news = false;
        for (partition, reached) in (0..).map(PartitionId).zip(positions.iter().copied()) {
            let track = &self.tracks[partition.0 as usize];
            // A base counts only together with the changes that were made while it was read.
            let lacks_block = track.newest_base.is_some_and(|base| track.written < base.through.min(reached));
            self.cut(partition, lacks_block);
            let written = self.tracks[partition.0 as usize].written;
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

    /// Everything that waits. A point comes no earlier than the blocks that it needs.
    pub(crate) fn take(&mut self) -> Vec<Block> {
        (0..self.tracks.len() as u32).for_each(|partition| self.cut(PartitionId(partition), false));
        let points = std::mem::take(&mut self.points);
        self.blocks.extend((!points.is_empty()).then(|| Block::of_points(self.chain, &points)));
        self.waiting_bytes = 0;
        std::mem::take(&mut self.blocks)
    }
}
