//! Records made-up histories into an archive in memory, and compares each point with what the keys were.

use crate::block::{self, Base, Expiry, Point, Record};
use crate::pack::{self, Label, Origin};
use crate::recording::{Reach, Recording};
use crate::{Error, Key, Reader, Target, upkeep};
use bytes::Bytes;
use proptest::prelude::*;
use std::collections::BTreeMap;
use types::{ClusterId, PartitionCount, PartitionId};

const PARTITIONS: usize = 2;
const POINT_EVERY_MS: u64 = 1_000;
const KEEP_MS: u64 = 16_000;

type Keys = BTreeMap<Bytes, Bytes>;

#[derive(Clone, Debug)]
enum Step {
    /// In a partition: a key, and whether it is deleted. Without a key, the position grows although nothing changes.
    Write(usize, Option<(u8, bool)>),
    Hear(usize),
    Gap(usize),
    /// Begins a base, reads its next key, or ends it.
    Read(usize),
    /// The instant is taken, or becomes a point.
    Point,
    Pack,
    Tidy,
    Crash,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        12 => (0..PARTITIONS, prop::option::weighted(0.8, (0..4_u8, prop::bool::weighted(0.3)))).prop_map(|(at, it)| Step::Write(at, it)),
        16 => (0..PARTITIONS).prop_map(Step::Hear),
        1 => (0..PARTITIONS).prop_map(Step::Gap),
        30 => (0..PARTITIONS).prop_map(Step::Read),
        20 => Just(Step::Point),
        8 => Just(Step::Pack),
        4 => Just(Step::Tidy),
        1 => Just(Step::Crash),
    ];
    prop::collection::vec(step, 300..700)
}

#[derive(Default)]
struct Partition {
    log: Vec<Option<Record>>,
    keys: Keys,
    heard: Option<usize>,
    /// With the last key that was read.
    base: Option<(Base, Bytes)>,
}

struct World {
    reader: Reader,
    recording: Recording,
    partitions: [Partition; PARTITIONS],
    instant: Option<(Vec<u64>, Vec<Keys>)>,
    points: BTreeMap<u64, Vec<Keys>>,
    /// The time of the last point in a pack.
    written_ms: u64,
    last_pack: Option<(u64, String)>,
    horizon_ms: u64,
}

fn record(key: &Bytes, value: Option<Bytes>, version: usize) -> Record {
    Record { key: key.clone(), value, version: version as u64, expiry: Expiry::Never }
}

impl World {
    async fn new(key: Option<Key>) -> World {
        let (reader, recording) =
            (Reader::open(Target::in_memory(key)).await.unwrap(), Recording::new(1, PARTITIONS, 1));
        let (partitions, points) = Default::default();
        World { reader, recording, partitions, instant: None, points, written_ms: 0, last_pack: None, horizon_ms: 0 }
    }

    async fn take(&mut self, step: &Step) {
        match *step {
            Step::Write(at, change) => {
                let Partition { log, keys, .. } = &mut self.partitions[at];
                let change = change.map(|(key, deletes)| {
                    let (key, value) = (Bytes::from(vec![key]), (!deletes).then(|| Bytes::from(log.len().to_string())));
                    keys.remove(&key);
                    keys.extend(value.clone().map(|value| (key.clone(), value)));
                    record(&key, value, log.len() + 1)
                });
                log.push(change);
            }
            Step::Hear(at) => {
                let Partition { log, heard, .. } = &mut self.partitions[at];
                let from = heard.replace(log.len()).unwrap_or(log.len());
                let records: Vec<Record> = log[from..].iter().flatten().cloned().collect();
                self.recording.add_changes(PartitionId(at as u32), &records, log.len() as u64);
            }
            Step::Gap(at) => {
                self.partitions[at].heard = None;
                self.recording.note_gap(PartitionId(at as u32));
            }
            Step::Read(at) => self.read(at),
            Step::Point => self.point(),
            Step::Pack => self.write_pack().await,
            Step::Tidy => {
                self.reader.refresh().await.unwrap();
                upkeep::tidy(&self.reader, KEEP_MS, getrandom::u64().unwrap()).await.unwrap();
                self.horizon_ms = upkeep::horizon_ms(&self.reader.times_ms().await, KEEP_MS).max(self.horizon_ms);
            }
            Step::Crash => {
                self.reader.refresh().await.unwrap();
                self.points.retain(|time_ms, _| *time_ms <= self.written_ms);
                self.recording = match self.reader.point(self.written_ms).await {
                    Ok(last) => Recording::after(&last, &*self.reader.history().await),
                    Err(_) => Recording::new(self.recording.chain + 1, PARTITIONS, self.recording.last_ms),
                };
                let cursor = self.recording.cursor();
                for (id, partition) in (0..).map(PartitionId).zip(&mut self.partitions) {
                    (partition.heard, partition.base) = (cursor.positions.get(&id).map(|it| it.0 as usize), None);
                }
                self.instant = None;
            }
        }
    }

    fn read(&mut self, at: usize) {
        let (id, Partition { log, keys, base, .. }) = (PartitionId(at as u32), &mut self.partitions[at]);
        let position = log.len() as u64;
        let Some((mut reading, last)) = base.take() else {
            let id = u64::from_le_bytes(crate::error::random());
            let new = Base { after: position, through: 0, since_ms: 0, id, parts: 0, bytes: 0 };
            *base = Some((new, Bytes::new())).filter(|_| {
                self.recording
                    .lacking_bases(self.recording.last_ms.saturating_sub(KEEP_MS / 2))
                    .contains(&PartitionId(at as u32))
            });
            return;
        };
        match keys.iter().find(|(key, _)| **key > last) {
            Some((key, value)) => {
                let mut bytes = Vec::new();
                block::append(&record(key, Some(value.clone()), 0), &mut bytes);
                self.recording.add_values(id, &mut reading, bytes);
                *base = Some((reading, key.clone()));
            }
            None => self.recording.add_base(id, Base { through: position, ..reading }),
        }
    }

    fn point(&mut self) {
        let Some((positions, keys)) = self.instant.take() else {
            self.instant = Some(self.partitions.iter().map(|it| (it.log.len() as u64, it.keys.clone())).unzip());
            return;
        };
        match self.recording.reach(&positions) {
            Reach::Behind => self.instant = Some((positions, keys)),
            Reach::Impossible => {}
            Reach::Reached => {
                let time_ms = self.recording.last_ms + POINT_EVERY_MS;
                let point = Point { time_ms, setup: (time_ms / 3_000).to_string(), ..Point::default() };
                self.points.insert(self.recording.add_point(point, &positions), keys);
            }
        }
    }

    async fn write_pack(&mut self) {
        let time_ms = self.recording.last_ms.max(self.last_pack.as_ref().map_or(0, |last| last.0 + 1));
        let origin = Origin {
            archive: 1,
            cluster: ClusterId(1),
            partitions: PartitionCount::try_from(PARTITIONS as u32).unwrap(),
        };
        let (name, target) = (pack::new_name(time_ms, 7), self.reader.target());
        let follows = Vec::from_iter(self.last_pack.replace((time_ms, name.clone())));
        let label = Label { origin, span_ms: (time_ms, time_ms), horizon_ms: self.horizon_ms, follows };
        target.write(&name, &target.encode(&label, self.recording.take())).await.unwrap();
        self.written_ms = self.points.keys().next_back().copied().unwrap_or_default();
    }

    /// Returns the points that can't be restored. None may be wrong.
    async fn lost_points(&self) -> Vec<u64> {
        let (reader, mut lost) = (Reader::open(self.reader.target().clone()).await.unwrap(), Vec::new());
        let kept = self.points.range(self.written_ms.saturating_sub(KEEP_MS)..=self.written_ms);
        for (time_ms, expected) in kept {
            let restored = async {
                let (point, mut all) = (reader.point(*time_ms).await?, Vec::new());
                assert_eq!(point.setup, (time_ms / 3_000).to_string());
                for partition in 0..PARTITIONS as u32 {
                    let records = reader.collect(&point, PartitionId(partition), |_| true).await?;
                    let keys: Keys = records.iter().map(|it| (it.key.clone(), it.value.clone().unwrap())).collect();
                    assert_eq!(keys.len(), records.len(), "a key comes twice");
                    all.push(keys);
                }
                Ok::<_, Error>(all)
            };
            match restored.await {
                Ok(keys) => assert_eq!(keys, *expected, "at {time_ms}"),
                Err(_) => lost.push(*time_ms),
            }
        }
        lost
    }

    /// A steady cluster, with this many points in as many packs.
    async fn steady(key: Option<Key>, points: usize, tidies: bool) -> World {
        let mut world = World::new(key).await;
        for number in 0..points {
            let write = Step::Write(number % PARTITIONS, Some(((number % 3) as u8, false)));
            let reads = [Step::Read(0), Step::Read(1)].into_iter().cycle().take(12);
            let rest = [Step::Point, Step::Point, Step::Pack].into_iter().chain(tidies.then_some(Step::Tidy));
            for step in [write, Step::Hear(0), Step::Hear(1)].into_iter().chain(reads).chain(rest) {
                world.take(&step).await;
            }
        }
        world
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Guards against a wrong point after a gap, a crash, a merge or a deletion, and against deleting what a kept point needs.
    #[test]
    fn every_kept_point_has_the_keys_of_its_instant(steps in steps()) {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
            let mut world = World::new(None).await;
            for step in &steps {
                world.take(step).await;
                if matches!(step, Step::Tidy) {
                    assert_eq!(world.lost_points().await, [0_u64; 0]);
                }
            }
            world.reader.refresh().await.unwrap();
            assert_eq!(world.reader.check().await.unwrap().text(), None);
        });
    }
}

#[tokio::test]
async fn an_archive_stops_growing() {
    let [short, long] = [World::steady(None, 60, true).await, World::steady(None, 400, true).await];
    assert_eq!(long.lost_points().await, [0_u64; 0]);
    let [short, long] = [short.reader.size().await, long.reader.size().await];
    assert!(long.0 <= 16 && long.1 < 2 * short.1, "{short:?} and {long:?}");
}

/// Guards against damage that goes unnoticed, that is not named, or that costs more points than those that need the object.
#[tokio::test]
async fn a_damaged_or_missing_object_is_named_and_costs_only_its_points() {
    let key = Key::new(&[7; 32]).ok();
    let world = World::steady(key.clone(), 16, false).await;
    let target = world.reader.target();
    let (name, bytes) = target.list().await.unwrap().into_iter().nth(3).unwrap();
    let whole = target.read(&name, 0..bytes).await.unwrap();
    let flipped = (0..whole.len()).step_by(7).map(|at| [&whole[..at], &[!whole[at]], &whole[at + 1..]].concat());
    for damaged in flipped.chain([whole[..whole.len() / 2].to_vec(), Vec::new()]).map(Some).chain([None]) {
        match damaged {
            Some(bytes) => target.write(&name, &bytes.into()).await.unwrap(),
            None => target.delete(&name).await.unwrap(),
        }
        let findings = Reader::open(target.clone()).await.unwrap().check().await.unwrap();
        assert_eq!(Vec::from_iter(findings.damaged.union(&findings.missing)), [&name]);
        let lost = world.lost_points().await;
        assert!(lost.first() == Some(&4_001) && lost.last() < Some(&12_001), "{lost:?}");
    }
    assert!(matches!(Reader::open(target.with_key(None)).await, Err(Error::KeyNeeded)));
    assert!(matches!(Reader::open(target.with_key(Key::new(&[8; 32]).ok())).await, Err(Error::WrongKey)));
}
