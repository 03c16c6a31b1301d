//! Reads all that a point needs before a restore changes anything: P45 (a restore can be finished).
//!
//! The reader goes through the archive pack by pack, with about one request for each, and puts the blocks into a [`Spool`]. The restore
//! then takes the keys from the spool, partition by partition. So neither an expiry nor an outage of the target can interrupt it.

use crate::block::{self, Expiry, Fact, Point, Record};
use crate::error::Error;
use crate::history::{Location, Route};
use crate::reader::Reader;
use crate::spool::{Spool, Spooled};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use types::PartitionId;

const READS_AT_ONCE: usize = 4;
/// How many packs' worth of blocks stay in memory.
const PACKS_IN_MEMORY: u64 = 4;
/// An additional request costs about as much time as reading this many bytes.
const REQUEST_BYTES: u64 = 64 << 10;

/// The keys of a point that begin with a prefix.
pub struct Fetched {
    point_ms: u64,
    routes: BTreeMap<PartitionId, Route>,
    /// Each block is reduced to the records whose keys have the prefix.
    blocks: BTreeMap<Fact, Spooled>,
    spool: Spool,
}

/// Blocks of one pack that are read together, in the order of their offsets.
pub(crate) type Request = Vec<Location>;

pub(crate) fn range_of(request: &[Location]) -> Range<u64> {
    let first = request[0].entry().place.range();
    let last = request[request.len() - 1].entry().place.range();
    first.start..last.end
}

fn bytes_of(request: &[Location]) -> u64 {
    let range = range_of(request);
    range.end - range.start
}

/// Groups blocks of one pack into requests. A request reads across the smallest gaps, as long as that at most doubles the bytes.
pub(crate) fn requests_of_pack(mut blocks: Vec<Location>) -> Vec<Request> {
    if blocks.is_empty() {
        return Vec::new();
    }
    blocks.sort_by_key(|block| block.entry().place.range().start);

    // The size of each gap, and the index of the block after it.
    let mut gaps: Vec<(u64, usize)> = Vec::new();
    for index in 1..blocks.len() {
        let before = blocks[index - 1].entry().place.range();
        let after = blocks[index].entry().place.range();
        gaps.push((after.start.saturating_sub(before.end), index));
    }
    gaps.sort_unstable();

    let needed_bytes: u64 = blocks.iter().map(|block| u64::from(block.entry().place.bytes)).sum();
    let mut spare_bytes = REQUEST_BYTES + needed_bytes;
    let mut cuts = Vec::new();
    for (gap_bytes, index) in gaps {
        if gap_bytes <= spare_bytes {
            spare_bytes -= gap_bytes;
        } else {
            cuts.push(index);
        }
    }
    cuts.sort_unstable();

    let mut requests = Vec::new();
    for index in cuts.into_iter().rev() {
        requests.push(blocks.split_off(index));
    }
    requests.push(blocks);
    requests
}

/// The block's records whose keys have the prefix, or `None` if the block is damaged. `read` is the pack from the offset `start` on.
fn records_with(prefix: &[u8], block: &Location, read: &[u8], start: u64) -> Option<Vec<u8>> {
    let bytes = block.open_within(read, start)?;
    let records = block::decode_all::<Record>(&bytes)?;
    if prefix.is_empty() {
        return Some(bytes);
    }
    let mut kept = Vec::new();
    for record in records.iter().filter(|record| record.key.starts_with(prefix)) {
        block::append(record, &mut kept);
    }
    Some(kept)
}

impl Reader {
    /// Reads and verifies the keys with a prefix. If the prefix has a hash tag, only its partition is read.
    ///
    /// `begin` is called with the number of bytes to read. It returns a meter, which is called with the size of each answer.
    ///
    /// # Errors
    /// [`Error::Incomplete`], [`Error::Spool`], or the target can't be read.
    pub async fn fetch<Meter: Fn(u64)>(
        &self,
        point: &Point,
        prefix: &[u8],
        begin: impl Fn(u64) -> Meter,
    ) -> Result<Fetched, Error> {
        let Some(origin) = self.catalog().origin() else { return Err(self.incomplete(point.moment())) };
        let spool = Spool::new((PACKS_IN_MEMORY * self.target().pack_bytes()) as usize);
        let mut fetched = Fetched { point_ms: point.time_ms, routes: BTreeMap::new(), blocks: BTreeMap::new(), spool };
        // If a block is gone or damaged, the next round looks for another way to the point.
        loop {
            let history = self.history();
            for partition in origin.partitions.partitions_of_prefix(prefix) {
                if !fetched.has_all_blocks(partition) {
                    let route = history.route(point, partition).ok_or_else(|| self.incomplete(point.moment()))?;
                    fetched.routes.insert(partition, route);
                }
            }
            let requests = fetched.requests();
            if requests.is_empty() {
                return Ok(fetched);
            }
            let total_bytes = requests.iter().map(|request| bytes_of(request)).sum();
            let meter = begin(total_bytes);
            self.read_into(&mut fetched, requests, prefix, meter).await?;
        }
    }

    async fn read_into(
        &self,
        fetched: &mut Fetched,
        requests: Vec<Request>,
        prefix: &[u8],
        meter: impl Fn(u64),
    ) -> Result<(), Error> {
        let read = |request: Request| async move {
            let bytes = self.read(&request[0].pack, range_of(&request)).await?;
            Ok::<_, Error>((request, bytes))
        };
        let mut answers = stream::iter(requests).map(read).buffer_unordered(READS_AT_ONCE);
        let mut is_out_of_date = false;
        let mut damaged = Vec::new();
        while let Some((request, bytes)) = answers.try_next().await? {
            let Some(bytes) = bytes else {
                is_out_of_date = true;
                continue;
            };
            meter(bytes.len() as u64);
            let start = range_of(&request).start;
            for block in request {
                match records_with(prefix, &block, &bytes, start) {
                    Some(records) => {
                        let spooled = fetched.spool.put(records)?;
                        fetched.blocks.insert(block.entry().fact.clone(), spooled);
                    }
                    None => damaged.push(block.id()),
                }
            }
        }
        if !damaged.is_empty() {
            self.note_damage(damaged);
        }
        if is_out_of_date {
            self.refresh().await?;
        }
        Ok(())
    }
}

impl Fetched {
    fn has_all_blocks(&self, partition: PartitionId) -> bool {
        let Some(route) = self.routes.get(&partition) else { return false };
        self.lacking(route).next().is_none()
    }

    /// The blocks of a route that must still be read. An empty block needs no request.
    fn lacking<'a>(&self, route: &'a Route) -> impl Iterator<Item = &'a Location> {
        route.blocks().filter(|block| block.entry().place.bytes > 0 && !self.blocks.contains_key(&block.entry().fact))
    }

    fn requests(&self) -> Vec<Request> {
        let mut by_pack: BTreeMap<&str, Vec<Location>> = BTreeMap::new();
        for block in self.routes.values().flat_map(|route| self.lacking(route)) {
            by_pack.entry(block.pack.name()).or_default().push(block.clone());
        }
        by_pack.into_values().flat_map(requests_of_pack).collect()
    }

    fn records_in(&self, block: &Location) -> Result<Vec<Record>, Error> {
        let Some(spooled) = self.blocks.get(&block.entry().fact) else { return Ok(Vec::new()) };
        let bytes = self.spool.get(spooled)?;
        Ok(block::decode_all(&bytes).expect("it was decoded before"))
    }

    /// The keys that a partition had at the point, block by block, in no particular order. The iterator keeps the names of all keys
    /// that have changed since the base in memory.
    pub fn records(&self, partition: PartitionId) -> impl Iterator<Item = Result<Vec<Record>, Error>> {
        // First the changes, each with the versions that count, and then the values of the base.
        let mut blocks = Vec::new();
        if let Some(route) = self.routes.get(&partition) {
            blocks.extend(route.changes.iter().map(|(versions, block)| (Some(versions), block)));
            blocks.extend(route.values.iter().map(|block| (None, block)));
        }
        let mut changed: HashSet<Bytes> = HashSet::new();
        blocks.into_iter().map(move |(versions, block)| {
            let mut records = self.records_in(block)?;
            match versions {
                // Only the newest change of a key counts. In reverse order, that is the first one.
                Some(versions) => {
                    records.reverse();
                    records.retain(|record| versions.contains(&record.version));
                    records.retain(|record| changed.insert(record.key.clone()));
                }
                None => records.retain(|record| !changed.contains(&record.key)),
            }
            let has_expired = |record: &Record| matches!(record.expiry, Expiry::At(end_ms) if end_ms <= self.point_ms);
            records.retain(|record| record.value.is_some() && !has_expired(record));
            Ok(records)
        })
    }
}
