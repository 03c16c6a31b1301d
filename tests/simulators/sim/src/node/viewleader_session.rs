//! The node's side of the session with the viewleaders: registration, heartbeats and views.

use super::Node;
use crate::context::Context;
use crate::disk_space::DiskSpace;
use crate::event_queue::{MS, Micros};
use crate::events::{FromViewleaders, NodeInput, ProcessEvent, ToViewleaders, WorldEvent};
use crate::network::Endpoint;
use replcore::{Event, Replica};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::health::Severity;
use types::witnesses::{watched_by, witnesses_of};
use types::{BootNonce, ClusterId, Duty, Epoch, Incarnation, NodeId, PartitionId, Term, View};
use viewcore::heartbeats::{NodeReport, Serving};
use viewcore::{Heartbeat, Hindrance, Refusal, Registration, Symptoms};

const REGISTER_EVERY: Micros = 80 * MS;
/// A node whose disk is slower than this says that it hangs.
const HANGS_AFTER: Micros = 200 * MS;

impl Node {
    /// Connects to peers that have started again.
    pub(super) fn meet(&self, ctx: &mut Context, start: u64, view: &View) {
        let disk = &ctx.disks[self.machine];
        let known = |id: NodeId| Some(disk.view.as_ref()?.nodes.get(&id)?.incarnation);
        let others = view.nodes.values().filter(|info| Some(info.id) != disk.id);
        let peers: Vec<NodeId> = others.filter(|info| known(info.id) != Some(info.incarnation)).map(|i| i.id).collect();
        for peer in peers {
            let delay = ctx.between(MS, 10 * MS);
            ctx.process(delay, self.machine, start, ProcessEvent::Input(NodeInput::PeerUp(peer)));
        }
    }

    pub(super) fn register(&mut self, ctx: &mut Context) {
        let Some(process) = self.process.as_ref().filter(|process| !process.session) else { return };
        let start = process.start;
        if !self.paused {
            let disk = &ctx.disks[self.machine];
            let highest_epoch = disk.view.as_ref().map_or(Epoch(0), |view| view.epoch);
            let registration = Registration {
                cluster: if disk.id.is_some() { ClusterId::drawn(7) } else { ClusterId::NONE },
                node: disk.id,
                incarnation: Incarnation(start),
                nonce: BootNonce((self.machine as u64) << 32 | start),
                address: format!("node{}:1", self.machine),
                http_address: String::new(),
                zone: match ctx.plan.without_zone == Some(self.machine) {
                    true => String::new(),
                    false => format!("z{}", self.machine % ctx.plan.zones),
                },
                weight: 100,
                highest_epoch,
                highest_promised: disk.highest_promised(),
            };
            let what = ToViewleaders::Register { node: self.machine, start, registration };
            ctx.send(Endpoint::Node(self.machine), Endpoint::Viewleaders, WorldEvent::ToViewleaders(what));
        }
        ctx.process(REGISTER_EVERY, self.machine, start, ProcessEvent::Register);
    }

    pub(super) fn heartbeat(&mut self, ctx: &mut Context) {
        let Some(process) = &mut self.process else { return };
        ctx.process(ctx.plan.heartbeat_every, self.machine, process.start, ProcessEvent::Heartbeat);
        let (Some(id), false, true) = (ctx.disks[self.machine].id, self.paused, process.session) else { return };
        // Send the complete list each time, because heartbeats can be lost here.
        let serving = process.replicas.iter().map(|replica| serving(replica, &process.serving)).collect();
        let epoch = ctx.disks[self.machine].view.as_ref().map_or(Epoch(0), |view| view.epoch);
        let report = NodeReport { epoch, is_preferred: self.machine < ctx.plan.preferred, ..NodeReport::default() };
        // P66 (room).
        ctx.disks[self.machine].measure(ctx.now);
        let space = ctx.disks[self.machine].space.as_ref();
        let report = space.map_or(report, |space| space.add_to(report));
        let sizes = (0..).map(PartitionId).zip(space.into_iter().flat_map(|space| space.sizes.iter().copied()));
        let sizes = sizes.filter(|(partition, _)| process.serving.contains_key(partition)).collect();
        let silent_peers = silent_peers(ctx, self.machine, id);
        // P37 (sick servers).
        let troubles =
            Vec::from_iter((self.slow_disk > HANGS_AFTER).then(|| Severity::Disabling.because("its disk hangs")));
        let unreachable_peers = &silent_peers | &unreachable_dead_peers(ctx, self.machine, id);
        let round_trips_us = round_trips_us(ctx, self.machine);
        let symptoms = Symptoms { troubles, unreachable_peers, round_trips_us, ..Symptoms::default() };
        let heartbeat = Heartbeat { report, serving, sizes, silent_peers, symptoms, ..Heartbeat::default() };
        let what =
            ToViewleaders::Heartbeat { node: self.machine, start: process.start, id, heartbeat: Box::new(heartbeat) };
        ctx.send(Endpoint::Node(self.machine), Endpoint::Viewleaders, WorldEvent::ToViewleaders(what));
    }

    pub(super) fn receive(&mut self, ctx: &mut Context, what: FromViewleaders, touched: &mut BTreeSet<PartitionId>) {
        match what {
            FromViewleaders::Accepted { id, accepted_at, view } => self.accepted(ctx, id, accepted_at, view),
            // An operator gives the node a new data directory.
            FromViewleaders::Refused(Refusal::Forgotten(_)) => {
                self.wipe(ctx);
                self.start(ctx);
            }
            FromViewleaders::Refused(why) => {
                ctx.invariants.violated("viewleader", format!("node {} was refused: {why}", self.machine));
            }
            // A session begins with an acceptance. A view that arrives earlier belongs to an older session.
            FromViewleaders::View(view) if self.is_accepted() => self.learn(ctx, view),
            FromViewleaders::View(_) => {}
            FromViewleaders::NoSession => {
                let Some(process) = &mut self.process else { return };
                if std::mem::take(&mut process.session) {
                    ctx.process(0, self.machine, process.start, ProcessEvent::Register);
                }
            }
            FromViewleaders::ActivationAnswered { partition, term, accepted } => {
                touched.insert(partition);
                self.step(ctx, partition, Event::ActivationAnswered { term, accepted });
            }
            FromViewleaders::DamageNoted { partition, epoch } => {
                touched.insert(partition);
                self.step(ctx, partition, Event::DamageNoted { epoch });
            }
        }
    }

    pub(super) fn accepted(&mut self, ctx: &mut Context, id: NodeId, accepted_at: Epoch, view: Arc<View>) {
        let Some(process) = &mut self.process else { return };
        process.session = true;
        if let Some(first) = process.accepted_at {
            // P20 (node registration): a repeated registration gets the same epoch.
            if first != accepted_at {
                let what =
                    format!("node {} was accepted at epoch {first}, and then again at {accepted_at}", self.machine);
                ctx.invariants.violated("viewleader", what);
            }
            return self.learn(ctx, view);
        }
        process.accepted_at = Some(accepted_at);
        let disk = &mut ctx.disks[self.machine];
        disk.id = Some(id);
        for (partition, recovered) in (0..).map(PartitionId).zip(std::mem::take(&mut process.recovered)) {
            match Replica::new(id, partition, accepted_at, ctx.plan.settings, recovered) {
                Ok(replica) => process.replicas.push(replica),
                Err(error) => return ctx.invariants.violated("recovery", format!("{id} {partition}: {error}")),
            }
        }
        let start = process.start;
        let known = disk.view.clone();
        self.expect_clocks(ctx, &view);
        // P20 (node registration): peers connect only to an accepted node.
        let others = (0..ctx.plan.nodes).filter(|other| *other != self.machine && ctx.up[*other]);
        for other in others.collect::<Vec<_>>() {
            let delay = ctx.random.between(MS, 10 * MS);
            let other_start = ctx.starts[other];
            ctx.process(delay, other, other_start, ProcessEvent::Input(NodeInput::PeerUp(id)));
        }
        let disk = &mut ctx.disks[self.machine];
        for partition in disk.damaged() {
            self.take(ctx, NodeInput::Damaged(partition));
        }
        if let Some(known) = known {
            self.take(ctx, NodeInput::View(known));
        }
        self.learn(ctx, view);
        for (what, every) in [
            (ProcessEvent::Tick, ctx.plan.tick_every),
            (ProcessEvent::Heartbeat, 1),
            (ProcessEvent::Checkpoint, ctx.plan.checkpoint_every),
        ] {
            let delay = ctx.between(1, every);
            ctx.process(delay, self.machine, start, what);
        }
    }

    /// The disk is lost for good. The next process on this machine is a new node.
    pub(crate) fn wipe(&mut self, ctx: &mut Context) {
        self.crash(ctx);
        let (machine, partitions) = (self.machine, ctx.plan.partitions);
        let lost = std::mem::replace(&mut ctx.disks[machine], crate::disk::Disk::new(partitions));
        // Continue the start count, so that messages for an earlier start can't reach a later one.
        ctx.disks[machine].starts = lost.starts;
        ctx.disks[machine].space = lost.space.as_ref().map(|space| DiskSpace::empty(space.model));
        if let Some(id) = lost.id {
            ctx.machine_of.remove(&id);
            ctx.lost.insert(id, lost);
        }
        ctx.invariants.crashed(machine, &ctx.disks[machine]);
        ctx.counts.wiped += 1;
    }

    /// P5 (views move forward): writes a newer view to disk before using it.
    pub(super) fn learn(&mut self, ctx: &mut Context, view: Arc<View>) {
        let Some(process) = &mut self.process else { return };
        let known = ctx.disks[self.machine].view.as_ref();
        if known.is_some_and(|known| known.epoch >= view.epoch) || process.writing_view >= view.epoch {
            return;
        }
        // The cluster has forgotten this node, so an operator gives it a new data directory.
        let own = ctx.disks[self.machine].id;
        if own.is_some_and(|own| !view.nodes.contains_key(&own)) {
            self.wipe(ctx);
            return self.start(ctx);
        }
        process.writing_view = view.epoch;
        let start = process.start;
        let delay = ctx.random.between(50, ctx.plan.view_write_max);
        ctx.process(delay, self.machine, start, ProcessEvent::ViewOnDisk(view));
    }
}

fn serving(replica: &Replica, terms: &BTreeMap<PartitionId, Term>) -> Serving {
    Serving {
        partition: replica.partition(),
        term: terms.get(&replica.partition()).copied().unwrap_or_default(),
        behind: replica.lagging_followers().into_iter().collect(),
        filled: replica.caught_up_learner(),
        is_blocked: replica.is_blocked(),
        hindrance: replica.learner_hindrance().map(|hindrance| match hindrance {
            replcore::Hindrance::Silent => Hindrance::Silent,
            replcore::Hindrance::Outrun => Hindrance::Outrun,
        }),
    }
}

/// P19 (failover): the watched nodes that can't be reached. Sometimes this node suspects a wrong one, which must do no
/// harm.
fn silent_peers(ctx: &mut Context, machine: usize, id: NodeId) -> BTreeSet<NodeId> {
    let Some(view) = ctx.disks[machine].view.clone() else { return BTreeSet::new() };
    let alive = view.nodes.values().filter(|node| node.alive).map(|node| node.id).collect();
    let is_silent = |peer: &NodeId| {
        let is_lossy = ctx.network.lossy.is_some_and(|it| it == machine || ctx.machine_of.get(peer) == Some(&it));
        !answers(ctx, machine, *peer) || !ctx.healed && ctx.random.chance(if is_lossy { 400 } else { 20 })
    };
    watched_by(id, &alive).filter(is_silent).collect()
}

/// P37 (sick servers): a witness probes dead nodes too, so that an unreachable one stays out.
fn unreachable_dead_peers(ctx: &Context, machine: usize, id: NodeId) -> BTreeSet<NodeId> {
    let Some(view) = &ctx.disks[machine].view else { return BTreeSet::new() };
    let alive = view.nodes.values().filter(|node| node.alive).map(|node| node.id).collect();
    let dead = view.nodes.values().filter(|node| !node.alive && node.duty != Duty::Removed).map(|node| node.id);
    dead.filter(|peer| witnesses_of(*peer, &alive).any(|it| it == id) && !answers(ctx, machine, *peer)).collect()
}

/// P79 (far nodes): once a second, if the world has distances at all.
fn round_trips_us(ctx: &Context, machine: usize) -> Vec<(NodeId, u32)> {
    if !ctx.network.has_distances() || ctx.now % (1_000 * MS) >= ctx.plan.heartbeat_every {
        return Vec::new();
    }
    let one_way =
        |peer| ctx.plan.link.delay_max + ctx.network.distance((Endpoint::Node(machine), Endpoint::Node(peer)));
    ctx.machine_of.iter().map(|(node, peer)| (*node, 2 * one_way(*peer) as u32)).collect()
}

fn answers(ctx: &Context, machine: usize, peer: NodeId) -> bool {
    let here = Endpoint::Node(machine);
    let there = ctx.machine_of.get(&peer).copied().filter(|at| ctx.up[*at]).map(Endpoint::Node);
    there.is_some_and(|there| !ctx.network.is_cut(here, there) && !ctx.network.is_cut(there, here))
}
