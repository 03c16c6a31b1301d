//! P78 (slow is not dead) and P79 (far nodes): before anything fails, only the lines get worse. The cluster must not add to that.
//!
//! 1. All lines are so thin that one long value takes up to 850 ms. Doing nothing would keep serving. So no primary is replaced, and no
//!    value crosses a line twice.
//! 2. One machine is far from the others, with a short break. It soon leads nothing, and the break doesn't change that.
//! 3. P55 (slow disks): the lines of another machine lose packets. It soon leads nothing either.

use super::plan::Load;
use super::scene::Finding;
use super::writers::Writers;
use crate::event_queue::{MS, Micros, SECOND};
use crate::world::World;
use types::{NodeId, PartitionId};

const THIN_FOR: Micros = 10 * SECOND;
/// After that, the queues drain.
const FAR_FROM: Micros = THIN_FOR + 2 * SECOND;
const FAR_ONE_WAY: Micros = 50 * MS;
/// The far machine has handed over all its partitions.
const RELIEVED_AT: Micros = FAR_FROM + 8 * SECOND;
const BREAK: std::ops::Range<Micros> = RELIEVED_AT..RELIEVED_AT + 6 * SECOND;
const FAR_UNTIL: Micros = BREAK.end + 2 * SECOND;
const LOSSY_FROM: Micros = FAR_UNTIL + SECOND;
/// Two whole periods of lapses have passed.
const OVER_AT: Micros = LOSSY_FROM + 32 * SECOND;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Lines {
    began: Micros,
    far_machine: usize,
    /// At the beginning.
    failovers: u64,
    writes: usize,
    primary: Option<NodeId>,
}

/// Of the partition with the long values.
fn busy_primary(world: &World) -> Option<NodeId> {
    world.viewleaders.state().configurations().next().and_then(|(_, it)| it.primary())
}

impl Lines {
    /// `None` if several partitions have long values. They could send more than a line carries, and repetitions would be right then.
    pub(super) fn begin(world: &mut World, load: &Load, writers: &Writers) -> Option<Lines> {
        let value_bytes = load.partitions[0].value_bytes;
        if load.partitions[1].value_bytes == value_bytes {
            return None;
        }
        let primary = busy_primary(world);
        let ctx = &mut world.ctx;
        let (value_takes, far_machine) = (ctx.between(150 * MS, 850 * MS), ctx.random.index(ctx.plan.founders));
        ctx.trace.note(ctx.now, &[], || {
            format!("lines: {} ms for a value; machine {far_machine} will be far", value_takes / MS)
        });
        ctx.network.thin_out(Some((value_bytes, value_takes)));
        let (failovers, writes) = (world.viewleaders.failovers(), writers.acknowledged(PartitionId(0)));
        Some(Lines { began: ctx.now, far_machine, failovers, writes, primary })
    }

    pub(super) fn are_over(&self, now: Micros) -> bool {
        now >= self.began + OVER_AT
    }

    /// Changes the lines, and judges what the cluster has done.
    pub(super) fn step(&self, world: &mut World, writers: &Writers) -> Finding {
        let is_handed_over = busy_primary(world) != self.primary;
        let (ctx, viewleaders) = (&mut world.ctx, &world.viewleaders);
        let lasted = ctx.now - self.began;
        if lasted >= THIN_FOR {
            ctx.network.thin_out(None);
        }
        let is_far = (FAR_FROM..FAR_UNTIL).contains(&lasted) && !BREAK.contains(&lasted);
        ctx.network.move_away(self.far_machine, if is_far { FAR_ONE_WAY } else { 0 });
        if lasted >= LOSSY_FROM {
            return self.lose_packets(world, lasted + SECOND >= OVER_AT);
        }
        if viewleaders.failovers() > self.failovers {
            return Err("a primary was replaced, although all nodes work and all lines move".to_owned());
        }
        // One write is under way, and a follower may lack the one before. If the first balancing of primaries comes only now, the
        // new primary fetches both again: it knows of neither that it is committed.
        let writes = writers.acknowledged(PartitionId(0)) - self.writes + if is_handed_over { 4 } else { 2 };
        let needed = writes as u64 * (u64::from(ctx.plan.replication) - 1);
        if ctx.network.thin_values() > needed {
            return Err(format!("{} values have crossed the thin lines, where {needed} do", ctx.network.thin_values()));
        }
        // With two replicas, each write needs the far one anyway.
        let may_lead = lasted < RELIEVED_AT || self.far_machine < ctx.plan.preferred || ctx.plan.replication < 3;
        let far_node = ctx.disks[self.far_machine].id;
        match viewleaders.state().configurations().find(|(_, it)| !may_lead && it.primary() == far_node) {
            Some((partition, _)) => Err(format!("the far machine {} leads {partition}", self.far_machine)),
            None => Ok(()),
        }
    }

    fn lose_packets(&self, world: &mut World, is_over: bool) -> Finding {
        let (ctx, viewleaders) = (&mut world.ctx, &world.viewleaders);
        let machine = (self.far_machine + 1) % ctx.plan.founders;
        ctx.network.lossy = (!is_over).then_some(machine);
        // Of two nodes, neither is to blame.
        let may_lead = !is_over || ctx.plan.founders < 3 || ctx.plan.replication < 2;
        match viewleaders.state().configurations().find(|(_, it)| !may_lead && it.primary() == ctx.disks[machine].id) {
            Some((partition, _)) => Err(format!("machine {machine} loses packets, and leads {partition}")),
            None => Ok(()),
        }
    }
}
