//! P59 (known cures): a partition whose majority works is served within a bounded time.
//!
//! The bound is the time to notice the last failure, one takeover, and the copy of what that majority lacks at the speed of the
//! link and the disk. Earlier failures, the operator's rate and the minority don't add to it.

use super::majority::members;
use super::scene::{Finding, Scene};
use super::writers::STEP;
use crate::event_queue::{MS, Micros, SECOND};
use crate::network::Endpoint;
use replcore::RoleSummary;
use std::collections::BTreeMap;
use types::{Configuration, PartitionId};

/// The slowest way to notice a failure takes two node timeouts: a new leader waits for one, and then witnesses for another.
const DETECTION_AND_TAKEOVER: Micros = 3_500 * MS;
/// The writes of other partitions use a part of the link too.
const LINK_SHARE: u64 = 2;
/// A transaction may wait for this long while nothing that it needs is missing or busy. All timers are slower.
const IDLE_MAX: Micros = 70 * MS;

#[derive(Debug, Default)]
pub(super) struct Service {
    /// For each partition with a waiting write: since when it could have been served, and the most that had to be copied.
    waits: BTreeMap<PartitionId, (Micros, u64)>,
    /// For each waiting transaction: since when it waits, and for how long it has done so without a reason.
    idle: BTreeMap<usize, (Micros, Micros)>,
    is_waiting: bool,
}

impl Service {
    pub(super) fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    pub(super) fn look(&mut self, scene: Scene<'_>) -> Finding {
        let (before, now) = (std::mem::take(&mut self.waits), scene.now());
        self.is_waiting = false;
        for (partition, configuration) in scene.configurations() {
            let Some(written_at) = scene.writers.waits_since(partition) else { continue };
            if !scene.has_working_majority(configuration) {
                continue;
            }
            let (since, lacking) = before.get(&partition).copied().filter(|it| it.0 >= written_at).unwrap_or((now, 0));
            let machines = members(configuration).filter_map(|node| scene.machine(node));
            let since =
                machines.map(|at| scene.outages.failed_at(at)).fold(since.max(scene.outages.elected_at), Micros::max);
            let lacking = if now > since { lacking.max(lacking_bytes(scene, configuration)) } else { lacking };
            self.waits.insert(partition, (since, lacking));
            self.is_waiting |= now > written_at + SECOND;
            let bound = DETECTION_AND_TAKEOVER + LINK_SHARE * lacking * SECOND / scene.load.copy_speed;
            if now > since + bound {
                let waited_ms = (now - since) / MS;
                return Err(format!(
                    "{partition} has had a working majority for {waited_ms} ms, which lacked {lacking} bytes, and a write still waits: \
                     {configuration:?}"
                ));
            }
        }
        Ok(())
    }

    /// A transaction continues as soon as its partitions are served.
    pub(super) fn look_at_transactions(&mut self, scene: Scene<'_>) -> Finding {
        let before = std::mem::take(&mut self.idle);
        for (client, writer, since) in scene.writers.waiting().filter(|(_, writer, _)| writer.partitions.len() > 1) {
            if !writer.partitions.iter().all(|partition| is_ready(scene, *partition, &writer.partitions)) {
                continue;
            }
            let idle = before.get(&client).filter(|known| known.0 == since).map_or(0, |known| known.1 + STEP);
            self.idle.insert(client, (since, idle));
            if idle > IDLE_MAX {
                return Err(format!(
                    "client {client} has waited {} ms, although {:?} are served",
                    idle / MS,
                    writer.partitions
                ));
            }
        }
        Ok(())
    }
}

/// What the working replicas of this partition lack, of it and of the other partitions that may need the same links.
fn lacking_bytes(scene: Scene<'_>, shared: &Configuration) -> u64 {
    let mut bytes = 0;
    for ((partition, configuration), load) in scene.configurations().zip(&scene.load.partitions) {
        let end =
            members(configuration).filter_map(|node| scene.replica(partition, node)).map(|it| it.last().seq.0).max();
        for node in members(configuration).filter(|node| shared.votes(*node) && scene.works(*node)) {
            let own = scene.replica(partition, node).map_or(0, |replica| replica.last().seq.0);
            bytes += match scene.needs_snapshot(partition, configuration, node) {
                true => load.bytes(),
                false => end.unwrap_or(0).saturating_sub(own) * load.value_bytes as u64,
            };
        }
    }
    bytes
}

/// Whether the partition's primary serves, has nothing left to commit, and can reach the present primaries of all `partners`.
fn is_ready(scene: Scene<'_>, partition: PartitionId, partners: &[PartitionId]) -> bool {
    let ctx = &scene.world.ctx;
    let primary = |of: PartitionId| {
        let configuration = scene.configuration(of)?;
        let node = configuration.primary().filter(|node| scene.works(*node))?;
        Some((scene.machine(node)?, configuration.term, scene.replica(of, node)?))
    };
    let Some((machine, term, replica)) = primary(partition) else { return false };
    let reaches = |partner: &PartitionId| {
        let known = ctx.disks[machine].view.as_ref().and_then(|view| view.configuration(*partner));
        primary(*partner).zip(known).is_some_and(|((there, term, _), known)| {
            let link = (Endpoint::Node(machine), Endpoint::Node(there));
            known.term == term && ctx.network.backlog(ctx.now, link) + ctx.network.distance(link) < MS
        })
    };
    // The streams of a machine that has just returned are not up yet.
    ctx.now > scene.outages.changed_at(machine) + IDLE_MAX
        && replica.role() == RoleSummary::Serving(term)
        && replica.meta().committed == replica.last().seq
        && partners.iter().all(reaches)
}
