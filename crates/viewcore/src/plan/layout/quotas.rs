//! P65 (groups): how many partitions each group gets.
//!
//! A group should have nodes of all zones, in the cluster's proportions. Otherwise its scarcest zone limits the partitions that it
//! can hold, its *capacity*, and the other groups get more than their share. The *overload* is the factor by which they do.

/// No node should hold more than this many times its share, plus one replica.
pub(super) const OVERLOAD_MAX: f64 = 1.2;
/// From a share of this many replicas on, [`OVERLOAD_MAX`] applies to the share rounded down.
const ROUNDED_FROM: f64 = 5.0;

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
    /// P91 (hosts).
    pub(super) zones_are_hosts: bool,
}

/// The groups' numbers of partitions, in proportion to their capacities. Groups are lists of indexes of `members`.
pub(super) fn divide(members: &[Member], shape: Shape, groups: &[Vec<usize>]) -> Vec<usize> {
    apportion(shape.partitions, &capacities(members, shape, groups))
}

/// Whether each group can hold partitions, and no node would be overloaded.
pub(super) fn are_bearable(members: &[Member], shape: Shape, groups: &[Vec<usize>]) -> bool {
    let (whole, capacities) = (measure(shape, members.to_vec()).capacity, capacities(members, shape, groups));
    let is_bearable = |((group, capacity), quota): ((&Vec<usize>, &f64), usize)| {
        // The placement gets the shares as rounded weights, so even a whole number may be rounded up.
        let load = |share: f64| (share * quota as f64 / capacity + 0.01).ceil();
        let load_max =
            |share: f64| OVERLOAD_MAX * if share < ROUNDED_FROM { share } else { (share + 1e-6).floor() } + 1.0;
        group.iter().map(|index| members[*index].share).all(|share| load(share) <= load_max(share))
    };
    groups.len() == 1
        || whole == 0.0
        || capacities.iter().all(|capacity| *capacity > 0.0)
            && whole <= (OVERLOAD_MAX + 1e-6) * capacities.iter().sum::<f64>()
            && groups.iter().zip(&capacities).zip(apportion(shape.partitions, &capacities)).all(is_bearable)
}

/// Ranks groups that are not [bearable](are_bearable): first by how many can hold no partition, then by the overload in tenths.
pub(super) fn severity(members: &[Member], shape: Shape, groups: &[Vec<usize>]) -> usize {
    const USELESS_GROUP: usize = 1_000;
    let (whole, capacities) = (measure(shape, members.to_vec()).capacity, capacities(members, shape, groups));
    let tenths = (10.0 * whole / capacities.iter().sum::<f64>() + 1e-6) as usize;
    USELESS_GROUP * capacities.iter().filter(|capacity| **capacity <= 0.0).count() + tenths.clamp(1, USELESS_GROUP - 1)
}

fn capacities(members: &[Member], shape: Shape, groups: &[Vec<usize>]) -> Vec<f64> {
    groups.iter().map(|group| measure(shape, group.iter().map(|index| members[*index]).collect()).capacity).collect()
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
pub(super) struct Measure {
    /// The most partitions that the group can hold if no node exceeds its share.
    capacity: f64,
    /// The shares that the group can't use, in replicas. It also falls when a change only prepares a greater capacity.
    pub(super) waste: f64,
}

pub(super) fn measure(shape: Shape, mut group: Vec<Member>) -> Measure {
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
