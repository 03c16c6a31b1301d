//! Runs [`viewcore::Leader`] while this member leads: one task that passes it events and carries out its effects.
//!
//! A leadership begins when everything that was committed before is applied here, and ends with the Raft term. The
//! sessions of storage nodes send their events to it, and end with it.

use crate::Error;
use crate::connection_probe::is_refused;
use crate::history_keeper::HistoryKeeper;
use crate::lease_expiry::LeaseExpiry;
use crate::raft::{Group, Leadership};
use crate::task_keeper::TaskKeeper;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use types::health::Trouble;
use types::rebalance::Moves;
use types::{BootNonce, NodeId, StartedBy};
use viewcore::leader::NewStart;
use viewcore::notes::Start;
use viewcore::{
    Cause, ClusterState, Command, Effect, Event, Heartbeat, Leader, LeaderSettings, Refusal, Sickness, Traffic,
};

/// The most events that wait for the leader. Senders wait when the queue is full.
const EVENTS_WAITING_MAX: usize = 4096;
const TICK_INTERVAL: Duration = Duration::from_millis(50);
/// How often the notes for the next leader (see [`viewcore::notes`]) are brought up to date.
const NOTE_INTERVAL: Duration = Duration::from_millis(250);
/// The pause before a leadership that could not be confirmed is tried again.
const CONFIRM_PAUSE: Duration = Duration::from_millis(50);

/// Up to this many partitions are planned within milliseconds, so they need no blocking thread.
const INLINE_PLAN_PARTITIONS_MAX: u32 = 256;

/// Distinguishes several sessions of one node.
pub(crate) type SessionNumber = u64;

/// A message to the leader's task.
#[allow(clippy::large_enum_variant, reason = "nearly all are heartbeats")]
pub(crate) enum LeaderInput {
    /// An event for [`Leader::step`].
    Event(Event),
    /// A node registered in this session. `superseded` is cancelled when the node opens a newer session.
    SessionBegan {
        node: NodeId,
        restarted: bool,
        started_by: Start,
        session: SessionNumber,
        superseded: CancellationToken,
    },
    SessionEnded {
        node: NodeId,
        session: SessionNumber,
    },
    /// A known node wants to register with a higher incarnation.
    NewStart {
        node: NodeId,
        nonce: BootNonce,
        answer: oneshot::Sender<NewStart>,
    },
    /// A running node wants a new session. The answer is the sickness for which it is refused, if there is one.
    Return {
        node: NodeId,
        troubles: Vec<Trouble>,
        answer: oneshot::Sender<Option<Sickness>>,
    },
    /// Asks for a copy of the leader's memory.
    Ask(oneshot::Sender<LeaderMemory>),
}

/// A copy of what only the leader knows.
pub(crate) struct LeaderMemory {
    pub(crate) leader: Leader,
    /// The time of the copy, by the clock that the leader's methods expect.
    pub(crate) now_ms: u64,
    /// For how long this member has been the leader.
    pub(crate) leading_ms: u64,
    pub(crate) traffic: Traffic,
}

impl LeaderMemory {
    /// Plans the remaining moves. In a large cluster that takes a second, so it runs on a blocking thread: Raft and the
    /// heartbeats must not wait for it.
    pub(crate) async fn moves(&self, state: ClusterState) -> Moves {
        if state.view().is_none_or(|view| view.partition_count.get() <= INLINE_PLAN_PARTITIONS_MAX) {
            return self.leader.moves(self.now_ms, &state);
        }
        let (leader, now_ms) = (self.leader.clone(), self.now_ms);
        // The task fails only when the program ends.
        tokio::task::spawn_blocking(move || leader.moves(now_ms, &state)).await.unwrap_or_default()
    }
}

/// The present leadership of this member. Clones share it.
#[derive(Clone)]
pub(crate) struct LeaderHandle {
    pub(crate) inputs: mpsc::Sender<LeaderInput>,
    /// Cancelled when the leadership ends.
    pub(crate) ended: CancellationToken,
    pub(crate) lease_expiry: LeaseExpiry,
    pub(crate) findings: watch::Receiver<Findings>,
}

/// The leader's findings about the storage nodes. Sessions send them to their nodes with each answer to a heartbeat.
#[derive(Default)]
pub(crate) struct Findings {
    /// Nodes whose disks are nearly full.
    pub(crate) low_space: BTreeSet<NodeId>,
    pub(crate) sick: BTreeMap<NodeId, Sickness>,
    /// The node whose turn it is to compact its store.
    pub(crate) may_compact: Option<NodeId>,
}

/// Leads whenever this member is the Raft leader. Publishes a handle to each leadership while it lasts.
pub(crate) async fn lead(
    group: Group,
    settings: LeaderSettings,
    history: HistoryKeeper,
    tasks: TaskKeeper,
    publish: watch::Sender<Option<LeaderHandle>>,
    stopping: CancellationToken,
) -> Result<(), Error> {
    let mut leadership = group.leadership();
    while !stopping.is_cancelled() {
        let now = leadership.borrow_and_update().clone();
        if now.leads {
            tokio::select! {
                () = lead_once(&group, &settings, &history, &tasks, &publish) => {}
                () = until_over(&mut leadership, now.raft_term) => {}
                () = stopping.cancelled() => {}
            }
            if let Some(leader) = publish.send_replace(None) {
                leader.ended.cancel();
            }
            history.lock().end_leading();
            metrics::gauge!("viewleader_leads").set(0.0);
            metrics::gauge!("viewleader_sessions").set(0.0);
            tracing::info!(raft_term = now.raft_term, "no longer the leader");
        } else {
            tokio::select! {
                changed = leadership.changed() => if changed.is_err() { break },
                () = stopping.cancelled() => {}
            }
        }
    }
    Ok(())
}

async fn until_over(leadership: &mut watch::Receiver<Leadership>, raft_term: u64) {
    // An error means that Raft itself has ended.
    let _ended = leadership.wait_for(|now| !now.leads || now.raft_term != raft_term).await;
}

async fn lead_once(
    group: &Group,
    settings: &LeaderSettings,
    history: &HistoryKeeper,
    tasks: &TaskKeeper,
    publish: &watch::Sender<Option<LeaderHandle>>,
) {
    while group.is_moving() {
        tasks.forget_notes();
        tokio::time::sleep(CONFIRM_PAUSE).await;
    }
    while let Err(error) = group.read_barrier().await {
        tracing::debug!(%error, "the leadership is not confirmed yet");
        tokio::time::sleep(CONFIRM_PAUSE).await;
    }
    let (inputs, waiting) = mpsc::channel(EVENTS_WAITING_MAX);
    let ended = CancellationToken::new();
    let lease_expiry = LeaseExpiry::begin(group, ended.clone());
    let (findings, findings_receiver) = watch::channel(Findings::default());
    let (notes, now) = tasks.recall();
    let mut leader = Leader::new(settings.clone(), now.steady_ms);
    leader.recall(&notes, now);
    let task = Task {
        began_ms: now.steady_ms,
        tasks: tasks.clone(),
        leader,
        state: group.state(),
        group: group.clone(),
        inputs: inputs.clone(),
        sessions: HashMap::new(),
        findings,
        history: history.clone(),
        traffic: Traffic::default(),
        started_by: notes.starts.nodes,
    };
    history.begin_leading(group.state().borrow().view());
    tracing::info!(epoch = %task.state.borrow().epoch(), "leading the group");
    publish.send_replace(Some(LeaderHandle { inputs, ended, lease_expiry, findings: findings_receiver }));
    metrics::gauge!("viewleader_leads").set(1.0);
    task.run(waiting).await;
}

/// Counts changes of the view.
pub(crate) fn view_changes(cause: Cause) -> metrics::Counter {
    let cause = match cause {
        Cause::FirstMap => "first_map",
        Cause::Failover => "failover",
        Cause::Balance => "balance",
        Cause::Rebalance => "rebalance",
    };
    metrics::counter!("viewleader_view_changes_total", "cause" => cause)
}

struct Task {
    began_ms: u64,
    tasks: TaskKeeper,
    leader: Leader,
    state: watch::Receiver<Arc<ClusterState>>,
    group: Group,
    inputs: mpsc::Sender<LeaderInput>,
    /// The newest session of each node, and the token that ends it.
    sessions: HashMap<NodeId, (SessionNumber, CancellationToken)>,
    findings: watch::Sender<Findings>,
    // These three are only shown to operators. No decision depends on them.
    history: HistoryKeeper,
    traffic: Traffic,
    started_by: BTreeMap<NodeId, Start>,
}

impl Task {
    async fn run(mut self, mut waiting: mpsc::Receiver<LeaderInput>) {
        let mut tick = tokio::time::interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut note = tokio::time::interval(NOTE_INTERVAL);
        note.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut changes = self.state.clone();
        self.step(Event::ViewleaderLevels(self.group.member_levels()));
        loop {
            tokio::select! {
                _ = tick.tick() => {
                    self.step(Event::ViewleaderLevels(self.group.member_levels()));
                    self.step(Event::Tick);
                    self.publish_findings();
                    self.traffic.tick(self.history.now_ms());
                }
                _ = note.tick() => {
                    let nodes = self.leader.notes(&self.state.borrow());
                    self.tasks.note(nodes, self.started_by.clone());
                }
                // An error means that this member is stopping. Then this task is dropped too.
                Ok(()) = changes.changed() => self.step(Event::Changed),
                input = waiting.recv() => match input {
                    Some(input) => self.handle(input),
                    None => return,
                },
            }
        }
    }

    fn now_ms(&self) -> u64 {
        self.tasks.now_ms()
    }

    fn handle(&mut self, input: LeaderInput) {
        match input {
            LeaderInput::Event(Event::Heartbeat(node, mut heartbeat)) => {
                self.note(node, &mut heartbeat);
                self.step(Event::Heartbeat(node, heartbeat));
            }
            LeaderInput::Event(event) => self.step(event),
            LeaderInput::SessionBegan { node, restarted, started_by, session, superseded } => {
                self.started_by
                    .retain(|node, _| self.sessions.contains_key(node) || self.state.borrow().node(*node).is_some());
                // Only a command repeats the flags. Those of hundreds of nodes would bloat the notes.
                let (started_by, flags) = started_by;
                let flags = if matches!(started_by, StartedBy::Command { .. }) { flags } else { Vec::new() };
                self.started_by.insert(node, (started_by, flags));
                if let Some((_, older)) = self.sessions.insert(node, (session, superseded)) {
                    older.cancel();
                }
                self.count_sessions();
                self.step(Event::Registered { node, restarted });
            }
            LeaderInput::SessionEnded { node, session } => {
                if self.sessions.get(&node).is_some_and(|(current, _)| *current == session) {
                    self.sessions.remove(&node);
                    self.count_sessions();
                    tracing::info!(%node, "the session of a storage node has ended");
                    self.step(Event::SessionEnded(node));
                }
            }
            LeaderInput::NewStart { node, nonce, answer } => {
                // The node may have disconnected meanwhile.
                let _gone = answer.send(self.leader.judge_new_start(self.now_ms(), node, nonce));
            }
            LeaderInput::Return { node, troubles, answer } => {
                let state = self.state.borrow().clone();
                let _gone = answer.send(self.leader.judge_return(self.now_ms(), node, troubles, &state));
            }
            LeaderInput::Ask(answer) => {
                // The request may have been cancelled meanwhile.
                let _cancelled = answer.send(LeaderMemory {
                    leader: self.leader.clone(),
                    now_ms: self.now_ms(),
                    leading_ms: self.now_ms() - self.began_ms,
                    traffic: self.traffic.clone(),
                });
            }
        }
    }

    /// Records the parts of a heartbeat that are only shown to operators: the traffic, and the history.
    fn note(&mut self, node: NodeId, heartbeat: &mut Heartbeat) {
        let now_ms = self.history.now_ms();
        if let Some(traffic) = heartbeat.traffic.take() {
            self.traffic.report(now_ms, node, traffic);
        }
        if !heartbeat.serving.is_empty() {
            self.history.heard(self.state.borrow().view(), heartbeat);
        }
    }

    fn publish_findings(&self) {
        let sick = self.leader.sicknesses().all(&self.state.borrow(), self.now_ms());
        let heartbeats = self.leader.heartbeats();
        self.findings.send_replace(Findings {
            low_space: heartbeats.low_space(),
            sick,
            may_compact: heartbeats.may_compact(),
        });
    }

    fn count_sessions(&self) {
        metrics::gauge!("viewleader_sessions").set(self.sessions.len() as f64);
    }

    fn step(&mut self, event: Event) {
        let state = self.state.borrow_and_update().clone();
        let now_ms = self.now_ms();
        for effect in self.leader.step(now_ms, event, &state) {
            self.carry_out(effect);
        }
    }

    fn carry_out(&self, effect: Effect) {
        let (inputs, group) = (self.inputs.clone(), self.group.clone());
        match effect {
            Effect::Propose(command) => {
                if let Command::Change(change) = &command {
                    metrics::counter!("viewleader_changes_proposed_total").increment(1);
                    tracing::info!(
                        cause = ?change.cause, dead = ?change.dead, alive = ?change.alive,
                        partitions = change.placements.len(), steps = change.steps.len(), "proposing a change of the view"
                    );
                }
                if let Command::RaiseLevel { level, .. } = &command {
                    tracing::info!(%level, "all servers announce a higher protocol level; raising it");
                }
                let cause = if let Command::Change(change) = &command { Some(change.cause) } else { None };
                tokio::spawn(async move {
                    match group.propose(command).await {
                        Ok(Ok(done)) => {
                            tracing::info!(?done, "the proposal was applied");
                            if let Some(cause) = cause {
                                view_changes(cause).increment(1);
                            }
                        }
                        // Another change was committed first. The leader plans again at once.
                        Ok(Err(Refusal::StalePlan { .. })) => {}
                        Ok(Err(refusal)) => tracing::warn!(%refusal, "the proposal was refused"),
                        Err(error) => tracing::warn!(%error, "the proposal was lost"),
                    }
                    // The channel is closed when the leadership has ended.
                    let _ended = inputs.send(LeaderInput::Event(Event::Settled)).await;
                });
            }
            Effect::Probe { node, address } => {
                metrics::counter!("viewleader_probes_total").increment(1);
                tokio::spawn(async move {
                    let refused = is_refused(&**group.network(), &address).await;
                    let _ended = inputs.send(LeaderInput::Event(Event::Probed { node, refused })).await;
                });
            }
        }
    }
}
