//! P67 (damage is healed): reads back all that the newest point needs, so that no damage stays unnoticed until a restore.

use super::state::{ReadBack, Session};
use crate::block::{Fact, Point};
use crate::error::Error;
use crate::fetch::{self, Request};
use crate::history::{BlockId, Location};
use crate::progress::Activity;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use types::PartitionId;

const BYTES_PER_SECOND_MAX: u64 = 8 << 20;
const RETRY_PAUSE: Duration = Duration::from_secs(10);

impl Session<'_> {
    pub(super) async fn keep_reading_back(&self) -> Result<Infallible, Error> {
        let Some(every) = self.context.read_back_every.filter(|_| self.context.does_upkeep) else {
            return std::future::pending().await;
        };
        let pass = self.context.read_back;
        self.until_a_point_is_written().await;
        loop {
            let last_began = pass.borrow().last_began;
            if let Some(last_began) = last_began {
                sleep_until(last_began + every).await;
            }
            let began = *pass.borrow_mut().began.get_or_insert_with(Instant::now);
            let outcome = self.read_back().await;
            if self.note_outcome(Activity::ReadingBack, outcome)? {
                pass.replace(ReadBack { last_began: Some(began), ..ReadBack::default() });
            } else {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn read_back(&self) -> Result<(), Error> {
        loop {
            let Some(point) = self.refresh_and_check().await? else { return Ok(()) };
            if self.read_back_point(&point).await? {
                tracing::info!("all that the newest point needs has been read back");
                return Ok(());
            }
        }
    }

    /// Returns `false` if a pack has gone or can't be used, so that the point needs other blocks now, or has none.
    async fn read_back_point(&self, point: &Point) -> Result<bool, Error> {
        let (reader, pass) = (self.context.reader, self.context.read_back);
        let (catalog, history) = (reader.catalog(), reader.history());
        let mut needed: BTreeMap<String, BTreeSet<usize>> = BTreeMap::new();
        for partition in 0..point.partitions() as u32 {
            let Some(route) = history.route(point, PartitionId(partition)) else { return Ok(false) };
            for (name, index) in route.blocks().map(Location::id) {
                needed.entry(name).or_default().insert(index);
            }
        }
        let horizon = catalog.horizon();
        // The newest packs come first, because they will soon be merged.
        for pack in catalog.in_order().into_iter().rev() {
            let needed = needed.remove(pack.name()).unwrap_or_default();
            let has_base = pack.entries.iter().any(|entry| matches!(entry.fact, Fact::Base { .. }));
            let is_verified = pass.borrow().indexes.contains(pack.name());
            if (has_base || !needed.is_empty()) && !is_verified {
                if !paced(0, reader.reopen(&pack)).await? {
                    return Ok(false);
                }
                pass.borrow_mut().indexes.insert(pack.name().to_owned());
            }
            // Such a pack may stay for ever. If the upkeep knows of damage in its other blocks, it writes the pack anew.
            let is_lasting = pack.label.span.1 < horizon && !needed.is_empty();
            let wanted = (0..pack.entries.len()).filter(|index| is_lasting || needed.contains(index));
            let mut blocks: Vec<Location> = wanted.map(|index| Location { pack: pack.clone(), index }).collect();
            blocks.retain(|block| block.entry().place.bytes > 0 && !pass.borrow().blocks.contains(&block.id()));
            for request in fetch::requests_of_pack(blocks) {
                let Some(damaged) = self.verify(&request).await? else { return Ok(false) };
                if damaged.iter().any(|(_, index)| needed.contains(index)) {
                    return Err(Error::Flawed(Error::Damaged(pack.name().to_owned()).to_string()));
                }
            }
        }
        Ok(true)
    }

    /// Returns the damaged blocks, or `None` if the pack is gone or unreadable.
    async fn verify(&self, request: &Request) -> Result<Option<Vec<BlockId>>, Error> {
        let (reader, range) = (self.context.reader, fetch::range_of(request));
        let read = reader.read(&request[0].pack, range.clone());
        let Some(bytes) = paced(range.end - range.start, read).await? else { return Ok(None) };
        let is_damaged = |block: &&Location| block.open_within(&bytes, range.start).is_none();
        let damaged: Vec<BlockId> = request.iter().filter(is_damaged).map(Location::id).collect();
        self.context.read_back.borrow_mut().blocks.extend(request.iter().map(Location::id));
        if !damaged.is_empty() {
            reader.note_damage(damaged.clone());
        }
        Ok(Some(damaged))
    }
}

/// Leaves at least half of the line to the points.
async fn paced<T>(bytes: u64, read: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let began = Instant::now();
    let answer = read.await?;
    sleep(began.elapsed().max(Duration::from_millis(1000 * bytes / BYTES_PER_SECOND_MAX))).await;
    Ok(answer)
}
