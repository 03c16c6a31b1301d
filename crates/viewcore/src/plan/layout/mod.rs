//! Where the replicas of a whole cluster go. It has four goals. Where they conflict, the earlier one wins.
//!
//! | Goal | Kept by |
//! | --- | --- |
//! | P64 (zones): any one zone may fail | `needed` and `optional` check each step |
//! | P66 (room): no disk is filled | `disks` limits the shares and each step |
//! | P65 (groups): few nodes share partitions | `grouping` forms groups, `quotas` and `homes` give them their partitions |
//! | even shares | [`placement`] suggests the fewest moves within each group |
//!
//! P91 (hosts): the planner's zones may be hosts. `Problem::zones_are_hosts` marks the few places where that makes a difference.
//!
//! A round follows that order. First come the steps that partitions need (`needed`), then those that relieve full disks, and then the
//! suggestions that harm neither zones nor disks (`optional`). `concessions` reports afterwards which goals were not reached.
//!
//! # Why planning ends
//!
//! A step that a partition needs removes a defect: a missing replica, one on a leaving node, or one too many in a zone. Any other
//! step adds no defect and uses no headroom. It frees headroom, lies on a shortest path to even shares, or is an improvement by itself.
//! Steps can change the shares that the groups follow, but `groups` follows such changes only a few times.

mod choice;
mod concessions;
mod disks;
mod grouping;
mod groups;
mod homes;
mod needed;
mod optional;
mod problem;
mod quotas;

pub use choice::Step;
pub use concessions::{Concession, Obstacle};
pub use groups::Groups;
pub use problem::{Life, Problem, Site};

use super::placement::{self, Holder, PlacementStep};
use choice::Choice;
use disks::Disks;
use groups::Division;

/// No plan needs more rounds. Each replica of a partition moves at most twice.
const ROUNDS_MAX: usize = 24;

/// The result of one round of planning.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Round {
    /// At most one for each partition, the most urgent first.
    pub steps: Vec<Step>,
    pub concessions: Vec<Concession>,
}

/// Places partitions that have no replicas yet. Returns the sites of each partition.
pub fn place_all(problem: &Problem, groups: &mut Groups) -> Vec<Vec<usize>> {
    let disks = Disks::of(problem);
    let division = groups.divide(problem, &disks);
    let mut placed = vec![Vec::new(); problem.members.len()];
    for (group, partitions) in division.partitions().into_iter().enumerate() {
        let holders = holders(problem, &disks, &division, group);
        let members = placement::place_all(&holders, partitions.len() as u32, problem.replicas);
        partitions.into_iter().zip(members).for_each(|(partition, members)| placed[partition] = members);
    }
    placed
}

/// The next steps. When they are done, planning again finds the following ones, and at last none.
pub fn next_round(problem: &Problem, groups: &mut Groups) -> Round {
    let disks = Disks::of(problem);
    let division = groups.divide(problem, &disks);
    let mut suggested: Vec<Option<PlacementStep>> = vec![None; problem.members.len()];
    for (group, partitions) in division.partitions().into_iter().enumerate() {
        let current: Vec<Vec<usize>> = partitions.iter().map(|partition| problem.members[*partition].clone()).collect();
        for step in placement::next_steps(&holders(problem, &disks, &division, group), &current, problem.replicas) {
            suggested[partitions[step.partition as usize]] = Some(step);
        }
    }
    let mut choice = Choice::new(problem, &division, disks.clone());
    let mut unmet = needed::take(&mut choice, &suggested);
    optional::take(&mut choice, &suggested);
    unmet.retain(|it| !choice.is_busy[it.partition]);
    let concessions = concessions::find(problem, &division, &disks, &choice.steps, &unmet);
    Round { steps: choice.steps, concessions }
}

/// The steps of all rounds, and the goals that are not reached in the end. Leaves `problem` as it is after them.
pub fn all_rounds(problem: &mut Problem, groups: &mut Groups) -> Round {
    let mut all = Round::default();
    for _ in 0..ROUNDS_MAX {
        let Round { steps, concessions } = next_round(problem, groups);
        all.concessions = concessions;
        if steps.is_empty() {
            break;
        }
        steps.iter().for_each(|step| problem.carry_out(step.partition as usize, step.joins, step.leaves));
        all.steps.extend(steps);
    }
    all
}

/// The nodes as the partitions of one group see them: those of other groups are leaving.
fn holders(problem: &Problem, disks: &Disks, division: &Division, group: usize) -> Vec<Holder> {
    let holder = |(place, site): (usize, &Site)| {
        let is_outside = division.group_of[place] != Some(group);
        // A full node keeps its replicas, but receives none. Otherwise the suggestions would count on its zone.
        let is_full =
            disks.capacity(place) <= disks.held(place) && division.shares[place] + 1e-6 >= disks.held(place).into();
        Holder {
            zone: site.zone,
            weight: division.weights[place],
            limit: disks.limit(place),
            receives: site.receives() && !is_outside && !is_full,
            leaves: !site.stays() || site.receives() && is_outside,
        }
    };
    problem.sites.iter().enumerate().map(holder).collect()
}
