//! P65 (groups): which nodes form a group.
//!
//! Changing a group moves data, so groups stay as they are while they have the right size and [overload](super::quotas) no node:
//!
//! 1. A new node joins the group that it helps most. Of equals, that is the largest.
//! 2. A group that is too small merges with another one, and a group that has reached twice the size splits.
//! 3. After a split or an overload, the most wasteful group trades nodes with the others. If an overload remains, it is dissolved.
//! 4. If that would make groups too large, the zones decide. Similar zones keep the overload, and others get larger groups.
//!    P91 (hosts): hosts keep the overload too, unless so few nodes are on the other hosts that some small group would lack them.

use super::quotas::{self, Member, Shape};
use crate::zones;

/// A node changes its group only if that reduces the waste by more than this part of an average node's share.
const GAIN_MIN: f64 = 0.05;
/// The [severity](quotas::severity) of groups in which nodes hold one and a half times their share.
const FRESH_START_FROM: usize = 15;

/// Lists of indexes of the members.
type Groups = Vec<Vec<usize>>;

/// Continues from the groups `before`, in which new members are missing. The result is in the order of each group's lowest index.
pub(super) fn regroup(members: &[Member], shape: Shape, before: Groups) -> Groups {
    let average = members.iter().map(|member| member.share).sum::<f64>() / members.len().max(1) as f64;
    let rules = Rules { members, shape, most: 2 * shape.least - 1, gain_min: (GAIN_MIN * average).max(1e-9) };
    let mut groups = rules.complete(before);
    // Only a change that lessens the faults is made. So this ends, with groups that the next leader keeps. It knows them sorted.
    while rules.faults(&groups) > (0, 0)
        && let Some(better) = [groups.clone(), sorted(&groups)]
            .into_iter()
            .chain(rules.fresh_start(&groups))
            .map(|start| rules.even_out(rules.split(start)))
            .find(|changed| rules.faults(changed) < rules.faults(&groups))
    {
        groups = better;
    }
    groups.sort_by_key(|group| group.iter().min().copied());
    groups
}

fn sorted(groups: &[Vec<usize>]) -> Groups {
    let mut groups = groups.to_vec();
    groups.iter_mut().for_each(|group| group.sort_unstable());
    groups.sort_unstable();
    groups
}

#[derive(Clone, Copy, Debug)]
struct Rules<'a> {
    members: &'a [Member],
    shape: Shape,
    /// The most nodes of a group.
    most: usize,
    /// A smaller change of the waste doesn't count.
    gain_min: f64,
}

impl Rules<'_> {
    fn waste<'b>(self, group: impl IntoIterator<Item = &'b usize>) -> f64 {
        quotas::measure(self.shape, group.into_iter().map(|index| self.members[*index]).collect()).waste
    }

    fn is_overloaded(self, groups: &Groups) -> bool {
        // In their final order, which decides who gets the partitions that rounding leaves over.
        !quotas::are_bearable(self.members, self.shape, &sorted(groups))
    }

    fn zone_sizes(self) -> Vec<usize> {
        zones::sizes(self.members.iter().map(|member| member.zone))
    }

    /// Whether the largest zone exceeds the smallest one by at most one node, or by at most a quarter.
    fn have_similar_zones(self) -> bool {
        let sizes = self.zone_sizes();
        let smallest = sizes.iter().copied().filter(|size| *size > 0).min().unwrap_or(0);
        sizes.iter().all(|size| *size <= smallest + (smallest / 4).max(1))
    }

    /// The most groups that can each have enough zones for a partition.
    fn count_max(self) -> usize {
        let (Shape { replicas, per_zone, .. }, sizes) = (self.shape, self.zone_sizes());
        let have_all_zones = |count: &usize| zones::places(&sizes, count * per_zone) >= count * replicas;
        (1..=self.members.len()).take_while(have_all_zones).last().unwrap_or(1)
    }

    /// Whether groups keep their size even if that overloads some nodes.
    fn stay_small(self) -> bool {
        match self.shape.zones_are_hosts {
            true => self.count_max().saturating_mul(2 * self.shape.least - 1) >= self.members.len(),
            false => self.have_similar_zones(),
        }
    }

    /// The overload and the nodes by which the largest group is too large, the more important one first.
    fn faults(self, groups: &Groups) -> (usize, usize) {
        let surplus = groups.iter().map(|group| group.len().saturating_sub(self.most)).max().unwrap_or(0);
        let overload = match self.is_overloaded(groups) {
            // The groups may have been formed without regard to hosts, so a smaller overload is worth a change too.
            true if self.shape.zones_are_hosts => quotas::severity(self.members, self.shape, &sorted(groups)),
            is_overloaded => usize::from(is_overloaded),
        };
        if self.stay_small() { (surplus, overload) } else { (overload, surplus) }
    }

    /// P91 (hosts): one group of all members, to be split anew. That moves much data, so it is only for a severe overload. No single trade
    /// helps a group whose nodes are all on one host.
    fn fresh_start(self, groups: &Groups) -> Option<Groups> {
        let is_severe = || quotas::severity(self.members, self.shape, &sorted(groups)) >= FRESH_START_FROM;
        (self.shape.zones_are_hosts && is_severe()).then(|| vec![(0..self.members.len()).collect()])
    }

    /// Adds the new members, and merges the groups that are too small.
    fn complete(self, mut groups: Groups) -> Groups {
        if groups.is_empty() {
            return vec![(0..self.members.len()).collect()];
        }
        let mut is_new = vec![true; self.members.len()];
        groups.iter().flatten().for_each(|index| is_new[*index] = false);
        for index in (0..self.members.len()).filter(|index| is_new[*index]) {
            Rules { most: usize::MAX, ..self }.admit(&mut groups, vec![index], |size| usize::MAX - size);
        }
        while groups.len() > 1
            && let Some(small) = groups.iter().position(|group| group.len() < self.shape.least)
        {
            let nodes = groups.remove(small);
            self.admit(&mut groups, nodes, |size| size);
        }
        groups
    }

    /// Adds nodes to the group whose waste grows least, if possible to one that doesn't get too large. Of equals, it is the one whose
    /// size has the lowest `rank`.
    fn admit(self, groups: &mut Groups, nodes: Vec<usize>, rank: impl Fn(usize) -> usize) {
        let key = |group: &&mut Vec<usize>| {
            let growth = self.waste(group.iter().chain(&nodes)) - self.waste(group.iter());
            (group.len() + nodes.len() > self.most, (growth / (10.0 * self.gain_min)).round() as i64, rank(group.len()))
        };
        if let Some(best) = groups.iter_mut().min_by_key(key) {
            best.extend(nodes);
        }
    }

    /// Splits the groups that are too large, as far as each part can have all zones.
    fn split(self, mut groups: Groups) -> Groups {
        let (least, count_max) = (self.shape.least, self.count_max());
        for group in 0..groups.len() {
            let count = (groups[group].len() / least).min((count_max + 1).saturating_sub(groups.len()));
            if count > 1 {
                // Their data has to move anyway, so the parts may as well be the best ones.
                let mut parts = self.deal(&groups[group], count);
                while self.trade(&mut parts) {}
                groups[group] = parts.remove(0);
                groups.append(&mut parts);
            }
        }
        groups
    }

    /// Splits a group into `count` parts of equal size, among which each zone is divided evenly. Neighbours in `group` stay together.
    fn deal(self, group: &[usize], count: usize) -> Groups {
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

    /// Tries to end an overload: by trades, then with fewer groups, and at last with larger ones.
    fn even_out(mut self, mut groups: Groups) -> Groups {
        while self.is_overloaded(&groups) {
            if self.trade(&mut groups) {
                continue;
            }
            if (groups.len() - 1).saturating_mul(self.most) >= self.members.len() {
                for index in groups.remove(self.by_waste(&groups)[0]) {
                    self.admit(&mut groups, vec![index], |size| size);
                }
            } else if self.stay_small() {
                break;
            } else {
                self.most = usize::MAX;
            }
        }
        groups
    }

    /// The indexes of the groups, the most wasteful first.
    fn by_waste(self, groups: &Groups) -> Vec<usize> {
        let (wastes, mut order) =
            (Vec::from_iter(groups.iter().map(|it| self.waste(it))), Vec::from_iter(0..groups.len()));
        order.sort_by(|a, b| wastes[*b].total_cmp(&wastes[*a]));
        order
    }

    /// The most wasteful group gives a node to another group, takes one, or both: whatever saves the most waste for each node that
    /// moves. Returns false if no trade gains anything.
    fn trade(self, groups: &mut Groups) -> bool {
        let after = |group: &[usize], out: Option<usize>, into: Option<usize>| {
            let changed = Vec::from_iter(group.iter().copied().filter(|index| Some(*index) != out).chain(into));
            Some(changed).filter(|it| (self.shape.least..=self.most.max(group.len())).contains(&it.len()))
        };
        let worst = self.by_waste(groups)[0];
        let (own, mut best, mut best_gain) = (&groups[worst], None, self.gain_min);
        for (other, theirs) in groups.iter().enumerate().filter(|(other, _)| *other != worst) {
            let (before, their_offers) = (self.waste(own) + self.waste(theirs), self.offers(theirs));
            for (gives, takes) in
                self.offers(own).into_iter().flat_map(|gives| their_offers.iter().map(move |it| (gives, *it)))
            {
                let Some((here, there)) = after(own, gives, takes).zip(after(theirs, takes, gives)) else { continue };
                let gain = (before - self.waste(&here) - self.waste(&there))
                    / if gives.and(takes).is_some() { 2.0 } else { 1.0 };
                if gain > best_gain {
                    (best, best_gain) = (Some((other, here, there)), gain);
                }
            }
        }
        let Some((other, here, there)) = best else { return false };
        (groups[worst], groups[other]) = (here, there);
        true
    }

    /// What a group can give in a trade: the newest of each kind of node, or none. A large group offers no more than a small one.
    fn offers(self, group: &[usize]) -> Vec<Option<usize>> {
        let is_newest = |nth: &usize| group[nth + 1..].iter().all(|it| self.members[*it] != self.members[group[*nth]]);
        let newest = (0..group.len()).rev().filter(is_newest).take(2 * self.shape.least);
        newest.map(|nth| Some(group[nth])).chain([None]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::weighted_shares::{WeightedNode, fill};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    const SHAPE: Shape = Shape { partitions: 256, replicas: 3, per_zone: 1, least: 6, zones_are_hosts: false };

    /// The first three nodes are in the three zones.
    fn members(nodes: &[(usize, u32)]) -> Vec<Member> {
        let node = |(place, &(zone, weight))| WeightedNode { zone: if place < 3 { place } else { zone }, weight };
        let nodes = Vec::from_iter(nodes.iter().enumerate().map(node));
        let shares = fill(&nodes, 3.0 * 256.0, &vec![256.0; nodes.len()], &[256.0; 3]);
        nodes.iter().zip(shares).map(|(node, share)| Member { zone: node.zone, share }).collect()
    }

    fn is_even(members: &[Member], groups: &[Vec<usize>]) -> bool {
        quotas::are_bearable(members, SHAPE, groups)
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
            assert_eq!(groups.iter().all(|group| group.len() <= 11), is_small, "{groups:?}");
            assert_eq!(is_even(&members, &groups), !is_small, "{groups:?}");
        }
    }
}
