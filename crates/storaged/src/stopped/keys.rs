//! Reads all keys of a stopped cluster, in order. [`replcore::AdoptedLog`] decides which log entries take effect.
//!
//! Both engines write to a store when they open it. So this works on copies of the stores.

use super::partition_reader::{PartitionReader, Store};
use super::{StoppedNode, unreadable};
use crate::basics::error::Error;
use crate::store::disk::recovery::{self, RecoveredPartition};
use bytes::Bytes;
use daemon::DataDirectory;
use engine::{EngineError, Keyspace};
use replcore::{AdoptedLog, Membership, Recovered, has_all_committed};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use types::{ClusterId, Lifetime, NodeId, PartitionId, Record, RecordKey, View};

const CACHE_BYTES: u64 = 16 << 20;
/// Memory for the pages of all partitions together, and the minimum for one partition.
const PAGES_BYTES: usize = 32 << 20;
const PAGE_BYTES_MIN: usize = 1 << 10;

/// A key with its value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredKey {
    pub key: Bytes,
    pub value: Bytes,
    /// A TTL ends at a time of day, which may have passed.
    pub lifetime: Option<Lifetime>,
}

/// Reads the keys of stopped nodes.
pub struct StoredKeys {
    pub cluster: ClusterId,
    /// Partitions that may lack acknowledged writes: no majority of their replicas could be read, or they wait for a
    /// transaction's decision from such a partition.
    pub without_majority: Vec<PartitionId>,
    readers: Vec<PartitionReader>,
    /// The next key of each reader.
    next: BTreeMap<Bytes, (Record, usize)>,
    _locked: Vec<DataDirectory>,
}

/// The most advanced log of each partition, and the replicas that don't count for a majority.
#[derive(Default)]
struct Seals {
    most_advanced: BTreeMap<PartitionId, (Recovered, Arc<Store>)>,
    damaged: BTreeSet<(PartitionId, NodeId)>,
    up_to_date: BTreeSet<NodeId>,
}

impl StoredKeys {
    /// `scratch` is an empty directory with space for the stores of all nodes. It is in use until this value is dropped.
    ///
    /// # Errors
    /// [`Error`] if the nodes don't belong together, or one can't be read.
    pub fn read(nodes: Vec<StoppedNode>, scratch: &Path) -> Result<StoredKeys, Error> {
        let view = newest_view(&nodes)?;
        let mut seals = Seals::default();
        let locked = nodes.into_iter().map(|node| seals.add(node, &view, scratch)).collect::<Result<_, _>>()?;
        let Seals { most_advanced, damaged, up_to_date } = seals;
        let is_complete = |(partition, configuration): &(PartitionId, &Arc<types::Configuration>)| {
            has_all_committed(configuration, |node| {
                up_to_date.contains(&node) && !damaged.contains(&(*partition, node))
            })
        };
        let partitions = view.partition_count.ids().zip(&view.configurations);
        let mut doubtful = partitions.filter(|it| !is_complete(it)).map(|(partition, _)| partition).collect();

        let (mut logs, mut places) = (BTreeMap::new(), Vec::new());
        for (partition, (recovered, store)) in most_advanced {
            let keyspace = Keyspace { partition, generation: recovered.meta.generation };
            logs.insert(partition, adopt(&recovered, &store, keyspace)?);
            places.push((store, keyspace));
        }
        AdoptedLog::settle(&mut logs, &mut doubtful).map_err(|error| Error::Bug(error.to_string()))?;
        let page_bytes = (PAGES_BYTES / logs.len().max(1)).max(PAGE_BYTES_MIN);
        let reader = |((store, keyspace), log)| PartitionReader::new(store, keyspace, log, page_bytes);
        let mut keys = StoredKeys {
            cluster: view.cluster,
            without_majority: doubtful.into_iter().collect(),
            readers: places.into_iter().zip(logs.into_values()).map(reader).collect(),
            next: BTreeMap::new(),
            _locked: locked,
        };
        (0..keys.readers.len()).try_for_each(|reader| keys.advance(reader))?;
        Ok(keys)
    }

    /// The next key; `None` after the last one.
    ///
    /// # Errors
    /// [`Error::Unreadable`] names the directory whose store is damaged.
    pub fn next_key(&mut self) -> Result<Option<StoredKey>, Error> {
        let Some((key, (record, reader))) = self.next.pop_first() else { return Ok(None) };
        let lifetime = self.readers[reader].lifetime(&key, &record)?;
        self.advance(reader)?;
        Ok(Some(StoredKey { key, value: record.value, lifetime }))
    }

    fn advance(&mut self, reader: usize) -> Result<(), Error> {
        self.next.extend(self.readers[reader].next()?.map(|(key, record)| (key, (record, reader))));
        Ok(())
    }
}

fn newest_view(nodes: &[StoppedNode]) -> Result<Arc<View>, Error> {
    let newest = nodes.iter().max_by_key(|node| node.view.epoch);
    let newest = newest.ok_or_else(|| Error::BadSetting("no data directory was named".to_owned()))?;
    let mut seen = BTreeMap::new();
    for node in nodes {
        let path = node.directory.path().display();
        if node.view.cluster != newest.view.cluster {
            let other = newest.directory.path().display();
            return Err(Error::BadSetting(format!("{path} and {other} belong to different clusters; leave one out")));
        }
        if let Some(other) = seen.insert(node.node, node.directory.path().display()) {
            return Err(Error::BadSetting(format!(
                "{other} and {path} both belong to {}; name only the newer one",
                node.node
            )));
        }
    }
    Ok(newest.view.clone())
}

impl Seals {
    /// Opens a copy of the node's store, and keeps those of its logs that are the most advanced so far.
    fn add(&mut self, stopped: StoppedNode, view: &View, scratch: &Path) -> Result<DataDirectory, Error> {
        let StoppedNode { node, last_start, is_stale, directory, replayed, .. } = stopped;
        let (origin, copy) = (directory.path().to_owned(), scratch.join(node.to_string()));
        engine::copy_files(&origin.join("state"), &copy).map_err(|error| match error {
            EngineError::Io { source, .. } if source.kind() == std::io::ErrorKind::StorageFull => {
                Error::BadSetting(format!(
                    "{} has no room for a copy of the stores; set TMPDIR to a directory that has",
                    scratch.display()
                ))
            }
            error => unreadable(&origin, &error),
        })?;
        let engine = recovery::open_engine(&copy, None, CACHE_BYTES).map_err(|error| unreadable(&origin, &error))?;
        let partitions = replayed.join(engine.as_ref()).map_err(|error| unreadable(&origin, &error))?;
        let store = Arc::new(Store { origin, engine });
        if !is_stale && view.nodes.get(&node).is_none_or(|known| known.incarnation <= last_start) {
            self.up_to_date.insert(node);
        }
        for RecoveredPartition { partition, recovered, damaged, .. } in partitions {
            if damaged || matches!(recovered.meta.membership, Membership::OutOfService(_)) {
                self.damaged.insert((partition, node));
            } else if recovered.meta.membership == Membership::Member
                && self.most_advanced.get(&partition).is_none_or(|(best, _)| best.last() < recovered.last())
            {
                self.most_advanced.insert(partition, (recovered, store.clone()));
            }
        }
        Ok(directory)
    }
}

fn adopt(recovered: &Recovered, store: &Store, keyspace: Keyspace) -> Result<AdoptedLog, Error> {
    let mut stored = Vec::new();
    for kind in AdoptedLog::KINDS {
        let records = recovery::read_all(store.engine.as_ref(), keyspace, kind);
        let records = records.map_err(|error| unreadable(&store.origin, &error))?;
        stored.extend(records.into_iter().map(|(name, record)| (RecordKey { kind, name }, record)));
    }
    AdoptedLog::new(recovered, stored).map_err(|error| unreadable(&store.origin, &error))
}
