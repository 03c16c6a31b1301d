//! Chooses what goes wrong next, and what the operator does.

use super::fronts::Fronts;
use super::majority::members;
use super::outages::{Kind, Outages, cause};
use super::writers::Writers;
use crate::event_queue::{Micros, SECOND};
use crate::events::Fault;
use crate::random::Random;
use crate::world::World;
use types::{Duty, Operation, PartitionId};

/// The partition with the most data.
const LARGEST: PartitionId = PartitionId(0);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Trouble {
    /// Of any machine.
    Outage,
    /// Of a machine that has, or gets, the largest partition.
    OutageNearData,
    /// Of all machines in one zone.
    Zone,
    /// The primary of the largest partition crashes just as the last one returns.
    CrashInTurn,
    /// The same machine pauses again.
    Stall,
    NewLeader,
    MemberDown,
    Front,
    Add,
    Drain,
}

const TROUBLES: [Trouble; 10] = [
    Trouble::Outage,
    Trouble::OutageNearData,
    Trouble::Zone,
    Trouble::CrashInTurn,
    Trouble::Stall,
    Trouble::NewLeader,
    Trouble::MemberDown,
    Trouble::Front,
    Trouble::Add,
    Trouble::Drain,
];

/// Most seeds have only a few troubles and kinds of outages, so that these repeat.
#[derive(Debug)]
pub(super) struct Troubles {
    troubles: Vec<Trouble>,
    kinds: Vec<Kind>,
    next_at: Micros,
    last_crashed: Option<usize>,
    /// The next machine that gets the largest partition has a narrow link. Chance alone hardly ever meets a move.
    narrows_next_move: bool,
}

fn some_of<T: Copy>(random: &mut Random, all: &[T]) -> Vec<T> {
    (0..random.between(1, all.len() as u64 / 2 + 1)).filter_map(|_| random.pick(all)).collect()
}

impl Troubles {
    pub(super) fn draw(random: &mut Random) -> Troubles {
        let mut troubles = some_of(random, &TROUBLES);
        troubles.extend(random.chance(400).then_some(Trouble::NewLeader));
        Troubles {
            troubles,
            kinds: some_of(random, &Kind::ALL),
            next_at: 0,
            last_crashed: None,
            narrows_next_move: false,
        }
    }

    /// Causes the next trouble, if it is due.
    pub(super) fn cause(&mut self, world: &mut World, outages: &mut Outages, fronts: &mut Fronts, writers: &Writers) {
        let learner = world.viewleaders.view().and_then(|view| view.configuration(LARGEST)?.learner);
        if let Some(machine) = learner.and_then(|node| world.ctx.machine_of.get(&node).copied())
            && std::mem::take(&mut self.narrows_next_move)
        {
            outages.begin(world, machine, Kind::NarrowLink, world.ctx.plan.busy);
        }
        let ctx = &mut world.ctx;
        if ctx.now < self.next_at {
            return;
        }
        self.next_at = ctx.now + ctx.between(0, ctx.plan.fault_every);
        let (Some(trouble), Some(kind)) = (ctx.random.pick(&self.troubles), ctx.random.pick(&self.kinds)) else {
            return;
        };
        let longest = [2, 10, 60][ctx.random.index(3)] * SECOND;
        let (lasts, any) = (ctx.between(0, longest), ctx.random.index(ctx.plan.nodes));
        let largest = world.viewleaders.view().and_then(|view| view.configuration(LARGEST));
        let holders = largest.iter().flat_map(|configuration| members(configuration));
        let holders: Vec<usize> = holders.filter_map(|node| ctx.machine_of.get(&node).copied()).collect();
        let holder = ctx.random.pick(&holders).unwrap_or(any);
        self.narrows_next_move |= kind == Kind::NarrowLink && matches!(trouble, Trouble::Add | Trouble::Drain);
        match trouble {
            Trouble::Outage => outages.begin(world, any, kind, lasts),
            Trouble::OutageNearData => outages.begin(world, holder, kind, lasts),
            Trouble::Zone => {
                let zones = ctx.plan.zones;
                (any % zones..ctx.plan.nodes)
                    .step_by(zones)
                    .for_each(|machine| outages.begin(world, machine, kind, lasts));
            }
            Trouble::CrashInTurn => {
                let is_served = writers.waits_since(LARGEST).is_none_or(|since| ctx.now < since + SECOND);
                if let Some(primary) = holders.first().copied().filter(|_| is_served) {
                    outages.begin(world, primary, Kind::Crash, 60 * SECOND);
                    if let Some(last) = self.last_crashed.replace(primary).filter(|last| *last != primary) {
                        outages.end(world, last);
                    }
                }
            }
            Trouble::Stall => outages.begin(world, 1, Kind::Pause, 2 * SECOND + lasts / 30),
            Trouble::NewLeader => outages.change_leader(world),
            Trouble::MemberDown => outages.member_down_until = ctx.now + lasts,
            Trouble::Front => fronts.change(world),
            Trouble::Add => {
                let spare = (ctx.plan.founders..ctx.plan.nodes).find(|machine| ctx.starts[*machine] == 0);
                cause(world, spare.map(Fault::Restart));
            }
            Trouble::Drain => {
                let duty = if ctx.random.chance(700) { Duty::Draining } else { Duty::Active };
                let node = ctx.disks[if duty == Duty::Draining { holder } else { any }].id;
                cause(world, node.map(|node| Fault::Operate(Operation::SetDuty { node, duty })));
            }
        }
    }
}
