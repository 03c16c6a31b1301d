//! P60 (moves end): a move ends if the link is faster than the partition's writes. Otherwise `status` says that it is stuck.

use super::majority::members;
use super::outages::{Kind, NARROWING};
use super::scene::{Finding, Scene};
use super::truth::Status;
use crate::event_queue::{MS, Micros, SECOND};
use std::collections::BTreeMap;
use types::{NodeId, PartitionId};

/// For all that a move needs besides the copy.
const STEPS_MAX: Micros = 10 * SECOND;
/// A move that can't end is an alarm after this time, once it has had its turn.
const ALARM_AFTER: Micros = 60 * SECOND;

#[derive(Clone, Copy, Debug)]
struct Move {
    began_at: Micros,
    /// Since when nothing has happened to its nodes, and whether an alarm has named it since.
    undisturbed_since: Micros,
    is_named: bool,
}

#[derive(Debug, Default)]
pub(super) struct Moves {
    underway: BTreeMap<(PartitionId, NodeId), Move>,
    last_busy: Micros,
}

impl Moves {
    /// When a move last had to end or to become an alarm.
    pub(super) fn last_busy(&self) -> Micros {
        self.last_busy
    }

    pub(super) fn look(&mut self, scene: Scene<'_>, status: Option<&Status>) -> Finding {
        let (before, now) = (std::mem::take(&mut self.underway), scene.now());
        for ((partition, configuration), load) in scene.configurations().zip(&scene.load.partitions) {
            let Some((from, to)) = configuration.primary().zip(configuration.learner) else { continue };
            let new = Move { began_at: now, undisturbed_since: now, is_named: false };
            let mut it = before.get(&(partition, to)).copied().unwrap_or(new);
            let machines = || members(configuration).filter_map(|node| scene.machine(node));
            let disturbed_at =
                machines().map(|at| scene.outages.changed_at(at)).fold(scene.outages.elected_at, Micros::max);
            if disturbed_at > it.undisturbed_since {
                (it.undisturbed_since, it.is_named) = (disturbed_at, false);
            }
            let name = format!("the move of {partition} to {to} ");
            let alarm = status.and_then(|status| status.alarms.iter().find(|alarm| alarm.starts_with(&name)));
            it.is_named |= alarm.is_some();
            self.underway.insert((partition, to), it);
            let is_spared =
                |at| scene.outages.kind(at).is_none() && scene.outages.changed_at(at) + STEPS_MAX < it.began_at;
            if let Some(alarm) = alarm.filter(|_| machines().all(is_spared)) {
                return Err(format!("nothing has happened to its nodes, but status says: {alarm}"));
            }
            let lasted = now.saturating_sub(it.undisturbed_since);
            let is_narrow = scene.machine(to).is_some_and(|at| scene.outages.kind(at) == Some(Kind::NarrowLink));
            let can_end = scene.works(from) && scene.works(to) && scene.has_working_majority(configuration);
            let cannot_end = is_narrow && load.bytes_per_second() > 2 * scene.load.bandwidth / NARROWING;
            if can_end && lasted > STEPS_MAX + copy_time(scene) {
                return Err(format!("{name}has not ended after {} ms", lasted / MS));
            }
            if cannot_end && !it.is_named && lasted > ALARM_AFTER + copy_time(scene) {
                return Err(format!("{name}can't end, and after {} ms there is no alarm", lasted / MS));
            }
            if can_end || cannot_end && !it.is_named {
                self.last_busy = now;
            }
        }
        Ok(())
    }
}

/// At most: the sender may have to copy all data of the cluster to two other nodes first.
fn copy_time(scene: Scene<'_>) -> Micros {
    let bytes: u64 = scene.load.partitions.iter().map(|load| load.bytes()).sum();
    let spare = scene.load.copy_speed / 2;
    3 * bytes * SECOND / if scene.load.rate == 0 { spare } else { scene.load.rate.min(spare) }
}
