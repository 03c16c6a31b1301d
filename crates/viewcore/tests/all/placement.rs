//! The planner of replica moves: where it leads, in which steps, and that it takes the fewest.

use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use viewcore::plan::placement::{Holder, PlacementStep, next_steps, place_all};
use viewcore::plan::weighted_shares::{WeightedNode, fill};

/// The nodes of each partition.
type Map = Vec<Vec<usize>>;

/// The exact share of each node, and the number of replicas of one partition that have to share a zone.
fn shares(nodes: &[Holder], partitions: usize, replicas: usize) -> (Vec<f64>, usize) {
    let mut numbers = BTreeMap::new();
    let weighted = |node: &Holder| {
        let next = numbers.len();
        WeightedNode { zone: *numbers.entry(node.zone).or_insert(next), weight: node.weight.max(1) }
    };
    let weighted: Vec<WeightedNode> = nodes.iter().map(weighted).collect();
    let mut sizes = vec![0usize; numbers.len()];
    weighted.iter().for_each(|node| sizes[node.zone] += 1);
    let fits = |most: &usize| sizes.iter().map(|size| size.min(most)).sum::<usize>() >= replicas;
    let per_zone_max = (1..=replicas).find(fits).unwrap();
    let limit = partitions as f64;
    let zone_limits = vec![limit * per_zone_max as f64; sizes.len()];
    (fill(&weighted, limit * replicas as f64, &vec![limit; nodes.len()], &zone_limits), per_zone_max)
}

fn loads(nodes: &[Holder], map: &Map) -> Vec<u32> {
    let mut loads = vec![0; nodes.len()];
    map.iter().flatten().for_each(|place| loads[*place] += 1);
    loads
}

fn most_in_a_zone(nodes: &[Holder], places: &[usize]) -> usize {
    let count = |zone: usize| places.iter().filter(|place| nodes[**place].zone == zone).count();
    places.iter().map(|place| count(nodes[*place].zone)).max().unwrap_or(0)
}

/// Carries out all steps of one plan, and checks each of them.
fn carry_out(nodes: &[Holder], map: &mut Map, moves: &[PlacementStep], replicas: usize) -> Result<(), TestCaseError> {
    let mut seen = BTreeSet::new();
    for step in moves {
        prop_assert!(seen.insert(step.partition), "two steps of partition {}", step.partition);
        let places = &mut map[step.partition as usize];
        let (before, crowd) = (places.len(), most_in_a_zone(nodes, places));
        if let Some(leaves) = step.leaves {
            prop_assert!(places.contains(&leaves), "{:?} has no replica", step);
            places.retain(|place| *place != leaves);
        }
        if let Some(joins) = step.joins {
            prop_assert!(nodes[joins].receives && !nodes[joins].leaves, "{:?} may not join", step);
            prop_assert!(!places.contains(&joins), "{:?} already has a replica", step);
            places.push(joins);
        }
        prop_assert!(places.len() >= before.min(replicas), "{:?} leaves too few replicas", step);
        prop_assert!(step.joins.is_some() || before > replicas, "{:?} gives up a replica that is needed", step);
        prop_assert!(step.leaves.is_some() || before < replicas, "{:?} adds a surplus replica", step);
        if step.joins.is_some() && step.leaves.is_some() {
            prop_assert!(most_in_a_zone(nodes, places) <= crowd.max(zone_max(nodes, places, replicas)));
        }
    }
    Ok(())
}

/// The lowest possible number of replicas of one partition per zone. Replicas on nodes that neither receive nor leave
/// have to stay.
fn zone_max(nodes: &[Holder], places: &[usize], replicas: usize) -> usize {
    let pinned = |place: &usize| !nodes[*place].receives && !nodes[*place].leaves;
    let open = (0..nodes.len()).filter(|place| nodes[*place].receives && !nodes[*place].leaves);
    let (mut sizes, mut stay) = (BTreeMap::new(), BTreeMap::new());
    open.for_each(|place| *sizes.entry(nodes[place].zone).or_insert(0usize) += 1);
    places
        .iter()
        .filter(|place| pinned(place))
        .for_each(|place| *stay.entry(nodes[*place].zone).or_insert(0usize) += 1);
    let wanted = (replicas - stay.values().sum::<usize>().min(replicas)).min(sizes.values().sum());
    let room = |most: usize| -> usize {
        let left = |zone: &usize| most.saturating_sub(stay.get(zone).copied().unwrap_or(0));
        sizes.iter().map(|(zone, size)| *size.min(&left(zone))).sum()
    };
    let most = (1..=replicas).find(|most| room(*most) >= wanted).unwrap_or(replicas);
    most.max(stay.values().copied().max().unwrap_or(0))
}

/// Plans and carries out steps until there are none left, and counts the replicas that moved.
fn to_the_end(nodes: &[Holder], map: &mut Map, replicas: usize) -> Result<u64, TestCaseError> {
    let mut joined = 0;
    for _ in 0..50 {
        let planned = next_steps(nodes, map, replicas);
        if planned.is_empty() {
            return Ok(joined);
        }
        joined += planned.iter().filter(|step| step.joins.is_some()).count() as u64;
        carry_out(nodes, map, &planned, replicas)?;
    }
    Err(TestCaseError::fail("the moves never end"))
}

fn node() -> impl Strategy<Value = Holder> {
    let weight = prop_oneof![3 => Just(100u32), 1 => 1u32..400];
    (0usize..7, weight).prop_map(|(zone, weight)| Holder {
        zone,
        weight,
        limit: u32::MAX,
        receives: true,
        leaves: false,
    })
}

/// Nodes that share zones in one half of the cases, and have a zone each in the other half.
fn nodes(most: usize) -> impl Strategy<Value = Vec<Holder>> {
    (proptest::collection::vec(node(), 1..most), any::<bool>()).prop_map(|(mut nodes, zones)| {
        if !zones {
            nodes.iter_mut().enumerate().for_each(|(place, node)| node.zone = 100 + place);
        }
        nodes
    })
}

#[derive(Clone, Debug)]
enum Change {
    Join(Holder),
    Leave(usize),
    Weigh(usize, u32),
    Cordon(usize),
    Uncordon(usize),
    Replicate(usize),
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        3 => node().prop_map(Change::Join),
        3 => (0usize..64).prop_map(Change::Leave),
        2 => (0usize..64, 0u32..400).prop_map(|(place, weight)| Change::Weigh(place, weight)),
        1 => (0usize..64).prop_map(Change::Cordon),
        1 => (0usize..64).prop_map(Change::Uncordon),
        1 => (1usize..6).prop_map(Change::Replicate),
    ]
}

fn apply(nodes: &mut Vec<Holder>, replicas: &mut usize, change: &Change) {
    let count = nodes.len();
    match change {
        Change::Join(node) => nodes.push(*node),
        Change::Leave(place) => nodes[place % count].leaves = true,
        Change::Weigh(place, weight) => nodes[place % count].weight = *weight,
        Change::Cordon(place) => nodes[place % count].receives = false,
        Change::Uncordon(place) => nodes[place % count].receives = true,
        Change::Replicate(wanted) => *replicas = *wanted,
    }
}

/// Checks that every node holds its weighted share, rounded up or down. Only valid without pinned replicas.
fn assert_even(nodes: &[Holder], map: &Map, replicas: usize) -> Result<(), TestCaseError> {
    let open: Vec<usize> = (0..nodes.len()).filter(|place| nodes[*place].receives && !nodes[*place].leaves).collect();
    if open.is_empty() {
        return Ok(());
    }
    let holders: Vec<Holder> = open.iter().map(|place| nodes[*place]).collect();
    let (shares, _) = shares(&holders, map.len(), replicas.min(open.len()));
    let loads = loads(nodes, map);
    for (place, share) in open.into_iter().zip(shares) {
        let difference = (f64::from(loads[place]) - share).abs();
        prop_assert!(difference < 1.0 + 1e-5, "{} holds {} of {}: {:?}", place, loads[place], share, loads);
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    /// Guards against:
    ///
    /// - moves that never end, or lose a replica on the way
    /// - two replicas of a partition on one node, or without need in one zone
    /// - replicas on nodes that have to leave, and new ones on nodes that must not receive any
    /// - an uneven load in the end
    #[test]
    fn the_placement_becomes_even_after_any_changes(
        mut nodes in nodes(25),
        mut replicas in 1usize..6,
        bits in 0u32..9,
        changes in proptest::collection::vec(proptest::collection::vec(change(), 1..4), 1..5),
        partial in any::<bool>(),
    ) {
        let mut map = place_all(&nodes, 1 << bits, replicas);
        for round in &changes {
            for change in round {
                apply(&mut nodes, &mut replicas, change);
            }
            if partial {
                // Only half of the steps are done when the next change comes.
                let mut planned = next_steps(&nodes, &map, replicas);
                planned.truncate(planned.len() / 2);
                carry_out(&nodes, &mut map, &planned, replicas)?;
                continue;
            }
            to_the_end(&nodes, &mut map, replicas)?;
        }
        let before = map.clone();
        to_the_end(&nodes, &mut map, replicas)?;
        let open = nodes.iter().filter(|node| node.receives && !node.leaves).count();
        for (places, before) in map.iter().zip(&before) {
            let pinned = |place: &&usize| !nodes[**place].receives && !nodes[**place].leaves;
            let (held, held_before) = (places.iter().filter(pinned).count(), before.iter().filter(pinned).count());
            prop_assert!(held == held_before || before.len() > replicas, "a pinned replica moved");
            prop_assert!(places.len() >= replicas.min(open + held), "{:?} are too few", places);
            let left = places.iter().filter(|place| nodes[**place].leaves).count();
            prop_assert!(left == 0 || (places.len() <= replicas && places.len() == open + held + left), "{:?} contains a leaving node", places);
            if left == 0 {
                prop_assert!(places.len() <= replicas);
                prop_assert!(most_in_a_zone(&nodes, places) <= zone_max(&nodes, places, replicas), "{:?} share a zone without need", places);
            }
        }
        if nodes.iter().all(|node| node.receives || node.leaves) {
            assert_even(&nodes, &map, replicas)?;
        }
    }

    /// Guards against unnecessary moves right after the first partition map.
    #[test]
    fn a_first_map_needs_no_moves(nodes in nodes(30), replicas in 1usize..6, bits in 0u32..9) {
        let map = place_all(&nodes, 1 << bits, replicas);
        prop_assert_eq!(next_steps(&nodes, &map, replicas), vec![]);
    }

    /// Guards against moving more than the share of the one node that joins or leaves.
    #[test]
    fn one_node_moves_only_its_own_share(
        count in 1usize..30,
        replicas in 1usize..6,
        joins in any::<bool>(),
        place in 0usize..64,
    ) {
        let node = Holder { zone: 0, weight: 100, limit: u32::MAX, receives: true, leaves: false };
        let mut nodes: Vec<Holder> = (0..count).map(|zone| Holder { zone, ..node }).collect();
        let mut map = place_all(&nodes, 256, replicas);
        let first = map.clone();
        let changed = if joins { count } else { place % count };
        if joins {
            nodes.push(Holder { zone: count, ..node });
        } else {
            nodes[changed].leaves = true;
        }
        let moved = to_the_end(&nodes, &mut map, replicas)?;
        assert_even(&nodes, &map, replicas)?;
        let change = u64::from(loads(&nodes, &map)[changed].abs_diff(loads(&nodes, &first)[changed]));
        // If the cluster had too few nodes for all replicas, the new node gets additional replicas instead of others'
        // ones.
        prop_assert_eq!(moved, change);
    }

    /// Guards against unnecessary moves when nodes join, leave and change their weights at once.
    #[test]
    fn the_fewest_replicas_move(
        mut nodes in nodes(25),
        replicas in 1usize..6,
        bits in 0u32..7,
        joins in proptest::collection::vec(node(), 0..4),
        leaves in proptest::collection::vec(0usize..64, 0..3),
        weights in proptest::collection::vec((0usize..64, 1u32..400), 0..3),
    ) {
        let mut map = place_all(&nodes, 1 << bits, replicas);
        let first = map.clone();
        let count = nodes.len();
        leaves.iter().for_each(|place| nodes[place % count].leaves = true);
        weights.iter().for_each(|(place, weight)| nodes[place % count].weight = *weight);
        nodes.extend(joins);
        let open = nodes.iter().filter(|node| !node.leaves).count();
        let moved = to_the_end(&nodes, &mut map, replicas)?;
        assert_even(&nodes, &map, replicas)?;
        // Repairing a crowded zone may take one move more, because the node that gives way is chosen by its load.
        let crowded = first.iter().any(|places| most_in_a_zone(&nodes, places) > zone_max(&nodes, &[], replicas));
        if open >= replicas && first[0].len() == replicas && !crowded {
            prop_assert_eq!(moved as i64, fewest(&nodes, &first, replicas));
        }
    }

    /// Guards against a search that gives up too early. In a random map, direct moves often lead to dead ends.
    #[test]
    fn the_fewest_replicas_move_from_any_map(
        nodes in nodes(9),
        replicas in 1usize..5,
        drawn in proptest::collection::vec((any::<u64>(), 0usize..8), 1..24),
    ) {
        let replicas = replicas.min(nodes.len());
        let zone_max = zone_max(&nodes, &[], replicas);
        let mut map: Map = drawn
            .iter()
            .map(|(seed, lacks)| {
                let mut order: Vec<usize> = (0..nodes.len()).collect();
                order.sort_by_key(|place| (seed >> 1).wrapping_mul(2 * *place as u64 + 1) >> 7 & 0xffff);
                let mut places = Vec::new();
                for place in order {
                    let inside = places.iter().filter(|other: &&usize| nodes[**other].zone == nodes[place].zone).count();
                    // One partition in four lacks a replica.
                    if inside < zone_max && places.len() < replicas - usize::from(*lacks < 2) {
                        places.push(place);
                    }
                }
                places
            })
            .collect();
        let first = map.clone();
        let moved = to_the_end(&nodes, &mut map, replicas)?;
        assert_even(&nodes, &map, replicas)?;
        prop_assert_eq!(moved as i64, fewest(&nodes, &first, replicas));
    }
}

/// The lowest possible number of moves, computed independently: as a minimum-cost flow with the Bellman-Ford algorithm.
fn fewest(nodes: &[Holder], current: &Map, replicas: usize) -> i64 {
    // Giving a node its least is worth more than avoiding any number of moves.
    const NEEDED: i64 = 1 << 20;
    let open: Vec<Holder> = nodes.iter().filter(|node| !node.leaves).copied().collect();
    let mut zone_numbers = BTreeMap::new();
    for node in &open {
        let next = zone_numbers.len();
        zone_numbers.entry(node.zone).or_insert(next);
    }
    let (zones, partitions) = (zone_numbers.len(), current.len());
    let (shares, per_zone_max) = shares(&open, partitions, replicas);
    // Vertex 0 is the source and 1 the sink. Then follow the partitions, the zones of each partition, and the nodes.
    let zone_at = |partition: usize, zone: usize| 2 + partitions + partition * zones + zone;
    let node_at = |place: usize| 2 + partitions + partitions * zones + place;
    let mut flow = Flow { edges: vec![], out: vec![vec![]; node_at(open.len())] };
    let places: Vec<usize> = (0..nodes.len()).filter(|place| !nodes[*place].leaves).collect();
    for (partition, now) in current.iter().enumerate() {
        flow.edge(0, 2 + partition, replicas as i64, 0);
        (0..zones).for_each(|zone| flow.edge(2 + partition, zone_at(partition, zone), per_zone_max as i64, 0));
        for (nth, place) in places.iter().enumerate() {
            flow.edge(
                zone_at(partition, zone_numbers[&open[nth].zone]),
                node_at(nth),
                1,
                i64::from(!now.contains(place)),
            );
        }
    }
    for (nth, share) in shares.iter().enumerate() {
        let (least, most) = ((share + 1e-6).floor() as i64, (share - 1e-6).ceil() as i64);
        flow.edge(node_at(nth), 1, least, -NEEDED);
        flow.edge(node_at(nth), 1, most - least, 0);
    }
    let mut cost = 0;
    while let Some(length) = flow.push() {
        cost += length;
    }
    cost.rem_euclid(NEEDED)
}

/// A flow network. Each edge has its end, its remaining capacity and its cost. Edges 2n and 2n + 1 are each other's
/// reverse.
struct Flow {
    edges: Vec<(usize, i64, i64)>,
    out: Vec<Vec<usize>>,
}

impl Flow {
    fn edge(&mut self, from: usize, to: usize, passes: i64, cost: i64) {
        self.out[from].push(self.edges.len());
        self.edges.push((to, passes, cost));
        self.out[to].push(self.edges.len());
        self.edges.push((from, 0, -cost));
    }

    /// Sends one unit along a cheapest path from the source to the sink, and returns its cost.
    fn push(&mut self) -> Option<i64> {
        let mut length = vec![i64::MAX; self.out.len()];
        let mut by = vec![usize::MAX; self.out.len()];
        length[0] = 0;
        let mut queue = VecDeque::from([0]);
        let mut queued = vec![false; self.out.len()];
        while let Some(at) = queue.pop_front() {
            queued[at] = false;
            for &edge in &self.out[at] {
                let (to, passes, cost) = self.edges[edge];
                if passes > 0 && length[at] + cost < length[to] {
                    (length[to], by[to]) = (length[at] + cost, edge);
                    if !std::mem::replace(&mut queued[to], true) {
                        queue.push_back(to);
                    }
                }
            }
        }
        let mut at = 1;
        while at != 0 {
            let edge = *by.get(at).filter(|edge| **edge != usize::MAX)?;
            self.edges[edge].1 -= 1;
            self.edges[edge ^ 1].1 += 1;
            at = self.edges[edge ^ 1].0;
        }
        Some(length[1])
    }
}

fn open(zone: usize) -> Holder {
    Holder { zone, weight: 100, limit: u32::MAX, receives: true, leaves: false }
}

/// Guards against moves after which a node shares its partitions with only a few other nodes.
#[test]
fn partitions_stay_spread_when_nodes_join_and_leave() {
    let mut nodes: Vec<Holder> = (0..10).map(open).collect();
    let mut map = place_all(&nodes, 256, 3);
    nodes.extend((10..12).map(open));
    to_the_end(&nodes, &mut map, 3).unwrap();
    nodes[0].leaves = true;
    nodes[1].leaves = true;
    to_the_end(&nodes, &mut map, 3).unwrap();
    for node in 2..12 {
        for other in (2..12).filter(|other| *other != node) {
            let shared = map.iter().filter(|places| places.contains(&node) && places.contains(&other)).count();
            // Each node has about 77 partitions with two other replicas each, on nine nodes: about 17 per node.
            assert!((11..=23).contains(&shared), "{node} and {other} share {shared}");
        }
    }
}

/// Guards against evening out the load while a partition lacks a replica or a node waits to leave.
#[test]
fn urgent_steps_come_first() {
    let mut nodes: Vec<Holder> = (0..6).map(open).collect();
    nodes[1].zone = 0;
    nodes[5].leaves = true;
    let map = vec![
        vec![2, 3, 4], // May move to even out the load.
        vec![0, 1, 2], // Two replicas share a zone.
        vec![2, 3, 4],
        vec![2, 3, 5], // One node leaves.
        vec![2, 3],    // One replica is missing.
        vec![4],       // Two replicas are missing.
        vec![0, 1, 5], // Two replicas share a zone, and one node leaves.
    ];
    let planned = next_steps(&nodes, &map, 3);
    let order: Vec<u32> = planned.iter().map(|step| step.partition).collect();
    assert_eq!(order[..5], [5, 4, 3, 6, 1], "{planned:?}");
    let leaves: Vec<Option<usize>> = planned.iter().map(|step| step.leaves).collect();
    assert_eq!(leaves[..4], [None, None, Some(5), Some(5)]);
    assert!(matches!(leaves[4], Some(0 | 1)));
    assert!(order.len() > 5, "steps that even out the load follow: {planned:?}");
}

/// Guards against removing a healthy surplus replica while keeping one that may be dead.
#[test]
fn the_least_useful_surplus_replicas_are_removed_first() {
    let mut nodes: Vec<Holder> = (0..5).map(open).collect();
    nodes[0].leaves = true;
    nodes[1].receives = false;
    nodes[3].zone = 2;
    let mut map = vec![vec![0, 1, 2, 3, 4]];
    let mut gone = Vec::new();
    for _ in 0..4 {
        let planned = next_steps(&nodes, &map, 1);
        assert_eq!((planned.len(), planned[0].joins), (1, None));
        gone.push(planned[0].leaves.unwrap());
        carry_out(&nodes, &mut map, &planned, 1).unwrap();
    }
    assert_eq!(gone[..2], [0, 1]);
    assert!([2, 3].contains(&gone[2]), "{gone:?}: nodes 2 and 3 share a zone");
    assert_eq!(next_steps(&nodes, &map, 1), vec![]);
}

/// Guards against a cordoned node that loses or gets replicas.
#[test]
fn a_cordoned_node_keeps_what_it_holds() {
    let mut nodes: Vec<Holder> = (0..4).map(open).collect();
    let mut map = place_all(&nodes, 64, 3);
    nodes[0].receives = false;
    nodes[1].leaves = true;
    nodes.extend((4..7).map(open));
    let before: Vec<bool> = map.iter().map(|places| places.contains(&0)).collect();
    to_the_end(&nodes, &mut map, 3).unwrap();
    let after: Vec<bool> = map.iter().map(|places| places.contains(&0)).collect();
    assert_eq!(before, after);
    // 48 replicas stay on the cordoned node. The other five nodes share 144.
    let loads = loads(&nodes, &map);
    assert!(loads[2..].iter().all(|load| [28, 29].contains(load)), "{loads:?}");
}

/// Guards against a panic because of invalid input.
#[test]
fn invalid_input_does_not_panic() {
    assert_eq!(next_steps(&[], &[vec![], vec![0, 7]], 3), vec![]);
    let mut nodes = vec![open(usize::MAX), open(usize::MAX), open(3)];
    assert_eq!(next_steps(&nodes, &[], 3), vec![]);
    nodes[0].weight = 0;
    nodes[1].weight = u32::MAX;
    let mut map = vec![vec![9, 1, 1, usize::MAX], vec![], vec![0, 1, 2], vec![2, 2]];
    for replicas in [0, 1, usize::MAX] {
        for step in next_steps(&nodes, &map, replicas) {
            assert!(step.joins.into_iter().chain(step.leaves).all(|place| place < 3), "{step:?}");
        }
    }
    map.iter_mut().for_each(|places| places.retain(|place| *place < 3));
    nodes.iter_mut().for_each(|node| node.leaves = true);
    assert_eq!(next_steps(&nodes, &map, 3), vec![], "every node leaves");
    nodes.iter_mut().for_each(|node| (node.leaves, node.receives) = (false, false));
    assert_eq!(next_steps(&nodes, &map, 3), vec![], "no node receives");
}

/// Guards against taking a replica from the wrong node of a crowded zone, so that the other one has to give up
/// something later.
#[test]
fn the_fullest_node_of_a_crowded_zone_gives_way() {
    let nodes = [open(0), open(0), open(1), open(2)];
    let mut map = vec![vec![0, 1], vec![0, 2], vec![0, 2], vec![0, 3]];
    assert_eq!(to_the_end(&nodes, &mut map, 2).unwrap(), 2);
    assert_eq!(loads(&nodes, &map), [2, 2, 2, 2]);
}

/// Guards against keeping all replicas in one zone when some have to stay on leaving nodes.
#[test]
fn replicas_stay_on_the_leaving_nodes_that_keep_zones_apart() {
    let mut nodes = [open(1), open(0), open(0)];
    (nodes[0].leaves, nodes[1].leaves) = (true, true);
    let mut map = vec![vec![0, 1]];
    to_the_end(&nodes, &mut map, 2).unwrap();
    assert_eq!(map, [[0, 2]]);
}

/// Guards against shares that ignore the room a cordoned node takes in its zone. What the other nodes of the zone can't
/// hold goes to the other zones, in proportion to their weights.
#[test]
fn a_cordoned_node_takes_room_from_its_zone() {
    let mut nodes = [open(0), open(0), open(1), open(2), open(0)];
    nodes[0].receives = false;
    (nodes[1].weight, nodes[2].weight, nodes[4].weight) = (1000, 200, 1000);
    let mut map = vec![vec![0, 3]; 8];
    map.extend(vec![vec![1, 2]; 4]);
    to_the_end(&nodes, &mut map, 2).unwrap();
    assert_eq!(loads(&nodes, &map), [8, 2, 8, 4, 2]);
}

/// Guards against leaving a node overfull because every node below its share already has the same partitions. Another
/// node can take one and pass on a different one.
#[test]
fn an_overfull_node_can_give_to_another_node_indirectly() {
    let weights = [200, 350, 350, 400, 400, 400];
    let nodes: Vec<Holder> =
        weights.iter().enumerate().map(|(zone, weight)| Holder { weight: *weight, ..open(zone) }).collect();
    let mut map = vec![vec![0, 1, 2]; 3];
    map.extend(vec![vec![3, 4, 5]; 4]);
    assert_eq!(to_the_end(&nodes, &mut map, 3).unwrap(), 2);
    assert_eq!(loads(&nodes, &map)[0], 2);
}

/// Guards against leaving a node below its share because it already has all partitions of the nodes that could give
/// some.
#[test]
fn a_node_below_its_share_can_receive_indirectly() {
    let weights = [400, 250, 250, 400, 400, 400];
    let nodes: Vec<Holder> =
        weights.iter().enumerate().map(|(zone, weight)| Holder { weight: *weight, ..open(zone) }).collect();
    let mut map = vec![vec![0, 1, 2]; 3];
    map.extend(vec![vec![3, 4, 5]; 4]);
    assert_eq!(to_the_end(&nodes, &mut map, 3).unwrap(), 2);
    assert_eq!(loads(&nodes, &map)[0], 4);
}

/// Guards against a majority of the replicas in one zone, while too few nodes are left to take all of them.
#[test]
fn a_new_node_relieves_a_leaving_node_of_its_own_zone() {
    let node = |(zone, leaves): (usize, bool)| Holder { zone, weight: 100, limit: u32::MAX, receives: !leaves, leaves };
    for zones in [[0, 0, 1], [0, 1, 0], [1, 0, 0]] {
        let leaving = zones.map(|zone| (zone, true));
        let nodes: Vec<Holder> = leaving.into_iter().chain([(1, false), (2, false), (0, false)]).map(node).collect();
        let mut map = vec![vec![0, 1, 2, 3, 4]];
        assert_eq!(to_the_end(&nodes, &mut map, 5).unwrap(), 1);
        assert_eq!(most_in_a_zone(&nodes, &map[0]), 2);
    }
}
