//! Rebuilds replicas from disk: replays the write-ahead log, and joins it with the engine's state, which lags behind.

use crate::basics::error::Error;
use crate::basics::failure::NodeFailure;
use crate::messaging::log_position::LogPosition;
use crate::store::disk::replayed_view::ReplayedView;
use crate::store::disk::segment_index::SegmentIndex;
use crate::store::disk::shared_log::{TAG_PARTITION, TAG_VIEW, TAG_VIEW_DELTA};
use bytes::{Buf, Bytes};
use daemon::DataDirectory;
use engine::{Engine, EngineError, EngineKind, EngineOptions, Keyspace};
use replcore::{Membership, PersistRecord, Recovered, Recovery, ReplicaMeta};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use types::{EntryId, PartitionId, Record, RecordKind, Term};
use wal::{Files, SegmentNumber, Wal, Writer};

/// The limits for one page of [`read_all`].
const PAGE_RECORDS: usize = 256;
const PAGE_BYTES: usize = 1 << 20;

/// The content of the write-ahead log.
#[derive(Default)]
pub(crate) struct ReplayedLog {
    partitions: BTreeMap<PartitionId, (Recovery, SegmentIndex)>,
    pub(crate) view: ReplayedView,
    pub(crate) position: LogPosition,
    /// Whether the previous start ended without closing the log.
    pub(crate) has_crashed: bool,
}

/// One partition as it was before the start.
pub(crate) struct RecoveredPartition {
    pub(crate) partition: PartitionId,
    pub(crate) recovered: Recovered,
    pub(crate) segments: SegmentIndex,
    /// P3 (damage): log and state don't fit together, so the replica goes out of service.
    pub(crate) damaged: bool,
}

impl ReplayedLog {
    /// Takes the next record of the log.
    ///
    /// # Errors
    /// One line that says what is wrong with the record. The node does not start then.
    pub(crate) fn take(&mut self, segment: SegmentNumber, mut record: Bytes) -> Result<(), String> {
        if !record.has_remaining() {
            return Err("an empty record".to_owned());
        }
        self.position.advance(segment, 1);
        match record.get_u8() {
            TAG_PARTITION => {
                // A copy: entries stay in memory, and a slice would keep the whole frame there.
                let record = Bytes::copy_from_slice(&record);
                let (partition, record) = PersistRecord::decode(record).map_err(|error| error.to_string())?;
                let (recovery, segments) = self.partitions.entry(partition).or_default();
                match &record {
                    PersistRecord::Append { entries, .. } => {
                        if let Some(last) = entries.last() {
                            segments.written(segment, last.id.seq);
                        }
                    }
                    PersistRecord::Reset(_) => *segments = SegmentIndex::default(),
                    PersistRecord::Meta(_) | PersistRecord::Promise(_) => {}
                }
                recovery.replay(record).map_err(|error| format!("{partition}: {error}"))
            }
            TAG_VIEW => {
                self.view.take_whole(record);
                Ok(())
            }
            TAG_VIEW_DELTA => {
                self.view.take_delta(record);
                Ok(())
            }
            tag => Err(format!("a record with the unknown tag {tag}")),
        }
    }

    pub(crate) fn has_partitions(&self) -> bool {
        !self.partitions.is_empty()
    }

    pub(crate) fn meta(&self, partition: PartitionId) -> ReplicaMeta {
        self.partitions.get(&partition).map(|(recovery, _)| *recovery.meta()).unwrap_or_default()
    }

    /// Each partition's metadata, and the end of its log.
    pub(crate) fn log_ends(&self) -> impl Iterator<Item = (PartitionId, &ReplicaMeta, EntryId)> {
        self.partitions.iter().map(|(partition, (recovery, _))| {
            (*partition, recovery.meta(), recovery.log().last().map_or(recovery.meta().trim, |entry| entry.id))
        })
    }

    /// The highest term that any replica has promised.
    pub(crate) fn highest_promised(&self) -> Term {
        self.partitions.values().map(|(recovery, _)| recovery.meta().promised).max().unwrap_or_default()
    }

    /// Joins each partition's log with its state. Damage in one partition only marks that partition as damaged.
    ///
    /// # Errors
    /// [`EngineError`] where the whole engine fails.
    pub(crate) fn join(self, engine: &dyn Engine) -> Result<Vec<RecoveredPartition>, EngineError> {
        let partitions = self.partitions.into_iter().map(|(partition, (recovery, segments))| {
            let meta = *recovery.meta();
            let keyspace = Keyspace { partition, generation: meta.generation };
            let joined = match read_state(engine, keyspace) {
                Ok((applied, requests)) => recovery.finish(applied, requests).map_err(|error| error.to_string()),
                Err(EngineError::Corrupt { keyspace: Some(_), what }) => Err(what),
                Err(error) => return Err(error),
            };
            Ok(match joined {
                Ok(recovered) => RecoveredPartition { partition, recovered, segments, damaged: false },
                Err(what) => {
                    tracing::error!(%partition, what, "the partition's data on this node is damaged; it goes out of service");
                    let damaged = meta.membership != Membership::None;
                    RecoveredPartition { partition, recovered: without_data(meta), segments, damaged }
                }
            })
        });
        partitions.collect()
    }
}

/// P3 (damage): a replica whose data can't be trusted keeps its promise and its membership, and nothing else.
pub(crate) fn without_data(meta: ReplicaMeta) -> Recovered {
    let meta = ReplicaMeta { committed: meta.trim.seq, ..meta };
    Recovered { applied: meta.trim, meta, ..Recovered::default() }
}

fn read_state(engine: &dyn Engine, keyspace: Keyspace) -> Result<(EntryId, Vec<(Bytes, Bytes)>), EngineError> {
    let (applied, requests) = (engine.applied(keyspace)?, read_all(engine, keyspace, RecordKind::Requests)?);
    Ok((applied, requests.into_iter().map(|(name, record)| (name, record.value)).collect()))
}

/// Reads all records of one kind. Use it only for kinds that have few records.
///
/// # Errors
/// As [`Engine::scan`].
pub(crate) fn read_all(
    engine: &dyn Engine,
    keyspace: Keyspace,
    kind: RecordKind,
) -> Result<Vec<(Bytes, Record)>, EngineError> {
    let mut records: Vec<(Bytes, Record)> = Vec::new();
    loop {
        let after = records.last().map(|(name, _)| &name[..]);
        let page = engine.scan(keyspace, kind, after, PAGE_RECORDS, PAGE_BYTES)?;
        if page.is_empty() {
            return Ok(records);
        }
        records.extend(page);
    }
}

/// Opens and replays the log. The log's thread holds the directory's lock as long as it may write.
///
/// # Errors
/// [`Error::Wal`], also for a record that makes no sense.
pub(crate) fn open_log(
    files: Arc<dyn Files>,
    directory: &Arc<DataDirectory>,
    options: wal::WalOptions,
    failure: Arc<NodeFailure>,
) -> Result<(ReplayedLog, Writer), Error> {
    let mut replayed = ReplayedLog::default();
    let path = directory.path().join("wal");
    let log = Wal::open(files, &path, options, &mut |segment, record| replayed.take(segment, record))?;
    replayed.has_crashed = !log.recovery().closed_cleanly && !log.recovery().created;
    // P2 (durable before answered): the first failed write or sync ends the node, and nothing is acknowledged after it.
    let lock = directory.clone();
    let writer = Writer::spawn(log, move |error| {
        failure.report(error.into());
        drop(lock);
    })?;
    Ok((replayed, writer))
}

/// Opens the engine. Without a `kind`, uses the engine that has written the store. P3 (damage): a corrupt store is moved aside
/// and replaced by an empty one. Partitions that the log can't rebuild go out of service.
///
/// # Errors
/// [`Error::Engine`].
pub(crate) fn open_engine(
    directory: &Path,
    kind: Option<EngineKind>,
    cache_bytes: u64,
) -> Result<Arc<dyn Engine>, Error> {
    let options = EngineOptions { cache_bytes };
    // Looked up before the store is moved aside.
    let kind = kind.or_else(|| engine::stored_engine(directory));
    match engine::open(directory, kind, &options) {
        Err(EngineError::Corrupt { what, .. }) => {
            let aside = engine::quarantine(directory)?;
            tracing::error!(what, aside = %aside.display(), "the state store is corrupt; it was moved aside");
            Ok(engine::open(directory, kind, &options)?)
        }
        opened => Ok(opened?),
    }
}
