//! The shard's task: takes what arrives, steps replicas, and carries out what they ask for.

use crate::basics::clock::{Clock, Moment};
use crate::basics::failure::NodeFailure;
use crate::basics::identity::AcceptedIdentity;
use crate::basics::node_metrics::ShardMetrics;
use crate::mail::outbox::peer::{DeliveryPeriod, PeerOutboxes};
use crate::mail::promise_counter::PromiseCounter;
use crate::mail::reports::Reports;
use crate::mail::request_counts::Answered;
use crate::mail::shard_inbox::{AppliedPositions, Completion, PersistedRecords, ShardInput, Shards};
use crate::mail::voucher::Voucher;
use crate::shard::apply_backlog::ApplyBacklog;
use crate::shard::burst_output::BurstOutput;
use crate::shard::expiry_timers::ExpiryTimers;
use crate::shard::hosted_replica::HostedReplica;
use crate::shard::partition_state::PartitionState;
use crate::shard::pending_requests::{PendingRequests, UnconfirmedWrite};
use crate::shard::prefetch_queue::PrefetchQueue;
use crate::shard::slow_requests::SlowRequests;
use crate::shard::waiting_writes::{PacedWrite, WaitingWrites};
use crate::shard::watch_feeds::WatchFeeds;
use crate::store::disk::segment_index::SegmentIndex;
use crate::store::disk::shared_log::SharedLog;
use crate::store::disk_space::DiskSpace;
use crate::store::engine_threads::applier::Applier;
use crate::store::engine_threads::prefetcher::Prefetcher;
use crate::store::engine_threads::scan_reader::ScanReader;
use crate::store::engine_threads::snapshot_reader::SnapshotReader;
use crate::store::memory_account::MemoryAccount;
use engine::{Engine, Keyspace};
use replcore::{Effect, Event, MemoryUse, NodeRounds, Replica, Settings, TransactionMessage};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::MissedTickBehavior;
use types::{ErrorCode, NodeId, PartitionId, View};
use wal::SegmentNumber;

/// How often deadlines are checked, and replicas that ask for ticks get one.
pub(super) const TICK_MS: u64 = 20;
/// A burst ends after this many inputs, so that its answers leave.
const BURST_INPUTS_MAX: usize = 256;
/// Or after events with about this many bytes: they become one submission to the log.
pub(super) const BURST_BYTES_MAX: usize = 4 << 20;
/// When the node stops, pending requests may still be answered for this long.
const STOP_MAX_MS: u64 = 500;
/// How often old requests are forgotten, and the memory for them is divided again.
const FORGET_EVERY: Duration = Duration::from_secs(5);

/// What a shard uses of its node.
pub(crate) struct ShardContext {
    pub(crate) identity: AcceptedIdentity,
    /// This shard's number, and how many there are.
    pub(crate) index: usize,
    pub(crate) count: usize,
    pub(crate) settings: Settings,
    pub(crate) memory: Arc<MemoryAccount>,
    /// The engine gets committed changes when they take this many bytes.
    pub(crate) unapplied_bytes_max: usize,
    /// Requests that take longer are reported.
    pub(crate) slow_request: Duration,
    pub(crate) view: Arc<View>,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) applier: Applier,
    pub(crate) snapshot_reader: SnapshotReader,
    pub(crate) scan_reader: ScanReader,
    pub(crate) log: Arc<dyn SharedLog>,
    /// All shards of the node: primaries of partitions exchange transaction messages.
    pub(crate) shards: Shards,
    pub(crate) peers: Arc<PeerOutboxes>,
    pub(crate) promises: Arc<PromiseCounter>,
    pub(crate) voucher: Arc<Voucher>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) failure: Arc<NodeFailure>,
    pub(crate) clock: Clock,
    pub(crate) disk_space: watch::Receiver<DiskSpace>,
}

/// A replica that was found on disk.
pub(crate) struct RecoveredReplica {
    pub(crate) replica: Replica,
    pub(crate) segments: SegmentIndex,
    /// P3 (damage): it goes out of service at once.
    pub(crate) damaged: bool,
}

/// The replicas of every `count`-th partition. Its methods are spread over the files of this module by what they deal with.
pub(crate) struct Shard {
    pub(super) context: ShardContext,
    /// By partition number divided by the number of shards: that is a replica's slot.
    pub(super) replicas: Vec<Option<Box<HostedReplica>>>,
    /// Slots of replicas that need the next view even if it does not change their configuration: new and damaged ones.
    pub(super) awaiting_view: BTreeSet<usize>,
    /// Slots of replicas that want to know which grants of locks have ended.
    pub(super) awaiting_grants: BTreeSet<usize>,
    pub(super) pending: PendingRequests,
    pub(super) unconfirmed: Vec<UnconfirmedWrite>,
    pub(super) prefetches: PrefetchQueue,
    /// Writes that wait for the engine to catch up.
    pub(super) paced: VecDeque<PacedWrite>,
    /// Writes wait for a backup.
    pub(super) held: Option<WaitingWrites>,
    pub(super) backlog: ApplyBacklog<oneshot::Sender<AppliedPositions>>,
    pub(super) feeds: WatchFeeds,
    pub(super) timers: ExpiryTimers,
    pub(super) metrics: ShardMetrics,
    pub(super) slow_requests: SlowRequests,
    pub(super) completions: mpsc::UnboundedSender<Completion>,
    completed: mpsc::UnboundedReceiver<Completion>,
    /// Peers as the replicas know them; `None`: down.
    pub(super) peers: BTreeMap<NodeId, Option<DeliveryPeriod>>,
    pub(super) rounds: NodeRounds,
    pub(super) disk_space: DiskSpace,

    /// What this shard's replicas keep in memory, now and as last reported.
    pub(super) memory: MemoryUse,
    pub(super) reported_memory: MemoryUse,
    /// What the node's replicas needed when their memory was last divided.
    pub(super) divided_memory: usize,

    pub(super) now: Moment,
    /// Slots of the replicas that want ticks.
    pub(super) ticking: Vec<usize>,
    pub(super) last_tick: Moment,
    pub(super) ticks: u64,
    /// When the shard ends, once the node is told to stop.
    pub(super) stops_at: Option<Moment>,
    pub(super) failed: bool,

    // The present burst.
    pub(super) output: BurstOutput,
    /// Messages for partitions of this node, by shard.
    pub(super) transaction_messages: Vec<Vec<(PartitionId, TransactionMessage)>>,
    pub(super) burst_bytes: usize,
    /// Slots of the replicas that had an event.
    pub(super) touched: Vec<usize>,
    pub(super) effects: Vec<Effect>,
    pub(super) answered: Vec<Answered>,

    /// Submissions to the write-ahead log so far, and how many of them are durable.
    pub(super) submissions: u64,
    pub(super) durable_submissions: u64,
    /// The log trimmer waits until this submission, which holds the replicas' metadata, is durable.
    pub(super) trimming: Option<(u64, oneshot::Sender<Option<SegmentNumber>>)>,
}

impl Shard {
    pub(crate) fn new(context: ShardContext, recovered: Vec<RecoveredReplica>) -> Shard {
        let (completions, completed) = mpsc::unbounded_channel();
        let disk_space = context.disk_space.borrow().clone();
        let mut shard = Shard {
            replicas: Vec::new(),
            awaiting_view: BTreeSet::new(),
            awaiting_grants: BTreeSet::new(),
            pending: PendingRequests::default(),
            unconfirmed: Vec::new(),
            prefetches: PrefetchQueue::new(Prefetcher::new(&context.engine, completions.clone())),
            paced: VecDeque::new(),
            held: None,
            backlog: ApplyBacklog::new(context.unapplied_bytes_max),
            feeds: WatchFeeds::default(),
            timers: ExpiryTimers::default(),
            metrics: ShardMetrics::new(context.index),
            slow_requests: SlowRequests::new(context.slow_request),
            completions,
            completed,
            peers: BTreeMap::new(),
            rounds: NodeRounds::default(),
            disk_space,
            memory: MemoryUse::default(),
            reported_memory: MemoryUse::default(),
            divided_memory: 0,
            now: context.clock.now(),
            ticking: Vec::new(),
            last_tick: Moment(0),
            ticks: 0,
            stops_at: None,
            failed: false,
            output: BurstOutput::default(),
            transaction_messages: (0..context.count).map(|_| Vec::new()).collect(),
            burst_bytes: 0,
            touched: Vec::new(),
            effects: Vec::new(),
            answered: Vec::new(),
            submissions: 0,
            durable_submissions: 0,
            trimming: None,
            context,
        };
        for RecoveredReplica { replica, segments, damaged } in recovered {
            let slot = shard.slot_of(replica.partition());
            shard.host(slot, HostedReplica::new(replica, segments));
            if damaged {
                shard.step(slot, Event::Damaged);
            }
        }
        shard
    }

    /// Works until the node stops or fails.
    pub(crate) async fn run(mut self, mut inputs: mpsc::Receiver<ShardInput>) {
        let mut ticker = tokio::time::interval(Duration::from_millis(TICK_MS));
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut forgetting = tokio::time::interval(FORGET_EVERY);
        let (mut alarm, mut rings_at) = (pin!(tokio::time::sleep(Duration::ZERO)), None);
        let recovered: Vec<usize> = (0..self.replicas.len()).filter(|slot| self.replicas[*slot].is_some()).collect();
        for slot in recovered {
            self.touch(slot);
        }
        self.begin_with_view();
        self.end_burst();
        while !self.failed && !self.is_finished() {
            // An alarm that rings too early does no harm, and setting it for each burst would cost more.
            if let Some(due) = self.next_due().filter(|due| rings_at.is_none_or(|rings_at| *due < rings_at)) {
                let wait = Duration::from_millis(due.0.saturating_sub(self.context.clock.now().0));
                alarm.set(tokio::time::sleep(wait));
                rings_at = Some(due);
            }
            tokio::select! {
                biased;
                Ok(()) = self.context.disk_space.changed() => {
                    self.disk_space = self.context.disk_space.borrow().clone();
                    self.now = self.context.clock.now();
                }
                Some(completion) = self.completed.recv() => {
                    self.now = self.context.clock.now();
                    self.on_completion(completion);
                }
                input = inputs.recv() => {
                    let Some(input) = input else { break };
                    self.now = self.context.clock.now();
                    self.on_input(input);
                }
                _ = ticker.tick(), if self.wants_ticks() => self.now = self.context.clock.now(),
                () = &mut alarm, if rings_at.is_some() => {
                    rings_at = None;
                    self.now = self.context.clock.now();
                }
                _ = forgetting.tick() => {
                    self.now = self.context.clock.now();
                    self.forget_requests();
                }
            }
            // Tasks that are about to send more do so first: larger bursts, fewer fsyncs and messages.
            tokio::task::yield_now().await;
            let began = Instant::now();
            self.drain_queues(&mut inputs);
            if self.now >= self.last_tick.after_ms(TICK_MS) && self.wants_ticks() {
                self.on_tick();
            }
            self.continue_paced_writes();
            self.continue_prefetches();
            self.propose_expired();
            self.end_burst();
            self.slow_requests.worked_since(began);
        }
        tracing::debug!(shard = self.context.index, "the shard has ended");
    }

    /// Takes what else is there, until the burst is large enough.
    fn drain_queues(&mut self, inputs: &mut mpsc::Receiver<ShardInput>) {
        for _ in 0..BURST_INPUTS_MAX {
            if self.burst_bytes > BURST_BYTES_MAX {
                return;
            }
            if let Ok(completion) = self.completed.try_recv() {
                self.on_completion(completion);
            } else if let Ok(input) = inputs.try_recv() {
                self.on_input(input);
            } else {
                return;
            }
        }
    }

    fn is_finished(&self) -> bool {
        let is_idle = || {
            self.pending.is_empty()
                && self.prefetches.is_idle()
                && self.paced.is_empty()
        };
        self.stops_at.is_some_and(|latest| is_idle() || self.now >= latest)
    }

    fn on_input(&mut self, input: ShardInput) {
        self.look_at_disk_space();
        match input {
            ShardInput::ClientRequests { outbox, requests } => {
                self.metrics.requests(requests.len());
                for request in requests {
                    self.on_new_request(&outbox, request);
                }
                self.output.send_receipt(outbox);
            }
            ShardInput::ClientRequest { outbox, request } => {
                self.metrics.requests(1);
                self.on_new_request(&outbox, request);
            }
            ShardInput::PeerMessages { from, messages } => {
                self.metrics.messages_received(messages.len());
                for (partition, message) in messages {
                    self.on_message(from, partition, message);
                }
            }
            ShardInput::TransactionMessages(messages) => self.on_transaction_messages(messages),
            ShardInput::PeerStreamChanged(peer) => self.on_peer_stream_changed(peer),
            ShardInput::View(view) => self.change_view(&view),
            ShardInput::ForReplica(partition, event) => self.step(self.slot_of(partition), *event),
            ShardInput::LeasesEnded(leases) => self.timers.leases_ended(&leases, self.now),
            ShardInput::GrantsEnded(ended) => {
                for slot in std::mem::take(&mut self.awaiting_grants) {
                    self.step(slot, Event::GrantsEnded { ended: ended.clone() });
                }
            }
            ShardInput::TokensIssued => self.on_tokens_issued(),
            ShardInput::ApplyCommitted(portion, done) => {
                // Records that wait belong to the next submission, and their entries may be committed already.
                self.backlog.ask(self.submissions + u64::from(self.output.has_records()), portion, done);
            }
            ShardInput::TrimLog { checkpointed, room_before, done } => self.trim(&checkpointed, room_before, done),
            ShardInput::HoldWrites { hold, release, answer } => {
                let reply = self.hold_writes(hold, release);
                // The backup may have gone.
                let _gone = answer.send(reply);
            }
            ShardInput::Watch { watcher, subscriptions } => self.watch(&watcher, subscriptions),
            ShardInput::WatcherHasRoom(watcher) => self.feeds.has_room(&watcher),
            ShardInput::ReportWatchProgress(watcher) => self.feeds.report_progress(&watcher),
            ShardInput::Stop => self.stop(),
        }
    }

    fn on_completion(&mut self, completion: Completion) {
        match completion {
            Completion::Persisted { segment, records, took } => {
                self.slow_requests.synced(took);
                self.durable_submissions += 1;
                for PersistedRecords { partition, through, highest, reset } in records {
                    let slot = self.slot_of(partition);
                    if let Some(hosted) = self.hosted(slot) {
                        if reset {
                            hosted.segments = SegmentIndex::default();
                        }
                        if let Some(highest) = highest {
                            hosted.segments.written(segment, highest);
                        }
                    }
                    self.step(slot, Event::Persisted { through });
                }
                self.answer_trimming();
            }
            Completion::TransactionMessages(messages) => self.on_transaction_messages(messages),
            Completion::Applied(applied) => {
                for (Keyspace { partition, generation }, through) in applied {
                    self.step(self.slot_of(partition), Event::Applied { generation, through });
                }
                let waiters = self.backlog.applied();
                self.answer_applied(waiters);
            }
            Completion::ForReplica(partition, event) => {
                if let Event::StateRead { records, .. } = event.as_ref() {
                    self.burst_bytes += records.iter().map(|(_, record)| record.value.len()).sum::<usize>();
                }
                self.step(self.slot_of(partition), *event);
            }
            // Each burst looks for them.
            Completion::Prefetched => {}
            Completion::CatchUpWatchers => self.feeds.woken(),
        }
    }

    fn stop(&mut self) {
        self.feeds.end_all(ErrorCode::ShuttingDown);
        let latest = self.now.after_ms(STOP_MAX_MS);
        self.stops_at = Some(latest.after_ms(10 * TICK_MS));
        self.pending.expire_by(latest);
    }

    // ------------------------------------------------------------------------------------------------ replicas

    pub(super) fn slot_of(&self, partition: PartitionId) -> usize {
        partition.0 as usize / self.context.count
    }

    pub(super) fn partition_at(&self, slot: usize) -> PartitionId {
        PartitionId((slot * self.context.count + self.context.index) as u32)
    }

    pub(super) fn hosted(&mut self, slot: usize) -> Option<&mut HostedReplica> {
        self.replicas.get_mut(slot)?.as_deref_mut()
    }

    /// Gives a replica an event, and does what it asks for. Nothing happens where the node has no replica.
    pub(super) fn step(&mut self, slot: usize, event: Event) {
        let Some(Some(hosted)) = self.replicas.get_mut(slot) else { return };
        let partition = hosted.replica.partition();
        let state = PartitionState::new(
            self.context.engine.as_ref(),
            partition,
            &self.pending,
            self.timers.of(slot, &self.context.clock),
        );
        let confirmed_before = hosted.replica.confirms_from();
        let was_out_of_service = hosted.replica.is_out_of_service();
        hosted.replica.step(event, &state, &mut self.effects);
        self.context.voucher.replica_changed(was_out_of_service, hosted.replica.is_out_of_service());
        if hosted.replica.confirms_from() != confirmed_before {
            self.context.promises.count_change();
        }
        if !hosted.touched {
            hosted.touched = true;
            self.touched.push(slot);
        }
        if let Some(error) = state.into_failure() {
            self.fail(error.into());
        }
        if !self.effects.is_empty() {
            self.execute(slot, partition);
        }
    }

    fn touch(&mut self, slot: usize) {
        if let Some(hosted) = self.hosted(slot)
            && !hosted.touched
        {
            hosted.touched = true;
            self.touched.push(slot);
        }
    }

    /// Ends the node. Nothing that this burst has collected leaves any more.
    pub(super) fn fail(&mut self, error: crate::Error) {
        self.failed = true;
        self.effects.clear();
        self.context.failure.report(error);
    }
}
