//! Knows what an archive has, and reads its points, also while a follower merges its packs.

use crate::block::{self, Block, Fact, Point, Record};
use crate::catalog::{self, Catalog, OwnChanges};
use crate::error::Error;
use crate::history::{BlockId, History, Location};
use crate::moment::Moment;
use crate::pack::Pack;
use crate::target::Target;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::ClusterId;

const CHECKS_AT_ONCE: usize = 4;
/// More objects are only counted.
const NAMES_MAX: usize = 5;
/// For how long a listing may name packs that are gone.
const LISTING_LAG_MAX: Duration = Duration::from_secs(90);
/// The pause before the next listing doubles from the first value to the second.
const LISTING_PAUSE_MIN: Duration = Duration::from_millis(20);
const LISTING_PAUSE_MAX: Duration = Duration::from_secs(3);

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

/// The objects that an archive lacks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    pub damaged: BTreeSet<String>,
    pub missing: BTreeSet<String>,
}

impl Findings {
    /// `None` if there are none.
    pub fn text(&self) -> Option<String> {
        let damaged = self.damaged.iter().cloned().map(Error::Damaged);
        let missing = self.missing.iter().cloned().map(Error::Missing);
        let mut texts: Vec<String> = damaged.chain(missing).map(|finding| finding.to_string()).collect();
        if texts.len() > NAMES_MAX {
            let rest = texts.drain(NAMES_MAX..).count();
            texts.push(format!("so are {rest} more"));
        }
        Some(texts.join(", and ")).filter(|text| !text.is_empty())
    }
}

impl Reader {
    /// # Errors
    /// If the target can't be read, or needs another key or program.
    pub async fn open(target: Target) -> Result<Reader, Error> {
        let reader = Reader { target, known: Mutex::default(), refreshing: tokio::sync::Mutex::default() };
        reader.refresh().await?;
        Ok(reader)
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// P46 (trouble is seen): it waits for a listing that can be trusted, so that no merged pack counts as missing.
    pub(crate) async fn refresh(&self) -> Result<(), Error> {
        let _alone = self.refreshing.lock().await;
        let started = Instant::now();
        let mut pause = LISTING_PAUSE_MIN;
        let mut catalog = Catalog::clone(&self.catalog());
        let absent = self.known().absent.clone();
        catalog.packs.retain(|name, _| !absent.contains(name));
        loop {
            let own = self.known().own.clone();
            let listed = self.target.list().await?;
            let not_found = catalog.update(&self.target, &listed, &own).await?;
            let is_late = not_found.iter().any(|name| listed.contains_key(name));
            if !is_late && !catalog::shows_merge(&listed, &self.target.list().await?) {
                let known = &mut *self.known();
                known.own.written.retain(|name, _| !listed.contains_key(name) && !not_found.contains(name));
                known.own.deleted.retain(|name| listed.contains_key(name) || !own.deleted.contains(name));
                known.absent.retain(|name| !absent.contains(name));
                known.history = Arc::new(History::of(&catalog, &known.damaged));
                known.catalog = Arc::new(catalog);
                return Ok(());
            }
            if started.elapsed() > LISTING_LAG_MAX {
                return Err(Error::Target("the list of its objects stays out of date".to_owned()));
            }
            sleep(pause).await;
            pause = (2 * pause).min(LISTING_PAUSE_MAX);
        }
    }

    /// Of its target.
    pub fn name(&self) -> &str {
        self.target.name()
    }

    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        self.known().catalog.clone()
    }

    pub(crate) fn history(&self) -> Arc<History> {
        self.known().history.clone()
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

    /// Of all points, in the order in which they were made. Some may lack a block.
    pub fn moments(&self) -> Vec<Moment> {
        self.history().moments()
    }

    /// What is known so far. Packs from before the oldest point are deleted in the normal course.
    pub fn findings(&self) -> Findings {
        let Known { catalog, damaged, .. } = &*self.known();
        let with_damage = damaged.iter().map(|(name, _)| name).filter(|name| catalog.packs.contains_key(*name));
        Findings {
            damaged: catalog.damaged.iter().chain(with_damage).cloned().collect(),
            missing: catalog.missing(catalog.horizon()),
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
        let known = &mut *self.known();
        known.damaged.extend(blocks);
        known.history = Arc::new(History::of(&known.catalog, &known.damaged));
    }

    /// `None` if the pack is gone, probably because it was merged. The caller then needs a refresh.
    pub(crate) async fn read(&self, pack: &Pack, range: std::ops::Range<u64>) -> Result<Option<Vec<u8>>, Error> {
        match self.target.read(pack.name(), range).await {
            Err(Error::Missing(name)) => {
                self.known().absent.insert(name);
                Ok(None)
            }
            bytes => bytes.map(Some),
        }
    }

    /// For a follower. The next refresh finds the pack even if the listing is late.
    pub(crate) async fn write(&self, name: &str, pack: &Bytes) -> Result<(), Error> {
        let note = || self.known().own.written.insert(name.to_owned(), pack.len() as u64);
        note();
        let outcome = self.target.write(name, pack).await;
        // A refresh may have looked for it too early.
        note();
        outcome
    }

    /// For a follower.
    pub(crate) async fn delete(&self, name: &str) -> Result<(), Error> {
        self.known().absent.insert(name.to_owned());
        self.target.delete(name).await?;
        let own = &mut self.known().own;
        own.written.remove(name);
        own.deleted.insert(name.to_owned());
        Ok(())
    }

    /// P46 (trouble is seen): whether an old pack has gone that this process has not deleted, as when a volume is unmounted.
    pub(crate) async fn has_lost_oldest_pack(&self) -> bool {
        let is_being_deleted = |pack: &Pack| {
            let known = self.known();
            known.absent.contains(pack.name()) || known.own.deleted.contains(pack.name())
        };
        let catalog = self.catalog();
        for pack in catalog.in_order().into_iter().filter(|pack| !is_being_deleted(pack)) {
            match self.target.read(pack.name(), 0..1).await {
                Err(Error::Missing(_)) if is_being_deleted(&pack) => {}
                Err(Error::Missing(name)) => return self.known().absent.insert(name),
                Ok(_) => return false,
                // A target that can be neither read nor listed may still take writes.
                Err(_) => {
                    let is_unlisted = self.target.list().await.is_ok_and(|listed| !listed.contains_key(pack.name()));
                    return is_unlisted && !is_being_deleted(&pack);
                }
            }
        }
        // None is left. After a merge, the catalog may lack the new one.
        let known = self.known();
        !catalog.packs.keys().any(|name| known.own.deleted.contains(name))
    }

    /// The points of the block that has this one. If that block is gone or damaged, another may have the same point.
    async fn points_with(&self, moment: Moment) -> Result<Vec<Point>, Error> {
        loop {
            let Some(location) = self.history().points.get(&moment.time_ms).map(|(_, location)| location.clone())
            else {
                return Err(self.incomplete(moment));
            };
            let Location { pack, .. } = &location;
            let entry = location.entry();
            let Some(bytes) = self.read(pack, entry.place.range()).await? else {
                self.refresh().await?;
                continue;
            };
            match pack.seal.open(entry.place, bytes).ok().and_then(|bytes| block::decode_points(&entry.fact, &bytes)) {
                Some(points) => return Ok(points),
                None => self.note_damage([location.id()]),
            }
        }
    }

    /// # Errors
    /// [`Error::Incomplete`], or the target can't be read.
    pub async fn point(&self, time_ms: u64) -> Result<Point, Error> {
        let unknown = || Error::Incomplete("the archive doesn't have it".to_owned());
        let moment = self.history().points.get(&time_ms).map(|(moment, _)| *moment).ok_or_else(unknown)?;
        self.points_with(moment).await?.into_iter().find(|point| point.time_ms == time_ms).ok_or_else(unknown)
    }

    /// The newest point whose own block can be read.
    pub(crate) async fn last_point(&self) -> Result<Option<Point>, Error> {
        for moment in self.moments().into_iter().rev() {
            match self.point(moment.time_ms).await {
                Err(Error::Incomplete(_)) => {}
                point => return point.map(Some),
            }
        }
        Ok(None)
    }

    /// Each point in its order, and whether the archive has all blocks for it. Only [`Reader::check`] reads those.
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
        // Some may have expired meanwhile.
        let horizon = self.catalog().horizon();
        let kept = moments.into_iter().filter(|moment| moment.stamp >= horizon);
        Ok(kept.map(|moment| (moment, is_whole.get(&moment.time_ms) == Some(&true))).collect())
    }

    /// The blocks of a pack, or `None` if it is damaged or gone.
    pub(crate) async fn blocks_of(&self, pack: &Arc<Pack>) -> Result<Option<Vec<Block>>, Error> {
        let Some(bytes) = self.read(pack, 0..pack.bytes).await? else { return Ok(None) };
        let is_readable = |block: &Block| match block.fact {
            Fact::Times { .. } | Fact::Points { .. } => block::decode_points(&block.fact, &block.bytes).is_some(),
            _ => block::decode_all::<Record>(&block.bytes).is_some(),
        };
        let blocks: Vec<Option<Block>> = pack.blocks(&bytes).map(|block| block.ok().filter(is_readable)).collect();
        let damaged = (0..blocks.len()).filter(|index| blocks[*index].is_none());
        let damaged: Vec<BlockId> = damaged.map(|index| Location { pack: pack.clone(), index }.id()).collect();
        if !damaged.is_empty() {
            self.note_damage(damaged);
        }
        Ok(blocks.into_iter().collect())
    }

    /// Reads every byte of the archive.
    ///
    /// # Errors
    /// If the target can't be read.
    pub async fn check(&self) -> Result<Findings, Error> {
        let mut checked = BTreeSet::new();
        // A pack that is merged meanwhile is checked under its new name. Later packs are left out.
        let last = self.catalog().packs.values().map(|pack| pack.label.span.1).max();
        loop {
            let mut packs = self.catalog().in_order();
            packs.retain(|pack| Some(pack.label.span.0) <= last && checked.insert(pack.name().to_owned()));
            if packs.is_empty() {
                return Ok(self.findings());
            }
            let check = |pack| async move { self.blocks_of(&pack).await.map(drop) };
            stream::iter(packs).map(check).buffer_unordered(CHECKS_AT_ONCE).try_collect::<()>().await?;
            let absent = self.known().absent.clone();
            if !absent.is_empty() {
                checked.retain(|name| !absent.contains(name));
                self.refresh().await?;
            }
        }
    }
}
