//! Reads all that a point needs before a restore changes anything: P45 (a restore can be finished).
//!
//! It goes through the archive pack by pack, with about one request for each. The blocks wait in a [`Spool`], from which the keys come
//! partition by partition. So neither an expiry nor an outage of the target can interrupt the writing.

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
/// A request takes about as long as this many bytes.
const REQUEST_BYTES: u64 = 64 << 10;

/// The keys of a point that begin with a prefix.
pub struct Fetched {
    point_ms: u64,
    routes: BTreeMap<PartitionId, Route>,
    /// Each has only the records of those keys.
    blocks: BTreeMap<Fact, Spooled>,
    spool: Spool,
}

/// Blocks of one pack that are read together, in the order of their offsets.
type Request = Vec<Location>;

fn range_of(request: &[Location]) -> Range<u64> {
    request[0].entry().place.range().start..request[request.len() - 1].entry().place.range().end
}

/// Reads across the smallest gaps, as long as that at most doubles the bytes.
fn requests_of_pack(mut blocks: Vec<Location>) -> Vec<Request> {
    blocks.sort_by_key(|block| block.entry().place.range().start);
    let gap = |pair: &[Location]| pair[1].entry().place.range().start.saturating_sub(pair[0].entry().place.range().end);
    let mut gaps: Vec<(u64, usize)> = blocks.windows(2).map(gap).zip(1..).collect();
    gaps.sort_unstable();
    let mut spare_bytes = REQUEST_BYTES + blocks.iter().map(|block| u64::from(block.entry().place.bytes)).sum::<u64>();
    let mut cuts = Vec::new();
    for (gap_bytes, index) in gaps {
        match spare_bytes.checked_sub(gap_bytes) {
            Some(left) => spare_bytes = left,
            None => cuts.push(index),
        }
    }
    cuts.sort_unstable();
    let mut requests: Vec<Request> = cuts.into_iter().rev().map(|index| blocks.split_off(index)).collect();
    requests.push(blocks);
    requests
}

/// `None` if the block is damaged.
fn records_with(prefix: &[u8], block: &Location, read: &[u8], start: u64) -> Option<Vec<u8>> {
    let place = block.entry().place;
    let bytes = block.pack.seal.open(place, place.within(read, start)?.to_vec()).ok()?;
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
    /// Reads and verifies the keys with a prefix. If it has a hash tag, only that partition is read. `begin` gets the number of bytes
    /// to read, and returns a function that gets each number of bytes that has come.
    ///
    /// # Errors
    /// [`Error::Incomplete`], [`Error::Spool`], or the target can't be read.
    pub async fn fetch<Meter: Fn(u64)>(
        &self,
        point: &Point,
        prefix: &[u8],
        begin: impl Fn(u64) -> Meter,
    ) -> Result<Fetched, Error> {
        let count = self.catalog().origin().ok_or_else(|| self.incomplete(point.moment()))?.partitions;
        let spool = Spool::new((PACKS_IN_MEMORY * self.target().pack_bytes()) as usize);
        let mut fetched = Fetched { point_ms: point.time_ms, routes: BTreeMap::new(), blocks: BTreeMap::new(), spool };
        // If a block is gone or damaged, the next round looks for another way to the point.
        loop {
            let history = self.history();
            for partition in count.partitions_of_prefix(prefix) {
                if fetched.routes.get(&partition).is_none_or(|route| fetched.lacking(route).next().is_some()) {
                    let route = history.route(point, partition).ok_or_else(|| self.incomplete(point.moment()))?;
                    fetched.routes.insert(partition, route);
                }
            }
            let requests = fetched.requests();
            if requests.is_empty() {
                return Ok(fetched);
            }
            let meter =
                begin(requests.iter().map(|request| range_of(request)).map(|range| range.end - range.start).sum());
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
                        drop(fetched.blocks.insert(block.entry().fact.clone(), fetched.spool.put(records)?));
                    }
                    None => damaged.push(block.id()),
                }
            }
        }
        if !damaged.is_empty() {
            self.note_damage(damaged);
        }
        if is_out_of_date { self.refresh().await } else { Ok(()) }
    }
}

impl Fetched {
    /// An empty block needs no request.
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
        Ok(block::decode_all(&self.spool.get(spooled)?).expect("it was decoded before"))
    }

    /// The keys that a partition had at the point, in no order, block by block. It remembers the keys that have changed since their
    /// base.
    pub fn records(&self, partition: PartitionId) -> impl Iterator<Item = Result<Vec<Record>, Error>> {
        let route = self.routes.get(&partition);
        let changes =
            route.into_iter().flat_map(|route| &route.changes).map(|(versions, block)| (Some(versions), block));
        let values = route.into_iter().flat_map(|route| &route.values).map(|block| (None, block));
        let mut changed: HashSet<Bytes> = HashSet::new();
        changes.chain(values).map(move |(versions, block)| {
            let mut records = self.records_in(block)?;
            match versions {
                // The newest change of a key counts, and comes first.
                Some(versions) => {
                    records.reverse();
                    records.retain(|record| versions.contains(&record.version) && changed.insert(record.key.clone()));
                }
                None => records.retain(|record| !changed.contains(&record.key)),
            }
            let has_expired = |record: &Record| matches!(record.expiry, Expiry::At(end_ms) if end_ms <= self.point_ms);
            records.retain(|record| record.value.is_some() && !has_expired(record));
            Ok(records)
        })
    }
}
