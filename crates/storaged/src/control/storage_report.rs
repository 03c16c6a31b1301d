//! The figures about this node's data that heartbeats report, and the task that updates them.

use crate::basics::node_metrics;
use crate::messaging::reports::Reports;
use crate::messaging::shard_inbox::Shards;
use crate::store::compaction::Compactor;
use crate::store::disk::shared_log::WalSharedLog;
use crate::store::disk_space::contents::{Contents, ContentsMeter};
use crate::store::engine_threads::snapshot_reader::SnapshotReader;
use crate::store::memory_account::MemoryAccount;
use crate::store::scrub::Scrub;
use engine::Engine;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior};
use types::limits::HEARTBEAT_EVERY;
use types::{Epoch, NodeId, PartitionId, View};
use wire::v1;

/// How often sizes and metrics are updated.
const SIZES_EVERY: Duration = Duration::from_secs(1);
/// How often to look for data that no view assigns to this node, while there may be some.
const SURPLUS_EVERY: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(crate) struct StorageReport {
    figures: Mutex<Figures>,
    pub(crate) compactor: Compactor,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Figures {
    /// Bytes read here to fill other nodes.
    pub(crate) sent_bytes: u64,
    /// The number of keyspaces on disk that the view of epoch `surplus_at` doesn't assign to this node.
    pub(crate) surplus: u32,
    pub(crate) surplus_at: Epoch,
    /// When the last verification ended, and whether any damage is still unrepaired.
    pub(crate) verified_at_ms: u64,
    pub(crate) is_damaged: bool,
    /// Whether all replicas have caught up since the node's start.
    pub(crate) has_caught_up: bool,
    /// Sizes of the partitions that this node serves. Each is reported once.
    pub(crate) sizes: Vec<v1::PartitionSize>,
    /// `None` until the first measurement.
    pub(crate) contents: Option<Contents>,
}

impl StorageReport {
    /// The figures for the next heartbeat.
    pub(crate) fn take(&self) -> Figures {
        let mut figures = self.figures.lock();
        let sizes = std::mem::take(&mut figures.sizes);
        Figures { sizes, ..figures.clone() }
    }
}

/// Keys and bytes of every partition that has data in the engine, as of the last changes that it was given.
pub(crate) fn stored_sizes(engine: &dyn Engine) -> BTreeMap<PartitionId, v1::PartitionSize> {
    let mut sizes: BTreeMap<PartitionId, v1::PartitionSize> = BTreeMap::new();
    for (keyspace, statistics) in engine.statistics().keyspaces {
        let partition = keyspace.partition;
        let size = sizes.entry(partition).or_default();
        size.partition = partition.0;
        size.keys += statistics.user_records;
        size.bytes += statistics.user_bytes;
    }
    sizes
}

/// Updates the report, and the metrics of log, engine and memory.
pub(crate) struct StorageCounter {
    pub(crate) report: Arc<StorageReport>,
    pub(crate) scrub: Arc<Scrub>,
    pub(crate) log: Arc<WalSharedLog>,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) shards: Shards,
    pub(crate) memory: Arc<MemoryAccount>,
    pub(crate) snapshot_reader: SnapshotReader,
    pub(crate) view: watch::Receiver<Arc<View>>,
    pub(crate) node: NodeId,
    /// Tells the disk monitor about the unused space in the store's files.
    pub(crate) reusable_bytes: Arc<AtomicU64>,
}

impl StorageCounter {
    /// Works until the node ends.
    pub(crate) async fn run(self) {
        let (mut sizes, mut surplus, mut disk) = (every(SIZES_EVERY), every(SURPLUS_EVERY), every(HEARTBEAT_EVERY));
        let (mut log_before, mut meter) = (wal::WalCounters::default(), ContentsMeter::default());
        loop {
            tokio::select! {
                _ = sizes.tick() => log_before = self.count(log_before, &mut meter),
                _ = surplus.tick() => self.update_figures(),
                _ = disk.tick() => {
                    let write_ms = self.log.writer().write_time().as_millis();
                    self.reports.write_ms.store(write_ms.try_into().unwrap_or(u32::MAX), Relaxed);
                }
            }
        }
    }

    fn count(&self, log_before: wal::WalCounters, meter: &mut ContentsMeter) -> wal::WalCounters {
        let log = self.log.writer().counters();
        metrics::counter!("storaged_log_syncs_total").increment(log.groups - log_before.groups);
        metrics::counter!("storaged_log_bytes_total").increment(log.bytes - log_before.bytes);
        metrics::gauge!("storaged_log_retained_bytes").set(log.retained_bytes as f64);
        let statistics = self.engine.statistics();
        let contents = meter.measure(&statistics);
        self.reusable_bytes.store(contents.reusable_bytes, Relaxed);
        self.report.figures.lock().contents = Some(contents);
        self.memory.set_index(statistics.index_bytes);
        node_metrics::show_memory(
            self.memory.budget(),
            self.memory.used(),
            self.memory.index(),
            self.memory.lease_timers(),
        );
        let serving = self.reports.serving.partitions();
        metrics::gauge!("storaged_serving_partitions").set(serving.len() as f64);
        let (lagging, lag) = self.reports.serving.lag();
        metrics::gauge!("storaged_lagging_replicas").set(lagging as f64);
        metrics::gauge!("storaged_replication_lag_seconds").set(lag);
        let sizes = stored_sizes(self.engine.as_ref()).into_iter();
        self.report.figures.lock().sizes =
            sizes.filter(|(partition, _)| serving.contains(partition)).map(|(_, size)| size).collect();
        log
    }

    /// Updates the figures, and counts the surplus keyspaces. Usually there are none. In that case, this function doesn't ask
    /// the engine for them again until the next view.
    fn update_figures(&self) {
        let view = self.view.borrow().clone();
        let mut figures = self.report.figures.lock();
        figures.sent_bytes = self.snapshot_reader.sent_bytes();
        figures.verified_at_ms = self.scrub.record().verified_at_ms;
        figures.is_damaged = self.scrub.record().is_damaged();
        figures.has_caught_up = self.shards.have_caught_up();
        if figures.surplus_at == view.epoch && figures.surplus == 0 {
            return;
        }
        drop(figures);
        match self.engine.keyspaces() {
            Ok(keyspaces) => {
                let partitions: BTreeSet<_> = keyspaces.iter().map(|keyspace| keyspace.partition).collect();
                let assigned = |partition: &PartitionId| {
                    view.configuration(*partition).is_some_and(|configuration| configuration.names(self.node))
                };
                let surplus = keyspaces.len() - partitions.iter().filter(|partition| assigned(partition)).count();
                let mut figures = self.report.figures.lock();
                (figures.surplus, figures.surplus_at) = (u32::try_from(surplus).unwrap_or(u32::MAX), view.epoch);
            }
            Err(error) => tracing::warn!(%error, "cannot list what the engine holds"),
        }
    }
}

fn every(period: Duration) -> Interval {
    let mut interval = tokio::time::interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}
