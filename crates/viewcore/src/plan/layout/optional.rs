//! The steps that no partition needs: they relieve full disks, serve groups and shares, or remove surplus replicas. None of them
//! crowds a zone or uses headroom.

use super::choice::Choice;
use super::disks::Fill;
use super::problem::Life;
use crate::plan::placement::PlacementStep;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// `suggested` is indexed by partition.
///
/// Suggestions depend on each other: a node may get a replica only because it should pass another one on. So unless all of them
/// are taken, and nothing else, each one has to be a gain by itself.
pub(super) fn take(choice: &mut Choice<'_>, suggested: &[Option<PlacementStep>]) {
    let receivers = BTreeSet::from_iter(suggested.iter().flatten().filter_map(|step| step.joins));
    // P82 (relief).
    hand_over(
        choice,
        &receivers,
        |choice, place| choice.disks.excess(place),
        |choice, partition, _, _| choice.problem.bytes[partition] > 0,
    );

    let mut all = choice.clone();
    follow(&mut all, suggested, |_, _, _, _| true);
    let taken =
        all.steps.iter().filter(|step| suggested[step.partition as usize].is_some_and(|it| it.joins == step.joins));
    if taken.count() == all.steps.len() && all.steps.len() == suggested.iter().flatten().count() {
        *choice = all;
        return;
    }
    follow(choice, suggested, is_gain);
    // The next round gets the refused suggestions again, and perhaps only one that is new. So a node would fill up one step at a time.
    let surplus = |choice: &Choice<'_>, place| f64::from(choice.disks.held(place)) - choice.division.shares[place];
    hand_over(choice, &receivers, surplus, |choice, partition, joins, leaves| {
        choice.is_home(partition, joins) && is_gain(choice, partition, joins, leaves)
    });
}

/// Whether the partition's replica should move to the first node from the second one.
type Test = fn(&Choice<'_>, usize, usize, usize) -> bool;

fn follow(choice: &mut Choice<'_>, suggested: &[Option<PlacementStep>], is_wanted: Test) {
    for (partition, step) in suggested.iter().enumerate() {
        let Some(PlacementStep { joins, leaves, .. }) = *step else { continue };
        let is_right = |joins: usize| {
            is_harmless(choice, partition, joins, leaves)
                && leaves.is_none_or(|it| is_wanted(choice, partition, joins, it))
        };
        if !choice.is_busy[partition] && joins.is_none_or(is_right) {
            choice.take(partition, joins, leaves, Fill::Well);
        }
    }
}

/// Fills `receivers` up to their shares. The node with the greatest `excess` gives the next replica, as long as it has any excess. Large
/// replicas go first, and then those whose home has a receiver.
fn hand_over(
    choice: &mut Choice<'_>,
    receivers: &BTreeSet<usize>,
    excess: fn(&Choice<'_>, usize) -> f64,
    is_wanted: Test,
) {
    let (problem, division) = (choice.problem, choice.division);
    let is_open = |choice: &Choice<'_>, place: usize| choice.load(place, 1.0) <= 1_000_000;
    let receivers = Vec::from_iter(receivers.iter().copied().filter(|place| is_open(choice, *place)));
    if receivers.is_empty() {
        return;
    }
    let groups = BTreeSet::from_iter(receivers.iter().filter_map(|place| division.group_of[*place]));
    let average_bytes = problem.bytes.iter().map(|bytes| *bytes as f64).sum::<f64>() / problem.bytes.len() as f64;
    let mut order = Vec::from_iter(0..problem.members.len());
    order.sort_by_cached_key(|partition| {
        let doublings = ((problem.bytes[*partition] as f64 / average_bytes * 4.0 / 3.0) as u64).checked_ilog2();
        (Reverse(doublings), !groups.contains(&division.homes[*partition]))
    });
    // Each node's partitions, the first one to give at the end.
    let mut offers = vec![Vec::new(); problem.sites.len()];
    for partition in order.into_iter().rev() {
        problem.members[partition].iter().for_each(|place| offers[*place].push(partition));
    }
    loop {
        let donors = (0..offers.len()).filter(|place| problem.sites[*place].receives() && !offers[*place].is_empty());
        let donors = donors.map(|place| (place, excess(choice, place))).filter(|(_, excess)| *excess > 1e-6);
        let Some((leaves, _)) = donors.max_by(|a, b| a.1.total_cmp(&b.1)) else { return };
        while let Some(partition) = offers[leaves].pop() {
            let takes = |joins: &usize| {
                !choice.is_busy[partition]
                    && is_open(choice, *joins)
                    && is_harmless(choice, partition, *joins, Some(leaves))
                    && is_wanted(choice, partition, *joins, leaves)
            };
            let rank = |joins: &usize| (!choice.is_home(partition, *joins), choice.load(*joins, 1.0));
            if let Some(joins) = receivers.iter().copied().filter(takes).min_by_key(rank) {
                choice.take(partition, Some(joins), Some(leaves), Fill::Well);
                break;
            }
        }
    }
}

fn is_harmless(choice: &Choice<'_>, partition: usize, joins: usize, leaves: Option<usize>) -> bool {
    // If a member is dead, its replica may have to be rebuilt on the very node that this step would use.
    let is_in_order = |place: &usize| *place != joins && choice.problem.sites[*place].life == Life::Alive;
    choice.problem.members[partition].iter().all(is_in_order)
        && choice.keeps_apart(partition, joins, leaves, choice.per_zone)
        && choice.fits(partition, joins, Fill::Well)
}

/// Whether the step moves a replica towards its partition's group, relieves a crowded zone, or makes the loads more even.
fn is_gain(choice: &Choice<'_>, partition: usize, joins: usize, leaves: usize) -> bool {
    let (here, there) = (choice.in_zone_of(partition, leaves, None), choice.in_zone_of(partition, joins, None));
    choice.division.group_of[leaves] != choice.division.group_of[joins]
        || here > choice.per_zone && there < choice.per_zone
        || choice.load(leaves, -0.5) > choice.load(joins, 0.5).saturating_add(1)
}
