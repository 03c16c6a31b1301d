//! The viewleader group, as one process. The state machine and the leader's logic are real; Raft is reduced to what it
//! guarantees. A command is applied some time after it was proposed. If the leader is lost meanwhile, the command may
//! or may not be applied, and its proposer never learns which.

use crate::context::Context;
use crate::event_queue::{MS, Micros, WALL_CLOCK_MS};
use crate::events::{Fault, FromViewleaders, Proposer, ToViewleaders, ViewleaderEvent, WorldEvent};
use crate::network::Endpoint;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use types::health::Program;
use types::rebalance::Move;
use types::{ClusterId, DirectoryKey, Incarnation, NodeId, ProtocolLevel, View};
use viewcore::leader::{Effect, Event, Leader, LeaderSettings};
use viewcore::notes::{Moment, Notes};
use viewcore::tasks::{Programs, Roster};
use viewcore::verdict::Survey;
use viewcore::{Bootstrap, Cause, ClusterState, Command, Done, Refusal, Step};

const TICK_EVERY: Micros = 50 * MS;
/// P62 (lasting knowledge): how often the leader takes notes, and how many of the last ones the next leader may have missed.
const NOTE_EVERY_TICKS: u64 = 5;
const NOTES_MISSED_MAX: usize = 4;
const COMMIT: (Micros, Micros) = (MS, 12 * MS);

#[derive(Debug)]
pub(crate) struct Viewleaders {
    state: ClusterState,
    leader: Option<Leader>,
    /// Counts leaders. Events of an earlier one are void.
    leadership: u64,
    sessions: BTreeMap<NodeId, (usize, u64)>,
    settings: LeaderSettings,
    /// How far the leader's steady clock is ahead of the simulation's.
    ahead_ms: u64,
    programs: Programs,
    /// The latest notes, the newest first.
    notes: VecDeque<Notes>,
    /// How many changes were proposed to replace primaries that have failed.
    failovers: u64,
}

impl Viewleaders {
    pub(crate) fn new(ctx: &mut Context) -> Viewleaders {
        let bootstrap = Bootstrap {
            // Only clusters with more than eleven nodes have several groups.
            cluster: ClusterId::drawn(7),
            partition_count: ctx.plan.partition_count(),
            replication: ctx.plan.replication,
            expected_nodes: ctx.plan.founders as u32,
        };
        let (node_timeout_ms, replace_after_ms) = (ctx.plan.node_timeout_ms, ctx.plan.replace_after_ms);
        let settings = LeaderSettings { node_timeout_ms, replace_after_ms, bootstrap };
        ctx.after(0, WorldEvent::Viewleaders(ViewleaderEvent::NewLeader));
        Viewleaders {
            state: ClusterState::default(),
            leader: None,
            leadership: 0,
            sessions: BTreeMap::new(),
            settings,
            ahead_ms: 0,
            programs: Programs::default(),
            notes: VecDeque::new(),
            failovers: 0,
        }
    }

    pub(crate) fn failovers(&self) -> u64 {
        self.failovers
    }

    fn moment(&self, ctx: &Context) -> Moment {
        Moment { steady_ms: self.ahead_ms + ctx.now / MS, agreed_ms: WALL_CLOCK_MS + ctx.now / MS }
    }

    /// What `status` is based on, and the fronts that it reports as dead. `None` without a leader.
    pub(crate) fn survey(&self, ctx: &Context) -> Option<(Survey, Vec<String>)> {
        let now_ms = self.moment(ctx).steady_ms;
        Some((Survey::new(&self.state, self.leader.as_ref()?, now_ms), self.programs.dead_fronts(now_ms)))
    }

    /// The first move that the leader has planned, or that a new one would plan.
    pub(crate) fn next_move(&self, ctx: &Context) -> Option<Move> {
        let (now_ms, new) = (self.moment(ctx).steady_ms, || Leader::new(self.settings.clone(), 0));
        let moves =
            self.leader.as_ref().map_or_else(|| new().moves(now_ms, &self.state), |it| it.moves(now_ms, &self.state));
        moves.planned.into_iter().next()
    }

    /// A front reports to the leader.
    pub(crate) fn hear(&mut self, ctx: &Context, program: Program) {
        let Moment { steady_ms, agreed_ms } = self.moment(ctx);
        if self.has_leader() {
            self.programs.report(program, &mut Roster::default(), steady_ms, agreed_ms);
        }
    }

    /// Another member leads, with its own clock and with the notes that have reached it.
    fn elect(&mut self, ctx: &mut Context) {
        self.leadership += 1;
        self.ahead_ms = ctx.between(1 << 30, 1 << 40);
        let missed = ctx.random.index(NOTES_MISSED_MAX + 1).min(self.notes.len().saturating_sub(1));
        let (notes, now) = (self.notes.remove(missed).unwrap_or_default(), self.moment(ctx));
        let leader = self.leader.insert(Leader::new(self.settings.clone(), now.steady_ms));
        leader.recall(&notes, now);
        self.programs = Programs::default();
        self.programs.recall(&notes, now);
        self.notes = [notes].into();
    }

    fn announce_level(&mut self, ctx: &mut Context) {
        let level = if ctx.now < ctx.plan.level_held_until() { ProtocolLevel::V0_7 } else { ProtocolLevel::NEWEST };
        self.step(ctx, Event::ViewleaderLevels([(1, Some(level))].into()));
    }

    fn take_notes(&mut self, ctx: &Context) {
        let (Some(leader), written) = (&self.leader, self.moment(ctx)) else { return };
        let (nodes, fronts) = (leader.notes(&self.state), self.programs.notes(written.steady_ms));
        self.notes.push_front(Notes { written, nodes, fronts, ..Notes::default() });
        self.notes.truncate(NOTES_MISSED_MAX + 1);
    }

    pub(crate) fn view(&self) -> Option<&Arc<View>> {
        self.state.view()
    }

    pub(crate) fn state(&self) -> &ClusterState {
        &self.state
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.leader.is_some()
    }

    pub(crate) fn lose_leader(&mut self) {
        self.leader = None;
        self.sessions.clear();
        self.leadership += 1;
    }

    /// A new group takes the place of this one.
    pub(crate) fn replace(&mut self, state: ClusterState) {
        self.lose_leader();
        self.state = state;
        self.notes.clear();
    }

    pub(crate) fn receive(&mut self, ctx: &mut Context, what: ToViewleaders) {
        if self.leader.is_none() {
            return;
        }
        match what {
            ToViewleaders::Register { node, start, registration } => {
                let command = self.state.registering(registration, DirectoryKey::default(), ProtocolLevel::NEWEST);
                self.propose(ctx, command, Proposer::Registering { node, start });
            }
            ToViewleaders::Heartbeat { node, start, id, heartbeat } => {
                if self.sessions.get(&id) != Some(&(node, start)) {
                    return ctx.tell(node, start, FromViewleaders::NoSession);
                }
                if let Some(view) = self.state.view().filter(|view| view.epoch > heartbeat.report.epoch) {
                    ctx.tell(node, start, FromViewleaders::View(view.clone()));
                }
                self.step(ctx, Event::Heartbeat(id, *heartbeat));
            }
            ToViewleaders::Stuck { node, partition, term, unreachable, holder, waited_ms } => {
                let unreachable = unreachable.into_iter().collect();
                self.step(ctx, Event::Stuck { node, partition, term, unreachable, holder, waited_ms });
            }
            ToViewleaders::Activated { node, start, partition, term } => {
                let proposer = Proposer::Activating { node, start, partition, term };
                self.propose(ctx, Command::Activate(vec![(partition, term)]), proposer);
            }
            ToViewleaders::Damaged { node, start, id, partition, term } => {
                let proposer = Proposer::Damaged { node, start, partition };
                self.propose(ctx, Command::NoteDamage { node: id, partition, term }, proposer);
            }
            ToViewleaders::WantView { node, start, epoch } => {
                if let Some(view) = self.state.view().filter(|view| view.epoch > epoch) {
                    ctx.tell(node, start, FromViewleaders::View(view.clone()));
                }
            }
            ToViewleaders::Suspect(node) => self.step(ctx, Event::Suspect(node)),
            ToViewleaders::Vouch(node) => self.step(ctx, Event::Vouched(node)),
            ToViewleaders::Operate(operation) => self.propose(ctx, Command::Operate(operation), Proposer::Operator),
        }
    }

    pub(crate) fn handle(&mut self, ctx: &mut Context, what: ViewleaderEvent) {
        match what {
            ViewleaderEvent::NewLeader => {
                self.elect(ctx);
                self.announce_level(ctx);
                ctx.after(0, WorldEvent::Viewleaders(ViewleaderEvent::Tick { leadership: self.leadership }));
            }
            ViewleaderEvent::Tick { leadership } if leadership == self.leadership => {
                self.announce_level(ctx);
                self.step(ctx, Event::Tick);
                if (ctx.now / TICK_EVERY).is_multiple_of(NOTE_EVERY_TICKS) {
                    self.take_notes(ctx);
                }
                ctx.after(TICK_EVERY, WorldEvent::Viewleaders(ViewleaderEvent::Tick { leadership }));
            }
            ViewleaderEvent::Commit { leadership, command, proposer } => {
                self.commit(ctx, leadership, &command, proposer);
            }
            ViewleaderEvent::SessionEnded { node, start } => {
                if self.sessions.get(&node).is_some_and(|(_, open)| *open == start) {
                    self.sessions.remove(&node);
                    self.step(ctx, Event::SessionEnded(node));
                }
            }
            ViewleaderEvent::Probed { leadership, node } if leadership == self.leadership => {
                let machine = ctx.machine_of.get(&node).copied();
                let reached = machine.is_some_and(|at| !ctx.network.is_cut(Endpoint::Viewleaders, Endpoint::Node(at)));
                let refused = reached && machine.is_some_and(|at| !ctx.up[at]);
                self.step(ctx, Event::Probed { node, refused });
            }
            ViewleaderEvent::Tick { .. } | ViewleaderEvent::Probed { .. } => {}
        }
    }

    fn propose(&mut self, ctx: &mut Context, command: Command, proposer: Proposer) {
        let delay = ctx.between(COMMIT.0, COMMIT.1);
        ctx.after(
            delay,
            WorldEvent::Viewleaders(ViewleaderEvent::Commit { leadership: self.leadership, command, proposer }),
        );
    }

    fn commit(&mut self, ctx: &mut Context, leadership: u64, command: &Command, proposer: Proposer) {
        let heard = leadership == self.leadership && self.leader.is_some();
        if !heard && ctx.random.chance(500) {
            return;
        }
        let known: BTreeMap<NodeId, u64> = self.state.nodes().map(|node| (node.id, node.incarnation.0)).collect();
        let epoch = self.state.epoch();
        let outcome = self.state.apply(command);
        if let (Command::Change(change), Ok(_)) = (command, &outcome) {
            ctx.counts.moved += change.steps.iter().filter(|(_, step)| matches!(step, Step::Members(_))).count() as u64;
        }
        if let (Command::RaiseLevel { .. }, Ok(_), Some(view)) = (command, &outcome, self.state.view()) {
            *(if view.has_map() { &mut ctx.counts.late_rises } else { &mut ctx.counts.early_rises }) += 1;
        }
        let at = ctx.now;
        ctx.trace.note(at, &[1, self.state.epoch().0], || format!("viewleaders: {command:?} -> {outcome:?}"));
        if let Some(alarm) = self.state.halted() {
            ctx.invariants.violated("viewleader", format!("the viewleader group stopped: {alarm}"));
        }
        if let Some(view) = self.state.view().filter(|view| view.epoch > epoch).cloned() {
            ctx.invariants.published(&view);
            for (_, (node, start)) in self.sessions.clone() {
                ctx.tell(node, start, FromViewleaders::View(view.clone()));
            }
        }
        if !heard {
            return;
        }
        match (proposer, outcome) {
            (Proposer::Leader, _) => self.step(ctx, Event::Settled),
            (Proposer::Registering { node, start }, Ok(Done::Registered { node: id, accepted_at })) => {
                if let Some(view) = self.state.view().cloned() {
                    // If the disk was lost meanwhile, this registration says nothing about the new disk.
                    if !ctx.lost.contains_key(&id) {
                        ctx.machine_of.insert(id, node);
                    }
                    let open = self.sessions.get(&id).map_or(0, |(_, start)| *start);
                    // A late copy of an earlier registration must not replace a newer session.
                    if start >= open {
                        self.sessions.insert(id, (node, start));
                        let (incarnation, level) = (Incarnation(start), ProtocolLevel::NEWEST);
                        self.step(ctx, Event::NodeLevel { node: id, incarnation, level });
                    }
                    ctx.tell(node, start, FromViewleaders::Accepted { id, accepted_at, view });
                    self.step(
                        ctx,
                        Event::Registered { node: id, restarted: known.get(&id).is_some_and(|it| *it < start) },
                    );
                }
            }
            // The node repeats its registration if it was refused for a temporary reason, or if the level has just risen.
            (Proposer::Registering { .. }, Err(Refusal::LevelTooLow { .. })) => {}
            (Proposer::Registering { node, start }, Err(refusal)) if !refusal.code().is_retryable() => {
                ctx.tell(node, start, FromViewleaders::Refused(refusal));
            }
            (Proposer::Activating { node, start, partition, term }, outcome) => {
                let accepted = matches!(outcome, Ok(Done::Activated(accepted)) if accepted == [true]);
                ctx.tell(node, start, FromViewleaders::ActivationAnswered { partition, term, accepted });
                // The worst moment: the primary may know of the activation, although no disk has its view.
                if ctx.plan.faults.no_leader > 0 && ctx.now.is_multiple_of(8) {
                    ctx.after(ctx.now / 8 % (20 * MS), WorldEvent::Fault(Fault::LoseViewleaders));
                }
            }
            (Proposer::Damaged { node, start, partition }, Ok(Done::DamageNoted(epoch))) => {
                ctx.tell(node, start, FromViewleaders::DamageNoted { partition, epoch });
            }
            (Proposer::Damaged { .. } | Proposer::Registering { .. } | Proposer::Operator, _) => {}
        }
    }

    fn step(&mut self, ctx: &mut Context, event: Event) {
        let now_ms = self.moment(ctx).steady_ms;
        let Some(leader) = &mut self.leader else { return };
        for effect in leader.step(now_ms, event, &self.state) {
            match effect {
                Effect::Propose(command) => {
                    self.failovers +=
                        u64::from(matches!(&command, Command::Change(change) if change.cause == Cause::Failover));
                    let delay = ctx.between(COMMIT.0, COMMIT.1);
                    let (leadership, proposer) = (self.leadership, Proposer::Leader);
                    ctx.after(
                        delay,
                        WorldEvent::Viewleaders(ViewleaderEvent::Commit { leadership, command, proposer }),
                    );
                }
                Effect::Probe { node, .. } => {
                    let delay = ctx.between(MS, 5 * MS);
                    let what = ViewleaderEvent::Probed { leadership: self.leadership, node };
                    ctx.after(delay, WorldEvent::Viewleaders(what));
                }
            }
        }
    }
}
