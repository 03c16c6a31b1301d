//! Archives of a healthy simulated cluster, in memory.

use archive::{Archiver, Error, Key, Objects, Reader, Target};
use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use store::Store;
use tokio::time::sleep;
use types::{Condition, PartitionId};

/// 2 Mbit/s.
const BYTES_PER_MILLISECOND: u64 = 250;
const READ_BACK_EVERY: Duration = Duration::from_secs(30);
const COLD_VALUE: &[u8] = b"never-changes";

#[derive(Default)]
struct Memory {
    objects: Mutex<BTreeMap<String, Bytes>>,
    /// The size of each read.
    reads: Mutex<Vec<u64>>,
}

#[async_trait]
impl Objects for Memory {
    async fn list(&self) -> Result<BTreeMap<String, u64>, String> {
        Ok(self
            .objects
            .lock()
            .expect("no test panics here")
            .iter()
            .map(|(name, it)| (name.clone(), it.len() as u64))
            .collect())
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Option<Vec<u8>>, String> {
        self.reads.lock().expect("no test panics here").push(range.end - range.start);
        Ok(self.get(name).map(|bytes| bytes[range.start as usize..range.end as usize].to_vec()))
    }

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), String> {
        sleep(Duration::from_millis(bytes.len() as u64 / BYTES_PER_MILLISECOND)).await;
        self.set(name, Some(bytes));
        Ok(())
    }

    async fn delete(&self, name: &str) -> Result<(), String> {
        self.set(name, None);
        Ok(())
    }
}

impl Memory {
    fn get(&self, name: &str) -> Option<Bytes> {
        self.objects.lock().expect("no test panics here").get(name).cloned()
    }

    fn set(&self, name: &str, bytes: Option<Bytes>) {
        let mut objects = self.objects.lock().expect("no test panics here");
        objects.remove(name);
        objects.extend(bytes.map(|bytes| (name.to_owned(), bytes)));
    }

    fn target(self: &Arc<Memory>, key: Option<u8>) -> Target {
        Target::of_objects("memory".to_owned(), self.clone(), key.and_then(|key| Key::new(&[key; 32]).ok()), 1 << 20)
    }

    /// The name of the pack with [`COLD_VALUE`], its bytes, and the value's offset.
    fn cold_pack(&self) -> (String, Vec<u8>, usize) {
        let objects = self.objects.lock().expect("no test panics here");
        let with_value = |(name, bytes): (&String, &Bytes)| {
            let at = bytes.windows(COLD_VALUE.len()).position(|value| value == COLD_VALUE)?;
            Some((name.clone(), bytes.to_vec(), at))
        };
        objects.iter().find_map(with_value).expect("it was archived")
    }

    /// The number of reads since the last call, and their size.
    fn take_reads(&self) -> (usize, u64) {
        let reads = std::mem::take(&mut *self.reads.lock().expect("no test panics here"));
        (reads.len(), reads.iter().sum())
    }
}

fn archiver(store: &Store, target: Target) -> Archiver {
    Archiver {
        store: store.clone(),
        target,
        setup: |_| async { Ok(String::new()) }.boxed_local(),
        keep: None,
        keep_by_default: Duration::from_secs(86_400),
        every: Duration::from_secs(5),
        read_back_every: Some(READ_BACK_EVERY),
        progress: Default::default(),
    }
}

/// Follows a cluster that gets `keys` values of `bytes` each in every one of `rounds`.
async fn follow(target: Target, partitions: u32, rounds: usize, keys: usize, bytes: usize) -> Result<(), Error> {
    let store = service_sim::healthy_store(partitions);
    let archiver = archiver(&store, target);
    let mut progress = archiver.progress.subscribe();
    let write = async {
        for round in 0..rounds {
            let put = |key| store.put(format!("{{{key}}}/{round}").into(), vec![7; bytes].into(), Condition::None);
            futures::future::try_join_all((0..keys).map(put)).await.expect("it is healthy");
            let written = tokio::time::Instant::now();
            let has_point = progress.wait_for(|progress| progress.current_at > Some(written));
            tokio::time::timeout(Duration::from_secs(300), has_point).await.expect("a point comes").expect("it runs");
        }
    };
    Box::pin(archiver.follow(write)).await
}

async fn count_keys(reader: &Reader, time_ms: u64, prefix: &str) -> Result<usize, Error> {
    let point = reader.point(time_ms).await?;
    let fetched = reader.fetch(&point, prefix.as_bytes(), |_| drop).await?;
    let blocks = (0..point.partitions() as u32).flat_map(|partition| fetched.records(PartitionId(partition)));
    blocks.map(|records| Ok(records?.len())).sum()
}

#[tokio::test(start_paused = true)]
async fn a_restore_needs_few_requests_and_a_hash_tag_little_more_than_its_share() {
    let memory = Arc::new(Memory::default());
    follow(memory.target(None), 64, 20, 200, 2_000).await.unwrap();
    memory.take_reads();
    let reader = Reader::open(memory.target(None)).await.unwrap();
    let ((packs, bytes), last_ms) = (reader.size(), reader.moments().last().unwrap().time_ms);
    assert_eq!(count_keys(&reader, last_ms, "").await.unwrap(), 20 * 200);
    let (requests, _) = memory.take_reads();
    assert!(packs >= 20 && requests <= 2 * packs + 1, "{requests} requests for {packs} packs");

    assert_eq!(count_keys(&reader, last_ms, "{7}/").await.unwrap(), 20);
    let (_, read_bytes) = memory.take_reads();
    assert!(read_bytes < bytes / 20, "{read_bytes} of {bytes} bytes");
}

/// Guards against a time limit that no large pack can meet.
#[tokio::test(start_paused = true)]
async fn large_packs_get_through_a_slow_line() {
    follow(Arc::new(Memory::default()).target(None), 1, 1, 20, 1 << 20).await.unwrap();
}

/// Guards against damage that goes unnoticed, that is not named, or that costs the points before it.
#[tokio::test(start_paused = true)]
async fn a_damaged_or_missing_object_is_named() {
    let memory = Arc::new(Memory::default());
    follow(memory.target(Some(7)), 2, 8, 2, 10).await.unwrap();
    let name = memory.list().await.unwrap().into_keys().filter(|name| name.ends_with(".pack")).nth(4).unwrap();
    let whole = memory.get(&name).unwrap();
    let flipped = (0..whole.len()).step_by(7).map(|at| [&whole[..at], &[!whole[at]], &whole[at + 1..]].concat());
    for damaged in flipped.chain([whole[..whole.len() / 2].to_vec(), Vec::new()]).map(Some).chain([None]) {
        memory.set(&name, damaged.map(Bytes::from));
        let reader = Reader::open(memory.target(Some(7))).await.unwrap();
        let findings = reader.check().await.unwrap();
        assert_eq!(Vec::from_iter(findings.damaged.union(&findings.missing)), [&name]);
        assert!(count_keys(&reader, reader.moments()[2].time_ms, "").await.unwrap() >= 4);
    }
    assert!(matches!(Reader::open(memory.target(None)).await, Err(Error::KeyNeeded)));
    assert!(matches!(Reader::open(memory.target(Some(8))).await, Err(Error::WrongKey)));
}

/// P68 (a local trouble stays local). No name tells of a missing pack, but the label of the next one does.
#[tokio::test(start_paused = true)]
async fn the_point_before_a_missing_pack_is_taken_only_by_its_exact_time() {
    let memory = Arc::new(Memory::default());
    follow(memory.target(None), 2, 8, 2, 10).await.unwrap();
    let all = Reader::open(memory.target(None)).await.unwrap().moments();
    let name = memory.list().await.unwrap().into_keys().filter(|name| name.ends_with(".pack")).nth(4).unwrap();
    memory.set(&name, None);

    let reader = Reader::open(memory.target(None)).await.unwrap();
    let lost = all.iter().position(|moment| !reader.moments().contains(moment)).unwrap();
    let refusal = reader.choose(Some(all[lost].time_ms)).await.err();
    assert!(matches!(&refusal, Some(Error::Usage(why)) if why.contains(&name)), "{refusal:?}");
    let before_ms = all[lost - 1].time_ms;
    assert_eq!(reader.choose(Some(before_ms)).await.unwrap().point.time_ms, before_ms);
}

async fn cold_store() -> Store {
    let store = service_sim::healthy_store(1);
    store.put("cold".into(), COLD_VALUE.into(), Condition::None).await.expect("it is healthy");
    store
}

async fn count_newest_keys(memory: &Arc<Memory>) -> Result<usize, Error> {
    let reader = Reader::open(memory.target(None)).await?;
    count_keys(&reader, reader.choose(None).await?.point.time_ms, "").await
}

/// P67 (damage is healed). A few packs without a restorable point are also what lies below an unmounted volume.
#[tokio::test(start_paused = true)]
async fn an_archive_of_any_age_is_healed() {
    for seconds in [0, 2, 7, 12] {
        let (memory, store) = (Arc::new(Memory::default()), cold_store().await);
        archiver(&store, memory.target(None)).follow(sleep(Duration::from_secs(seconds))).await.unwrap();
        let (name, mut bytes, at) = memory.cold_pack();
        bytes[at] ^= 1;
        memory.set(&name, Some(bytes.into()));
        assert!(count_newest_keys(&memory).await.is_err());

        archiver(&store, memory.target(None)).follow(sleep(READ_BACK_EVERY)).await.unwrap();
        assert_eq!(count_newest_keys(&memory).await.unwrap(), 1, "after {seconds} s");
    }
}

/// P46 (trouble is seen). The packs that are in flight when a volume is unmounted land on the disk below it.
#[tokio::test(start_paused = true)]
async fn stray_packs_do_not_pass_for_the_archive() {
    for has_new_pack in [false, true] {
        let (memory, store) = (Arc::new(Memory::default()), cold_store().await);
        let write_until_merged = async {
            // A merged pack has a plus in its name.
            while !memory.list().await.unwrap().keys().any(|name| name.contains('+')) {
                store.put("warm".into(), "again".into(), Condition::None).await.unwrap();
                sleep(Duration::from_secs(5)).await;
            }
        };
        archiver(&store, memory.target(None)).follow(write_until_merged).await.unwrap();
        let packs = Vec::from_iter(memory.list().await.unwrap().into_keys().filter(|name| name.contains(".pack")));
        let is_stray = |name: &String| name.contains('+') || has_new_pack && Some(name) == packs.last();
        packs.iter().filter(|name| !is_stray(name)).for_each(|name| memory.set(name, None));
        let strays = memory.list().await.unwrap();

        let archiver = archiver(&store, memory.target(None));
        let complaint = async {
            sleep(Duration::from_secs(60)).await;
            let trouble = archiver.progress.borrow().trouble().map(str::to_owned);
            assert!(trouble.as_ref().is_some_and(|trouble| trouble.contains("--forget")), "{strays:?}: {trouble:?}");
        };
        assert!(archiver.follow(complaint).await.is_err());
        assert_eq!(memory.list().await.unwrap(), strays);
    }
}

/// P67 (damage is healed), in the blocks of a pack and in its index.
#[tokio::test(start_paused = true)]
async fn damage_is_healed_while_the_archiver_runs() {
    const PLACES: usize = 20;
    for place in 0..PLACES {
        let (memory, store) = (Arc::new(Memory::default()), cold_store().await);
        let damage = async {
            sleep(READ_BACK_EVERY / 2).await;
            let (name, mut bytes, _) = memory.cold_pack();
            let at = bytes.len() * place / PLACES;
            bytes[at] ^= 1;
            memory.set(&name, Some(bytes.into()));
            sleep(READ_BACK_EVERY).await;
        };
        archiver(&store, memory.target(None)).follow(damage).await.unwrap();
        assert_eq!(count_newest_keys(&memory).await.unwrap(), 1, "place {place}");
    }
}

/// As rsync does it: it lists the objects, and later skips those that have vanished. Some copy overlaps each merge.
#[tokio::test(start_paused = true)]
async fn a_copy_that_takes_less_than_a_minute_has_all_keys() {
    let (memory, store) = (Arc::new(Memory::default()), cold_store().await);
    let copy_again_and_again = async {
        let mut vanished = 0;
        store.put("warm".into(), "first".into(), Condition::None).await.unwrap();
        sleep(Duration::from_secs(10)).await;
        for turn in 0..20 {
            store.put("warm".into(), vec![turn].into(), Condition::None).await.unwrap();
            let (listed, copy) = (memory.list().await.unwrap(), Arc::new(Memory::default()));
            sleep(Duration::from_secs(55)).await;
            for name in listed.keys() {
                vanished += usize::from(memory.get(name).is_none());
                copy.set(name, memory.get(name));
            }
            assert_eq!(count_newest_keys(&copy).await.unwrap(), 2, "turn {turn}");
        }
        assert!(vanished > 0, "nothing was merged");
    };
    archiver(&store, memory.target(None)).follow(copy_again_and_again).await.unwrap();
}
