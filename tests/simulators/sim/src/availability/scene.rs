//! What the judges look at, and what they answer.

use super::majority::{has_majority, members};
use super::outages::Outages;
use super::plan::Load;
use super::writers::Writers;
use crate::disk_space::DiskSpace;
use crate::event_queue::Micros;
use crate::world::World;
use replcore::Replica;
use types::{Configuration, NodeId, PartitionId};
use viewcore::heartbeats::PartitionSize;

/// `Err` says what is wrong.
pub(super) type Finding = Result<(), String>;

/// The true state of the world, as the judges see it.
#[derive(Clone, Copy)]
pub(super) struct Scene<'a> {
    pub(super) world: &'a World,
    pub(super) load: &'a Load,
    pub(super) outages: &'a Outages,
    pub(super) writers: &'a Writers,
}

impl<'a> Scene<'a> {
    pub(super) fn now(self) -> Micros {
        self.world.ctx.now
    }

    pub(super) fn configurations(self) -> impl Iterator<Item = (PartitionId, &'a Configuration)> {
        self.world.viewleaders.state().configurations().map(|(partition, it)| (partition, it.as_ref()))
    }

    pub(super) fn configuration(self, partition: PartitionId) -> Option<&'a Configuration> {
        self.world.viewleaders.view()?.configuration(partition).map(AsRef::as_ref)
    }

    /// `None` if the node has lost its disk.
    pub(super) fn machine(self, node: NodeId) -> Option<usize> {
        self.world.ctx.machine_of.get(&node).copied()
    }

    pub(super) fn replica(self, partition: PartitionId, node: NodeId) -> Option<&'a Replica> {
        self.world.nodes[self.machine(node)?].replica(partition)
    }

    /// Whether the node runs, and nothing is wrong with it or its links.
    pub(super) fn works(self, node: NodeId) -> bool {
        self.machine(node).is_some_and(|at| self.outages.kind(at).is_none() && self.world.nodes[at].is_accepted())
    }

    pub(super) fn has_working_majority(self, configuration: &Configuration) -> bool {
        has_majority(configuration, |node| self.works(node))
    }

    /// Whether a majority works, but too few of these replicas have room for new values.
    pub(super) fn is_out_of_room(self, configuration: &Configuration) -> bool {
        self.has_working_majority(configuration)
            && !has_majority(configuration, |node| self.works(node) && !self.world.ctx.is_low(node))
    }

    /// `None` if the node's disk never fills up, or is lost.
    pub(super) fn space(self, node: NodeId) -> Option<&'a DiskSpace> {
        self.world.ctx.disks[self.machine(node)?].space.as_ref()
    }

    /// The size of the partition's largest replica. Only disks that can fill up are measured.
    pub(super) fn size(self, partition: PartitionId) -> PartitionSize {
        let sizes = self.world.ctx.disks.iter().filter_map(|disk| disk.space.as_ref()?.sizes.get(partition.0 as usize));
        sizes.copied().max_by_key(|size| size.bytes).unwrap_or_default()
    }

    /// Whether the replica lacks entries that another one has trimmed.
    pub(super) fn needs_snapshot(self, partition: PartitionId, configuration: &Configuration, node: NodeId) -> bool {
        let Some(own) = self.replica(partition, node) else { return true };
        let mut others = members(configuration).filter_map(|other| self.replica(partition, other));
        others.any(|other| own.last().seq.next() < other.first_kept())
    }
}
