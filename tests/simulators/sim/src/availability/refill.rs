//! P109 (refills): before anything else fails, one machine is away for a while, and returns behind a thin line.
//!
//! All other nodes share that line and its queue. The refill must not fill the queue, and must use the line well. No primary is replaced,
//! and the machine gets no partition before it has caught up.

use super::outages::{Kind, Outages};
use super::plan::{Load, MIB};
use super::scene::Finding;
use crate::event_queue::{MS, Micros, SECOND};
use crate::world::World;
use replcore::Replica;
use std::sync::Arc;
use types::{Configuration, PartitionId};

const AWAY_FOR: Micros = 6 * SECOND;
/// The line is so many times faster than all writes together, and carries at least the second figure.
const TIMES_THE_WRITES: u64 = 3;
const BYTES_PER_SECOND_MIN: u64 = 3 * MIB as u64;
/// Besides the time of one long value from each sender, and from each busy partition.
const QUEUE_MAX: Micros = 200 * MS;
/// For all that a refill needs besides the copy.
const STEPS_MAX: Micros = 5 * SECOND;
/// A replica that lacks no more entries keeps up with the writes.
const IN_FLIGHT_MAX: u64 = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Refill {
    machine: usize,
    bytes_per_second: u64,
    returns_at: Micros,
    /// When the machine returned: the number of failovers, and of the partitions that it led.
    before: Option<(u64, usize)>,
    is_over: bool,
}

impl Refill {
    /// `None` if the others have no majority without the machine.
    pub(super) fn begin(world: &mut World, load: &Load, outages: &mut Outages) -> Option<Refill> {
        let largest = world.viewleaders.view()?.configuration(PartitionId(0)).filter(|it| it.replicas.len() >= 3)?;
        let machine = *world.ctx.machine_of.get(&world.ctx.random.pick(&largest.replicas)?)?;
        outages.begin(world, machine, Kind::Crash, AWAY_FOR);
        let writes: u64 = load.partitions.iter().map(|partition| partition.bytes_per_second()).sum();
        let bytes_per_second = BYTES_PER_SECOND_MIN.max(TIMES_THE_WRITES * writes);
        world.ctx.network.share_line(Some((machine, bytes_per_second)));
        Some(Refill { machine, bytes_per_second, returns_at: world.ctx.now + AWAY_FOR, before: None, is_over: false })
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over
    }

    pub(super) fn step(&mut self, world: &mut World, load: &Load) -> Finding {
        let (now, state) = (world.ctx.now, world.viewleaders.state());
        let Some(lasted) = now.checked_sub(self.returns_at) else { return Ok(()) };
        let node = world.ctx.disks[self.machine].id;
        let led = state.configurations().filter(|(_, it)| it.primary() == node).count();
        let (failovers, led_before) = *self.before.get_or_insert((world.viewleaders.failovers(), led));
        if world.viewleaders.failovers() > failovers {
            return Err(format!("a primary was replaced while machine {} was refilled", self.machine));
        }
        let long_values = load.partitions.iter().filter(|it| it.value_bytes == load.partitions[0].value_bytes).count();
        let value_takes = load.partitions[0].value_bytes as u64 * SECOND / self.bytes_per_second;
        let queue = world.ctx.network.shared_backlog(now);
        if queue > QUEUE_MAX + 3 * long_values as u64 * value_takes {
            return Err(format!("the refill of machine {} has queued {} ms on its line", self.machine, queue / MS));
        }
        let lacks = |(partition, configuration): (_, &Arc<Configuration>)| {
            let committed = |replica: &Replica| replica.meta().committed.0;
            let newest = world.nodes.iter().filter_map(|it| it.replica(partition)).map(committed).max().unwrap_or(0);
            let own = world.nodes[self.machine].replica(partition).map_or(0, |replica| replica.last().seq.0);
            node.is_some_and(|node| configuration.replicas.contains(&node)) && own + IN_FLIGHT_MAX < newest
        };
        if !state.configurations().any(lacks) {
            self.is_over = true;
            world.ctx.network.share_line(None);
            return Ok(());
        }
        if led > led_before {
            return Err(format!("machine {} has got a partition before it has caught up", self.machine));
        }
        // A snapshot and the log each have at most all data and the writes of the absence. Half of the line is to be used for them.
        let bytes: u64 = load.partitions.iter().map(|it| it.bytes() + it.bytes_per_second() * AWAY_FOR / SECOND).sum();
        let speed = [self.bytes_per_second, load.copy_speed, load.rate].into_iter().filter(|it| *it > 0).min();
        if lasted > STEPS_MAX + 2 * bytes * SECOND / speed.unwrap_or(1) {
            return Err(format!("machine {} has not caught up after {} ms", self.machine, lasted / MS));
        }
        Ok(())
    }
}
