//! In every seventh seed the disks are well filled, and nodes are lost, added or replaced.

use super::outages::{Kind, Outages, cause};
use super::plan::{Load, PartitionLoad};
use super::writers::Writers;
use crate::disk_space::{DiskSpace, Model, real_bytes};
use crate::event_queue::{Micros, SECOND};
use crate::events::Fault;
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;
use types::{Duty, NodeId, Operation};

/// The operator has one spare machine for each zone.
const SPARES: usize = 3;
/// By how much the users' data grows after a loss.
const GROWTH_PERCENT: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Story {
    /// For longer than `replace-after`. Users add some data after the rebuild.
    LoseZone,
    LoseNode,
    /// All spare machines join.
    Grow,
    /// As the manual says: a new node starts, and then the dead one is removed.
    Replace,
}

#[derive(Clone, Copy, Debug)]
enum Act {
    Crash(usize, Micros),
    LoseDisk(usize),
    Start(usize),
    NewLeader,
    Remove(usize),
    AddData,
}

#[derive(Debug)]
pub(super) struct Disks {
    pub(super) story: Story,
    /// Whether the usual troubles happen besides the story.
    pub(super) has_troubles: bool,
    /// How full the fullest disk is at first. All have the same size.
    percent: u64,
    model: Model,
    /// With their times in seconds after the disks were filled, the next one last.
    acts: Vec<(u64, Act)>,
    /// The node of each machine when the disks were filled.
    nodes: Vec<Option<NodeId>>,
}

impl Disks {
    /// Changes the plan and the load so that they suit the story.
    pub(super) fn draw(random: &mut Random, plan: &mut Plan, load: &mut Load) -> Disks {
        let story = [Story::LoseZone, Story::LoseNode, Story::Grow, Story::Replace][random.index(4)];
        plan.founders = [3, 6, 9, 9, 12][random.index(5)];
        plan.zones = if story == Story::LoseZone { 3 } else { plan.zones };
        (plan.nodes, plan.partitions, plan.replication) = (plan.founders + SPARES, 64, 3);
        (plan.without_zone, plan.busy) = (None, 35 * SECOND);
        plan.replace_after_ms = if story == Story::Replace { 600_000 } else { 10_000 };
        load.partitions = vec![PartitionLoad { keys: 20, value_bytes: 32, pause: 3 * SECOND, delete_permille: 0 }; 64];
        // Not the first one: among equals, the planner moves that first anyway.
        load.partitions[63].keys *= [1, 1, 6, 40][random.index(4)];
        let (victim, lasts) = (random.index(plan.founders), random.between(26, 40) * SECOND);
        let crash = |machine| (1, Act::Crash(machine, lasts));
        let mut acts = match story {
            Story::LoseZone => Vec::from_iter((victim % 3..plan.founders).step_by(3).map(crash)),
            Story::LoseNode => vec![crash(victim)],
            Story::Grow => Vec::from_iter((plan.founders..plan.nodes).map(|machine| (1, Act::Start(machine)))),
            Story::Replace => {
                let successor = Act::Start(plan.founders + victim % SPARES);
                vec![
                    (1, Act::Crash(victim, plan.busy * 2)),
                    (1, Act::LoseDisk(victim)),
                    (5, successor),
                    (12, Act::Remove(victim)),
                ]
            }
        };
        let is_loss = matches!(story, Story::LoseZone | Story::LoseNode);
        acts.extend(is_loss.then_some((25, Act::AddData)));
        acts.extend(random.chance(400).then(|| (random.between(2, 10), Act::NewLeader)));
        acts.sort_by_key(|(second, _)| *second);
        acts.reverse();
        Disks {
            story,
            has_troubles: story != Story::Replace && random.chance(400),
            percent: match story {
                Story::LoseZone | Story::LoseNode => random.between(50, 85),
                Story::Grow => random.between(87, 97),
                Story::Replace => random.between(70, 92),
            },
            model: Model { bytes: 0, deletion: random.between(0, 3 * SECOND), gives_back: random.chance(300) },
            acts,
            nodes: Vec::new(),
        }
    }

    /// Gives the disks their size, once the writers have filled them.
    pub(super) fn limit(&mut self, world: &mut World) {
        let ctx = &mut world.ctx;
        let fullest = ctx.disks.iter().map(|disk| disk.sizes().into_iter().map(real_bytes).sum::<u64>()).max();
        self.model.bytes = fullest.unwrap_or(0) * 100 / self.percent;
        for disk in &mut ctx.disks {
            disk.space = Some(DiskSpace::empty(self.model));
            disk.measure(ctx.now);
        }
        self.nodes = ctx.disks.iter().map(|disk| disk.id).collect();
    }

    /// Does what is due so long after the disks were filled.
    pub(super) fn act(&mut self, lasted: Micros, world: &mut World, outages: &mut Outages, writers: &mut Writers) {
        while let Some((_, act)) = self.acts.pop_if(|(second, _)| *second * SECOND <= lasted) {
            world.ctx.trace.note(world.ctx.now, &[], || format!("disks: {act:?}"));
            match act {
                Act::Crash(machine, lasts) => outages.begin(world, machine, Kind::Crash, lasts),
                Act::LoseDisk(machine) => world.nodes[machine].wipe(&mut world.ctx),
                Act::Start(machine) if world.ctx.starts[machine] == 0 => cause(world, [Fault::Restart(machine)]),
                Act::Start(_) => {}
                Act::NewLeader => outages.change_leader(world),
                Act::Remove(machine) => {
                    let remove = |node| Fault::Operate(Operation::SetDuty { node, duty: Duty::Removed });
                    cause(world, self.nodes[machine].map(remove));
                }
                Act::AddData => writers.add_keys(GROWTH_PERCENT),
            }
        }
    }
}

/// Whether the engines have stored the writers' first keys.
pub(super) fn have_all_keys(world: &World, load: &Load) -> bool {
    let stored: u64 = world.ctx.disks.iter().flat_map(|disk| disk.sizes()).map(|size| size.keys).sum();
    stored >= load.partitions.iter().map(|it| it.keys as u64).sum::<u64>() * u64::from(world.ctx.plan.replication)
}
