//! Chooses faults at random intervals, carries them out, and ends them.

mod members;
mod new_group;

pub(crate) use members::tidy_up;

use crate::context::Context;
use crate::event_queue::MS;
use crate::events::{Fault, NodeInput, ProcessEvent, ToViewleaders, ViewleaderEvent, WorldEvent};
use crate::network::Endpoint;
use crate::node::Node;
use crate::plan::FaultWeights;
use crate::viewleaders::Viewleaders;
use types::PartitionId;

impl Fault {
    /// Chooses the next fault, and schedules its end.
    pub(crate) fn draw(ctx: &mut Context) -> Vec<Fault> {
        let nodes = ctx.plan.nodes;
        let node = ctx.random.index(nodes);
        let long = ctx.random.chance(250);
        let lasts = if long { ctx.between(300 * MS, 1_500 * MS) } else { ctx.between(MS, 300 * MS) };
        let faults = ctx.plan.faults;
        let FaultWeights { crash, power_loss, pause, one_way, isolate, split, slow_disk, no_leader, .. } = faults;
        let FaultWeights { damage, lag, members, wipe, wrong_clock, .. } = faults;
        let weights = [
            crash,
            power_loss,
            pause,
            one_way,
            isolate,
            split,
            slow_disk,
            no_leader,
            damage,
            lag,
            members,
            wipe,
            wrong_clock,
        ];
        let mut drawn = ctx.random.below(weights.iter().sum());
        let kind = weights.iter().position(|weight| {
            let here = drawn < *weight;
            drawn = drawn.saturating_sub(*weight);
            here
        });
        let (faults, end) = match kind {
            Some(0) => (vec![Fault::Crash(node)], vec![Fault::Restart(node)]),
            Some(1) => ((0..nodes).map(Fault::Crash).collect(), (0..nodes).map(Fault::Restart).collect()),
            Some(2) => (vec![Fault::Pause(node)], vec![Fault::Resume(node)]),
            Some(3) => {
                let other = (node + 1 + ctx.random.index(nodes - 1)) % nodes;
                cut(vec![(Endpoint::Node(node), Endpoint::Node(other))])
            }
            Some(4) => cut(isolated(ctx, node)),
            Some(5) => {
                let chance = ctx.random.number();
                let side = |node: usize| chance >> node & 1 == 0;
                let apart = |a: usize, b: usize| side(a) && !side(b);
                cut(pairs(nodes).filter(|(a, b)| apart(*a, *b) || apart(*b, *a)).map(of_nodes).collect())
            }
            Some(6) => {
                let slower = ctx.between(MS, 400 * MS);
                (vec![Fault::SlowDisk(node, slower)], vec![Fault::SlowDisk(node, 0)])
            }
            Some(7) if long && node == 0 => (vec![Fault::LoseViewleaders], vec![]),
            Some(7) => {
                ctx.after(lasts, WorldEvent::Viewleaders(ViewleaderEvent::NewLeader));
                (vec![Fault::LoseLeader], vec![])
            }
            Some(8) => {
                (vec![Fault::Damage(node, PartitionId(ctx.random.below(ctx.plan.partitions.into()) as u32))], vec![])
            }
            Some(9) => {
                let (links, lag) = (isolated(ctx, node), ctx.between(30 * MS, 1_500 * MS));
                (vec![Fault::Lag(links.clone(), lag)], vec![Fault::Lag(links, 0)])
            }
            Some(10) => members::draw(ctx, node),
            Some(11) => (vec![Fault::Wipe(node)], vec![Fault::Restart(node)]),
            Some(12) => {
                let ahead_ms = [-1, 1][ctx.random.index(2)] * [20_000, 3_600_000, 172_800_000][ctx.random.index(3)];
                (vec![Fault::Clock(0, ahead_ms)], if long { vec![] } else { vec![Fault::Clock(0, 0)] })
            }
            _ => (vec![], vec![]),
        };
        for fault in end {
            let later = if ctx.random.chance(800) { 0 } else { ctx.random.below(300 * MS) };
            ctx.after(lasts + later, WorldEvent::Fault(fault));
        }
        faults
    }

    pub(crate) fn handle(self, ctx: &mut Context, nodes: &mut [Node], viewleaders: &mut Viewleaders) {
        let now = ctx.now;
        ctx.trace.note(now, &[12], || format!("fault: {self:?}"));
        match self {
            Fault::Crash(node) => crash(ctx, nodes, node),
            Fault::Restart(node) => {
                if !nodes[node].is_up() {
                    nodes[node].start(ctx);
                }
            }
            Fault::Pause(node) => nodes[node].paused = nodes[node].is_up(),
            Fault::Resume(node) => {
                if nodes[node].paused {
                    nodes[node].resume(ctx);
                }
            }
            Fault::Cut(links) => {
                for (from, to) in &links {
                    ctx.network.cut(*from, *to);
                }
                streams(ctx, nodes, &links, false);
            }
            Fault::Mend(links) => {
                for (from, to) in &links {
                    ctx.network.mend(*from, *to);
                }
                streams(ctx, nodes, &links, true);
            }
            Fault::Lag(links, lag) => links.iter().for_each(|(from, to)| ctx.network.lag(*from, *to, lag)),
            Fault::SlowDisk(node, slower) => nodes[node].slow_disk = slower,
            Fault::LoseLeader => viewleaders.lose_leader(),
            Fault::LoseViewleaders => new_group::found(ctx, nodes, viewleaders),
            Fault::Damage(node, partition) => damage(ctx, nodes, viewleaders, node, partition),
            Fault::Operate(operation) => {
                ctx.after(0, WorldEvent::ToViewleaders(ToViewleaders::Operate(operation)));
            }
            Fault::Clock(node, ahead_ms) => nodes[node].ahead_ms = ahead_ms,
            Fault::Wipe(node) => members::wipe(ctx, nodes, node),
        }
    }
}

fn cut(links: Vec<(Endpoint, Endpoint)>) -> (Vec<Fault>, Vec<Fault>) {
    (vec![Fault::Cut(links.clone())], vec![Fault::Mend(links)])
}

fn pairs(nodes: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..nodes).flat_map(move |a| (0..nodes).map(move |b| (a, b))).filter(|(a, b)| a != b)
}

fn of_nodes((a, b): (usize, usize)) -> (Endpoint, Endpoint) {
    (Endpoint::Node(a), Endpoint::Node(b))
}

/// All links of a node, in one direction or both, sometimes including those with the viewleaders.
fn isolated(ctx: &mut Context, node: usize) -> Vec<(Endpoint, Endpoint)> {
    let here = Endpoint::Node(node);
    let (outward, inward) = [(true, true), (true, true), (true, false), (false, true)][ctx.random.index(4)];
    let mut others: Vec<Endpoint> = (0..ctx.plan.nodes).filter(|other| *other != node).map(Endpoint::Node).collect();
    if ctx.random.chance(500) {
        others.push(Endpoint::Viewleaders);
    }
    let mut links = Vec::new();
    for other in others {
        if outward {
            links.push((here, other));
        }
        if inward {
            links.push((other, here));
        }
    }
    links
}

fn crash(ctx: &mut Context, nodes: &mut [Node], node: usize) {
    let Some(start) = nodes[node].start_number() else { return };
    let id = ctx.disks[node].id;
    nodes[node].crash(ctx);
    let Some(id) = id else { return };
    // If the whole machine fails, the others get no notice.
    if ctx.random.chance(700) {
        let delay = ctx.between(MS, 40 * MS);
        ctx.after(delay, WorldEvent::Viewleaders(ViewleaderEvent::SessionEnded { node: id, start }));
        for (at, other) in nodes.iter().enumerate() {
            if let Some(start) = other.start_number() {
                let delay = ctx.between(MS, 40 * MS);
                ctx.process(delay, at, start, ProcessEvent::Input(NodeInput::PeerDown(id)));
                if ctx.random.chance(300) {
                    ctx.send(
                        Endpoint::Node(at),
                        Endpoint::Viewleaders,
                        WorldEvent::ToViewleaders(ToViewleaders::Suspect(id)),
                    );
                }
            }
        }
    }
}

/// Nodes may notice that a link is cut. They always notice when it works again.
fn streams(ctx: &mut Context, nodes: &[Node], links: &[(Endpoint, Endpoint)], up: bool) {
    for (from, to) in links {
        let (Endpoint::Node(from), Endpoint::Node(to)) = (*from, *to) else { continue };
        for (at, peer) in [(from, to), (to, from)] {
            let (Some(start), Some(peer)) = (nodes[at].start_number(), ctx.disks[peer].id) else { continue };
            if up || ctx.random.chance(300) {
                let delay = ctx.between(MS, 60 * MS);
                // A connection may break and recover at once. Messages on their way are lost.
                if up && ctx.random.chance(300) {
                    ctx.process(delay / 2, at, start, ProcessEvent::Input(NodeInput::PeerDown(peer)));
                }
                let input = if up { NodeInput::PeerUp(peer) } else { NodeInput::PeerDown(peer) };
                ctx.process(delay, at, start, ProcessEvent::Input(input));
            }
        }
    }
}

/// Damages at most one replica of a partition. With two of three, the partition would stop for good (P3, damage).
fn damage(ctx: &mut Context, nodes: &mut [Node], viewleaders: &Viewleaders, node: usize, partition: PartitionId) {
    let out_of_service = ctx.disks.iter().any(|disk| disk.is_out_of_service(partition));
    let configuration = viewleaders.view().and_then(|view| view.configuration(partition));
    let enough = |members: &[types::NodeId]| members.len() >= 3;
    let can_bear_it =
        configuration.is_some_and(|now| enough(&now.replicas) && (now.is_activated() || enough(&now.prior)));
    if out_of_service || !can_bear_it || ctx.counts.wiped > 0 || !nodes[node].is_accepted() {
        return;
    }
    ctx.disks[node].damage(partition);
    // Some damage is found only when the data is read.
    if ctx.random.chance(500) {
        nodes[node].take(ctx, NodeInput::Damaged(partition));
    }
}

/// Ends all faults and starts all nodes.
pub(crate) fn heal(ctx: &mut Context, nodes: &mut [Node], viewleaders: &mut Viewleaders) {
    let now = ctx.now;
    ctx.trace.note(now, &[13], || "no faults from now on".into());
    ctx.healed = true;
    ctx.network.heal();
    for (machine, node) in nodes.iter_mut().enumerate() {
        node.slow_disk = 0;
        if !node.is_up() {
            node.start(ctx);
        }
        if node.paused {
            node.resume(ctx);
        }
        for partition in ctx.disks[machine].damaged() {
            node.take(ctx, NodeInput::Damaged(partition));
        }
    }
    let links: Vec<_> = pairs(nodes.len()).map(of_nodes).collect();
    streams(ctx, nodes, &links, true);
    if !viewleaders.has_leader() {
        ctx.after(0, WorldEvent::Viewleaders(ViewleaderEvent::NewLeader));
    }
    tidy_up(ctx, viewleaders);
}
