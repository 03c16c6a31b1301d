//! P66 (room): turns the nodes' reports into the real sizes of replicas, and the room on each disk.

use crate::cluster_state::ClusterState;
use crate::heartbeats::{Heartbeats, NodeReport};
use types::{NodeId, PartitionId};

pub(super) struct Space<'a> {
    state: &'a ClusterState,
    heartbeats: &'a Heartbeats,
    /// What the data of all living nodes really takes, as a part of its estimate.
    density: f64,
}

impl<'a> Space<'a> {
    pub(super) fn of(state: &'a ClusterState, heartbeats: &'a Heartbeats) -> Space<'a> {
        let stores = state.nodes().filter(|info| info.alive).filter_map(|info| heartbeats.report(info.id)?.stored);
        let (real, estimated) =
            stores.fold((0.0, 0.0), |sums, it| (sums.0 + it.data_bytes as f64, sums.1 + it.estimated_bytes as f64));
        Space { state, heartbeats, density: if real > 0.0 && real < estimated { real / estimated } else { 1.0 } }
    }

    /// The disk space of one replica.
    pub(super) fn bytes(&self, partition: PartitionId) -> u64 {
        self.real(self.heartbeats.size(partition).estimated_bytes())
    }

    /// How much the node can store now, besides the replicas that are being copied to it. `None` if it has not reported that.
    pub(super) fn room_now(&self, node: NodeId) -> Option<u64> {
        let arriving = self.state.moves().iter().filter(|(_, underway)| underway.joins == node);
        let arriving_bytes = arriving.map(|(partition, _)| self.bytes(*partition)).fold(0, u64::saturating_add);
        Some(room(self.heartbeats.report(node)?)?.saturating_sub(arriving_bytes))
    }

    /// How much the node can store once it holds replicas of `held_bytes`, and has deleted all others. So a plan doesn't depend on how
    /// far copies and deletions have got.
    pub(super) fn room_with(&self, node: NodeId, held_bytes: u64) -> Option<u64> {
        let report = self.heartbeats.report(node)?;
        let Some(stored) = report.stored else { return self.room_now(node) };
        Some(room(report)?.saturating_add(self.real(stored.estimated_bytes)).saturating_sub(held_bytes))
    }

    fn real(&self, estimated_bytes: u64) -> u64 {
        (estimated_bytes as f64 * self.density).round() as u64
    }
}

fn room(report: NodeReport) -> Option<u64> {
    report.room_bytes.map(|room| room.saturating_add(report.reusable_bytes))
}
