//! Knows what an archive has, and reads its points, also while an archiver merges its packs.

use crate::block::{self, Block, Fact, Point, Record};
use crate::catalog::{self, Catalog, OwnChanges, Unreadable};
use crate::error::Error;
use crate::findings::Findings;
use crate::history::{BlockId, History, Location};
use crate::moment::{Moment, RECENT_UPTIME_MS};
use crate::pack::Pack;
use crate::targets::Target;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::Backoff;
use tokio::time::{Instant, sleep};
use types::ClusterId;

const CHECKS_AT_ONCE: usize = 4;
/// For how long a listing may name packs that are gone.
const LISTING_LAG_MAX: Duration = Duration::from_secs(90);
/// The pauses before the next listing.
const LISTING_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(3));

pub struct Reader {
    target: Target,
    known: Mutex<Known>,
    /// Held during a refresh.
    refreshing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Known {
    catalog: Arc<Catalog>,
    history: Arc<History>,
    damaged: BTreeSet<BlockId>,
    /// Packs that a read has not found. A late listing may still name them.
    absent: BTreeSet<String>,
    own: OwnChanges,
}

impl Reader {
    /// # Errors
    /// If the target can't be read, or needs another key or program.
    pub async fn open(target: Target) -> Result<Reader, Error> {
        let reader = Reader { target, known: Mutex::default(), refreshing: tokio::sync::Mutex::default() };
        reader.refresh().await?;
        Ok(reader)
    }

    /// Lists the target again, and reads the indexes of new packs.
    ///
    /// P46 (trouble is seen): it waits for a listing that can be trusted, so that no merged pack counts as missing.
    pub(crate) async fn refresh(&self) -> Result<(), Error> {
        let _alone = self.refreshing.lock().await;
        let started = Instant::now();
        let mut backoff = LISTING_BACKOFF;
        let mut catalog = Catalog::clone(&self.catalog());
        let absent = self.known.lock().absent.clone();
        catalog.packs.retain(|name, _| !absent.contains(name));
        loop {
            let own = self.known.lock().own.clone();
            let listed = self.target.list().await?;
            let not_found = catalog.update(&self.target, &listed, &own).await?;
            let is_late = not_found.iter().any(|name| listed.contains_key(name));
            if !is_late && !catalog::shows_merge(&listed, &self.target.list().await?) {
                let known = &mut *self.known.lock();
                let write_events = known.own.write_events;
                // Forget what this listing has settled. Entries that were added during the refresh stay for the next one.
                // A write that has ended meanwhile may have arrived just after the refresh has looked for it.
                let has_failed = |name: &String| not_found.contains(name) && write_events == own.write_events;
                known.own.written.retain(|name, _| !listed.contains_key(name) && !has_failed(name));
                known.own.deleted.retain(|name| listed.contains_key(name) || !own.deleted.contains(name));
                known.absent.retain(|name| !absent.contains(name));
                known.history = Arc::new(History::of(&catalog, &known.damaged));
                known.catalog = Arc::new(catalog);
                return Ok(());
            }
            if started.elapsed() > LISTING_LAG_MAX {
                return Err(Error::Target("the list of its objects stays out of date".to_owned()));
            }
            sleep(backoff.next_pause()).await;
        }
    }

    /// The name of the target.
    pub fn name(&self) -> &str {
        self.target.name()
    }

    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        self.known.lock().catalog.clone()
    }

    pub(crate) fn history(&self) -> Arc<History> {
        self.known.lock().history.clone()
    }

    /// `None` if the target has no archive.
    pub fn cluster(&self) -> Option<ClusterId> {
        Some(self.catalog().origin()?.cluster)
    }

    /// The number of packs, and their size.
    pub fn size(&self) -> (usize, u64) {
        let catalog = self.catalog();
        (catalog.packs.len(), catalog.bytes())
    }

    /// The moments of all points, in the order in which they were made. Some of these points may lack a block.
    pub fn moments(&self) -> Vec<Moment> {
        self.history().moments()
    }

    /// The damage and losses that this reader has seen so far. Expired packs don't count as missing, because the upkeep deletes them.
    pub fn findings(&self) -> Findings {
        let Known { catalog, damaged, .. } = &*self.known.lock();
        let with_damage = damaged.iter().map(|(name, _)| name).filter(|name| catalog.packs.contains_key(*name));
        Findings {
            damaged: catalog.damaged.iter().chain(with_damage).cloned().collect(),
            missing: catalog.missing(catalog.horizon()),
            unreadable: catalog.unreadable.iter().map(|(name, it)| (name.clone(), it.why.clone())).collect(),
        }
    }

    /// Why the point of this moment lacks a block.
    pub(crate) fn incomplete(&self, moment: Moment) -> Error {
        let catalog = self.catalog();
        if moment.stamp < catalog.horizon() {
            return Error::Incomplete("it has expired".to_owned());
        }
        let mut findings = self.findings();
        if findings == Findings::default() {
            findings.missing = catalog.missing(0);
        }
        Error::Incomplete(findings.text().unwrap_or_else(|| "an old object is missing".to_owned()))
    }

    pub(crate) fn note_damage(&self, blocks: impl IntoIterator<Item = BlockId>) {
        let known = &mut *self.known.lock();
        known.damaged.extend(blocks);
        known.history = Arc::new(History::of(&known.catalog, &known.damaged));
    }

    /// `None` if the pack is gone, probably because it was merged, or if it is unreadable. The caller then needs a refresh.
    pub(crate) async fn read(&self, pack: &Pack, range: std::ops::Range<u64>) -> Result<Option<Vec<u8>>, Error> {
        let catalog = self.catalog();
        let read = || self.target.read(pack.name(), range.clone());
        let outcome = self.target.insist(pack.name(), catalog.packs.keys(), read).await;
        self.note_read(pack, outcome).await
    }

    /// Reads a pack's index again, as a new reader would. Returns whether it could.
    pub(crate) async fn reopen(&self, pack: &Pack) -> Result<bool, Error> {
        let catalog = self.catalog();
        let open = || self.target.open(pack.name(), pack.bytes);
        let outcome = self.target.insist(pack.name(), catalog.packs.keys(), open).await;
        Ok(self.note_read(pack, outcome).await?.is_some())
    }

    /// Remembers an error that concerns only this pack, and returns `None` for it.
    async fn note_read<T>(&self, pack: &Pack, outcome: Result<T, Error>) -> Result<Option<T>, Error> {
        let name = pack.name().to_owned();
        match outcome {
            Err(Error::Missing(_)) => {
                self.known.lock().absent.insert(name);
            }
            Err(Error::Damaged(_)) => {
                self.change_catalog(|catalog| {
                    catalog.packs.remove(&name);
                    catalog.damaged.insert(name);
                })
                .await;
            }
            Err(Error::Unreadable(why)) => {
                self.change_catalog(|catalog| {
                    catalog.packs.remove(&name);
                    catalog.unreadable.insert(name, Unreadable { bytes: pack.bytes, why });
                })
                .await;
            }
            outcome => return outcome.map(Some),
        }
        Ok(None)
    }

    async fn change_catalog(&self, change: impl FnOnce(&mut Catalog)) {
        let _alone = self.refreshing.lock().await;
        let known = &mut *self.known.lock();
        change(Arc::make_mut(&mut known.catalog));
        known.history = Arc::new(History::of(&known.catalog, &known.damaged));
    }

    /// Tries the unreadable packs again, and takes back those that the target gives now.
    pub(crate) async fn retry_unreadable(&self) {
        for (name, Unreadable { bytes, .. }) in &self.catalog().unreadable {
            let Ok(pack) = self.target.open(name, *bytes).await else { continue };
            if self.target.read(name, 0..*bytes).await.is_ok() {
                self.change_catalog(|catalog| {
                    catalog.unreadable.remove(name);
                    catalog.packs.insert(name.clone(), Arc::new(pack));
                })
                .await;
            }
        }
    }

    /// Writes a pack, and remembers it. So the next refresh finds the pack even if the listing is late.
    pub(crate) async fn write(&self, name: &str, pack: &Bytes) -> Result<(), Error> {
        let remember = || {
            let own = &mut self.known.lock().own;
            own.written.insert(name.to_owned(), pack.len() as u64);
            own.write_events += 1;
        };
        remember();
        let outcome = self.target.write(name, pack).await;
        // A refresh during the write may have looked for the pack too early, and forgotten it.
        remember();
        outcome
    }

    /// Deletes a pack, and remembers that. So the next refresh leaves the pack out even if the listing is late.
    pub(crate) async fn delete(&self, name: &str) -> Result<(), Error> {
        self.known.lock().absent.insert(name.to_owned());
        self.target.delete(name).await?;
        let own = &mut self.known.lock().own;
        own.written.remove(name);
        own.deleted.insert(name.to_owned());
        Ok(())
    }

    /// P46 (trouble is seen): whether an old pack has gone that this process has not deleted, as when a volume is unmounted.
    pub(crate) async fn has_lost_oldest_pack(&self) -> Result<bool, Error> {
        let is_being_deleted = |pack: &Pack| {
            let known = self.known.lock();
            known.absent.contains(pack.name()) || known.own.deleted.contains(pack.name())
        };
        let catalog = self.catalog();
        for pack in catalog.in_order().into_iter().filter(|pack| !is_being_deleted(pack)) {
            match self.target.insist(pack.name(), catalog.packs.keys(), || self.target.read(pack.name(), 0..1)).await {
                Err(Error::Missing(_)) if is_being_deleted(&pack) => {}
                Err(Error::Missing(name)) => {
                    let is_newly_absent = self.known.lock().absent.insert(name);
                    return Ok(is_newly_absent);
                }
                Ok(_) => return Ok(false),
                Err(silence @ Error::Silent(_)) => return Err(silence),
                unreadable @ Err(Error::Unreadable(_)) => {
                    return self.note_read(&pack, unreadable).await.map(|_| false);
                }
                // A target that can be neither read nor listed may still take writes.
                Err(_) => {
                    let Ok(listed) = self.target.list().await else { return Ok(false) };
                    return Ok(!listed.contains_key(pack.name()) && !is_being_deleted(&pack));
                }
            }
        }
        // No pack of the catalog is left. That is no loss if this process has merged them: the catalog may lack the merged pack.
        let known = self.known.lock();
        Ok(!catalog.packs.keys().any(|name| known.own.deleted.contains(name)))
    }

    /// All points of the block that has the point of `moment`. If that block is gone or damaged, it looks for a copy in another block.
    async fn points_with(&self, moment: Moment) -> Result<Vec<Point>, Error> {
        loop {
            let Some(location) = self.history().points.get(&moment.time_ms).map(|(_, location)| location.clone())
            else {
                return Err(self.incomplete(moment));
            };
            let pack = &location.pack;
            let entry = location.entry();
            let Some(bytes) = self.read(pack, entry.place.range()).await? else {
                self.refresh().await?;
                continue;
            };
            if let Ok(opened) = pack.seal.open(entry.place, bytes)
                && let Some(points) = block::decode_points(&entry.fact, &opened)
            {
                return Ok(points);
            }
            self.note_damage([location.id()]);
        }
    }

    /// # Errors
    /// [`Error::Incomplete`], or the target can't be read.
    pub async fn point(&self, time_ms: u64) -> Result<Point, Error> {
        let unknown = || {
            let unreadable = self.catalog().unreadable.values().next().map(|it| it.why.clone());
            Error::Incomplete(unreadable.unwrap_or_else(|| "the archive doesn't have it".to_owned()))
        };
        let moment = self.history().points.get(&time_ms).map(|(moment, _)| *moment).ok_or_else(unknown)?;
        let points = self.points_with(moment).await?;
        points.into_iter().find(|point| point.time_ms == time_ms).ok_or_else(unknown)
    }

    /// The points of these moments, except those whose own block can't be read.
    pub(crate) async fn points_at(&self, moments: &[Moment]) -> Result<Vec<Point>, Error> {
        let mut read: BTreeMap<u64, Point> = BTreeMap::new();
        let mut points = Vec::new();
        for moment in moments {
            if !read.contains_key(&moment.time_ms) {
                match self.points_with(*moment).await {
                    Err(Error::Incomplete(_)) => continue,
                    block => read.extend(block?.into_iter().map(|point| (point.time_ms, point))),
                }
            }
            points.extend(read.remove(&moment.time_ms));
        }
        Ok(points)
    }

    /// The newest point whose own block can be read.
    pub(crate) async fn last_point(&self) -> Result<Option<Point>, Error> {
        for moment in self.moments().into_iter().rev() {
            match self.point(moment.time_ms).await {
                Ok(point) => return Ok(Some(point)),
                Err(Error::Incomplete(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// The last point of each chain that has got points lately, from the newest to the oldest.
    pub(crate) async fn last_points(&self) -> Result<Vec<Point>, Error> {
        let Some(last) = self.last_point().await? else { return Ok(Vec::new()) };
        let others = self.history().chains().into_iter().filter(|(chain, _)| *chain != last.chain);
        let mut ends: Vec<Moment> = others.filter_map(|(_, moments)| moments.last().copied()).collect();
        ends.retain(|end| end.uptime_ms + RECENT_UPTIME_MS >= last.moment().uptime_ms);
        ends.sort_by_key(|end| Reverse(*end));
        Ok([vec![last], self.points_at(&ends).await?].concat())
    }

    /// Each point in order, and whether the indexes list all blocks that it needs. Only [`Reader::check`] verifies those blocks.
    ///
    /// # Errors
    /// If the target can't be read.
    pub async fn restorable(&self) -> Result<Vec<(Moment, bool)>, Error> {
        let moments = self.moments();
        let mut is_whole = BTreeMap::new();
        for moment in &moments {
            if is_whole.contains_key(&moment.time_ms) {
                continue;
            }
            let points = match self.points_with(*moment).await {
                Err(Error::Incomplete(_)) => Vec::new(),
                points => points?,
            };
            let history = self.history();
            is_whole.extend(points.iter().map(|point| (point.time_ms, history.can_restore(point))));
        }
        // Some points may have expired meanwhile.
        let horizon = self.catalog().horizon();
        let kept = moments.into_iter().filter(|moment| moment.stamp >= horizon);
        Ok(kept.map(|moment| (moment, is_whole.get(&moment.time_ms) == Some(&true))).collect())
    }

    /// The undamaged blocks of a pack, or `None` if it is gone or unreadable.
    pub(crate) async fn blocks_of(&self, pack: &Arc<Pack>) -> Result<Option<Vec<Block>>, Error> {
        let Some(bytes) = self.read(pack, 0..pack.bytes).await? else { return Ok(None) };
        let is_readable = |block: &Block| match block.fact {
            Fact::Times { .. } | Fact::Points { .. } => block::decode_points(&block.fact, &block.bytes).is_some(),
            _ => block::decode_all::<Record>(&block.bytes).is_some(),
        };
        let mut blocks = Vec::new();
        let mut damaged = Vec::new();
        for (index, block) in pack.blocks(&bytes).enumerate() {
            match block {
                Ok(block) if is_readable(&block) => blocks.push(block),
                _ => damaged.push(Location { pack: pack.clone(), index }.id()),
            }
        }
        if !damaged.is_empty() {
            self.note_damage(damaged);
        }
        Ok(Some(blocks))
    }

    /// Reads every byte of the archive.
    ///
    /// # Errors
    /// If the target can't be read.
    pub async fn check(&self) -> Result<Findings, Error> {
        let mut checked: BTreeSet<String> = BTreeSet::new();
        // A pack that is merged meanwhile is checked under its new name. Later packs are left out.
        let last_stamp = self.catalog().packs.values().map(|pack| pack.label.span.1).max();
        loop {
            let mut packs = self.catalog().in_order();
            packs.retain(|pack| last_stamp.is_some_and(|last| pack.label.span.0 <= last));
            packs.retain(|pack| !checked.contains(pack.name()));
            checked.extend(packs.iter().map(|pack| pack.name().to_owned()));
            if packs.is_empty() {
                return Ok(self.findings());
            }
            let check = |pack| async move { self.blocks_of(&pack).await.map(drop) };
            stream::iter(packs).map(check).buffer_unordered(CHECKS_AT_ONCE).try_collect::<()>().await?;
            let absent = self.known.lock().absent.clone();
            if !absent.is_empty() {
                checked.retain(|name| !absent.contains(name));
                self.refresh().await?;
            }
        }
    }
}
