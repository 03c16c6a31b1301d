//! P81 (repairs leave room), P82 (relief): what the moves must have reached when a story about disks is over.

use super::disks::Story;
use super::scene::{Finding, Scene};
use super::truth::Status;
use crate::disk_space::real_bytes;
use types::{NodeId, NodeInfo, PartitionId};

/// The judge's four fifths leave the planner some latitude either way.
const WELL_PERCENT: u64 = 79;
const FULL_PERCENT: u64 = 81;

/// The cluster before the story.
#[derive(Debug, Default)]
pub(super) struct Relief {
    moved: u64,
    replicas_max: usize,
}

impl Relief {
    pub(super) fn before(scene: Scene<'_>) -> Relief {
        let replicas_max = nodes(scene).map(|info| held(scene, info.id).count()).max().unwrap_or(0);
        Relief { moved: scene.world.ctx.counts.moved, replicas_max }
    }

    pub(super) fn after(&self, scene: Scene<'_>, story: Story) -> Finding {
        let moved = (scene.world.ctx.counts.moved - self.moved) as usize;
        // The groups may round differently, so that one partition changes its home.
        if story == Story::Replace && moved > self.replicas_max + 3 {
            return Err(format!("replacing a node with at most {} replicas has moved {moved}", self.replicas_max));
        }
        let have_joined = story != Story::Replace && nodes(scene).all(|info| info.alive);
        if have_joined { are_relieved(scene, story) } else { is_rebuilt(scene) }
    }
}

fn nodes(scene: Scene<'_>) -> impl Iterator<Item = &NodeInfo> {
    scene.world.viewleaders.state().nodes()
}

fn held(scene: Scene<'_>, node: NodeId) -> impl Iterator<Item = PartitionId> {
    scene.configurations().filter(move |(_, it)| it.replicas.contains(&node)).map(|(partition, _)| partition)
}

/// How full the node's disk would be with this partition too.
fn percent(scene: Scene<'_>, node: NodeId, with: Option<PartitionId>) -> u64 {
    let bytes: u64 = held(scene, node).chain(with).map(|partition| real_bytes(scene.size(partition))).sum();
    scene.space(node).map_or(100, |space| (100 * bytes).div_ceil(space.model.bytes))
}

fn could_take(scene: Scene<'_>, node: NodeId, partition: PartitionId) -> bool {
    scene.works(node)
        && held(scene, node).all(|own| own != partition)
        && percent(scene, node, Some(partition)) <= WELL_PERCENT
}

/// P66 (room): the replicas for which a node has no room add to the shares of the other nodes in its zone.
fn share_by_room(scene: Scene<'_>, of: &NodeInfo) -> f64 {
    let has_room = |node: NodeId| scene.configurations().any(|(partition, _)| could_take(scene, node, partition));
    let roomy = Vec::from_iter(nodes(scene).filter(|info| info.zone == of.zone && has_room(info.id)));
    roomy.iter().map(|info| held(scene, info.id).count()).sum::<usize>() as f64 / roomy.len().max(1) as f64
}

/// No node is too full, or far above its share, while a node of its zone could take one of its replicas and is below the share.
/// A new node counts as below the share for a node that is too full: that node should have been the first to give.
fn are_relieved(scene: Scene<'_>, story: Story) -> Finding {
    let plan = &scene.world.ctx.plan;
    let share = f64::from(plan.partitions * u32::from(plan.replication)) / nodes(scene).count() as f64;
    let count = |node: NodeId| held(scene, node).count() as f64;
    let is_loaded = |info: &&NodeInfo| {
        percent(scene, info.id, None) > FULL_PERCENT
            || count(info.id) > 1.2 * share.max(share_by_room(scene, info)) + 1.0
    };
    for full in nodes(scene).filter(is_loaded) {
        let had_priority = story == Story::Grow && percent(scene, full.id, None) > FULL_PERCENT;
        let is_open = |node| count(node) + 1.0 <= share || had_priority && scene.machine(node) >= Some(plan.founders);
        let mut open = nodes(scene).filter(|info| info.zone == full.zone && is_open(info.id));
        if let Some(open) = open.find(|open| held(scene, full.id).any(|it| could_take(scene, open.id, it))) {
            let state = |id| format!("{id} has {} replicas in {} % of its disk", count(id), percent(scene, id, None));
            return Err(format!("the moves are over, but {}, while {}", state(full.id), state(open.id)));
        }
    }
    Ok(())
}

/// A rebuild waits only if it doesn't fit, and then status says what it needs.
fn is_rebuilt(scene: Scene<'_>) -> Finding {
    let alarms = Status::ask(scene).map(|status| status.alarms).unwrap_or_default();
    for dead in nodes(scene).filter(|info| !info.alive) {
        let is_named = alarms.iter().any(|it| it.contains(&format!(" of {} waits", dead.id)) && it.contains("MiB"));
        for partition in held(scene, dead.id) {
            if let Some(open) = nodes(scene).find(|info| could_take(scene, info.id, partition)) {
                return Err(format!("{partition} of {} is not rebuilt, although {} has room", dead.id, open.id));
            }
            let has_candidate = nodes(scene).any(|it| it.alive && held(scene, it.id).all(|own| own != partition));
            if has_candidate && !is_named {
                return Err(format!("the rebuild of {partition} of {} waits, but the alarms are {alarms:?}", dead.id));
            }
        }
    }
    Ok(())
}
