//! What the planner knows about a cluster.

use crate::plan::weighted_shares::{WeightedNode, fill};
use crate::zones;
use types::{Duty, NodeId};

/// A storage node. The planner refers to it by its *place*: its index in [`Problem::sites`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Site {
    pub id: NodeId,
    /// Counted from 0.
    pub zone: usize,
    pub weight: u32,
    pub duty: Duty,
    pub life: Life,
    /// How much more it can store before its disk is nearly full, with the space that its engine will reuse. `None` if it has not
    /// reported that.
    pub room_bytes: Option<u64>,
    /// Whether it takes no new values, whatever its room.
    pub is_low: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Life {
    Alive,
    /// Dead, but it may return.
    Away,
    /// Dead for longer than `replace-after`.
    Gone,
}

impl Site {
    /// Whether it keeps its replicas, and so counts for its zone and its group.
    pub fn stays(&self) -> bool {
        !self.duty.leaves() && self.life != Life::Gone
    }

    pub fn receives(&self) -> bool {
        self.duty == Duty::Active && self.life == Life::Alive
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    pub sites: Vec<Site>,
    /// For each partition, the places of its replicas.
    pub members: Vec<Vec<usize>>,
    /// For each partition, the disk space of one replica.
    pub bytes: Vec<u64>,
    /// Replicas per partition, at least 1.
    pub replicas: usize,
    /// The fewest nodes of a group, more than `replicas`. `None` if there are no groups.
    pub group_size: Option<usize>,
    /// P91 (hosts): the nodes have no zones, and each [`Site::zone`] is a host.
    pub zones_are_hosts: bool,
}

impl Problem {
    /// Moves, adds or removes a replica.
    pub fn carry_out(&mut self, partition: usize, joins: Option<usize>, leaves: Option<usize>) {
        let bytes = self.bytes[partition];
        self.members[partition].retain(|place| Some(*place) != leaves);
        self.members[partition].extend(joins);
        if let Some(room) = joins.and_then(|place| self.sites[place].room_bytes.as_mut()) {
            *room = room.saturating_sub(bytes);
        }
        if let Some(room) = leaves.and_then(|place| self.sites[place].room_bytes.as_mut()) {
            *room = room.saturating_add(bytes);
        }
    }

    /// P64 (zones): whether the nodes that stay are in enough zones for any one zone to fail.
    pub fn zones_suffice(&self) -> bool {
        zones::suffice(&self.zone_sizes(), self.replicas)
    }

    /// The places of the nodes that [stay](Site::stays).
    pub(super) fn staying(&self) -> impl Iterator<Item = usize> + Clone + '_ {
        (0..self.sites.len()).filter(|place| self.sites[*place].stays())
    }

    /// How many nodes stay in each zone.
    pub(super) fn zone_sizes(&self) -> Vec<usize> {
        zones::sizes(self.staying().map(|place| self.sites[place].zone))
    }

    /// The number of replicas that have to share a zone.
    pub(super) fn per_zone(&self) -> usize {
        let sizes = self.zone_sizes();
        let wanted = self.replicas.min(sizes.iter().sum());
        (1..wanted).find(|most| zones::places(&sizes, *most) >= wanted).unwrap_or(wanted.max(1))
    }

    /// How many replicas each node should hold if there were no groups. `of` gives the weight and the limit of a place.
    pub(super) fn shares(&self, per_zone: usize, of: impl Fn(usize) -> (u32, u32)) -> Vec<f64> {
        let partitions = self.members.len() as f64;
        let node = |place: usize| {
            let (weight, limit) = of(place);
            (WeightedNode { zone: self.sites[place].zone, weight: weight.max(1) }, partitions.min(limit.into()))
        };
        let (nodes, node_caps): (Vec<WeightedNode>, Vec<f64>) = self.staying().map(node).unzip();
        let zone_caps = vec![partitions * per_zone as f64; self.zone_sizes().len()];
        let filled = fill(&nodes, partitions * self.replicas.min(nodes.len()) as f64, &node_caps, &zone_caps);
        let mut shares = vec![0.0; self.sites.len()];
        self.staying().zip(filled).for_each(|(place, share)| shares[place] = share);
        shares
    }
}
