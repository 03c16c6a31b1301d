//! One shard alone, with a log that is durable when the test says so, and an engine that fails on command.

use super::{Shard, ShardContext};
use crate::basics::clock::{Clock, Moment};
use crate::basics::failure::NodeFailure;
use crate::basics::identity::AcceptedIdentity;
use crate::basics::partition_traffic::PartitionTraffic;
use crate::messaging::apply_scope::ApplyScope;
use crate::messaging::client_request::ClientRequest;
use crate::messaging::outbox::client::ClientOutbox;
use crate::messaging::promise_counter::PromiseCounter;
use crate::messaging::reports::Reports;
use crate::messaging::shard_inbox::{AppliedPositions, ShardHandle, ShardInput, Shards};
use crate::store::disk::shared_log::{Done, SharedLog};
use crate::store::disk_space::DiskSpace;
use crate::store::engine_threads::applier::Applier;
use crate::store::engine_threads::scan_reader::ScanReader;
use crate::store::engine_threads::snapshot_reader::SnapshotReader;
use crate::store::engine_threads::store_progress::StoreProgress;
use crate::store::memory_account::MemoryAccount;
use bytes::Bytes;
use daemon::Environment;
use doubles::{FaultyEngine, MemoryEngine};
use futures::future::poll_fn;
use replcore::Answer;
use replcore::{Body, MemoryBudget, Message};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinHandle;
use types::{
    ClusterId, Configuration, Epoch, Incarnation, NodeId, PartitionCount, PartitionId, RangeQuery, Term, View,
};
use wal::{Records, SegmentNumber};
use wire::requests::ClientOperation;

pub(super) const ME: NodeId = NodeId(1);
pub(super) const FAR: Moment = Moment(u64::MAX);

/// A log whose submissions are durable when the test says so.
#[derive(Default)]
pub(super) struct HeldLog {
    pub(super) held: Mutex<Held>,
    pub(super) submitted: Notify,
}

#[derive(Default)]
pub(super) struct Held {
    pub(super) waiting: VecDeque<Done>,
    /// Submissions are durable at once.
    pub(super) through: bool,
    pub(super) submissions: usize,
    pub(super) segment: u64,
}

impl SharedLog for HeldLog {
    fn submit(&self, _: Records, done: Done) {
        let mut held = self.held.lock().unwrap();
        held.submissions += 1;
        if held.through {
            let segment = SegmentNumber(held.segment);
            drop(held);
            done(segment);
        } else {
            held.waiting.push_back(done);
            self.submitted.notify_one();
        }
    }
}

impl HeldLog {
    pub(super) fn let_through(&self, through: bool) {
        self.held.lock().unwrap().through = through;
    }

    pub(super) fn begin_segment(&self, segment: u64) {
        self.held.lock().unwrap().segment = segment;
    }

    pub(super) fn submissions(&self) -> usize {
        self.held.lock().unwrap().submissions
    }

    /// Waits for a submission that is not durable.
    pub(super) async fn held(&self) -> Done {
        loop {
            if let Some(done) = self.held.lock().unwrap().waiting.pop_front() {
                return done;
            }
            self.submitted.notified().await;
        }
    }
}

pub(super) struct Bench {
    pub(super) shard: ShardHandle,
    pub(super) log: Arc<HeldLog>,
    pub(super) engine: Arc<FaultyEngine<MemoryEngine>>,
    pub(super) applier: Applier,
    pub(super) memory: Arc<MemoryAccount>,
    pub(super) reports: Arc<Reports>,
    pub(super) failure: Arc<NodeFailure>,
    pub(super) task: JoinHandle<()>,
    pub(super) outbox: Arc<ClientOutbox>,
    pub(super) disk_space: watch::Sender<DiskSpace>,
    pub(super) clock: Clock,
}

impl Bench {
    /// A shard that serves its four partitions, alone.
    pub(super) async fn serving() -> Bench {
        Bench::serving_with(MemoryBudget::new(1 << 30)).await
    }

    pub(super) async fn serving_with(budget: MemoryBudget) -> Bench {
        let bench = Bench::start(budget, vec![ME]);
        for partition in 0..4 {
            while !matches!(bench.ask(get(partition, "nothing")).await, Answer::NotFound) {}
            // A new primary reads its hidden records on the scans' thread, where it could meet a fault that the test
            // means for a request. That thread takes pages in order, so it is done when this page is.
            assert!(matches!(bench.ask(first_page(partition)).await, Answer::RangeParts(_)));
        }
        bench
    }

    /// Limits hanging calls of the engine to ten seconds, and ends them when the returned sender is dropped. If the shard itself
    /// hangs, so does the test's task, and only another thread can let the test fail.
    pub(super) fn limit_hanging(&self) -> mpsc::Sender<()> {
        let (engine, (running, ended)) = (self.engine.clone(), mpsc::channel());
        std::thread::spawn(move || {
            while ended.recv_timeout(Duration::from_secs(10)) == Err(mpsc::RecvTimeoutError::Timeout) {
                engine.end_hanging();
            }
            engine.end_hanging();
        });
        running
    }

    /// A shard whose four partitions have these replicas. The test sends the messages of the other replicas.
    pub(super) fn start(budget: MemoryBudget, replicas: Vec<NodeId>) -> Bench {
        let mut view = View::new(ClusterId(1), PartitionCount::new(4).unwrap(), 1);
        view.epoch = Epoch(5);
        let configuration = Configuration { term: Term(5), replicas, ..Default::default() };
        view.configurations = std::iter::repeat_n(Arc::new(configuration), 4).collect();
        let engine = Arc::new(FaultyEngine::new(MemoryEngine::new()));
        let failure = Arc::new(NodeFailure::default());
        let (applier, _thread) = Applier::spawn(engine.clone(), failure.clone(), StoreProgress::default()).unwrap();
        let (snapshot_reader, _reader) = SnapshotReader::spawn(engine.clone(), failure.clone()).unwrap();
        let (scan_reader, _scans) = ScanReader::spawn(engine.clone(), failure.clone()).unwrap();
        let log = Arc::new(HeldLog::default());
        log.let_through(true);
        log.begin_segment(1);
        let reports = Arc::new(Reports::new());
        let (shard, inputs) = ShardHandle::channel();
        let disk_space = watch::Sender::new(DiskSpace::default());
        let memory = Arc::new(MemoryAccount::new(budget));
        let context = ShardContext {
            identity: AcceptedIdentity {
                boot: types::BootId(7),
                cluster: ClusterId(1),
                node: ME,
                incarnation: Incarnation(1),
                accepted_at: Epoch(1),
            },
            index: 0,
            count: 1,
            settings: budget.settings(),
            memory: memory.clone(),
            unapplied_bytes_max: 1 << 20,
            slow_request: Duration::ZERO,
            data_dir: std::env::temp_dir(),
            view: Arc::new(view),
            engine: engine.clone(),
            applier: applier.clone(),
            snapshot_reader,
            scan_reader,
            log: log.clone(),
            shards: Shards::new(vec![shard.clone()]),
            peers: Arc::default(),
            promises: Arc::new(PromiseCounter::new(Incarnation(1))),
            voucher: Arc::default(),
            tickets: Arc::default(),
            reports: reports.clone(),
            traffic: Arc::new(PartitionTraffic::new(1)),
            session_state: Arc::default(),
            fencing_tokens: Arc::default(),
            failure: failure.clone(),
            clock: Clock::start(&Environment::default()),
            disk_space: disk_space.subscribe(),
        };
        let clock = context.clock.clone();
        let task = tokio::spawn(Shard::new(context, Vec::new()).run(inputs));
        let outbox = Arc::new(ClientOutbox::default());
        Bench { shard, log, engine, applier, memory, reports, failure, task, outbox, disk_space, clock }
    }

    /// Delivers the same message from both followers of the first partition.
    pub(super) async fn followers_say(&self, body: Body) {
        for from in [NodeId(2), NodeId(3)] {
            let messages = vec![(PartitionId(0), Message { term: Term(5), body: body.clone() })];
            self.shard.send(ShardInput::PeerMessages { from, messages }).await;
        }
    }

    /// Returns when the burst has ended that contains everything sent so far.
    pub(super) async fn end_of_burst(&self) {
        let (answer, answered) = oneshot::channel();
        self.shard.send(ShardInput::HoldWrites { hold: 0, release: true, answer }).await;
        answered.await.unwrap();
    }

    /// A backup makes writes wait, or lets them continue. Returns whether they have waited so far.
    pub(super) async fn hold_writes(&self, release: bool) -> bool {
        let (answer, answered) = oneshot::channel();
        self.shard.send(ShardInput::HoldWrites { hold: 1, release, answer }).await;
        answered.await.unwrap().held_since
    }

    /// The requests are numbered from 0 on.
    pub(super) async fn send(&self, requests: Vec<ClientRequest>) {
        let requests: Vec<_> = (0..).zip(requests).collect();
        self.outbox.requests_taken(requests.len(), 0);
        self.shard.send(ShardInput::ClientRequests { outbox: self.outbox.clone(), requests }).await;
    }

    pub(super) async fn answers(&self) -> Vec<Answer> {
        self.answers_of(&self.outbox).await.into_iter().map(|(_, answer)| answer).collect()
    }

    /// Returns the next answers. Meanwhile it repeats the reads that the shard gave back, as a stream does.
    pub(super) async fn answers_of(&self, outbox: &Arc<ClientOutbox>) -> Vec<(u64, Answer)> {
        loop {
            tokio::select! {
                biased;
                answers = poll_fn(|context| outbox.poll_answers(context)) => {
                    let flat = |response: dispatcher::Response| response.result.unwrap_or_else(|it| Answer::Error(it.code));
                    return answers.unwrap().into_iter().map(|(number, response)| (number, flat(response))).collect();
                }
                requests = outbox.requests_to_repeat() => {
                    let (outbox, requests) = (outbox.clone(), requests.unwrap());
                    self.shard.send(ShardInput::ClientRequests { outbox, requests }).await;
                }
            }
        }
    }

    pub(super) async fn ask(&self, request: ClientRequest) -> Answer {
        self.send(vec![request]).await;
        self.answers().await.remove(0)
    }

    pub(super) async fn apply_committed(&self) -> AppliedPositions {
        self.apply(ApplyScope::All).await
    }

    pub(super) async fn apply(&self, scope: ApplyScope) -> AppliedPositions {
        let (done, applied) = oneshot::channel();
        self.shard.send(ShardInput::ApplyCommitted(scope, done)).await;
        applied.await.unwrap()
    }

    /// Trims the log as the node does. Returns the oldest segment that the shard still needs.
    pub(super) async fn trim(&self) -> Option<SegmentNumber> {
        let checkpointed = self.apply_committed().await;
        assert!(self.applier.checkpoint().await);
        self.trim_to(checkpointed).await
    }

    pub(super) async fn trim_to(&self, checkpointed: AppliedPositions) -> Option<SegmentNumber> {
        let (done, trimmed) = oneshot::channel();
        self.shard.send(ShardInput::TrimLog { checkpointed, room_before: SegmentNumber(0), done }).await;
        trimmed.await.unwrap()
    }
}

fn first_page(partition: u32) -> ClientRequest {
    let query = RangeQuery { records_max: 1, names_only: true, ..RangeQuery::position() };
    let read = wire::ranges::RangeRead::of_partition(PartitionId(partition), query);
    ClientRequest::new(PartitionId(partition), ClientOperation::ReadRange(Box::new(read)), FAR)
}

pub(super) fn get(partition: u32, key: &str) -> ClientRequest {
    let operation = ClientOperation::Get(Bytes::copy_from_slice(key.as_bytes()));
    ClientRequest::new(PartitionId(partition), operation, FAR)
}
