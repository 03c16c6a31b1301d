//! The shard's task: takes what arrives, steps replicas, and carries out what they ask for.

use crate::basics::clock::{Clock, Moment};
use crate::basics::failure::NodeFailure;
use crate::basics::identity::AcceptedIdentity;
use crate::basics::node_metrics::ShardMetrics;
use crate::basics::partition_traffic::PartitionTraffic;
use crate::messaging::fencing_tokens::FencingTokens;
use crate::messaging::outbox::peers::PeerOutboxes;
use crate::messaging::promise_counter::PromiseCounter;
use crate::messaging::reply_to::ReplyTo;
use crate::messaging::reports::Reports;
use crate::messaging::session_state::SessionState;
use crate::messaging::shard_inbox::{Completion, ShardInput, Shards};
use crate::messaging::tickets::Tickets;
use crate::messaging::voucher::Voucher;
use crate::shard::burst_output::BurstOutput;
use crate::shard::catch_up::CatchUp;
use crate::shard::checkpoints::state::Checkpoints;
use crate::shard::disk_room::DiskRoom;
use crate::shard::expiry::state::Expiry;
use crate::shard::expiry_timers::ExpiryTimers;
use crate::shard::hosted_replica::HostedReplica;
use crate::shard::memory::ShardMemory;
use crate::shard::messages::state::Peers;
use crate::shard::partition_state::PartitionState;
use crate::shard::replicas::Replicas;
use crate::shard::requests::state::Requests;
use crate::shard::slow_requests::SlowRequests;
use crate::shard::ticks::state::{TICK_MS, Ticker};
use crate::store::disk::segment_index::SegmentIndex;
use crate::store::disk::shared_log::SharedLog;
use crate::store::disk_space::DiskSpace;
use crate::store::engine_threads::applier::Applier;
use crate::store::engine_threads::prefetcher::Prefetcher;
use crate::store::engine_threads::scan_reader::ScanReader;
use crate::store::engine_threads::snapshot_reader::SnapshotReader;
use crate::store::memory_account::MemoryAccount;
use crate::watches::ShardWatches;
use engine::Engine;
use replcore::{Effect, Event, Replica, Settings};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};
use tokio::time::MissedTickBehavior;
use types::{ErrorCode, PartitionId, View};

/// A burst ends after this many inputs, so that its answers are sent.
const BURST_INPUTS_MAX: usize = 256;
/// A burst also ends after events with about this many bytes, because they become one submission to the log.
pub(super) const BURST_BYTES_MAX: usize = 4 << 20;
/// How often old requests are forgotten, the memory for them is divided again, and snapshots and indexes of names age.
const FORGET_EVERY: Duration = Duration::from_secs(5);

/// The parts of the node that a shard uses.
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
    pub(crate) data_dir: std::path::PathBuf,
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
    pub(crate) tickets: Arc<Tickets>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) traffic: Arc<PartitionTraffic>,
    pub(crate) session_state: Arc<SessionState>,
    pub(crate) fencing_tokens: Arc<FencingTokens>,
    pub(crate) failure: Arc<NodeFailure>,
    pub(crate) clock: Clock,
    pub(crate) disk_space: watch::Receiver<DiskSpace>,
}

impl ShardContext {
    pub(super) fn slot_of(&self, partition: PartitionId) -> usize {
        partition.0 as usize / self.count
    }
}

/// A replica that was found on disk.
pub(crate) struct RecoveredReplica {
    pub(crate) replica: Replica,
    pub(crate) segments: SegmentIndex,
    /// P3 (damage): a damaged replica goes out of service at once.
    pub(crate) damaged: bool,
}

/// The replicas of every `count`-th partition.
pub(crate) struct Shard {
    pub(super) context: ShardContext,
    pub(super) replicas: Replicas,
    /// When the burst began.
    pub(super) now: Moment,
    /// What the burst sends out.
    pub(super) output: BurstOutput,
    pub(super) completions: mpsc::UnboundedSender<Completion>,

    // The components. Each keeps its state to itself.
    pub(super) requests: Requests,
    pub(super) peers: Peers,
    pub(super) checkpoints: Checkpoints,
    pub(super) expiry: Expiry,
    pub(super) ticker: Ticker,
    pub(super) watches: ShardWatches,
    pub(super) catch_up: CatchUp,
    pub(super) disk: DiskRoom,
    pub(super) memory: ShardMemory,
    pub(super) metrics: ShardMetrics,
    pub(super) slow_requests: SlowRequests,

    completed: mpsc::UnboundedReceiver<Completion>,
    /// A buffer for the effects of one step. It is empty between steps.
    effects: Vec<Effect>,
    failed: bool,
}

impl Shard {
    pub(crate) fn new(context: ShardContext, recovered: Vec<RecoveredReplica>) -> Shard {
        let (completions, completed) = mpsc::unbounded_channel();
        let timer_bytes = context.memory.budget().timers() / context.count;
        let mut shard = Shard {
            replicas: Replicas::default(),
            output: BurstOutput::default(),
            requests: Requests::new(Prefetcher::new(&context.engine, completions.clone())),
            peers: Peers::default(),
            checkpoints: Checkpoints::new(context.unapplied_bytes_max),
            expiry: Expiry::new(ExpiryTimers::new(timer_bytes, context.data_dir.clone())),
            ticker: Ticker::default(),
            watches: ShardWatches::default(),
            catch_up: CatchUp::default(),
            disk: DiskRoom::new(context.identity.node, context.disk_space.clone()),
            memory: ShardMemory::new(context.memory.clone(), context.count),
            metrics: ShardMetrics::new(context.index),
            slow_requests: SlowRequests::new(context.slow_request),
            completions,
            completed,
            effects: Vec::new(),
            now: context.clock.now(),
            failed: false,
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
        self.begin_with_view();
        self.end_burst();
        while !self.failed && !self.requests.has_stopped(self.now) {
            // An alarm that rings too early does no harm, and setting it for each burst would cost more.
            let due = [self.next_expiry(), self.requests.next_due(self.now)].into_iter().flatten().min();
            if let Some(due) = due.filter(|due| rings_at.is_none_or(|rings_at| *due < rings_at)) {
                let wait = Duration::from_millis(due.0.saturating_sub(self.context.clock.now().0));
                alarm.set(tokio::time::sleep(wait));
                rings_at = Some(due);
            }
            let wants_ticks = self.wants_ticks();
            tokio::select! {
                biased;
                Ok(()) = self.disk.changed() => self.now = self.context.clock.now(),
                Some(completion) = self.completed.recv() => {
                    self.now = self.context.clock.now();
                    self.on_completion(completion);
                }
                input = inputs.recv() => {
                    let Some(input) = input else { break };
                    self.now = self.context.clock.now();
                    self.on_input(input);
                }
                _ = ticker.tick(), if wants_ticks => self.now = self.context.clock.now(),
                () = &mut alarm, if rings_at.is_some() => (rings_at, self.now) = (None, self.context.clock.now()),
                _ = forgetting.tick() => {
                    self.now = self.context.clock.now();
                    self.forget_requests();
                    self.tell_keepers(&Event::Age);
                }
            }
            // Let other tasks send their inputs first. That makes bursts larger, with fewer fsyncs and messages.
            tokio::task::yield_now().await;
            let began = Instant::now();
            self.drain_queues(&mut inputs);
            self.tick_if_due();
            self.continue_waiting_requests();
            self.propose_expired();
            self.limit_memory_for_readers();
            self.end_burst();
            self.slow_requests.worked_since(began);
        }
        tracing::debug!(shard = self.context.index, "the shard has ended");
    }

    /// Handles the other queued completions and inputs, until the burst is large enough.
    fn drain_queues(&mut self, inputs: &mut mpsc::Receiver<ShardInput>) {
        for _ in 0..BURST_INPUTS_MAX {
            if self.output.bytes > BURST_BYTES_MAX {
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

    fn on_input(&mut self, input: ShardInput) {
        self.disk.refresh();
        match input {
            ShardInput::ClientRequests { outbox, requests } => {
                self.metrics.requests(requests.len());
                for (number, request) in requests {
                    self.receive(ReplyTo::Stream(outbox.clone(), number), request);
                }
                self.output.send_receipt(outbox);
            }
            ShardInput::ClientRequest(slot, request) => {
                self.metrics.requests(1);
                self.receive(ReplyTo::Call(slot), request);
            }
            ShardInput::OwnRequest(slot, request) => self.admit(ReplyTo::Call(slot), request, None),
            ShardInput::RangeRead(read) => self.read_share(*read),
            ShardInput::PeerMessages { from, messages } => {
                self.metrics.messages_received(messages.len());
                for (partition, message) in messages {
                    self.on_message(from, partition, message);
                }
            }
            ShardInput::TransactionMessages(messages) => self.on_transaction_messages(messages),
            ShardInput::PeerStreamChanged(peer) => self.on_peer_stream_changed(peer),
            ShardInput::Turns { to, turns, sent } => self.take_turns(to, &turns, sent),
            ShardInput::View(view) => self.change_view(&view),
            ShardInput::ForReplica(partition, event) => self.step(self.slot_of(partition), *event),
            ShardInput::LeasesEnded(leases) => self.expiry.timers.leases_ended(&leases, self.now),
            ShardInput::GrantsEnded(ended) => {
                for slot in std::mem::take(&mut self.replicas.awaiting_grants) {
                    self.step(slot, Event::GrantsEnded { ended: ended.clone() });
                }
            }
            ShardInput::GrantsChecked(checks, answer) => {
                for check in checks {
                    self.step(self.slot_of(check.home), Event::GrantsChecked { check, answer: answer.clone() });
                }
            }
            // The input only wakes the shard. Each burst checks the writes that wait for fencing tokens.
            ShardInput::FencingTokensIssued => {}
            ShardInput::ApplyCommitted(scope, done) => self.apply_committed(scope, done),
            ShardInput::TrimLog { checkpointed, room_before, done } => self.trim(&checkpointed, room_before, done),
            ShardInput::HoldWrites { hold, release, answer } => {
                let reply = self.hold_writes(hold, release);
                // The backup may have gone.
                let _gone = answer.send(reply);
            }
            ShardInput::Unsettled(answer) => {
                let _gone = answer.send(self.replicas.iter().flat_map(|it| it.replica.unsettled()).collect());
            }
            ShardInput::Watch(input) => self.watches.on_input(input),
            ShardInput::Stop => {
                self.watches.end_all(ErrorCode::ShuttingDown);
                self.requests.stop(self.now);
            }
        }
    }

    fn on_completion(&mut self, completion: Completion) {
        match completion {
            Completion::Persisted { segment, records, took } => {
                self.slow_requests.synced(took);
                self.on_persisted(segment, records);
            }
            Completion::TransactionMessages(messages) => self.on_transaction_messages(messages),
            Completion::Applied(applied) => self.on_applied(applied),
            Completion::ForReplica(partition, event) => {
                if let Event::StateRead { records, .. } = event.as_ref() {
                    self.output.bytes += records.iter().map(|(_, record)| record.value.len()).sum::<usize>();
                }
                self.step(self.slot_of(partition), *event);
            }
            // The completion only wakes the shard. Each burst checks the requests that wait for the disk.
            Completion::Prefetched => {}
            Completion::CatchUpWatches => self.watches.woken(),
        }
    }

    // ------------------------------------------------------------------------------------------------ replicas

    pub(super) fn slot_of(&self, partition: PartitionId) -> usize {
        self.context.slot_of(partition)
    }

    pub(super) fn partition_at(&self, slot: usize) -> PartitionId {
        PartitionId((slot * self.context.count + self.context.index) as u32)
    }

    /// Gives a replica an event, and does what it asks for. Nothing happens where the node has no replica.
    pub(super) fn step(&mut self, slot: usize, event: Event) {
        let Some(hosted) = self.replicas.touch(slot) else { return };
        let partition = hosted.replica.partition();
        let state = PartitionState::new(
            self.context.engine.as_ref(),
            partition,
            self.requests.pending(),
            self.expiry.timers.of(slot, &self.context.clock),
        )
        .in_cluster(&self.context.view, &self.context.reports.round_trips);
        let confirmed_before = hosted.replica.confirms_from();
        let was_out_of_service = hosted.replica.is_out_of_service();
        hosted.replica.step(event, &state, &mut self.effects);
        self.context.voucher.replica_changed(was_out_of_service, hosted.replica.is_out_of_service());
        if hosted.replica.confirms_from() != confirmed_before {
            self.context.promises.count_change();
        }
        if let Some(error) = state.into_failure() {
            self.fail(error.into());
        }
        if !self.effects.is_empty() {
            let mut effects = std::mem::take(&mut self.effects);
            self.execute(slot, partition, &mut effects);
            self.effects = effects;
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failed
    }

    /// Ends the node. The output that this burst has collected is not sent.
    pub(super) fn fail(&mut self, error: crate::Error) {
        self.failed = true;
        self.effects.clear();
        self.context.failure.report(error);
    }
}
