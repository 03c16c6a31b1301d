//! A simulated bucket or directory, with its faults.

use crate::backup::losses::Losses;
use crate::backup::plan::Plan;
use crate::logs;
use crate::world::{Moment, Shared, World};
use archive::{Key, Objects, Target};
use async_trait::async_trait;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const NAME: &str = "s3://bucket/prod";
pub(crate) const REFUSED: &str = "the bucket answers AccessDenied";
pub(crate) const FULL: &str = "the bucket answers QuotaExceeded";
const UNREADABLE: &str = "the bucket answers InternalError";
pub(crate) const LISTING_LAG_MAX: Duration = Duration::from_secs(40);
/// How long after its beginning a `restore --check` may report what it has seen.
pub(crate) const CHECK_MAX_MS: u64 = 300_000;
const DELAY_MAX: Duration = Duration::from_millis(30);
const SLOW_DELAY_MAX: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verb {
    List,
    Read,
    Write,
    Delete,
}

impl Verb {
    pub(crate) const ALL: [Verb; 4] = [Verb::List, Verb::Read, Verb::Write, Verb::Delete];
}

type Contents = BTreeMap<String, Bytes>;

#[derive(Debug, Default)]
pub(crate) struct Bucket {
    pub(crate) objects: Contents,
    /// What the path leads to while the volume is unmounted.
    pub(crate) other_disk: Option<Contents>,
    /// The latest changes: when each was, its object, and the size before.
    changes: VecDeque<(u64, String, Option<u64>)>,
    pub(crate) listing_lag_ms: u64,
    /// Listings show the changes before this time. It never goes back.
    listed_ms: u64,
    /// A verb is here once for each fault that refuses it.
    pub(crate) refused: Vec<Verb>,
    pub(crate) refused_deletes: u64,
    pub(crate) capacity_bytes: Option<u64>,
    /// Each of these counts the faults that are under way.
    pub(crate) delays: u32,
    pub(crate) late_failures: u32,
    /// Requests that arrive meanwhile are never answered.
    pub(crate) silences: u32,
    /// An object is here once for each fault that makes its reads fail.
    pub(crate) unreadable: Vec<String>,
    /// The size of all packs that came straight from the cluster. Merged ones only repeat those.
    pub(crate) fresh_bytes: u64,
    pub(crate) losses: Losses,
    /// The number of requests of restores that have met a fault.
    pub(crate) troubled_reads: u64,
    /// The last write has failed. An archiver can't tell whether that is for lack of room.
    is_blocked: bool,
    /// The operator has shortened `--keep`, and the archive doesn't say so yet.
    pub(crate) awaits_room: bool,
    /// Readers may miss objects until this time: while the volume is gone, and if packs had to go before the archive could say that
    /// their points have expired (P44, history is kept).
    pub(crate) incomplete_until_ms: u64,
    /// The place in the trace at which the last of those packs went.
    went_early_at: usize,
    /// Who has last written a pack, and when.
    last_writer: (u64, u64),
}

impl Bucket {
    pub(crate) fn bytes(&self) -> u64 {
        self.objects.values().map(|bytes| bytes.len() as u64).sum()
    }

    pub(crate) fn has_lost_something(&self) -> bool {
        self.losses.last_ms.is_some()
    }

    pub(crate) fn has_damaged_object(&self) -> bool {
        self.losses.originals.iter().any(|(name, original)| self.objects.get(name).is_some_and(|it| it != original))
    }

    /// Whether a reader is right if it misses any object. What a loss explains is up to [`Losses`].
    pub(crate) fn may_lack_objects(&self, now_ms: u64) -> bool {
        self.other_disk.is_some() || now_ms < self.incomplete_until_ms
    }

    fn troubles_readers(&self) -> bool {
        self.delays + self.late_failures + self.silences > 0
            || self.listing_lag_ms > 0
            || self.refused.iter().any(|verb| matches!(verb, Verb::List | Verb::Read))
            || !self.unreadable.is_empty()
            || self.other_disk.is_some()
    }

    pub(crate) fn packs(&self) -> impl Iterator<Item = &String> {
        self.objects.keys().filter(|name| name.ends_with(".pack"))
    }

    fn reached(&mut self) -> &mut Contents {
        self.other_disk.as_mut().unwrap_or(&mut self.objects)
    }

    pub(crate) fn set(&mut self, name: &str, bytes: Option<Bytes>, now_ms: u64) {
        let before = match bytes {
            Some(bytes) => self.reached().insert(name.to_owned(), bytes),
            None => self.reached().remove(name),
        };
        if self.other_disk.is_none() {
            self.changes.push_back((now_ms, name.to_owned(), before.map(|bytes| bytes.len() as u64)));
        }
        while self.changes.front().is_some_and(|(at_ms, ..)| at_ms + (LISTING_LAG_MAX.as_millis() as u64) < now_ms) {
            self.changes.pop_front();
        }
    }

    fn list(&mut self, now_ms: u64) -> BTreeMap<String, u64> {
        let mut sizes: BTreeMap<_, _> =
            self.reached().iter().map(|(name, it)| (name.clone(), it.len() as u64)).collect();
        self.listed_ms = self.listed_ms.max(now_ms + 1 - self.listing_lag_ms);
        let unseen = self.changes.iter().rev().take_while(|(at_ms, ..)| *at_ms >= self.listed_ms);
        for (_, name, before) in unseen.filter(|_| self.other_disk.is_none()) {
            match before {
                Some(bytes) => sizes.insert(name.clone(), *bytes),
                None => sizes.remove(name),
            };
        }
        sizes
    }
}

fn part_of(bytes: &Bytes, range: Range<u64>) -> Vec<u8> {
    bytes.iter().skip(range.start as usize).take((range.end - range.start) as usize).copied().collect()
}

/// One program's access.
#[derive(Clone)]
struct Access {
    world: World,
    bucket: Shared<Bucket>,
    program: u64,
    may_change: bool,
}

impl Access {
    async fn travel(&self) {
        let is_slow = self.bucket.lock().delays > 0;
        self.world.wait_up_to(if is_slow { SLOW_DELAY_MAX } else { DELAY_MAX }).await;
        let bucket = &mut *self.bucket.lock();
        if !self.may_change && (is_slow || bucket.troubles_readers()) {
            bucket.troubled_reads += 1;
        }
    }

    async fn request<T: Send + 'static>(
        &self,
        verb: Verb,
        effect: impl FnOnce(&mut Bucket, &World) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        if !self.may_change && matches!(verb, Verb::Write | Verb::Delete) {
            self.world.violate("P45: a restore only reads the target", format_args!("it has tried to {verb:?}"));
        }
        // A request that is under way arrives even if its program is killed.
        let this = self.clone();
        let arrival = tokio::spawn(async move {
            this.travel().await;
            let bucket = &mut *this.bucket.lock();
            let is_answered = bucket.silences == 0;
            if !is_answered && this.world.chance(500) {
                return None;
            }
            let is_refused = bucket.refused.contains(&verb);
            bucket.refused_deletes += u64::from(is_refused && verb == Verb::Delete);
            let answer = if is_refused { Err(REFUSED.to_owned()) } else { effect(bucket, &this.world) };
            is_answered.then_some(answer)
        });
        let Some(answer) = arrival.await.map_err(|error| error.to_string())? else {
            return std::future::pending().await;
        };
        self.travel().await;
        let is_lost = self.bucket.lock().late_failures > 0 && self.world.chance(200);
        if is_lost { Err("the connection was reset".to_owned()) } else { answer }
    }
}

#[async_trait]
impl Objects for Access {
    async fn list(&self) -> Result<BTreeMap<String, u64>, String> {
        self.request(Verb::List, |bucket, world| Ok(bucket.list(world.now_ms()))).await
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Option<Vec<u8>>, String> {
        let (name, is_restore) = (name.to_owned(), !self.may_change);
        let read = move |bucket: &mut Bucket, world: &World| {
            let bytes = bucket.reached().get(&name).map(|bytes| part_of(bytes, range));
            if bytes.is_some() && bucket.unreadable.contains(&name) {
                return Err(UNREADABLE.to_owned());
            }
            if bytes.is_none() && is_restore && !bucket.has_lost_something() {
                world.count(Moment::ReadOfMergedPack);
            }
            Ok(bytes)
        };
        self.request(Verb::Read, read).await
    }

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), String> {
        let (name, program) = (name.to_owned(), self.program);
        let write = move |bucket: &mut Bucket, world: &World| {
            if bucket.capacity_bytes.is_some_and(|capacity| bucket.bytes() + bytes.len() as u64 > capacity) {
                return Err(FULL.to_owned());
            }
            world.trace(format_args!("  bucket: write {name}, {} bytes", bytes.len()));
            if name.contains('+') {
                world.count(Moment::PacksMerged);
            } else if name.ends_with(".pack") && !bucket.reached().contains_key(&name) {
                // Only the session that has deleted them knows that they had expired. Each later one begins with this warning.
                if bucket.incomplete_until_ms == u64::MAX && logs::has_since(bucket.went_early_at, "is shorter than") {
                    bucket.losses.add([], world.now_ms());
                }
                bucket.incomplete_until_ms = bucket.incomplete_until_ms.min(world.now_ms() + CHECK_MAX_MS);
                bucket.fresh_bytes += bytes.len() as u64;
                let (other, other_ms) = std::mem::replace(&mut bucket.last_writer, (program, world.now_ms()));
                if other != program && other_ms + 1_000 > world.now_ms() {
                    world.count(Moment::TwoWriters);
                }
            }
            bucket.losses.note_write(&name, world.now_ms());
            bucket.set(&name, Some(bytes), world.now_ms());
            Ok(())
        };
        let outcome = self.request(Verb::Write, write).await;
        self.bucket.lock().is_blocked = outcome.is_err();
        outcome
    }

    async fn delete(&self, name: &str) -> Result<(), String> {
        let name = name.to_owned();
        let delete = move |bucket: &mut Bucket, world: &World| {
            world.trace(format_args!("  bucket: delete {name}"));
            if bucket.is_blocked && bucket.awaits_room && name.ends_with(".pack") {
                (bucket.incomplete_until_ms, bucket.went_early_at) = (u64::MAX, logs::position());
            }
            bucket.set(&name, None, world.now_ms());
            Ok(())
        };
        self.request(Verb::Delete, delete).await
    }
}

/// The objects as they are at one moment. Reading them takes no time.
struct Frozen(Contents);

#[async_trait]
impl Objects for Frozen {
    async fn list(&self) -> Result<BTreeMap<String, u64>, String> {
        Ok(self.0.iter().map(|(name, bytes)| (name.clone(), bytes.len() as u64)).collect())
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Option<Vec<u8>>, String> {
        Ok(self.0.get(name).map(|bytes| part_of(bytes, range)))
    }

    async fn write(&self, _: &str, _: Bytes) -> Result<(), String> {
        Err(REFUSED.to_owned())
    }

    async fn delete(&self, _: &str) -> Result<(), String> {
        Err(REFUSED.to_owned())
    }
}

fn target_of(objects: impl Objects + 'static, plan: &Plan) -> Target {
    let key = Key::new(&[7; 32]).ok().filter(|_| plan.is_encrypted);
    Target::of_objects(NAME.to_owned(), Arc::new(objects), key, plan.block_bytes).with_fixed_salt()
}

/// For a program. An archiver `may_change` it, and a restore may not.
pub(crate) fn target(world: &World, bucket: &Shared<Bucket>, plan: &Plan, may_change: bool) -> Target {
    target_of(Access { world: world.clone(), bucket: bucket.clone(), program: world.number(), may_change }, plan)
}

/// For the judge.
pub(crate) fn frozen(bucket: &Shared<Bucket>, plan: &Plan) -> Target {
    target_of(Frozen(bucket.lock().objects.clone()), plan)
}

/// As [`frozen`], but with the lost and damaged objects as they were written.
pub(crate) fn repaired(bucket: &Shared<Bucket>, plan: &Plan) -> Target {
    let bucket = bucket.lock();
    let mut objects = bucket.objects.clone();
    objects.extend(bucket.losses.originals.clone());
    target_of(Frozen(objects), plan)
}
