//! What holds for every sequence of commands and for every cluster.

use crate::support::{all_serve, bootstrap, registration};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use types::{Epoch, NodeId, PartitionId, Term, View};
use viewcore::plan::MoveQueue;
use viewcore::plan::placement::{Holder, place_all};
use viewcore::plan::primary_balance::{balanced, first_choice};
use viewcore::plan::replica_moves::next_steps;
use viewcore::plan::{self, Findings, PartitionIndex, StuckReport};
use viewcore::{Cause, Change, ClusterState, Command, Heartbeats};

/// A cluster with this many nodes and its first partition map.
fn cluster(partitions: u32, replication: u8, nodes: u64) -> ClusterState {
    let mut state = ClusterState::default();
    state.apply(&bootstrap(partitions, replication, nodes as u32)).unwrap();
    for nonce in 1..=nodes {
        state.apply(&Command::Register(registration(0, 1, nonce))).unwrap();
    }
    let map = plan::first_map(&state, &mut MoveQueue::default()).unwrap();
    state.apply(&Command::Change(map)).unwrap();
    state
}

fn nodes(most: u64) -> impl Strategy<Value = BTreeSet<NodeId>> {
    proptest::collection::btree_set((1..=most).prop_map(NodeId), 0..3)
}

#[derive(Clone, Debug)]
enum Step {
    Fail {
        dead: BTreeSet<NodeId>,
        alive: BTreeSet<NodeId>,
        avoid: BTreeSet<NodeId>,
    },
    Stuck {
        partition: u32,
        unreachable: BTreeSet<NodeId>,
    },
    Register {
        node: u64,
        incarnation: u64,
        nonce: u64,
    },
    /// One step of a replica move.
    Fill {
        partition: u32,
        joins: u64,
        leaves: usize,
    },
    Members {
        partition: u32,
        first: usize,
        leaves: usize,
    },
    /// The prior members return.
    Return {
        partition: u32,
        first: usize,
    },
    GiveUp {
        partition: u32,
    },
    Activate {
        partition: u32,
    },
    Command(Command),
}

fn steps() -> impl Strategy<Value = Step> {
    let wild = (0u64..12, proptest::collection::vec((0u32..6, proptest::collection::vec(0u64..7, 0..5)), 0..5))
        .prop_map(|(planned_on, placements)| {
            let named = |nodes: Vec<u64>| nodes.into_iter().map(NodeId).collect();
            let placements = placements.into_iter().map(|(p, nodes)| (PartitionId(p), named(nodes))).collect();
            let (dead, alive) = (vec![NodeId(planned_on)], vec![]);
            Command::Change(Change { dead, alive, placements, ..Change::new(Epoch(planned_on), Cause::Balance) })
        });
    prop_oneof![
        (nodes(6), nodes(6), nodes(6)).prop_map(|(dead, alive, avoid)| {
            let alive = alive.difference(&dead).copied().collect();
            Step::Fail { dead, alive, avoid }
        }),
        (0u32..4, nodes(6)).prop_map(|(partition, unreachable)| Step::Stuck { partition, unreachable }),
        (0u64..7, 0u64..5, 0u64..5).prop_map(|(node, incarnation, nonce)| Step::Register { node, incarnation, nonce }),
        (0u32..5, 0u64..20).prop_map(|(p, t)| Step::Command(Command::Activate(vec![(PartitionId(p), Term(t))]))),
        (0u64..7, 0u32..5, 0u64..20).prop_map(|(n, p, t)| {
            Step::Command(Command::NoteDamage { node: NodeId(n), partition: PartitionId(p), term: Term(t) })
        }),
        wild.prop_map(Step::Command),
        (0u32..4, 1u64..6, 0usize..4).prop_map(|(partition, joins, leaves)| Step::Fill { partition, joins, leaves }),
        (0u32..4, 0usize..4, 0usize..4).prop_map(|(partition, first, leaves)| Step::Members {
            partition,
            first,
            leaves
        }),
        (0u32..4, 0usize..4).prop_map(|(partition, first)| Step::Return { partition, first }),
        (0u32..4).prop_map(|partition| Step::GiveUp { partition }),
        (0u32..4).prop_map(|partition| Step::Activate { partition }),
    ]
}

/// A change of one partition's members. It may be refused.
fn members_step(step: &Step, state: &ClusterState) -> Option<Command> {
    let view = state.view()?;
    let (Step::Fill { partition, .. }
    | Step::Members { partition, .. }
    | Step::Return { partition, .. }
    | Step::GiveUp { partition }
    | Step::Activate { partition }) = step
    else {
        return None;
    };
    let partition = PartitionId(*partition);
    let present = view.configuration(partition)?;
    let rotated = |mut members: Vec<NodeId>, first: usize| {
        let first = first % members.len().max(1);
        members.rotate_left(first);
        members
    };
    let taken = match step {
        Step::Fill { joins, leaves, .. } => {
            viewcore::Step::Fill { joins: NodeId(*joins), leaves: present.replicas.get(*leaves).copied() }
        }
        Step::Members { first, leaves, .. } => {
            let leaves = present.replicas.get(*leaves).copied();
            let mut members = present.replicas.clone();
            members.retain(|node| Some(*node) != leaves);
            members.extend(present.learner);
            viewcore::Step::Members(rotated(members, *first))
        }
        Step::Return { first, .. } => viewcore::Step::Members(rotated(present.prior.clone(), *first)),
        Step::GiveUp { .. } => viewcore::Step::GiveUp,
        _ => return Some(Command::Activate(vec![(partition, present.term)])),
    };
    let steps = vec![(partition, taken)];
    Some(Command::Change(Change { steps, ..Change::new(view.epoch, Cause::Rebalance) }))
}

fn command(step: &Step, state: &ClusterState) -> Option<Command> {
    match step {
        Step::Fail { dead, alive, avoid } => {
            let index = PartitionIndex::of(state);
            plan::failover(
                state,
                &index,
                &Heartbeats::default(),
                &Findings { alive: alive.clone(), ..deaths(dead) },
                avoid,
            )
            .map(Command::Change)
        }
        Step::Stuck { partition, unreachable } => {
            let report = StuckReport { unreachable: unreachable.clone(), holder: None };
            let stuck = BTreeMap::from([(PartitionId(*partition), &report)]);
            let index = PartitionIndex::of(state);
            plan::replace_stuck(state, &index, &stuck, &BTreeSet::new(), &BTreeSet::new(), |_| true)
                .map(Command::Change)
        }
        Step::Register { node, incarnation, nonce } => {
            Some(Command::Register(registration(*node, *incarnation, *nonce)))
        }
        Step::Command(command) => Some(command.clone()),
        other => members_step(other, state),
    }
}

fn deaths(dead: &BTreeSet<NodeId>) -> Findings {
    Findings { dead: dead.clone(), ..Findings::default() }
}

proptest! {
    /// P18 (terms and members). Guards against:
    ///
    /// - a term that goes back or has two primaries
    /// - a change of order that also changes the members
    /// - a `prior` that is lost, or that is not the last activated members
    /// - an epoch that is skipped, and a difference between views that loses something
    /// - a refused command that changes something, and a panic
    #[test]
    fn every_sequence_of_commands_keeps_the_rules(steps in proptest::collection::vec(steps(), 1..60)) {
        let mut state = cluster(4, 3, 4);
        let mut primaries: BTreeMap<(PartitionId, Term), NodeId> = BTreeMap::new();
        let mut followed: View = View::clone(state.view().unwrap());
        let members = |replicas: &[NodeId]| replicas.iter().copied().collect::<BTreeSet<_>>();
        let mut activated: BTreeMap<PartitionId, BTreeSet<NodeId>> =
            state.configurations().map(|(partition, now)| (partition, members(&now.replicas))).collect();
        for step in &steps {
            let Some(command) = command(step, &state) else { continue };
            let before = state.clone();
            let outcome = state.apply(&command);
            let (old, new) = (before.view().unwrap(), state.view().unwrap());
            if outcome.is_err() && state.halted().is_none() {
                prop_assert_eq!(&before, &state, "{:?}", command);
            }
            prop_assert!(new.epoch == old.epoch || new.epoch == old.epoch.next());
            for (partition, configuration) in state.configurations() {
                let former = old.configuration(partition).unwrap();
                let primary = configuration.primary().unwrap();
                prop_assert_eq!(*primaries.entry((partition, configuration.term)).or_insert(primary), primary);
                let now = members(&configuration.replicas);
                let stepped = matches!(&command, Command::Change(change) if !change.steps.is_empty());
                prop_assert!(stepped || now == members(&former.replicas), "{:?}", command);
                if configuration.is_activated() {
                    let before = activated.insert(partition, now.clone()).unwrap();
                    let is_activation = matches!(command, Command::Activate(_));
                    prop_assert!(is_activation || before == now, "{:?} activates {:?}", command, configuration);
                } else {
                    prop_assert_eq!(members(&configuration.prior), activated[&partition].clone());
                    prop_assert!(now != activated[&partition], "{:?}: the prior members are the same as the new ones", command);
                }
                prop_assert_eq!(members(&configuration.replicas).len(), configuration.replicas.len());
                if configuration.replicas != former.replicas {
                    prop_assert!(configuration.term > former.term);
                    prop_assert_eq!(configuration.term, Term(new.epoch.0));
                }
                prop_assert!(configuration.term >= former.term);
            }
            followed.apply(&new.delta_from(old)).unwrap();
            prop_assert_eq!(&followed, new.as_ref());
        }
    }

    /// P19 (failover). Guards against an index that misses a change of the view, so that the leader overlooks a partition
    /// whose primary is dead, or a replica that has to move.
    #[test]
    fn an_index_that_follows_the_view_is_as_good_as_a_new_one(steps in proptest::collection::vec(steps(), 1..60)) {
        let mut state = cluster(4, 3, 4);
        let (mut followed, heartbeats, nobody) = (PartitionIndex::of(&state), Heartbeats::default(), BTreeSet::new());
        for step in &steps {
            if let Some(command) = command(step, &state) {
                let _refused = state.apply(&command);
            }
            followed.follow(&state);
            let new = PartitionIndex::of(&state);
            for dead in (1..=6).map(|node| BTreeSet::from([NodeId(node)])) {
                let plan = |index| plan::failover(&state, index, &heartbeats, &deaths(&dead), &nobody);
                prop_assert_eq!(plan(&followed), plan(&new));
            }
            let plan = |index| next_steps(&state, index, &heartbeats, &nobody, &nobody, &mut MoveQueue::default());
            prop_assert_eq!(plan(&followed), plan(&new));
        }
    }

    /// Guards against a plan that is refused at once, and against a partition that keeps a dead or avoided primary
    /// although a majority of its replicas is alive.
    #[test]
    fn failover_leaves_no_partition_behind(count in 2u64..9, dead in nodes(8), avoid in nodes(8)) {
        let mut state = cluster(64, 3, count);
        let heartbeats = all_serve(&state);
        let plan = |state: &ClusterState| {
            plan::failover(state, &PartitionIndex::of(state), &heartbeats, &deaths(&dead), &avoid)
        };
        if let Some(change) = plan(&state) {
            state.apply(&Command::Change(change)).unwrap();
        }
        for (partition, configuration) in state.configurations() {
            let primary = configuration.primary().unwrap();
            let living = configuration.replicas.iter().filter(|node| state.is_alive(**node)).count();
            if living <= configuration.replicas.len() / 2 {
                continue;
            }
            prop_assert!(state.is_alive(primary), "{} keeps {}", partition, primary);
            let unavoided = |node: &NodeId| state.is_alive(*node) && !avoid.contains(node);
            prop_assert!(!configuration.replicas.iter().any(unavoided) || unavoided(&primary));
        }
        prop_assert_eq!(plan(&state), None, "one change is enough");
    }

    /// Guards against one surviving node that takes over all partitions of a dead one.
    #[test]
    fn the_survivors_share_the_partitions_of_a_dead_primary(count in 3u64..9) {
        let mut state = cluster(256, 3, count);
        let (index, dead, nobody) = (PartitionIndex::of(&state), BTreeSet::from([NodeId(1)]), BTreeSet::new());
        let change = plan::failover(&state, &index, &Heartbeats::default(), &deaths(&dead), &nobody).unwrap();
        state.apply(&Command::Change(change)).unwrap();
        let mut led: BTreeMap<NodeId, u32> = BTreeMap::new();
        for (_, configuration) in state.configurations() {
            *led.entry(configuration.primary().unwrap()).or_default() += 1;
        }
        let (least, most) = (led.values().min().unwrap(), led.values().max().unwrap());
        prop_assert_eq!(led.len() as u64, count - 1);
        prop_assert!(most - least <= 2, "{:?}", led);
    }

    /// Guards against a node that gets more or less than its weighted share, and against two replicas of a partition on
    /// one node or, without need, in one zone.
    #[test]
    fn the_first_map_is_fair(
        drawn in proptest::collection::vec((0usize..5, 1u32..400), 1..12),
        replication in 1usize..6,
        bits in 0u32..9,
    ) {
        let partitions = 1u32 << bits;
        let holder = |(zone, weight): &(usize, u32)| {
            Holder { zone: *zone, weight: *weight, limit: u32::MAX, receives: true, leaves: false }
        };
        let nodes: Vec<Holder> = drawn.iter().map(holder).collect();
        let replicas = replication.min(nodes.len());
        let map = place_all(&nodes, partitions, replication);
        let mut zone_sizes: BTreeMap<usize, usize> = BTreeMap::new();
        nodes.iter().for_each(|node| *zone_sizes.entry(node.zone).or_default() += 1);
        let fits = |most: &usize| zone_sizes.values().map(|size| size.min(most)).sum::<usize>() >= replicas;
        let per_zone_max = (1..=replicas).find(fits).unwrap();
        let mut loads = vec![0u32; nodes.len()];
        for places in &map {
            prop_assert_eq!(places.iter().collect::<BTreeSet<_>>().len(), replicas);
            places.iter().for_each(|place| loads[*place] += 1);
            for zone in zone_sizes.keys() {
                let inside = places.iter().filter(|place| nodes[**place].zone == *zone).count();
                prop_assert!(inside <= per_zone_max);
            }
        }
        // If no node or zone reaches its limit, each share follows from the weight alone.
        let total: f64 = nodes.iter().map(|node| f64::from(node.weight)).sum();
        let slots = f64::from(partitions) * replicas as f64;
        let shares: Vec<f64> = nodes.iter().map(|node| slots * f64::from(node.weight) / total).collect();
        let zone_limit = f64::from(partitions) * per_zone_max as f64;
        let zones_fit = zone_sizes.keys().all(|zone| {
            let inside = nodes.iter().zip(&shares).filter(|(node, _)| node.zone == *zone);
            inside.map(|(_, share)| share).sum::<f64>() <= zone_limit
        });
        if zones_fit && shares.iter().all(|share| *share <= f64::from(partitions)) {
            for (load, share) in loads.iter().zip(&shares) {
                prop_assert!((f64::from(*load) - share).abs() < 1.0 + 1e-5, "{} is not {}", load, share);
            }
        }
        let led = balanced(&map, nodes.len(), &first_choice(&map, nodes.len()), |_| false);
        for (place, load) in loads.iter().enumerate() {
            let leads = led.iter().filter(|primary| **primary == place).count() as u32;
            let (low, high) = (load / replicas as u32, load.div_ceil(replicas as u32));
            prop_assert!((low..=high).contains(&leads), "node {} leads {} of its {} replicas", place, leads, load);
        }
    }

    /// Guards against a balancer that stops before the load is even.
    #[test]
    fn primaries_become_even_from_any_start(
        drawn in proptest::collection::vec((proptest::collection::btree_set(0usize..7, 1..5), 0usize..5), 1..80),
    ) {
        let candidates: Vec<Vec<usize>> = drawn.iter().map(|(places, _)| places.iter().copied().collect()).collect();
        let start: Vec<usize> = candidates.iter().zip(&drawn).map(|(places, (_, n))| places[n % places.len()]).collect();
        let led = balanced(&candidates, 7, &start, |_| false);
        for node in 0..7 {
            let share: f64 = candidates.iter().filter(|c| c.contains(&node)).map(|c| 1.0 / c.len() as f64).sum();
            let leads = led.iter().filter(|primary| **primary == node).count() as f64;
            prop_assert!(leads > share - 1.0 - 1e-9 && leads < share + 1.0 + 1e-9, "{} leads {} of {}", node, leads, share);
        }
        for (places, primary) in candidates.iter().zip(&led) {
            prop_assert!(places.contains(primary));
        }
    }

    /// Guards against unnecessary moves of primaries, because each one interrupts a partition for a moment. If every
    /// node can lead every partition, the necessary number follows from the nodes that lead too many or too few.
    #[test]
    fn balancing_moves_the_fewest_primaries(nodes in 1usize..8, drawn in proptest::collection::vec(0usize..8, 0..80)) {
        let start: Vec<usize> = drawn.iter().map(|place| place % nodes).collect();
        let candidates = vec![(0..nodes).collect::<Vec<_>>(); start.len()];
        let led = balanced(&candidates, nodes, &start, |_| false);
        let (low, high) = (start.len() / nodes, start.len().div_ceil(nodes));
        let leads: Vec<usize> = (0..nodes).map(|place| start.iter().filter(|primary| **primary == place).count()).collect();
        let too_much: usize = leads.iter().map(|leads| leads.saturating_sub(high)).sum();
        let too_little: usize = leads.iter().map(|leads| low.saturating_sub(*leads)).sum();
        let moved = start.iter().zip(&led).filter(|(before, after)| before != after).count();
        prop_assert_eq!(moved, too_much.max(too_little));
    }
}

/// Guards against a node whose partitions have all their other replicas on the same two nodes: losing one of these as
/// well would affect many partitions.
#[test]
fn the_partitions_of_one_node_are_spread_over_the_others() {
    let nodes: Vec<Holder> =
        (0..10).map(|zone| Holder { zone, weight: 100, limit: u32::MAX, receives: true, leaves: false }).collect();
    let map = place_all(&nodes, 256, 3);
    for node in 0..10 {
        for other in (0..10).filter(|other| *other != node) {
            let shared = map.iter().filter(|places| places.contains(&node) && places.contains(&other)).count();
            // Each node has about 77 partitions with two other replicas each, on nine nodes: about 17 per node.
            assert!((12..=22).contains(&shared), "{node} and {other} share {shared}");
        }
    }
}

/// Guards against planning that takes too long for a large cluster.
#[test]
fn a_large_cluster_is_planned() {
    let node =
        |n: usize| Holder { zone: n % 3, weight: 50 + (n % 7) as u32, limit: u32::MAX, receives: true, leaves: false };
    let nodes: Vec<Holder> = (0..60).map(node).collect();
    let map = place_all(&nodes, 65_536, 3);
    let led = balanced(&map, 60, &first_choice(&map, 60), |_| false);
    assert_eq!(led.len(), 65_536);
    assert!(map.iter().all(|places| (0..3).all(|zone| places.iter().any(|place| nodes[*place].zone == zone))));
}
