//! Where doing nothing would keep serving, the cluster's own action doesn't stop that for longer than a takeover.
//!
//! P81 (repairs leave room): on disks, doing nothing means that all replicas stay where they were.

use super::majority::has_majority;
use super::scene::{Finding, Scene};
use crate::disk_space::real_bytes;
use crate::event_queue::{MS, Micros};
use std::collections::BTreeMap;
use types::{Configuration, Duty, NodeId, PartitionId};

const TAKEOVER: Micros = 1_000 * MS;

#[derive(Debug, Default)]
pub(super) struct Harm {
    /// By partition: its members when the disks were filled.
    unmoved: Vec<Configuration>,
    /// An operator has ordered moves, which may fill disks.
    is_ordered: bool,
    /// Since when each partition has refused new values only because of moves.
    refused_since: BTreeMap<PartitionId, Micros>,
}

impl Harm {
    pub(super) fn look(&mut self, scene: Scene<'_>) -> Finding {
        if scene.world.ctx.disks.iter().all(|disk| disk.space.is_none()) {
            return Ok(());
        }
        if self.unmoved.is_empty() {
            self.unmoved = scene.configurations().map(|(_, configuration)| configuration.clone()).collect();
        }
        self.is_ordered |= scene.world.viewleaders.state().nodes().any(|info| info.duty == Duty::Draining);
        let (before, now) = (std::mem::take(&mut self.refused_since), scene.now());
        for ((partition, configuration), unmoved) in scene.configurations().zip(&self.unmoved) {
            let would_serve = || has_majority(unmoved, |node| scene.works(node) && self.would_have_room(scene, node));
            if self.is_ordered || !scene.is_out_of_room(configuration) || !would_serve() {
                continue;
            }
            let since = *self.refused_since.entry(partition).or_insert(before.get(&partition).copied().unwrap_or(now));
            if now > since + TAKEOVER {
                return Err(format!(
                    "for {} ms, {partition} has had no room on {:?}, but it would have on {:?} if nothing had moved",
                    (now - since) / MS,
                    configuration.replicas,
                    unmoved.replicas
                ));
            }
        }
        Ok(())
    }

    fn would_have_room(&self, scene: Scene<'_>, node: NodeId) -> bool {
        let held = (0..).map(PartitionId).zip(&self.unmoved).filter(|(_, it)| it.replicas.contains(&node));
        let bytes: u64 = held.map(|(partition, _)| real_bytes(scene.size(partition))).sum();
        scene.space(node).is_some_and(|space| bytes < space.model.bytes)
    }
}
