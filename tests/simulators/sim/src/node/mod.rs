//! A storage node: the real replicas, and a simple driver around them.
//!
//! Everything that arrives waits in an inbox. When the process runs, it handles the inbox in order, flushes the
//! replicas that were involved, and then passes committed changes to the engine. A paused process does nothing, but its
//! disk and the network continue.

mod clocks;
mod effects;
mod glances;
mod grants;
mod inbox;
mod refills;
mod snapshot_pages;
mod viewleader_session;
mod watches_and_expiry;

use crate::context::Context;
use crate::event_queue::{BEGINNING_MS, MS, Micros};
use crate::events::{Envelope, NodeInput, ProcessEvent, Request, StateJob, Subscription};
use crate::network::Endpoint;
use bytes::Bytes;
use replcore::{
    GrantQuestions, NodeRounds, PromiseCount, Recovered, Replica, RequestHandle, SnapshotQueue, TransactionMessage,
};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use types::clocks::Clocks;
use types::{Epoch, Expiry, Incarnation, NodeId, PartitionId, Term, View};

const RECONNECT_EVERY: Micros = 60 * MS;

#[derive(Debug)]
pub(crate) struct Node {
    machine: usize,
    process: Option<RunningProcess>,
    pub(crate) paused: bool,
    /// How much longer an fsync takes.
    pub(crate) slow_disk: Micros,
    /// How far the node's clock is off.
    skew_ms: i64,
    /// How far a fault has moved its wall clock.
    pub(crate) ahead_ms: i64,
}

#[derive(Debug)]
struct RunningProcess {
    start: u64,
    /// What the replicas found on disk. Used when the viewleaders accept the node.
    recovered: Vec<Recovered>,
    /// By partition. Empty until the viewleaders accept the node.
    replicas: Vec<Replica>,
    accepted_at: Option<Epoch>,
    session: bool,
    inbox: VecDeque<NodeInput>,
    waking: bool,
    syncing: bool,
    saving: bool,
    /// When the engine will have finished its current work.
    state_busy_until: Micros,
    /// Pages of snapshots that wait to be read.
    pages: SnapshotQueue<StateJob>,
    refills: BTreeMap<NodeId, replcore::Refills>,
    /// A page is being read.
    is_reading: bool,
    /// When the queue is asked again.
    next_page_at: Micros,
    /// The newest view that is being written to disk.
    writing_view: Epoch,
    /// The last view that the replicas have heard of.
    told_view: Option<Arc<View>>,
    /// That of the newest view. Replicas also hear of older ones here, but a real node passes on only newer ones.
    level: types::ProtocolLevel,
    requests: BTreeMap<RequestHandle, Request>,
    /// P103 (early answers): the requests that it has forwarded. Their ordinary answers go straight to the clients.
    tickets: BTreeMap<replcore::Ticket, Request>,
    /// P31 (expired keys): the time that had certainly come when each list arrived, and each snapshot.
    listed_at_ms: BTreeMap<RequestHandle, u64>,
    opened_at_ms: BTreeMap<(PartitionId, types::RangeSnapshotId), u64>,
    handles: u64,
    serving: BTreeMap<PartitionId, Term>,
    /// P17 (confirmed reads): what this node asks others, and what it answers them.
    rounds: NodeRounds,
    held: Vec<HeldRead>,
    promises: PromiseCount,
    grant_questions: GrantQuestions,
    /// By partition and watcher.
    watchers: BTreeMap<(PartitionId, usize), Subscription>,
    /// The lifetime of each key that has one.
    timers: BTreeMap<(PartitionId, Bytes), Expiry>,
    clocks: Clocks,
    clock_question: u64,
    /// Log records before the first position can be deleted when everything before the second one is synced.
    cut: Option<(u64, u64)>,
}

/// P100 (glances): a read whose answer waits for the peers' counts.
#[derive(Debug)]
struct HeldRead {
    request: Request,
    glances: replcore::Glances,
    read_at: types::Time,
}

/// The node's name in a trace: its ID, if it has one.
#[derive(Clone, Copy)]
struct Name(usize, Option<NodeId>);

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.1 {
            Some(id) => write!(f, "{id}"),
            None => write!(f, "node {}", self.0),
        }
    }
}

impl Node {
    pub(crate) fn new(machine: usize, ctx: &mut Context) -> Node {
        let most = ctx.plan.clock_skew_ms;
        let skew_ms = ctx.random.between(0, 2 * most) as i64 - most as i64;
        Node { machine, process: None, paused: false, slow_disk: 0, skew_ms, ahead_ms: 0 }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.process.is_some()
    }

    pub(crate) fn is_accepted(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.accepted_at.is_some())
    }

    pub(crate) fn start_number(&self) -> Option<u64> {
        self.process.as_ref().map(|process| process.start)
    }

    pub(crate) fn replica(&self, partition: PartitionId) -> Option<&Replica> {
        self.process.as_ref()?.replicas.get(partition.0 as usize)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.process.as_ref().is_none_or(|process| process.requests.is_empty())
    }

    fn name(&self, ctx: &Context) -> Name {
        Name(self.machine, ctx.disks[self.machine].id)
    }

    fn now_ms(&self, ctx: &Context) -> u64 {
        (BEGINNING_MS + ctx.now / MS).saturating_add_signed(self.skew_ms)
    }

    // ------------------------------------------------------------------------------------------- start and end

    pub(crate) fn start(&mut self, ctx: &mut Context) {
        let disk = &mut ctx.disks[self.machine];
        // P20 (node registration): the start count is on disk before anyone hears of it.
        disk.starts += 1;
        disk.forget_other_generations();
        ctx.invariants.started(self.machine, disk);
        let start = disk.starts;
        let partitions = (0..ctx.plan.partitions).map(PartitionId);
        let recovered: Result<Vec<_>, _> = partitions.map(|partition| disk.recover(partition)).collect();
        let recovered = match recovered {
            Ok(recovered) => recovered,
            Err(error) => return ctx.invariants.violated("recovery", format!("node {}: {error}", self.machine)),
        };
        let (now, machine, name) = (ctx.now, self.machine, self.name(ctx));
        ctx.up[machine] = true;
        ctx.starts[machine] = start;
        ctx.trace.note(now, &[2, machine as u64, start], || format!("{name}: start {start}"));
        let mut grant_questions = GrantQuestions::default();
        grant_questions.set_session(true);
        self.process = Some(RunningProcess {
            start,
            recovered,
            replicas: Vec::new(),
            accepted_at: None,
            session: false,
            inbox: VecDeque::new(),
            waking: false,
            syncing: false,
            saving: false,
            state_busy_until: 0,
            pages: SnapshotQueue::default(),
            refills: BTreeMap::new(),
            is_reading: false,
            next_page_at: 0,
            writing_view: Epoch(0),
            told_view: None,
            level: types::ProtocolLevel::V0_7,
            requests: BTreeMap::new(),
            tickets: BTreeMap::new(),
            listed_at_ms: BTreeMap::new(),
            opened_at_ms: BTreeMap::new(),
            handles: start << 32,
            serving: BTreeMap::new(),
            rounds: NodeRounds::default(),
            held: Vec::new(),
            promises: PromiseCount::at_start(Incarnation(start)),
            grant_questions,
            watchers: BTreeMap::new(),
            timers: BTreeMap::new(),
            clocks: Clocks::default(),
            clock_question: 0,
            cut: None,
        });
        self.paused = false;
        let delay = ctx.between(0, 5 * MS);
        ctx.process(delay, machine, start, ProcessEvent::Register);
    }

    /// The process dies. The disk decides what is lost.
    pub(crate) fn crash(&mut self, ctx: &mut Context) {
        let Some(process) = self.process.take() else { return };
        self.paused = false;
        ctx.up[self.machine] = false;
        let disk = &mut ctx.disks[self.machine];
        let lost = disk.crash(&mut ctx.random);
        ctx.counts.crashes += 1;
        ctx.counts.records_lost += lost;
        ctx.invariants.crashed(self.machine, disk);
        let (now, machine, name) = (ctx.now, self.machine, self.name(ctx));
        ctx.trace.note(now, &[3, machine as u64, lost], || {
            format!("{name}: start {} ends, {lost} log records are lost", process.start)
        });
    }

    pub(crate) fn resume(&mut self, ctx: &mut Context) {
        self.paused = false;
        if let Some(process) = &mut self.process {
            process.waking = true;
            ctx.process(0, self.machine, process.start, ProcessEvent::Wake);
        }
    }

    // ------------------------------------------------------------------------------------------- incoming messages

    // P6 (addressed messages): a message for an earlier start is dropped.
    pub(crate) fn deliver(&mut self, ctx: &mut Context, envelope: Envelope) {
        let Envelope { from, incarnation, partition, message, .. } = envelope;
        if self.is_accepted() && self.start_number() == Some(incarnation.0) {
            ctx.counts.messages += 1;
            self.take(ctx, NodeInput::Peer { from, partition, message });
        }
    }

    // P6 (addressed messages): a message for an earlier start is dropped.
    pub(crate) fn deliver_between_partitions(
        &mut self,
        ctx: &mut Context,
        incarnation: Incarnation,
        partition: PartitionId,
        message: TransactionMessage,
    ) {
        if self.is_accepted() && self.start_number() == Some(incarnation.0) {
            ctx.counts.messages += 1;
            self.take(ctx, NodeInput::Partition { partition, message });
        }
    }

    pub(crate) fn request(&mut self, ctx: &mut Context, request: Request) {
        if self.is_up() {
            self.take(ctx, NodeInput::Request(request));
        }
    }

    pub(crate) fn subscribe(&mut self, ctx: &mut Context, subscription: Subscription) {
        if self.is_accepted() {
            self.take(ctx, NodeInput::Subscribe(subscription));
        }
    }

    pub(crate) fn take(&mut self, ctx: &mut Context, input: NodeInput) {
        let Some(process) = &mut self.process else { return };
        process.inbox.push_back(input);
        if !process.waking && !self.paused {
            process.waking = true;
            let delay = ctx.random.between(1, 60);
            ctx.process(delay, self.machine, process.start, ProcessEvent::Wake);
        }
    }

    pub(crate) fn handle(&mut self, ctx: &mut Context, start: u64, what: ProcessEvent) {
        let Some(process) = self.process.as_mut().filter(|process| process.start == start) else { return };
        match what {
            ProcessEvent::Wake => {
                if !self.paused {
                    process.waking = false;
                    self.run(ctx);
                }
            }
            ProcessEvent::Register => self.register(ctx),
            ProcessEvent::Tick => {
                ctx.process(ctx.plan.tick_every, self.machine, start, ProcessEvent::Tick);
                if !self.paused {
                    self.take(ctx, NodeInput::Tick);
                }
            }
            ProcessEvent::Heartbeat => {
                self.heartbeat(ctx);
                if !self.paused {
                    self.ask_for_time(ctx);
                }
            }
            ProcessEvent::Synced { end } => self.synced(ctx, end),
            ProcessEvent::State(job) => self.job_done(ctx, job),
            ProcessEvent::NextPage => self.read_next_page(ctx),
            ProcessEvent::ViewOnDisk(view) => {
                if ctx.disks[self.machine].view.as_ref().is_none_or(|there| there.epoch < view.epoch) {
                    self.meet(ctx, start, &view);
                    ctx.disks[self.machine].view = Some(view.clone());
                }
                self.take(ctx, NodeInput::View(view));
            }
            ProcessEvent::Checkpoint => {
                ctx.process(ctx.plan.checkpoint_every, self.machine, start, ProcessEvent::Checkpoint);
                if !self.paused && !process.saving {
                    process.saving = true;
                    let count = ctx.disks[self.machine].unsaved();
                    let delay = ctx.between(100, 20 * MS);
                    ctx.process(delay, self.machine, start, ProcessEvent::Saved { count });
                    self.take(ctx, NodeInput::Forget);
                }
            }
            ProcessEvent::Saved { count } => {
                process.saving = false;
                ctx.invariants.copied(self.machine, &ctx.disks[self.machine]);
                ctx.disks[self.machine].save(count);
                self.take(ctx, NodeInput::Saved);
            }
            ProcessEvent::Reconnect(peer) => {
                let there = ctx.machine_of.get(&peer).copied().filter(|at| ctx.up[*at]).map(Endpoint::Node);
                let here = Endpoint::Node(self.machine);
                match there {
                    Some(there) if !ctx.network.is_cut(here, there) && !ctx.network.is_cut(there, here) => {
                        self.take(ctx, NodeInput::PeerUp(peer));
                    }
                    _ => ctx.process(RECONNECT_EVERY, self.machine, start, ProcessEvent::Reconnect(peer)),
                }
            }
            ProcessEvent::Input(input) => self.take(ctx, input),
        }
    }

    fn synced(&mut self, ctx: &mut Context, end: u64) {
        let disk = &mut ctx.disks[self.machine];
        let covered = disk.sync(end);
        if let Some(process) = &mut self.process {
            process.syncing = false;
            if let Some((cut, _)) = process.cut.take_if(|(_, written)| *written <= end) {
                disk.cut(cut);
            }
        }
        for (partition, through) in covered {
            self.take(ctx, NodeInput::Persisted { partition, through });
        }
        self.sync(ctx);
    }

    fn sync(&mut self, ctx: &mut Context) {
        let Some(process) = &mut self.process else { return };
        let end = ctx.disks[self.machine].end();
        if !process.syncing && end > ctx.disks[self.machine].synced() {
            process.syncing = true;
            let (low, high) = ctx.plan.sync;
            let delay = ctx.between(low, high) + ctx.random.below(self.slow_disk + 1);
            ctx.process(delay, self.machine, process.start, ProcessEvent::Synced { end });
        }
    }
}
