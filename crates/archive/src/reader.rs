//! Reads points and keys from an archive, also while a follower merges its packs.

use crate::block::{self, Base, Expiry, Fact, Point, Record};
use crate::catalog::Catalog;
use crate::error::Error;
use crate::history::{BlockId, History, Lane, Location};
use crate::pack::Pack;
use crate::target::Target;
use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use tokio::sync::Mutex;
use types::{ClusterId, PartitionId};

const CHECKS_AT_ONCE: usize = 4;
/// More objects are only counted.
const NAMES_MAX: usize = 5;

pub struct Reader {
    target: Target,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    catalog: Catalog,
    damaged: BTreeSet<BlockId>,
    history: Arc<History>,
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
        let all =
            self.damaged.iter().cloned().map(Error::Damaged).chain(self.missing.iter().cloned().map(Error::Missing));
        let mut texts: Vec<String> = all.map(|finding| finding.to_string()).collect();
        if texts.len() > NAMES_MAX {
            let rest = texts.drain(NAMES_MAX..).count();
            texts.push(format!("so are {rest} more"));
        }
        Some(texts.join(", and ")).filter(|text| !text.is_empty())
    }
}

/// How far the reading of one partition is. It goes from the newest change back to the base.
struct Reading {
    base: Base,
    position: u64,
    part: u32,
    changed: HashSet<Bytes>,
}

impl Reader {
    /// # Errors
    /// If the target can't be read, or needs another key or program.
    pub async fn open(target: Target) -> Result<Reader, Error> {
        let reader = Reader { target, known: Mutex::default() };
        reader.refresh().await.map(|()| reader)
    }

    pub(crate) async fn refresh(&self) -> Result<(), Error> {
        let known = &mut *self.known.lock().await;
        known.catalog.refresh(&self.target).await?;
        known.history = Arc::new(History::of(&known.catalog, &known.damaged));
        Ok(())
    }

    /// Of its target.
    pub fn name(&self) -> &str {
        self.target.name()
    }

    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    pub(crate) async fn catalog(&self) -> Catalog {
        self.known.lock().await.catalog.clone()
    }

    pub(crate) async fn history(&self) -> Arc<History> {
        self.known.lock().await.history.clone()
    }

    /// `None` if the target has no archive.
    pub async fn cluster(&self) -> Option<ClusterId> {
        Some(self.known.lock().await.catalog.origin()?.cluster)
    }

    pub async fn partition_of(&self, key: &[u8]) -> PartitionId {
        self.known.lock().await.catalog.origin().map(|origin| origin.partitions.partition_of(key)).unwrap_or_default()
    }

    /// The number of objects, and their size.
    pub async fn size(&self) -> (usize, u64) {
        let catalog = &self.known.lock().await.catalog;
        (catalog.packs.len(), catalog.bytes())
    }

    /// The times of all points, in order. Some may lack a block.
    pub async fn times_ms(&self) -> Vec<u64> {
        self.history().await.points.keys().copied().collect()
    }

    /// What is known so far. Packs from before the oldest point are deleted in the normal course.
    pub async fn findings(&self) -> Findings {
        let Known { catalog, damaged, .. } = &*self.known.lock().await;
        let with_damage = damaged.iter().map(|(name, _)| name).filter(|name| catalog.packs.contains_key(*name));
        Findings {
            damaged: catalog.damaged.iter().chain(with_damage).cloned().collect(),
            missing: catalog.missing(catalog.horizon_ms()),
        }
    }

    async fn incomplete(&self) -> Error {
        let mut findings = self.findings().await;
        if findings == Findings::default() {
            findings.missing = self.known.lock().await.catalog.missing(0);
        }
        Error::Incomplete(findings.text().unwrap_or_else(|| "an object is missing, or has expired".to_owned()))
    }

    async fn note_damage(&self, blocks: impl IntoIterator<Item = BlockId>) {
        let known = &mut *self.known.lock().await;
        known.damaged.extend(blocks);
        known.history = Arc::new(History::of(&known.catalog, &known.damaged));
    }

    /// Reads the block that `find` chooses. If that is gone or damaged, another may have the same fact.
    async fn read<F, T>(
        &self,
        find: impl Fn(&History) -> Option<(F, Location)>,
        decode: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<(F, T), Error> {
        loop {
            let Some((found, location)) = find(&*self.history().await) else { return Err(self.incomplete().await) };
            let Location { pack, place } = &location;
            let bytes =
                self.target.read(pack.name(), place.range()).await.and_then(|bytes| pack.seal.open(*place, bytes));
            match bytes.and_then(|bytes| decode(&bytes).ok_or_else(|| pack.seal.damaged())) {
                Ok(decoded) => return Ok((found, decoded)),
                Err(Error::Missing(name)) => self.forget(&name).await?,
                Err(Error::Damaged(_)) => self.note_damage([location.id()]).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// A pack is gone, probably because it was merged.
    async fn forget(&self, name: &str) -> Result<(), Error> {
        let is_known = async || self.known.lock().await.catalog.packs.contains_key(name);
        if is_known().await {
            self.refresh().await?;
        }
        if is_known().await { Err(Error::Missing(name.to_owned())) } else { Ok(()) }
    }

    /// The points of the block that has this one.
    async fn points_with(&self, time_ms: u64) -> Result<Vec<Point>, Error> {
        let find = |history: &History| history.points.get(&time_ms).cloned();
        Ok(self.read(find, block::decode_points).await?.1)
    }

    /// # Errors
    /// [`Error::Incomplete`], or the target can't be read.
    pub async fn point(&self, time_ms: u64) -> Result<Point, Error> {
        let point = self.points_with(time_ms).await?.into_iter().find(|point| point.time_ms == time_ms);
        point.ok_or_else(|| Error::Incomplete("its object doesn't have it".to_owned()))
    }

    /// The time of each point, and whether the archive has all blocks for it. Only [`Reader::check`] reads those.
    ///
    /// # Errors
    /// If the target can't be read.
    pub async fn restorable(&self) -> Result<BTreeMap<u64, bool>, Error> {
        let (times_ms, mut known) = (self.times_ms().await, BTreeMap::new());
        for time_ms in &times_ms {
            if known.contains_key(time_ms) {
                continue;
            }
            let points = match self.points_with(*time_ms).await {
                Err(Error::Incomplete(_)) => Vec::new(),
                points => points?,
            };
            let history = self.history().await;
            known.extend(points.iter().map(|point| (point.time_ms, history.can_restore(point))));
        }
        Ok(times_ms.into_iter().map(|time_ms| (time_ms, known.get(&time_ms) == Some(&true))).collect())
    }

    /// The keys that a partition had at a point, in no order. It remembers the keys that have changed since their base.
    pub fn records<'a>(
        &'a self,
        point: &'a Point,
        partition: PartitionId,
    ) -> impl Stream<Item = Result<Record, Error>> + 'a {
        let batches = stream::try_unfold(None, move |reading: Option<Reading>| async move {
            let mut reading = match reading {
                Some(reading) => reading,
                None => self.begin(point, partition).await?,
            };
            let records = self.next_records(point, partition, &mut reading).await?;
            Ok::<_, Error>(records.map(|records| (stream::iter(records).map(Ok), Some(reading))))
        });
        let exists =
            |record: &Record| record.value.is_some() && !matches!(record.expiry, Expiry::At(ms) if ms <= point.time_ms);
        batches.try_flatten().try_filter(move |record| std::future::ready(exists(record)))
    }

    async fn begin(&self, point: &Point, partition: PartitionId) -> Result<Reading, Error> {
        let Some(base) = self.history().await.base_for(point, partition) else { return Err(self.incomplete().await) };
        Ok(Reading { base, position: point.positions[partition.0 as usize].needed, part: 0, changed: HashSet::new() })
    }

    async fn next_records(
        &self,
        point: &Point,
        partition: PartitionId,
        reading: &mut Reading,
    ) -> Result<Option<Vec<Record>>, Error> {
        let Reading { base, position, part, .. } = *reading;
        let find = |history: &History| {
            let lane: &Lane = history.lane(point.chain, partition)?;
            let found =
                if position > base.after { lane.changes_at(position) } else { Some(0).zip(lane.values(&base, part)) };
            found.map(|(after, location)| (after, location.clone()))
        };
        if position <= base.after && part == base.parts {
            return Ok(None);
        }
        let (after, mut records) = self.read(find, block::decode_all::<Record>).await?;
        if position > base.after {
            records.reverse();
            records.retain(|it| {
                (base.after + 1..=position).contains(&it.version) && reading.changed.insert(it.key.clone())
            });
            reading.position = after;
        } else {
            records.retain(|record| !reading.changed.contains(&record.key));
            reading.part += 1;
        }
        Ok(Some(records))
    }

    /// Reads a partition, and returns its records whose keys are `wanted`. If its base is damaged, it tries an older one. After that,
    /// [`Reader::records`] meets no damage.
    ///
    /// # Errors
    /// [`Error::Incomplete`], or the target can't be read.
    pub async fn collect(
        &self,
        point: &Point,
        partition: PartitionId,
        wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<Record>, Error> {
        loop {
            let base = self.history().await.base_for(point, partition);
            let records = self.records(point, partition).try_filter(|record| std::future::ready(wanted(&record.key)));
            match records.try_collect().await {
                Err(Error::Incomplete(_))
                    if self.history().await.base_for(point, partition).is_some_and(|it| Some(it) != base) => {}
                records => return records,
            }
        }
    }

    /// The blocks of a pack, or `None` if it is damaged or gone.
    pub(crate) async fn blocks_of(&self, pack: &Arc<Pack>) -> Result<Option<Vec<block::Block>>, Error> {
        let bytes = match self.target.read(pack.name(), 0..pack.bytes).await {
            Err(Error::Missing(name)) => return self.forget(&name).await.map(|()| None),
            bytes => bytes?,
        };
        let is_readable = |block: &block::Block| match block.fact {
            Fact::Points { .. } => block::decode_points(&block.bytes).is_some(),
            _ => block::decode_all::<Record>(&block.bytes).is_some(),
        };
        let blocks: Vec<_> = pack.blocks(&bytes).map(|block| block.ok().filter(is_readable)).collect();
        let damaged = pack.entries.iter().zip(&blocks).filter(|(_, block)| block.is_none());
        let damaged: Vec<_> =
            damaged.map(|(entry, _)| Location { pack: pack.clone(), place: entry.place }.id()).collect();
        if !damaged.is_empty() {
            self.note_damage(damaged).await;
        }
        Ok(blocks.into_iter().collect())
    }

    /// Reads every byte of the archive.
    ///
    /// # Errors
    /// If the target can't be read.
    pub async fn check(&self) -> Result<Findings, Error> {
        let mut checked = BTreeSet::new();
        // A pack that is merged meanwhile is checked under its new name.
        let last_ms = self.catalog().await.packs.values().map(|pack| pack.label.span_ms.1).max();
        loop {
            let mut packs: Vec<Arc<Pack>> = self.catalog().await.packs.into_values().collect();
            packs.retain(|pack| Some(pack.label.span_ms.0) <= last_ms && checked.insert(pack.name().to_owned()));
            if packs.is_empty() {
                return Ok(self.findings().await);
            }
            let check = |pack| async move { self.blocks_of(&pack).await.map(drop) };
            stream::iter(packs).map(check).buffer_unordered(CHECKS_AT_ONCE).try_collect::<()>().await?;
        }
    }
}
