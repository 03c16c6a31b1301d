//! The parts of an accepted node, started in order and ended in order.

use crate::basics::clock::Clock;
use crate::basics::config::Config;
use crate::basics::error::Error;
use crate::basics::failure::NodeFailure;
use crate::basics::identity::AcceptedIdentity;
use crate::basics::partition_traffic::PartitionTraffic;
use crate::control::ViewleaderEvent;
use crate::control::session::grant_checks;
use crate::control::storage_report::{StorageCounter, StorageReport};
use crate::control::view_installer::ViewInstaller;
use crate::messaging::fencing_tokens::FencingTokens;
use crate::messaging::outbox::peers::PeerOutboxes;
use crate::messaging::promise_counter::PromiseCounter;
use crate::messaging::reports::Reports;
use crate::messaging::session_state::SessionState;
use crate::messaging::shard_inbox::{ShardHandle, ShardInput, Shards};
use crate::messaging::tickets::Tickets;
use crate::messaging::voucher::Voucher;
use crate::peers::supervisor::PeerStreams;
use crate::process::own_troubles;
use crate::routing::admission::{AcceptedNode, Admission};
use crate::routing::forwarding;
use crate::shard::{RecoveredReplica, Shard, ShardContext};
use crate::store::compaction;
use crate::store::disk::recovery::{self, RecoveredPartition};
use crate::store::disk::shared_log::{SharedLog, WalSharedLog};
use crate::store::disk::{self, JoinedDisk};
use crate::store::disk_space::monitor::DiskMonitor;
use crate::store::engine_threads::applier::Applier;
use crate::store::engine_threads::scan_reader::ScanReader;
use crate::store::engine_threads::snapshot_reader::SnapshotReader;
use crate::store::engine_threads::store_progress::StoreProgress;
use crate::store::log_trimmer::LogTrimmer;
use crate::store::memory_account::MemoryAccount;
use crate::store::scrub::worker::ScrubWorker;
use crate::store::scrub::{self, Scrub};
use client::NodeStreams;
use daemon::health::Health;
use engine::Engine;
use replcore::{Replica, ReplicaMeta, Settings};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use types::{PartitionId, View};
use wire::routes::Routes;

/// The log trimmer asks for one rewritten view at a time.
const REWRITES_LENGTH: usize = 1;

pub(crate) struct NodeRuntime {
    shards: Shards,
    shard_tasks: JoinSet<()>,
    /// Tasks that work until the node ends.
    helpers: JoinSet<()>,
    engine_threads: [std::thread::JoinHandle<()>; 3],
    pub(super) scrub: Arc<Scrub>,
    log: Arc<WalSharedLog>,
    engine: Arc<dyn Engine>,
}

impl NodeRuntime {
    /// Starts everything, and lets the services answer. `durable_view` holds the newest view on disk.
    ///
    /// # Errors
    /// [`Error::System`] if a thread can't be started.
    #[allow(clippy::too_many_arguments, reason = "called once, with one of each part")]
    pub(crate) async fn begin(
        config: &Config,
        redis_port: Option<u16>,
        joined: JoinedDisk,
        durable_view: watch::Sender<Arc<View>>,
        admission: &Admission,
        routes: Routes,
        (reports, session_state, fencing_tokens): (Arc<Reports>, Arc<SessionState>, Arc<FencingTokens>),
        storage_report: Arc<StorageReport>,
        health: Health,
        disk_monitor: DiskMonitor,
        failure: Arc<NodeFailure>,
        events: mpsc::Receiver<ViewleaderEvent>,
    ) -> Result<NodeRuntime, Error> {
        let JoinedDisk { directory, identity, history, marks, view, partitions, log, engine } = joined;
        let progress = StoreProgress::new(health.clone());
        let (applier, applier_thread) = Applier::spawn(engine.clone(), failure.clone(), progress.clone())?;
        let (snapshot_reader, snapshot_thread) = SnapshotReader::spawn(engine.clone(), failure.clone())?;
        let (scan_reader, scan_thread) = ScanReader::spawn(engine.clone(), failure.clone())?;
        delete_leftovers(engine.as_ref(), &partitions, &applier)?;
        let budget = config.memory();
        let settings = Settings { quiet_ticks: QUIET_TICKS, ..budget.settings() };
        let memory = Arc::new(MemoryAccount::new(budget));
        let unapplied_bytes_max = (config.unapplied_bytes_max as usize).min(budget.replicas() / 2);
        dispatcher::memory::divide(budget.traffic());
        let clock = Clock::start(&config.environment);
        let outboxes = Arc::new(PeerOutboxes::default());
        let promises = Arc::new(PromiseCounter::new(identity.incarnation));
        let (voucher, tickets) = (Arc::new(Voucher::default()), Arc::new(Tickets::default()));
        let traffic = Arc::new(PartitionTraffic::new(config.shards));
        let (handles, queues): (Vec<_>, Vec<_>) = (0..config.shards).map(|_| ShardHandle::channel()).unzip();
        let shards = Shards::new(handles);

        let mut by_shard: Vec<Vec<RecoveredReplica>> = Vec::new();
        by_shard.resize_with(shards.count(), Vec::new);
        for partition in partitions {
            by_shard[shards.index_of(partition.partition)].push(replica(&identity, settings, partition)?);
        }
        let mut shard_tasks = JoinSet::new();
        for (index, (recovered, inputs)) in by_shard.into_iter().zip(queues).enumerate() {
            let context = ShardContext {
                identity,
                index,
                count: config.shards,
                settings,
                memory: memory.clone(),
                unapplied_bytes_max: (unapplied_bytes_max / config.shards).max(1),
                slow_request: config.slow_request,
                data_dir: config.data_dir.clone(),
                view: view.clone(),
                engine: engine.clone(),
                applier: applier.clone(),
                snapshot_reader: snapshot_reader.clone(),
                scan_reader: scan_reader.clone(),
                log: log.clone() as Arc<dyn SharedLog>,
                shards: shards.clone(),
                peers: outboxes.clone(),
                promises: promises.clone(),
                voucher: voucher.clone(),
                tickets: tickets.clone(),
                reports: reports.clone(),
                traffic: traffic.clone(),
                session_state: session_state.clone(),
                fencing_tokens: fencing_tokens.clone(),
                failure: failure.clone(),
                clock: clock.clone(),
                disk_space: disk_monitor.space(),
            };
            shard_tasks.spawn(Shard::new(context, recovered).run(inputs));
        }

        let connector = config.environment.connector().following(routes.clone());
        let peers = Arc::new(PeerStreams {
            identity,
            outboxes,
            shards: shards.clone(),
            promises,
            reports: reports.clone(),
            view: durable_view.subscribe(),
            connector: connector.clone(),
            routes: routes.clone(),
            agreed_clock: config.environment.agreed_clock(),
            history,
            marks,
            redis_port,
        });
        let streams = NodeStreams::through(connector);
        streams.set_cluster(identity.cluster);
        let scrub = Arc::new(Scrub::open(config, disk_monitor.layout(), engine.clone(), log.clone()));
        let trim_all = Arc::new(Notify::new());
        let scrub_worker = ScrubWorker::new(
            config,
            scrub.clone(),
            (identity.node, durable_view.subscribe()),
            trim_all.clone(),
            health.clone(),
        );
        let compactor = storage_report.compactor.clone();
        let to_compact = compaction::Store {
            engine: engine.clone(),
            shards: shards.clone(),
            applier: applier.clone(),
            disk: disk_monitor.space(),
            scrub: scrub.clone(),
            failure: failure.clone(),
            memory: memory.clone(),
        };
        let node = AcceptedNode {
            identity,
            shards: shards.clone(),
            view: durable_view.subscribe(),
            voucher,
            tickets,
            reports: reports.clone(),
            traffic,
            session_state,
            peers: peers.clone(),
            streams: streams.clone(),
            engine: engine.clone(),
            scrub: scrub.clone(),
            compactor: compactor.clone(),
            clock,
        };
        let (rewrites, rewrite_queue) = mpsc::channel(REWRITES_LENGTH);
        let trimmer = LogTrimmer {
            log: log.clone(),
            segment_bytes: config.segment_bytes,
            shards: shards.clone(),
            applier,
            rewrites,
            trim_all,
            disk_space: disk_monitor.space(),
            memory: memory.clone(),
        };
        let grant_checks = grant_checks::run(reports.clone(), shards.clone());
        let counter = StorageCounter {
            reusable_bytes: disk_monitor.reusable_bytes(),
            report: storage_report,
            scrub: scrub.clone(),
            log: log.clone(),
            engine: engine.clone(),
            reports,
            shards: shards.clone(),
            memory: memory.clone(),
            snapshot_reader: snapshot_reader.clone(),
            view: durable_view.subscribe(),
            node: identity.node,
        };
        let forwarding = forwarding::follow_view(streams, durable_view.subscribe());
        let installer = ViewInstaller {
            directory,
            identity,
            log: log.clone(),
            shards: shards.clone(),
            failure,
            snapshot_reader,
            durable: durable_view,
        };
        let mut helpers = JoinSet::new();
        helpers.spawn(peers.clone().watch_peers());
        helpers.spawn(peers.clone().probe_peers());
        helpers.spawn(peers.clone().report_round_trips());
        helpers.spawn(peers.follow_view());
        helpers.spawn(installer.run(events, rewrite_queue));
        helpers.spawn(forwarding);
        helpers.spawn(grant_checks);
        helpers.spawn(trimmer.run());
        helpers.spawn(counter.run());
        helpers.spawn(scrub_worker.run());
        helpers.spawn(compactor.run(to_compact));
        helpers.spawn(progress.watch(Arc::downgrade(&engine)));
        helpers.spawn(disk_monitor.run(health.clone()));
        helpers.spawn(own_troubles::watch(health, config.environment.agreed_clock(), routes, memory));
        admission.open(Arc::new(node));
        let engine_threads = [applier_thread, snapshot_thread, scan_thread];
        Ok(NodeRuntime { shards, shard_tasks, helpers, engine_threads, scrub, log, engine })
    }

    /// Resolves when a shard or a helper task ends unexpectedly.
    pub(crate) async fn failed(&mut self) -> Error {
        let ended = tokio::select! {
            ended = self.shard_tasks.join_next() => ended,
            ended = self.helpers.join_next() => ended,
        };
        match ended {
            Some(Err(error)) => Error::Bug(format!("a part of the node failed: {error}")),
            _ => Error::Bug("a part of the node ended by itself".to_owned()),
        }
    }

    /// Answers the pending requests, which takes a moment at most.
    pub(crate) async fn finish_requests(&mut self) {
        self.shards.broadcast(|| ShardInput::Stop).await;
        while let Some(ended) = self.shard_tasks.join_next().await {
            if let Err(error) = ended {
                tracing::error!(%error, "a shard failed while stopping");
            }
        }
    }

    /// Ends the helper tasks and the engine's threads, rebuilds a damaged store, and closes the log.
    ///
    /// # Errors
    /// [`Error::Wal`] if the log failed.
    pub(crate) async fn close(mut self) -> Result<(), Error> {
        self.helpers.shutdown().await;
        for thread in self.engine_threads {
            let panicked = |_| Error::Bug("a thread that works on the engine panicked".to_owned());
            disk::blocking(move || thread.join().map_err(panicked)).await?;
        }
        disk::blocking(move || {
            scrub::repair::close(&self.scrub);
            Ok(())
        })
        .await?;
        disk::close(self.log, self.engine).await
    }
}

/// See [`Settings::quiet_ticks`]. This is a tenth of a second: under load, the next write nearly always comes sooner.
const QUIET_TICKS: u32 = 5;

/// Deletes what a crash left of old generations and unfinished snapshots.
fn delete_leftovers(engine: &dyn Engine, partitions: &[RecoveredPartition], applier: &Applier) -> Result<(), Error> {
    let known: BTreeMap<PartitionId, ReplicaMeta> =
        partitions.iter().map(|recovered| (recovered.partition, recovered.recovered.meta)).collect();
    for keyspace in engine.keyspaces()? {
        match known.get(&keyspace.partition) {
            Some(meta) if meta.generation == keyspace.generation => {}
            Some(meta) if keyspace.generation <= meta.highest_generation.max(meta.generation) => {
                applier.delete(keyspace);
            }
            _ => tracing::warn!(%keyspace, "the write-ahead log does not know this data; it stays on disk"),
        }
    }
    Ok(())
}

/// Builds a replica from what was recovered. P3 (damage): if its data is inconsistent, it begins out of service, and keeps its
/// promise but no data.
fn replica(
    identity: &AcceptedIdentity,
    settings: Settings,
    partition: RecoveredPartition,
) -> Result<RecoveredReplica, Error> {
    let RecoveredPartition { partition, recovered, segments, damaged } = partition;
    let meta = recovered.meta;
    let begin = |recovered| Replica::new(identity.node, partition, identity.accepted_at, settings, recovered);
    match begin(recovered) {
        Ok(replica) => Ok(RecoveredReplica { replica, segments, damaged }),
        Err(error) => {
            tracing::error!(%partition, %error, "the partition's data on this node is damaged; it goes out of service");
            let replica = begin(recovery::without_data(meta))
                .map_err(|error| Error::Bug(format!("{partition} cannot begin empty: {error}")))?;
            Ok(RecoveredReplica { replica, segments, damaged: true })
        }
    }
}
