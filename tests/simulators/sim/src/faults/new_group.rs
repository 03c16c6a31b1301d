//! P33 (a new group): all processes die, the viewleaders lose everything, and a new group is made of the nodes' disks.

use crate::context::Context;
use crate::disk::Disk;
use crate::event_queue::MS;
use crate::events::{Fault, ViewleaderEvent, WorldEvent};
use crate::node::Node;
use crate::viewleaders::Viewleaders;
use replcore::Membership;
use types::{Configuration, DirectoryKey, FencingToken, Incarnation, NodeId, View};
use viewcore::{NodeSummary, Refounding, ReplicaSummary};

pub(super) fn found(ctx: &mut Context, nodes: &mut [Node], viewleaders: &mut Viewleaders) {
    let Some(known) = ctx.disks.iter().find_map(|disk| disk.view.clone().filter(|view| view.has_map())) else { return };
    // With a lost disk, writes may be lost.
    if ctx.healed || ctx.plan.faults.wipe > 0 {
        return;
    }
    for (machine, node) in nodes.iter_mut().enumerate().filter(|(_, node)| node.is_up()) {
        node.crash(ctx);
        let away = ctx.between(MS, 300 * MS);
        ctx.after(away, WorldEvent::Fault(Fault::Restart(machine)));
    }
    let summaries: Vec<NodeSummary> = ctx.disks.iter().filter_map(|disk| summary(disk, &known)).collect();
    match Refounding::new(&summaries, 0) {
        Ok(refounding) => {
            let view = refounding.state.view().expect("a new group has a view").clone();
            check_takeovers(ctx, &view);
            ctx.invariants.refounded(&view);
            viewleaders.replace(refounding.state);
            ctx.after(MS, WorldEvent::Viewleaders(ViewleaderEvent::NewLeader));
        }
        Err(why) => ctx.invariants.violated("viewleader", format!("no new group: {why}")),
    }
}

fn summary(disk: &Disk, known: &View) -> Option<NodeSummary> {
    // A real node stores its ID after its first view, so each ID on a disk is in a summary.
    let no_view = || View::new(known.cluster, known.partition_count, known.replication);
    let replica = |partition| {
        let log = &disk.logs(partition).durable;
        let damage = if let Membership::OutOfService(noted) = log.meta.membership { Some(noted) } else { None };
        (partition, ReplicaSummary { last: log.last(), is_damaged: damage.is_some(), damage_noted: damage.flatten() })
    };
    Some(NodeSummary {
        node: disk.id?,
        incarnation: Incarnation(disk.starts),
        key: DirectoryKey::default(),
        view: disk.view.as_deref().cloned().unwrap_or_else(no_view),
        users: types::access::Users::default(),
        version_offset: 0,
        tokens_retired: FencingToken(0),
        replicas: known.partition_count.ids().map(replica).collect(),
    })
}

/// P14 (sealing a majority): whichever majority seals the first term, one of its logs must reach the last committed entry.
fn check_takeovers(ctx: &mut Context, view: &View) {
    for (partition, configuration) in view.partition_count.ids().zip(&view.configurations) {
        let members = if configuration.is_activated() { &configuration.replicas } else { &configuration.prior };
        let committed = ctx.invariants.end(partition);
        let lacks = |node: &&NodeId| {
            let disk = ctx.disks.iter().find(|disk| disk.id == Some(**node));
            disk.map(|disk| disk.logs(partition).durable.last().seq).unwrap_or_default() < committed
        };
        if members.iter().filter(lacks).count() >= Configuration::majority_of(members) {
            let what = format!("a majority of {members:?} could take {partition} over without {committed}");
            ctx.invariants.violated("viewleader", what);
        }
    }
}
