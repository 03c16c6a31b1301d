//! The steps that one round has chosen so far, and what they do to the disks.

use super::disks::{Disks, Fill};
use super::groups::Division;
use super::problem::Problem;

/// One step of one partition. At least one of `joins` and `leaves` is there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Step {
    pub partition: u32,
    /// The place of the node that gets a replica.
    pub joins: Option<usize>,
    /// The place of the node that gives its replica up, once the new one is filled.
    pub leaves: Option<usize>,
    /// P66 (room): the step may only begin if it leaves the new node more room than this.
    pub headroom_bytes: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Choice<'a> {
    pub(super) problem: &'a Problem,
    pub(super) division: &'a Division,
    /// The disks as they will be after the steps.
    pub(super) disks: Disks,
    /// The lowest limit of replicas per zone with which a partition can be placed.
    pub(super) per_zone: usize,
    pub(super) steps: Vec<Step>,
    /// By partition: whether it has a step.
    pub(super) is_busy: Vec<bool>,
}

impl<'a> Choice<'a> {
    pub(super) fn new(problem: &'a Problem, division: &'a Division, disks: Disks) -> Choice<'a> {
        let is_busy = vec![false; problem.members.len()];
        Choice { problem, division, disks, per_zone: problem.per_zone(), steps: Vec::new(), is_busy }
    }

    pub(super) fn take(&mut self, partition: usize, joins: Option<usize>, leaves: Option<usize>, fill: Fill) {
        let headroom_bytes = joins.map_or(0, |place| self.disks.kept_bytes(place, fill));
        self.disks.note_move(self.problem.bytes[partition], joins, leaves);
        self.is_busy[partition] = true;
        self.steps.push(Step { partition: partition as u32, joins, leaves, headroom_bytes });
    }

    pub(super) fn fits(&self, partition: usize, place: usize, fill: Fill) -> bool {
        self.disks.fits(place, self.problem.bytes[partition], fill)
    }

    /// How many of the partition's replicas are in the zone of `place`, apart from `without`.
    pub(super) fn in_zone_of(&self, partition: usize, place: usize, without: Option<usize>) -> usize {
        let zone = |place: usize| self.problem.sites[place].zone;
        let others = self.problem.members[partition].iter().filter(|other| Some(**other) != without);
        others.filter(|other| zone(**other) == zone(place)).count()
    }

    /// Whether the step puts no more than `most` replicas into a zone, or stays within one.
    pub(super) fn keeps_apart(&self, partition: usize, joins: usize, leaves: Option<usize>, most: usize) -> bool {
        let zone = |place: usize| self.problem.sites[place].zone;
        self.in_zone_of(partition, joins, leaves) < most || leaves.is_some_and(|leaves| zone(leaves) == zone(joins))
    }

    pub(super) fn is_home(&self, partition: usize, place: usize) -> bool {
        self.division.group_of[place] == Some(self.division.homes[partition])
    }

    /// The node's replicas and `more`, as a part of its share. It is in millionths, so that the last digits of a share decide nothing.
    pub(super) fn load(&self, place: usize, more: f64) -> u64 {
        ((f64::from(self.disks.held(place)) + more) / self.division.shares[place] * 1e6).round() as u64
    }
}
