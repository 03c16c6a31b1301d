//! Chooses the next step of each partition: the suggested one if it keeps zones and disks safe, and otherwise a better one.

use super::disks::{Disks, Fit};
use super::groups::Division;
use super::problem::{Life, Problem};
use crate::plan::placement::PlacementStep;
use crate::zones;
use std::collections::{BTreeMap, BTreeSet};

/// One step of one partition. At least one of `joins` and `leaves` is there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Step {
    pub partition: u32,
    /// The place of the node that gets a replica.
    pub joins: Option<usize>,
    /// The place of the node that gives its replica up, once the new one is filled.
    pub leaves: Option<usize>,
    /// P66 (room): the step may only begin if it leaves the new node more free space than this.
    pub headroom_bytes: u64,
}

/// A replica that should leave its node, but has nowhere to go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Held {
    pub(super) place: usize,
    /// Whether a lack of free space is the obstacle. Otherwise only the zones are.
    pub(super) lacks_room: bool,
}

/// Why a partition takes a step, from the most urgent reason on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Need {
    /// The partition has too few replicas: only this many.
    Replica(usize),
    /// A replica is on a dead node that won't be waited for.
    Repair,
    /// P64 (zones): one zone has too many of its replicas.
    Zones,
    /// A replica is on a draining node.
    Departure,
}

/// `suggested` is indexed by partition. Returns the steps, the most urgent first.
///
/// Suggestions depend on each other: a node may get a replica only because it should pass another one on. So unless all of them
/// are taken, each one has to be a gain by itself.
pub(super) fn choose(
    problem: &Problem,
    division: &Division,
    disks: &Disks,
    suggested: &[Option<PlacementStep>],
) -> (Vec<Step>, Vec<Held>) {
    let promised = problem.zones_suffice().then(|| zones::spare(problem.replicas));
    let per_zone = problem.per_zone();
    let chooser = |demands_gain| Chooser {
        problem,
        division,
        disks: disks.clone(),
        promised,
        per_zone,
        demands_gain,
        held: Vec::new(),
    };
    let (steps, held) = chooser(false).choose(suggested);
    let is_suggested = |step: &&Step| suggested[step.partition as usize].is_some_and(|it| it.joins == step.joins);
    if steps.iter().filter(is_suggested).count() == suggested.iter().flatten().count() {
        return (steps, held);
    }
    chooser(true).choose(suggested)
}

struct Chooser<'a> {
    problem: &'a Problem,
    division: &'a Division,
    /// The disks as they will be after the steps chosen so far.
    disks: Disks,
    /// The most replicas of a partition in one zone that P64 (zones) allows; `None` if there are too few zones for that promise.
    promised: Option<usize>,
    /// The lowest limit of replicas per zone with which a partition can be placed.
    per_zone: usize,
    /// Whether a step that the partition doesn't need must be an improvement by itself.
    demands_gain: bool,
    held: Vec<Held>,
}

impl Chooser<'_> {
    fn choose(mut self, suggested: &[Option<PlacementStep>]) -> (Vec<Step>, Vec<Held>) {
        let with_needs = |(partition, suggested): (usize, &Option<PlacementStep>)| {
            let needs = self.needs(partition, suggested.and_then(|step| step.leaves));
            (suggested.is_some() || !needs.is_empty()).then_some((partition, needs))
        };
        let mut partitions: Vec<_> = suggested.iter().enumerate().filter_map(with_needs).collect();
        // Urgent partitions get the free space first.
        partitions.sort_by_key(|(_, needs)| (needs.is_empty(), needs.first().map(|(need, _)| *need)));
        let step = |(partition, needs): (usize, Vec<_>)| self.step(partition, &needs, suggested[partition]);
        let mut steps: Vec<Step> = partitions.into_iter().filter_map(step).collect();
        if self.demands_gain {
            steps.extend(self.repeat(&steps));
        }
        (steps, self.held)
    }

    /// Makes up for refused suggestions: other partitions move between the same nodes as `steps`, while that evens out the loads.
    ///
    /// The next round gets the refused suggestions again, and perhaps only one that is new. So a node would fill up one step at a time.
    fn repeat(&mut self, steps: &[Step]) -> Vec<Step> {
        let (problem, division) = (self.problem, self.division);
        let (mut is_busy, mut receivers) =
            (vec![false; problem.members.len()], BTreeMap::<usize, BTreeSet<usize>>::new());
        for step in steps {
            is_busy[step.partition as usize] = true;
            if let Some((joins, leaves)) = step.joins.zip(step.leaves)
                && division.group_of[joins] == division.group_of[leaves]
            {
                receivers.entry(leaves).or_default().insert(joins);
            }
        }
        let repeated = |partition: usize| {
            let members = &problem.members[partition];
            let is_home = |place: &&usize| division.group_of[**place] == Some(division.homes[partition]);
            let pairs = |leaves: &usize| receivers.get(leaves).into_iter().flatten().zip(std::iter::repeat(*leaves));
            let (joins, leaves) = members.iter().filter(is_home).flat_map(pairs).find(|(joins, leaves)| {
                let step = PlacementStep { partition: partition as u32, joins: Some(**joins), leaves: Some(*leaves) };
                f64::from(self.disks.held(**joins) + 1) <= division.shares[**joins]
                    && !members.contains(joins)
                    && self.is_harmless(partition, &step)
            })?;
            Some(self.take(partition, Some(*joins), Some(leaves)))
        };
        (0..is_busy.len()).filter(|partition| !is_busy[*partition]).filter_map(repeated).collect()
    }

    /// How many of the partition's replicas are in the zone of `place`, apart from `without`.
    fn in_zone_of(&self, partition: usize, place: usize, without: Option<usize>) -> usize {
        let zone = |place: usize| self.problem.sites[place].zone;
        let others = self.problem.members[partition].iter().filter(|other| Some(**other) != without);
        others.filter(|other| zone(**other) == zone(place)).count()
    }

    /// What is wrong with the partition, the worst first, each with the replica that has to go for it.
    fn needs(&self, partition: usize, suggested: Option<usize>) -> Vec<(Need, Option<usize>)> {
        let members = &self.problem.members[partition];
        if members.len() > self.problem.replicas {
            return Vec::new();
        }
        let need = |place: usize| {
            let site = &self.problem.sites[place];
            let is_crowded = self.promised.is_some_and(|most| self.in_zone_of(partition, place, None) > most);
            match site.life {
                Life::Away | Life::Gone => (!site.stays()).then_some(Need::Repair),
                Life::Alive if site.stays() => (is_crowded && site.receives()).then_some(Need::Zones),
                Life::Alive => Some(Need::Departure),
            }
        };
        let mut needs = Vec::from_iter(members.iter().filter_map(|place| Some((need(*place)?, Some(*place)))));
        // If a zone has too many replicas, a replica that has to leave anyway goes first.
        let crowds = |place: &usize| self.promised.is_some_and(|most| self.in_zone_of(partition, *place, None) > most);
        let leaving = members.iter().filter(|place| need(**place) == Some(Need::Departure));
        needs.extend(leaving.filter(|place| crowds(place)).map(|place| (Need::Zones, Some(*place))));
        needs.extend((members.len() < self.problem.replicas).then_some((Need::Replica(members.len()), None)));
        let stays = |leaves: Option<usize>| leaves.is_some_and(|place| self.problem.sites[place].stays());
        needs.sort_by_key(|(need, leaves)| (*need, stays(*leaves), *leaves != suggested));
        needs
    }

    fn step(
        &mut self,
        partition: usize,
        needs: &[(Need, Option<usize>)],
        suggested: Option<PlacementStep>,
    ) -> Option<Step> {
        let cure = |(need, leaves): &(Need, Option<usize>)| {
            let joins = self.receiver(partition, *need, *leaves, suggested.and_then(|step| step.joins))?;
            Some((Some(joins), *leaves))
        };
        let harmless = || suggested.filter(|step| self.is_harmless(partition, step)).map(|it| (it.joins, it.leaves));
        let Some((joins, leaves)) = needs.iter().find_map(cure).or_else(harmless) else {
            self.note_held(partition, needs);
            return None;
        };
        Some(self.take(partition, joins, leaves))
    }

    fn take(&mut self, partition: usize, joins: Option<usize>, leaves: Option<usize>) -> Step {
        let bytes = self.problem.bytes[partition];
        let keeps_headroom = joins.filter(|place| self.disks.fit(*place, bytes) == Fit::Well);
        let headroom_bytes = keeps_headroom.map_or(0, |place| self.disks.headroom_bytes(place));
        self.disks.note_move(bytes, joins, leaves);
        Step { partition: partition as u32, joins, leaves, headroom_bytes }
    }

    /// The nodes that could get a replica of the partition.
    fn candidates(&self, partition: usize) -> impl Iterator<Item = usize> {
        let is_free = move |place: &usize| !self.problem.members[partition].contains(place);
        (0..self.problem.sites.len()).filter(|place| self.problem.sites[*place].receives()).filter(is_free)
    }

    /// Whether the step puts no more than `most` replicas into a zone, or stays within one.
    fn keeps_apart(&self, partition: usize, joins: usize, leaves: Option<usize>, most: usize) -> bool {
        let zone = |place: usize| self.problem.sites[place].zone;
        self.in_zone_of(partition, joins, leaves) < most || leaves.is_some_and(|leaves| zone(leaves) == zone(joins))
    }

    /// P64 (zones): whether the limit of replicas per zone allows the step. It doesn't apply to a missing replica, or to the
    /// replacement of a replica whose node is gone.
    fn keeps_promise(&self, partition: usize, need: Need, joins: usize, leaves: Option<usize>) -> bool {
        let Some(most) = self.promised else { return true };
        match need {
            Need::Replica(_) => true,
            Need::Repair if leaves.is_some_and(|place| self.problem.sites[place].life == Life::Gone) => true,
            Need::Zones => self.in_zone_of(partition, joins, leaves) < most,
            Need::Repair | Need::Departure => self.keeps_apart(partition, joins, leaves, most),
        }
    }

    /// The best node for a step that the partition needs.
    fn receiver(&self, partition: usize, need: Need, leaves: Option<usize>, suggested: Option<usize>) -> Option<usize> {
        let fit = |place: usize| self.disks.fit(place, self.problem.bytes[partition]);
        let is_allowed = |place: &usize| fit(*place) != Fit::Not && self.keeps_promise(partition, need, *place, leaves);
        let drawbacks = |place: usize| {
            let crowding = (self.in_zone_of(partition, place, leaves) + 1).saturating_sub(self.per_zone);
            (crowding, fit(place), self.division.group_of[place] != Some(self.division.homes[partition]))
        };
        let load = |place: usize| (f64::from(self.disks.held(place) + 1) / self.division.shares[place] * 1e6) as u64;
        suggested.filter(|place| is_allowed(place) && drawbacks(*place) == (0, Fit::Well, false)).or_else(|| {
            let allowed = self.candidates(partition).filter(is_allowed);
            allowed.min_by_key(|place| (drawbacks(*place), Some(*place) != suggested, load(*place)))
        })
    }

    /// Whether an optional step may be taken: one that only serves groups and shares, or removes a surplus replica.
    fn is_harmless(&self, partition: usize, step: &PlacementStep) -> bool {
        let Some(joins) = step.joins else { return true };
        // If a member is dead, its replica may have to be rebuilt on the very node that this step would use.
        let are_all_alive =
            self.problem.members[partition].iter().all(|it| self.problem.sites[*it].life == Life::Alive);
        are_all_alive
            && self.keeps_apart(partition, joins, step.leaves, self.per_zone)
            && self.disks.fit(joins, self.problem.bytes[partition]) == Fit::Well
            && (!self.demands_gain || step.leaves.is_none_or(|leaves| self.is_gain(partition, joins, leaves)))
    }

    /// Whether the step moves a replica towards its partition's group, relieves a crowded zone, or makes the loads more even.
    fn is_gain(&self, partition: usize, joins: usize, leaves: usize) -> bool {
        let load = |place: usize, more: f64| (f64::from(self.disks.held(place)) + more) / self.division.shares[place];
        let (here, there) = (self.in_zone_of(partition, leaves, None), self.in_zone_of(partition, joins, None));
        self.division.group_of[leaves] != self.division.group_of[joins]
            || here > self.per_zone && there < self.per_zone
            || load(leaves, -0.5) > load(joins, 0.5) + 1e-6
    }

    fn note_held(&mut self, partition: usize, needs: &[(Need, Option<usize>)]) {
        // Too few nodes in the whole cluster are reported elsewhere.
        if self.candidates(partition).next().is_none() {
            return;
        }
        for (need, place) in needs.iter().filter_map(|(need, leaves)| Some((*need, (*leaves)?))) {
            let lacks_room = self.candidates(partition).any(|to| self.keeps_promise(partition, need, to, Some(place)));
            self.held.extend((need != Need::Zones).then_some(Held { place, lacks_room }));
        }
    }
}
