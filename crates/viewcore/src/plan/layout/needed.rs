//! The steps that partitions need. Each goes to the suggested node if that is as good as any, and otherwise to the best node of the
//! whole cluster.

use super::choice::Choice;
use super::disks::Fill;
use super::problem::Life;
use crate::plan::placement::PlacementStep;
use crate::zones;
use std::collections::BinaryHeap;
use std::iter::repeat_n;

/// Why a partition takes a step, from the most urgent reason on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Reason {
    /// The partition has too few replicas: only this many.
    Replica(usize),
    /// A replica is on a dead node that won't be waited for.
    Repair,
    /// P64 (zones): one zone has too many of its replicas.
    Zones,
    /// A replica is on a draining node.
    Departure,
}

#[derive(Clone, Copy, Debug)]
struct Need {
    partition: usize,
    reason: Reason,
    /// The replica that has to go for it.
    leaves: Option<usize>,
}

/// A replica that should be added, or leave its node, but has nowhere to go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Unmet {
    pub(super) partition: usize,
    pub(super) leaves: Option<usize>,
    /// Whether a lack of room is the obstacle. Otherwise only the zones are.
    pub(super) lacks_room: bool,
    /// The replica should only leave because its zone has too many.
    pub(super) is_crowded: bool,
}

/// Takes the steps, the most urgent first, so that these get the free space. `suggested` is indexed by partition.
pub(super) fn take(choice: &mut Choice<'_>, suggested: &[Option<PlacementStep>]) -> Vec<Unmet> {
    let promised = choice.problem.zones_suffice().then(|| zones::spare(choice.problem.replicas));
    let mut rules = Rules { promised, do_all_repairs_fit: false };
    let needs = |(partition, step): (usize, &Option<PlacementStep>)| {
        Some(rules.needs(choice, partition, step.and_then(|it| it.leaves))).filter(|needs| !needs.is_empty())
    };
    let mut partitions = Vec::from_iter(suggested.iter().enumerate().filter_map(needs));
    partitions.sort_by_key(|needs| needs[0].reason);
    rules.do_all_repairs_fit = do_repairs_fit(choice, partitions.iter().flatten());
    let mut unmet = Vec::new();
    for needs in partitions {
        let partition = needs[0].partition;
        let joins = suggested[partition].and_then(|step| step.joins);
        match needs.iter().find_map(|need| Some((*need, rules.receiver(choice, *need, joins)?))) {
            Some((need, joins)) => choice.take(partition, Some(joins), need.leaves, rules.fill(choice, need)),
            // Too few nodes in the whole cluster are reported elsewhere.
            None if candidates(choice, partition).next().is_none() => {}
            None => unmet.extend(needs.iter().map(|need| {
                let lacks_room = candidates(choice, partition).any(|to| rules.keeps_promise(choice, *need, to));
                Unmet { partition, leaves: need.leaves, lacks_room, is_crowded: need.reason == Reason::Zones }
            })),
        }
    }
    unmet
}

/// The nodes that could get a replica of the partition.
fn candidates(choice: &Choice<'_>, partition: usize) -> impl Iterator<Item = usize> {
    let (sites, members) = (&choice.problem.sites, &choice.problem.members[partition]);
    (0..sites.len()).filter(|place| sites[*place].receives() && !members.contains(place))
}

/// Counts whole replicas. Otherwise some would be left over, and would fit in the next round, whose usual headroom is smaller.
fn do_repairs_fit<'a>(choice: &Choice<'_>, needs: impl Iterator<Item = &'a Need>) -> bool {
    let problem = choice.problem;
    let copies = |need: &Need| match need.reason {
        Reason::Replica(count) => problem.replicas - count,
        Reason::Repair => 1,
        Reason::Zones | Reason::Departure => 0,
    };
    let mut sizes = Vec::from_iter(needs.flat_map(|need| repeat_n(problem.bytes[need.partition], copies(need))));
    sizes.sort_unstable();
    let receivers = (0..problem.sites.len()).filter(|place| problem.sites[*place].receives());
    let mut spare = BinaryHeap::from_iter(receivers.map(|place| choice.disks.spare_bytes(place, Fill::ForRepair)));
    sizes.into_iter().rev().all(|bytes| {
        let rest = spare.pop().and_then(|most| most.checked_sub(bytes));
        spare.extend(rest);
        rest.is_some()
    })
}

#[derive(Clone, Copy, Debug)]
struct Rules {
    /// The most replicas of a partition in one zone that P64 (zones) allows; `None` if there are too few zones for that promise.
    promised: Option<usize>,
    do_all_repairs_fit: bool,
}

impl Rules {
    /// What is wrong with the partition, the worst first.
    fn needs(self, choice: &Choice<'_>, partition: usize, suggested: Option<usize>) -> Vec<Need> {
        let (problem, members) = (choice.problem, &choice.problem.members[partition]);
        let mut needs = Vec::new();
        if members.len() > problem.replicas {
            return needs;
        }
        for &place in members {
            let site = &problem.sites[place];
            let is_crowded = self.promised.is_some_and(|most| choice.in_zone_of(partition, place, None) > most);
            let reasons = [
                (Reason::Repair, site.life != Life::Alive && !site.stays()),
                (Reason::Zones, is_crowded && site.life == Life::Alive && (site.receives() || !site.stays())),
                (Reason::Departure, site.life == Life::Alive && !site.stays()),
            ];
            needs.extend(reasons.iter().filter(|it| it.1).map(|it| Need {
                partition,
                reason: it.0,
                leaves: Some(place),
            }));
        }
        if members.len() < problem.replicas {
            needs.push(Need { partition, reason: Reason::Replica(members.len()), leaves: None });
        }
        // If a zone has too many replicas, a replica that has to leave anyway goes first.
        let stays = |leaves: Option<usize>| leaves.is_some_and(|place| problem.sites[place].stays());
        needs.sort_by_key(|need| (need.reason, stays(need.leaves), need.leaves != suggested));
        needs
    }

    /// P64 (zones): whether the limit of replicas per zone allows the step. It doesn't apply to a missing replica, or to the
    /// replacement of a replica whose node is gone.
    fn keeps_promise(self, choice: &Choice<'_>, Need { partition, reason, leaves }: Need, joins: usize) -> bool {
        let Some(most) = self.promised else { return true };
        match reason {
            Reason::Replica(_) => true,
            Reason::Repair if leaves.is_some_and(|place| choice.problem.sites[place].life == Life::Gone) => true,
            Reason::Zones => choice.in_zone_of(partition, joins, leaves) < most,
            Reason::Repair | Reason::Departure => choice.keeps_apart(partition, joins, leaves, most),
        }
    }

    /// P81 (repairs leave room): a repair uses headroom only if all repairs can end that way, or if its partition can't take writes
    /// without it.
    fn fill(self, choice: &Choice<'_>, need: Need) -> Fill {
        let members = choice.problem.members[need.partition].iter().map(|place| &choice.problem.sites[*place]);
        let lacks_one =
            members.clone().filter(|site| site.life == Life::Alive && !site.is_low).count() == members.len() / 2;
        match need.reason {
            Reason::Replica(_) | Reason::Repair if self.do_all_repairs_fit || lacks_one => Fill::ForRepair,
            Reason::Replica(_) | Reason::Repair => Fill::Well,
            // P91 (hosts): no operator has asked for these moves, so they use no headroom.
            Reason::Zones if choice.problem.zones_are_hosts => Fill::Well,
            Reason::Zones => Fill::ForZones,
            Reason::Departure => Fill::Brim,
        }
    }

    /// The best node for the step: by zones, then by disks, then by groups.
    fn receiver(self, choice: &Choice<'_>, need: Need, suggested: Option<usize>) -> Option<usize> {
        let (partition, fill) = (need.partition, self.fill(choice, need));
        let is_allowed =
            |place: &usize| choice.fits(partition, *place, fill) && self.keeps_promise(choice, need, *place);
        let drawbacks = |place: usize| {
            let crowding = (choice.in_zone_of(partition, place, need.leaves) + 1).saturating_sub(choice.per_zone);
            (crowding, !choice.fits(partition, place, Fill::Well), !choice.is_home(partition, place))
        };
        suggested.filter(|place| is_allowed(place) && drawbacks(*place) == (0, false, false)).or_else(|| {
            let allowed = candidates(choice, partition).filter(is_allowed);
            allowed.min_by_key(|place| (drawbacks(*place), Some(*place) != suggested, choice.load(*place, 1.0)))
        })
    }
}
