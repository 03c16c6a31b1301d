//! P65 (groups): which nodes form a group.
//!
//! A group should have nodes of all zones, in the cluster's proportions. Otherwise its scarcest zone limits the partitions that it
//! can hold, its *capacity*, and the other groups get more than their share. The *overload* is the factor by which they do.
//!
//! Changing a group moves data, so groups stay as they are while they have the right size and the overload is low:
//!
//! 1. A new node joins the group that it helps most. Of equals, that is the largest.
//! 2. A group that is too small merges with another one.
//! 3. A group that has reached twice the size splits.
//! 4. If the overload is too high, nodes change groups. If that is not enough, there are fewer groups.
//! 5. If that fails too and the zones differ in size, groups get larger than their limit. In similar zones, the overload stays.

use crate::zones;

/// No node should hold more than this many times its share, plus one replica.
pub(super) const OVERLOAD_MAX: f64 = 1.2;
/// From a share of this many replicas on, [`OVERLOAD_MAX`] applies to the share rounded down.
const ROUNDED_FROM: f64 = 5.0;
/// Once nodes have to change groups, they go on until the overload is this low.
const OVERLOAD_GOAL: f64 = 1.08;
/// A node changes its group only if that reduces the waste by more than this part of an average node's share.
const GAIN_MIN: f64 = 0.05;
/// Bounds the time of a search: how many nodes it may examine.
const EFFORT_MAX: usize = 4_000_000;
/// How often a search may start from the result of the last one.
const REPEATS_MAX: usize = 5;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Member {
    pub(super) zone: usize,
    /// The replicas that it would hold without groups.
    pub(super) share: f64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Shape {
    pub(super) partitions: usize,
    pub(super) replicas: usize,
    /// The most replicas of a partition in one zone.
    pub(super) per_zone: usize,
    /// The fewest nodes of a group.
    pub(super) least: usize,
}

impl Shape {
    fn most(self) -> usize {
        2 * self.least - 1
    }
}

/// Continues from the groups `before`, in which new members are missing. Groups are lists of indexes of `members`, and are in
/// the order of their lowest index.
pub(super) fn regroup(members: &[Member], shape: Shape, before: Vec<Vec<usize>>) -> Vec<Vec<usize>> {
    let mut groups = search(members, shape, before);
    // The next leader searches again, from these groups in sorted order. It must find no others, or it would move data.
    for _ in 0..REPEATS_MAX {
        let again = search(members, shape, sorted(&groups));
        if sorted(&again) == sorted(&groups) {
            break;
        }
        groups = again;
    }
    groups.sort_by_key(|group| group.iter().min().copied());
    groups
}

fn sorted(groups: &[Vec<usize>]) -> Vec<Vec<usize>> {
    let mut groups = groups.to_vec();
    groups.iter_mut().for_each(|group| group.sort_unstable());
    groups.sort_unstable();
    groups
}

fn search(members: &[Member], shape: Shape, before: Vec<Vec<usize>>) -> Vec<Vec<usize>> {
    let mut unsplit = Grouping::continuing(members, shape, before);
    let mut split = unsplit.clone();
    if split.make_small() || have_similar_zones(members) {
        return split.groups;
    }
    split.even_out(usize::MAX);
    unsplit.even_out(usize::MAX);
    if split.largest() < unsplit.largest() { split.groups } else { unsplit.groups }
}

/// Whether the largest zone exceeds the smallest one by at most one node, or by at most a quarter.
fn have_similar_zones(members: &[Member]) -> bool {
    let sizes = zones::sizes(members.iter().map(|member| member.zone));
    let smallest = sizes.iter().copied().filter(|size| *size > 0).min().unwrap_or(0);
    sizes.iter().all(|size| *size <= smallest + (smallest / 4).max(1))
}

/// How many partitions each group gets.
pub(super) fn quotas(members: &[Member], shape: Shape, groups: &[Vec<usize>]) -> Vec<usize> {
    let capacity = |group: &Vec<usize>| measure(shape, group.iter().map(|index| members[*index]).collect()).capacity;
    apportion(shape.partitions, &Vec::from_iter(groups.iter().map(capacity)))
}

/// Whole numbers that add up to `partitions`. Each partition that rounding leaves over goes where it adds the least load.
fn apportion(partitions: usize, capacities: &[f64]) -> Vec<usize> {
    let total: f64 = capacities.iter().sum();
    let mut quotas = Vec::from_iter(capacities.iter().map(|it| (partitions as f64 * it / total + 1e-6) as usize));
    for _ in quotas.iter().sum()..partitions {
        // Rounded, so that the last digits of a share decide nothing.
        let load = |group: &usize| ((quotas[*group] + 1) as f64 / capacities[*group] * 1e6).round() as u64;
        if let Some(group) = (0..quotas.len()).min_by_key(load) {
            quotas[group] += 1;
        }
    }
    quotas
}

#[derive(Clone, Copy, Debug)]
struct Measure {
    /// The most partitions that the group can hold if no node exceeds its share.
    capacity: f64,
    /// The shares that the group can't use, in replicas. It also falls when a change only prepares a greater capacity.
    waste: f64,
}

fn measure(shape: Shape, mut group: Vec<Member>) -> Measure {
    // Also by share: the last digit of a sum depends on its order, and every leader must get the same result.
    group.sort_unstable_by(|a, b| a.zone.cmp(&b.zone).then(a.share.total_cmp(&b.share)));
    let (replicas, per_zone) = (shape.replicas as f64, shape.per_zone as f64);
    // With this many partitions, the group can hold `slope * partitions + rest` replicas.
    let room = |partitions: f64| {
        let of_zone = |zone: &[Member]| {
            let limited = zone.iter().filter(|member| member.share >= partitions).count() as f64;
            let rest: f64 = zone.iter().map(|member| member.share).filter(|share| *share < partitions).sum();
            if limited * partitions + rest >= per_zone * partitions { (per_zone, 0.0) } else { (limited, rest) }
        };
        group.chunk_by(|a, b| a.zone == b.zone).map(of_zone).fold((0.0, 0.0), |a, b| (a.0 + b.0, a.1 + b.1))
    };
    let shares: f64 = group.iter().map(|member| member.share).sum();
    let (mut capacity, mut first_lack) = (shares / replicas, None);
    // Newton's method. `room` is concave and piecewise linear, so the loop ends at the exact result.
    loop {
        let (slope, rest) = room(capacity);
        let lack = (replicas - slope) * capacity - rest;
        let first_lack = *first_lack.get_or_insert(lack);
        if lack <= 1e-9 * shares {
            return Measure { capacity, waste: shares - replicas * capacity + first_lack };
        }
        capacity = rest / (replicas - slope);
    }
}

#[derive(Clone, Debug)]
struct Grouping<'a> {
    members: &'a [Member],
    shape: Shape,
    groups: Vec<Vec<usize>>,
    /// The capacity of all members as one group.
    whole: f64,
    /// A smaller change of the waste doesn't count.
    gain_min: f64,
    effort: usize,
}

/// A group gives a member to the group `other`, takes a member from it, or both.
#[derive(Clone, Copy, Debug)]
struct Trade {
    other: usize,
    gives: Option<usize>,
    takes: Option<usize>,
}

impl<'a> Grouping<'a> {
    fn continuing(members: &'a [Member], shape: Shape, groups: Vec<Vec<usize>>) -> Grouping<'a> {
        let average = members.iter().map(|member| member.share).sum::<f64>() / members.len().max(1) as f64;
        let (whole, gain_min) = (measure(shape, members.to_vec()).capacity, (GAIN_MIN * average).max(1e-9));
        let mut is_new = vec![true; members.len()];
        groups.iter().flatten().for_each(|index| is_new[*index] = false);
        let mut grouping = Grouping { members, shape, groups, whole, gain_min, effort: 0 };
        if grouping.groups.is_empty() {
            grouping.groups.push((0..members.len()).collect());
            return grouping;
        }
        for index in (0..members.len()).filter(|index| is_new[*index]) {
            grouping.admit(vec![index], usize::MAX, |size| usize::MAX - size);
        }
        while grouping.groups.len() > 1
            && let Some(small) = grouping.groups.iter().position(|group| group.len() < shape.least)
        {
            let nodes = grouping.groups.remove(small);
            grouping.admit(nodes, shape.most(), |size| size);
        }
        grouping
    }

    fn measure<'b>(&self, group: impl IntoIterator<Item = &'b usize>) -> Measure {
        measure(self.shape, group.into_iter().map(|index| self.members[*index]).collect())
    }

    fn largest(&self) -> usize {
        self.groups.iter().map(Vec::len).max().unwrap_or(0)
    }

    /// Whether each group can hold partitions, the overload is at most this, and rounding puts no node over its maximum.
    fn is_within(&self, overload: f64) -> bool {
        if self.groups.len() == 1 || self.whole == 0.0 {
            return true;
        }
        // In their final order, which decides who gets the partitions that rounding leaves over.
        let groups = sorted(&self.groups);
        let capacities = Vec::from_iter(groups.iter().map(|group| self.measure(group).capacity));
        let is_bearable = |((group, capacity), quota): ((&Vec<usize>, &f64), usize)| {
            // The placement gets the shares as rounded weights, so even a whole number may be rounded up.
            let load = |share: f64| (share * quota as f64 / capacity + 0.01).ceil();
            let load_max =
                |share: f64| OVERLOAD_MAX * if share < ROUNDED_FROM { share } else { (share + 1e-6).floor() } + 1.0;
            group.iter().map(|index| self.members[*index].share).all(|share| load(share) <= load_max(share))
        };
        capacities.iter().all(|capacity| *capacity > 0.0)
            && self.whole <= (overload + 1e-6) * capacities.iter().sum::<f64>()
            && groups.iter().zip(&capacities).zip(apportion(self.shape.partitions, &capacities)).all(is_bearable)
    }

    /// Adds nodes to the group whose waste grows least, if possible to one that stays within `most`. Of equals, the one whose
    /// size has the lowest `rank`.
    fn admit(&mut self, nodes: Vec<usize>, most: usize, rank: impl Fn(usize) -> usize) {
        let key = |group: &Vec<usize>| {
            let growth = self.measure(group.iter().chain(&nodes)).waste - self.measure(group).waste;
            (group.len() + nodes.len() > most, (growth / (10.0 * self.gain_min)).round() as i64, rank(group.len()))
        };
        match (0..self.groups.len()).min_by_key(|group| key(&self.groups[*group])) {
            Some(best) => self.groups[best].extend(nodes),
            None => self.groups.push(nodes),
        }
    }

    /// Splits the groups that are too large. Returns whether the overload is low enough afterwards.
    fn make_small(&mut self) -> bool {
        let Shape { replicas, per_zone, least, .. } = self.shape;
        let sizes = zones::sizes(self.members.iter().map(|member| member.zone));
        let have_all_zones = |count: &usize| zones::places(&sizes, count * per_zone) >= count * replicas;
        let count_max = (1..=self.members.len()).take_while(have_all_zones).last().unwrap_or(1);
        for group in 0..self.groups.len() {
            let count = (self.groups[group].len() / least).min((count_max + 1).saturating_sub(self.groups.len()));
            if count > 1 {
                // Their data has to move anyway, so the parts may as well be the best ones.
                let mut parts = Grouping { groups: self.deal(&self.groups[group], count), ..self.clone() };
                parts.trade(self.shape.most(), |_| false);
                self.effort = parts.effort;
                self.groups[group] = parts.groups.remove(0);
                self.groups.append(&mut parts.groups);
            }
        }
        self.even_out(self.shape.most())
    }

    /// Splits a group into `count` parts of equal size, among which each zone is divided evenly. Neighbours in `group` stay together.
    fn deal(&self, group: &[usize], count: usize) -> Vec<Vec<usize>> {
        let zone = |index: &usize| self.members[*index].zone;
        let mut by_zone = group.to_vec();
        by_zone.sort_by_key(zone);
        let (mut parts, mut turns) = (vec![Vec::new(); count], (0..count).cycle());
        for nodes in by_zone.chunk_by(|a, b| zone(a) == zone(b)) {
            let mut receivers: Vec<usize> = turns.by_ref().take(nodes.len()).collect();
            receivers.sort_unstable();
            nodes.iter().zip(receivers).for_each(|(index, part)| parts[part].push(*index));
        }
        parts
    }

    /// Lowers an overload that is too high, with groups of at most `most` nodes. Returns whether that has worked.
    fn even_out(&mut self, most: usize) -> bool {
        if self.is_within(OVERLOAD_MAX) {
            return true;
        }
        loop {
            self.trade(most, |grouping| grouping.is_within(OVERLOAD_GOAL));
            if self.is_within(OVERLOAD_MAX) {
                return true;
            }
            let can_do_with_fewer = (self.groups.len() - 1).saturating_mul(most) >= self.members.len();
            let Some(worst) = self.most_wasteful(|_| true).filter(|_| can_do_with_fewer) else { return false };
            for index in self.groups.remove(worst) {
                self.admit(vec![index], most, |size| size);
            }
        }
    }

    fn most_wasteful(&self, counts: impl Fn(usize) -> bool) -> Option<usize> {
        let wastes =
            (0..self.groups.len()).filter(|group| counts(*group)).map(|it| (it, self.measure(&self.groups[it]).waste));
        wastes.filter(|(_, waste)| *waste > self.gain_min).max_by(|a, b| a.1.total_cmp(&b.1)).map(|(group, _)| group)
    }

    /// Lets the most wasteful groups trade nodes with others, until `is_enough` holds or no trade gains anything.
    fn trade(&mut self, most: usize, is_enough: impl Fn(&Self) -> bool) {
        let mut is_hopeless = vec![false; self.groups.len()];
        while self.effort < EFFORT_MAX
            && !is_enough(self)
            && let Some(group) = self.most_wasteful(|group| !is_hopeless[group])
        {
            let Some(Trade { other, gives, takes }) = self.best_trade(group, most) else {
                is_hopeless[group] = true;
                continue;
            };
            for (changed, out, into) in [(group, gives, takes), (other, takes, gives)] {
                self.groups[changed].retain(|index| Some(*index) != out);
                self.groups[changed].extend(into);
                is_hopeless[changed] = false;
            }
        }
    }

    /// The trade that saves the most waste for each node that it moves.
    fn best_trade(&mut self, group: usize, most: usize) -> Option<Trade> {
        let own = &self.groups[group];
        let (own_waste, own_offers) = (self.measure(own).waste, self.offers(own));
        let (mut best, mut best_gain, mut effort) = (None, self.gain_min, 0);
        for (other, theirs) in self.groups.iter().enumerate().filter(|(other, _)| *other != group) {
            let (before, their_offers) = (own_waste + self.measure(theirs).waste, self.offers(theirs));
            let after = |nodes: &[usize], out: Option<usize>, into: Option<usize>| {
                let size = nodes.len() + usize::from(into.is_some()) - usize::from(out.is_some());
                let is_allowed = size >= self.shape.least && size <= most.max(nodes.len());
                is_allowed.then(|| self.measure(nodes.iter().filter(|index| Some(**index) != out).chain(&into)).waste)
            };
            for (&gives, &takes) in own_offers.iter().flat_map(|gives| their_offers.iter().map(move |it| (gives, it))) {
                let moved = [gives, takes].iter().flatten().count();
                effort += own.len();
                let Some(here) = after(own, gives, takes).filter(|here| moved > 0 && *here < own_waste) else {
                    continue;
                };
                let Some(there) = after(theirs, takes, gives) else { continue };
                let gain = (before - here - there) / moved as f64;
                if gain > best_gain {
                    (best, best_gain) = (Some(Trade { other, gives, takes }), gain);
                }
            }
        }
        self.effort += effort;
        best
    }

    /// What the group can give in a trade: the newest of each kind of node, or none.
    fn offers(&self, group: &[usize]) -> Vec<Option<usize>> {
        let is_newest = |nth: &usize| group[nth + 1..].iter().all(|it| self.members[*it] != self.members[group[*nth]]);
        (0..group.len()).filter(is_newest).map(|nth| Some(group[nth])).chain([None]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::weighted_shares::{WeightedNode, fill};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    const SHAPE: Shape = Shape { partitions: 256, replicas: 3, per_zone: 1, least: 6 };

    /// The first three nodes are in the three zones.
    fn members(nodes: &[(usize, u32)]) -> Vec<Member> {
        let node = |(place, &(zone, weight))| WeightedNode { zone: if place < 3 { place } else { zone }, weight };
        let nodes = Vec::from_iter(nodes.iter().enumerate().map(node));
        let shares = fill(&nodes, 3.0 * 256.0, &vec![256.0; nodes.len()], &[256.0; 3]);
        nodes.iter().zip(shares).map(|(node, share)| Member { zone: node.zone, share }).collect()
    }

    fn is_even(members: &[Member], groups: &[Vec<usize>]) -> bool {
        Grouping { groups: groups.to_vec(), ..Grouping::continuing(members, SHAPE, Vec::new()) }.is_within(OVERLOAD_MAX)
    }

    fn node() -> impl Strategy<Value = (usize, u32)> {
        (prop_oneof![2 => Just(0usize), 1 => Just(1), 1 => Just(2)], prop_oneof![Just(100u32), 50u32..=200])
    }

    proptest! {
        // Without replicas to place, there is time for the cases that are one in thousands.
        #![proptest_config(ProptestConfig { cases: 4_000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn growing_groups_are_even_and_the_next_leader_keeps_them(nodes in proptest::collection::vec(node(), 12..45)) {
            let mut groups = Vec::new();
            for count in [nodes.len() - 6, nodes.len() - 3, nodes.len()] {
                let members = members(&nodes[..count]);
                groups = regroup(&members, SHAPE, groups);
                prop_assert!(is_even(&members, &groups), "{:?}", groups);
                prop_assert_eq!(sorted(&regroup(&members, SHAPE, sorted(&groups))), sorted(&groups));
            }
        }
    }

    #[test]
    fn a_heavy_node_enlarges_a_group_only_if_the_zones_differ() {
        for (added_to_first_zone, is_small) in [(0, true), (2, true), (3, false)] {
            let zones = (0..30).map(|place| place % 3).chain(vec![0; added_to_first_zone]);
            let mut nodes = Vec::from_iter(zones.map(|zone| (zone, 100)));
            nodes[1].1 = 5_000;
            let members = members(&nodes);
            let groups = regroup(&members, SHAPE, Vec::new());
            assert_eq!(groups.iter().all(|group| group.len() <= SHAPE.most()), is_small, "{groups:?}");
            assert_eq!(is_even(&members, &groups), !is_small, "{groups:?}");
        }
    }
}
