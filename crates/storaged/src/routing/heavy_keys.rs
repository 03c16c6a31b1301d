//! Finds the key or hash tag that takes most of a partition's bytes.
//!
//! A search reads the names of all keys, and the values of an even sample. So its result is an estimate, unless the partition has
//! few keys. It reads the engine directly, so it does not count as a client's request.
//!
//! A search begins only when somebody asks. One runs at a time, a long one rests most of the time, and its result is kept.

use bytes::Bytes;
use engine::{Engine, EngineError, Keyspace, KeyspaceStatistics, Selection};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use types::{PartitionCount, PartitionId, RecordKind};

/// How long a question waits for the searches that it has begun. Later questions get the results of longer ones.
const WAIT_MAX: Duration = Duration::from_millis(800);
/// A search is repeated after this time, or when the partition's size has changed by a quarter.
const VALID_FOR: Duration = Duration::from_secs(600);
const SAMPLES_MAX: u64 = 128;
const PAGE_KEYS: usize = 1024;
/// After each page, a search rests this many times as long as the page took.
const REST_FACTOR: u32 = 4;
/// It reads this many names without a rest, so that the first question gets the result for a partition of moderate size.
const KEYS_WITHOUT_REST: u64 = 32 << 10;

pub(crate) struct HeavyKeys {
    findings: Arc<Mutex<BTreeMap<PartitionId, Finding>>>,
    /// The task that searches holds the only permit.
    turn: Arc<Semaphore>,
}

struct Finding {
    key: Option<Bytes>,
    at: Instant,
    /// The partition's size at that time.
    bytes: u64,
}

impl Default for HeavyKeys {
    fn default() -> HeavyKeys {
        HeavyKeys { findings: Arc::default(), turn: Arc::new(Semaphore::new(1)) }
    }
}

impl HeavyKeys {
    /// The heavy key of each of these keyspaces, as far as it has one and that is known. For a hash tag, it is one of its keys.
    pub(crate) async fn of(
        &self,
        engine: &Arc<dyn Engine>,
        partitions: PartitionCount,
        keyspaces: &[(Keyspace, KeyspaceStatistics)],
    ) -> BTreeMap<PartitionId, Bytes> {
        let findings = || self.findings.lock();
        let is_due = |(keyspace, size): &&(Keyspace, KeyspaceStatistics)| {
            let is_valid =
                |it: &Finding| it.at.elapsed() < VALID_FOR && it.bytes.abs_diff(size.user_bytes) <= it.bytes / 4;
            !findings().get(&keyspace.partition).is_some_and(is_valid)
        };
        let due: Vec<_> = keyspaces.iter().filter(is_due).copied().collect();
        if !due.is_empty()
            && let Ok(turn) = self.turn.clone().try_acquire_owned()
        {
            let (findings, engine) = (self.findings.clone(), Arc::downgrade(engine));
            let searching = tokio::spawn(async move {
                for (keyspace, size) in due {
                    let key = Search::new(keyspace, size, partitions).run(&engine).await;
                    let finding = Finding { key, at: Instant::now(), bytes: size.user_bytes };
                    findings.lock().insert(keyspace.partition, finding);
                }
                drop(turn);
            });
            let _perhaps_late = timeout(WAIT_MAX, searching).await;
        }
        let known = |partition| Some((partition, findings().get(&partition)?.key.clone()?));
        keyspaces.iter().filter_map(|(keyspace, _)| known(keyspace.partition)).collect()
    }
}

struct Search {
    keyspace: Keyspace,
    size: KeyspaceStatistics,
    partitions: PartitionCount,
    last_name: Option<Bytes>,
    names_read: u64,
    /// For each sampled hash tag, or key without one: a key, and the estimated bytes.
    weights: BTreeMap<Vec<u8>, (Bytes, u64)>,
}

impl Search {
    fn new(keyspace: Keyspace, size: KeyspaceStatistics, partitions: PartitionCount) -> Search {
        Search { keyspace, size, partitions, last_name: None, names_read: 0, weights: BTreeMap::new() }
    }

    /// Gives up if a read fails, or the node has closed its engine.
    async fn run(mut self, engine: &Weak<dyn Engine>) -> Option<Bytes> {
        loop {
            let (engine, began) = (engine.upgrade()?, Instant::now());
            let reading = tokio::task::spawn_blocking(move || self.read_page(&*engine).map(|is_last| (self, is_last)));
            let read = reading.await.ok()?.inspect_err(|error| tracing::debug!(%error, "cannot sample a partition"));
            let (search, is_last) = read.ok()?;
            if is_last {
                let heaviest = search.weights.into_values().max_by_key(|(_, bytes)| *bytes);
                return heaviest.filter(|(_, bytes)| *bytes > search.size.user_bytes / 2).map(|(key, _)| key);
            }
            self = search;
            if self.names_read > KEYS_WITHOUT_REST {
                sleep(began.elapsed() * REST_FACTOR).await;
            }
        }
    }

    /// Returns whether this was the last page.
    fn read_page(&mut self, engine: &dyn Engine) -> Result<bool, EngineError> {
        let keys_per_sample = self.size.user_records.div_ceil(SAMPLES_MAX).max(1);
        let next = Selection::after(RecordKind::User, self.last_name.as_deref(), PAGE_KEYS, usize::MAX);
        let page = engine.select(self.keyspace, &Selection { names_only: true, ..next.clone() })?;
        let is_last = page.len() < PAGE_KEYS;
        for (name, _) in page {
            self.names_read += 1;
            self.last_name = Some(name.clone());
            if !self.names_read.is_multiple_of(keys_per_sample) {
                continue;
            }
            // Unlike `get`, this leaves the cache of records alone.
            for (key, record) in
                engine.select(self.keyspace, &Selection { start: name, records_max: 1, ..next.clone() })?
            {
                let (tag, bytes) = (self.partitions.tag_of_prefix(&key), (key.len() + record.value.len()) as u64);
                let weight = self.weights.entry(tag.unwrap_or(&key).to_vec()).or_insert_with(|| (key.clone(), 0));
                // A key without a tag stands only for itself.
                weight.1 += if tag.is_some() { bytes * keys_per_sample } else { bytes };
            }
        }
        // Writers may add keys faster than the search reads them.
        Ok(is_last || self.names_read >= self.size.user_records)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use doubles::MemoryEngine;
    use engine::{ApplyBatch, VersionedChange};
    use types::{EntryId, Generation, RecordKey, Seq, Term};

    const KEYSPACE: Keyspace = Keyspace { partition: PartitionId(0), generation: Generation(1) };

    struct Bench {
        engine: Arc<dyn Engine>,
        heavy_keys: HeavyKeys,
    }

    impl Bench {
        /// With 3,000 ordinary keys of about 20 bytes.
        fn new() -> Bench {
            let bench = Bench { engine: Arc::new(MemoryEngine::new()), heavy_keys: HeavyKeys::default() };
            bench.write("a/", 1500, Some(14));
            bench.write("z/", 1500, Some(14));
            bench
        }

        fn write(&self, prefix: &str, keys: u32, value_bytes: Option<usize>) {
            let change = |n| VersionedChange {
                key: RecordKey::user(Bytes::from(format!("{prefix}{n}"))),
                value: value_bytes.map(|bytes| vec![0; bytes].into()),
                seq: Seq(1),
            };
            let (through, changes) = (EntryId { term: Term(1), seq: Seq(1) }, (0..keys).map(change).collect());
            self.engine.apply(&[ApplyBatch { keyspace: KEYSPACE, through, changes }]).unwrap();
        }

        /// The heavy key without its number, once the search has ended.
        async fn heavy_key(&self) -> Option<String> {
            let keyspaces = Vec::from_iter(self.engine.statistics().keyspaces);
            let ask = || self.heavy_keys.of(&self.engine, PartitionCount::new(1).unwrap().with_hash_tags(), &keyspaces);
            ask().await;
            drop(self.heavy_keys.turn.acquire().await);
            let key = ask().await.remove(&KEYSPACE.partition)?;
            Some(String::from_utf8_lossy(&key).trim_end_matches(char::is_numeric).to_owned())
        }
    }

    /// Guards against blaming the first key, or the tag with the most keys instead of the most bytes.
    #[tokio::test]
    async fn only_a_tag_with_most_bytes_is_named() {
        let bench = Bench::new();
        bench.write("b{small}/", 1000, Some(1));
        assert_eq!(bench.heavy_key().await, None);
        bench.write("m{videos}/", 200, Some(1000));
        assert_eq!(bench.heavy_key().await.as_deref(), Some("m{videos}/"));
    }

    /// Guards against a sampled key that is blamed for the bytes of its neighbours.
    #[tokio::test]
    async fn a_key_without_a_tag_counts_only_for_itself() {
        let bench = Bench::new();
        bench.write("m/", 24, Some(10_000));
        assert_eq!(bench.heavy_key().await, None);
    }

    /// Guards against reading a large partition once a second while `dhtctl top` runs, and against a result that never changes.
    #[tokio::test]
    async fn a_search_is_repeated_only_when_it_is_old() {
        let bench = Bench::new();
        bench.write("m{one}/", 200, Some(1000));
        assert_eq!(bench.heavy_key().await.as_deref(), Some("m{one}/"));
        bench.write("m{one}/", 200, None);
        bench.write("m{two}/", 200, Some(1000));
        assert_eq!(bench.heavy_key().await.as_deref(), Some("m{one}/"));
        tokio::time::pause();
        tokio::time::advance(VALID_FOR).await;
        assert_eq!(bench.heavy_key().await.as_deref(), Some("m{two}/"));
    }
}
