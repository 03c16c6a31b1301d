//! The planner of a whole cluster: zones, disks, groups and shares, through random histories.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::collections::{BTreeMap, BTreeSet};
use types::{Duty, NodeId};
use viewcore::plan::layout::{Concession, Groups, Life, Obstacle, Problem, Site, Step, next_round, place_all};

/// The size of a usual partition.
const BYTES: u64 = 1_000;

#[derive(Clone, Debug)]
struct Cluster {
    problem: Problem,
    groups: Groups,
    /// How many replicas were copied.
    copies: usize,
}

fn site(place: usize, zone: usize, weight: u32) -> Site {
    Site {
        id: NodeId(place as u64 + 1),
        zone,
        weight,
        duty: Duty::Active,
        life: Life::Alive,
        room_bytes: None,
        is_low: false,
    }
}

impl Cluster {
    /// From the zone and the weight of each node.
    fn new(
        nodes: impl IntoIterator<Item = (usize, u32)>,
        partitions: usize,
        replicas: usize,
        has_groups: bool,
    ) -> Cluster {
        let sites = nodes.into_iter().enumerate().map(|(place, (zone, weight))| site(place, zone, weight)).collect();
        let (members, bytes) = (vec![Vec::new(); partitions], vec![BYTES; partitions]);
        let group_size = has_groups.then_some(2 * replicas.max(3));
        let mut problem = Problem { sites, members, bytes, replicas, group_size, zones_are_hosts: false };
        let mut groups = Groups::default();
        problem.members = place_all(&problem, &mut groups);
        Cluster { problem, groups, copies: 0 }
    }

    /// Equal nodes, dealt to the zones in turn.
    fn even(nodes: usize, zones: usize, has_groups: bool) -> Cluster {
        Cluster::new((0..nodes).map(|place| (place % zones, 100)), 256, 3, has_groups)
    }

    /// Equal nodes on these hosts, just after an upgrade: the replicas were placed without regard to hosts.
    fn on_hosts(hosts: &[usize]) -> Cluster {
        let mut cluster = Cluster::even(hosts.len(), 1, true);
        cluster.problem.sites.iter_mut().zip(hosts).for_each(|(site, host)| site.zone = *host);
        cluster.problem.zones_are_hosts = true;
        cluster
    }

    /// P91 (hosts). Groups may be larger only if the hosts are too unequal for each small group to have enough of them.
    fn check_hosts(&mut self) {
        self.settle();
        let (replicas, sizes, case) = (self.problem.replicas, self.zone_sizes(), self.describe());
        if !self.zones_suffice() {
            return;
        }
        assert!((0..256).all(|partition| self.survives_any_zone(partition)), "{case}");
        let groups = sizes.values().sum::<usize>().div_ceil(4 * replicas - 1);
        let can_be_small = sizes.values().map(|size| groups.min(*size)).sum::<usize>() >= groups * replicas;
        assert!(self.peers_max() <= 4 * replicas - 2 || !can_be_small, "{case}");
        let is_idle = |(site, load): (&Site, usize)| site.stays() && load == 0;
        assert!(!self.problem.sites.iter().zip(self.loads()).any(is_idle), "{case}");
        self.change_leader();
        assert!(!self.advance(1), "a new leader moves replicas: {case}");
    }

    fn join(&mut self, zone: usize, weight: u32, room_bytes: Option<u64>) {
        self.problem.sites.push(Site { room_bytes, ..site(self.problem.sites.len(), zone, weight) });
    }

    fn zone_sizes(&self) -> BTreeMap<usize, usize> {
        let mut sizes = BTreeMap::new();
        self.problem
            .sites
            .iter()
            .filter(|site| site.stays())
            .for_each(|site| *sizes.entry(site.zone).or_default() += 1);
        sizes
    }

    fn zones_suffice(&self) -> bool {
        let spare = (self.problem.replicas - 1) / 2;
        self.zone_sizes().values().map(|size| *size.min(&spare)).sum::<usize>() >= self.problem.replicas
    }

    fn survives_any_zone(&self, partition: usize) -> bool {
        let members = &self.problem.members[partition];
        let outside = |zone: usize| members.iter().filter(|place| self.problem.sites[**place].zone != zone).count();
        members.iter().all(|place| 2 * outside(self.problem.sites[*place].zone) > members.len())
    }

    fn loads(&self) -> Vec<usize> {
        let mut loads = vec![0; self.problem.sites.len()];
        self.problem.members.iter().flatten().for_each(|place| loads[*place] += 1);
        loads
    }

    /// The part of the node's space that is used with `more` bytes; 0 if its disk has no limit.
    fn fullness_with(&self, place: usize, more: u64) -> f64 {
        let used = self.used(place);
        self.problem.sites[place].room_bytes.map_or(0.0, |room| (used + more) as f64 / (used + room).max(1) as f64)
    }

    fn used(&self, place: usize) -> u64 {
        let own = self.problem.members.iter().zip(&self.problem.bytes).filter(|(members, _)| members.contains(&place));
        own.map(|(_, bytes)| bytes).sum()
    }

    fn fullest(&self) -> f64 {
        let living = (0..self.problem.sites.len()).filter(|place| self.problem.sites[*place].life == Life::Alive);
        living.map(|place| self.fullness_with(place, 0)).fold(0.0, f64::max)
    }

    /// Gives all nodes disks of the same size, of which the fullest uses `percent`. Returns that size.
    fn limit_disks(&mut self, percent: u64) -> u64 {
        let used = Vec::from_iter((0..self.problem.sites.len()).map(|place| self.used(place)));
        let space = used.iter().max().unwrap() * 100 / percent;
        self.problem.sites.iter_mut().zip(used).for_each(|(site, used)| site.room_bytes = Some(space - used));
        space
    }

    fn lose(&mut self, places: impl IntoIterator<Item = usize>, life: Life) {
        places.into_iter().for_each(|place| self.problem.sites[place].life = life);
    }

    fn peers(&self) -> Vec<usize> {
        let mut partners = vec![BTreeSet::<usize>::new(); self.problem.sites.len()];
        for members in &self.problem.members {
            members.iter().for_each(|place| partners[*place].extend(members));
        }
        partners.iter().map(|partners| partners.len().saturating_sub(1)).collect()
    }

    fn peers_max(&self) -> usize {
        self.peers().into_iter().max().unwrap()
    }

    /// P64 (zones) and P66 (room) hold after each single step.
    fn take(&mut self, step: Step) {
        let (partition, sites) = (step.partition as usize, &self.problem.sites);
        let members = &self.problem.members[partition];
        assert!(step.joins.is_none_or(|joins| sites[joins].receives() && !members.contains(&joins)), "{step:?}");
        assert!(step.leaves.is_none_or(|leaves| members.contains(&leaves)), "{step:?}");
        assert!(step.joins.is_some() || members.len() > self.problem.replicas, "{step:?} drops a needed replica");
        let is_exception = members.len() != self.problem.replicas
            || step.leaves.is_some_and(|leaves| sites[leaves].life == Life::Gone);
        let is_promised = self.zones_suffice() && self.survives_any_zone(partition) && !is_exception;
        self.problem.carry_out(partition, step.joins, step.leaves);
        assert!(!is_promised || self.survives_any_zone(partition), "{step:?} gives up the zones");
        assert!(
            step.joins.is_none_or(|joins| self.problem.sites[joins].room_bytes != Some(0)),
            "{step:?} fills a disk"
        );
        self.copies += usize::from(step.joins.is_some());
    }

    /// Takes every `nth` step of one round. Returns whether there was any.
    fn advance(&mut self, nth: usize) -> bool {
        let steps = next_round(&self.problem, &mut self.groups).steps;
        steps.iter().step_by(nth).for_each(|step| self.take(*step));
        !steps.is_empty()
    }

    /// Returns what has given way.
    fn settle(&mut self) -> Vec<Concession> {
        assert!(
            (0..24).any(|_| !self.advance(1)),
            "the moves never end: {:?} of {}",
            next_round(&self.problem, &mut self.groups.clone()),
            self.describe()
        );
        next_round(&self.problem, &mut self.groups).concessions
    }

    /// The zone, the weight and the load of the nodes in each group.
    fn describe(&self) -> String {
        let (numbers, mut groups) = (self.groups.numbers(), BTreeMap::<_, Vec<_>>::new());
        for (site, load) in self.problem.sites.iter().zip(self.loads()).filter(|(site, _)| site.stays()) {
            groups.entry(numbers.get(&site.id)).or_default().push((site.zone, site.weight, load));
        }
        format!("{} × {} on {groups:?}", self.problem.members.len(), self.problem.replicas)
    }

    /// A new leader knows only each node's group.
    fn change_leader(&mut self) {
        self.groups = Groups::from_numbers(self.groups.numbers().into_iter());
    }
}

#[derive(Clone, Debug)]
enum Event {
    Join(usize, u32, Option<u64>),
    Duty(usize, Duty),
    Life(usize, Life),
    ZoneLife(usize, Life),
    Weight(usize, u32),
    Replicas(usize),
    /// Some steps are taken.
    Progress(usize),
    Settle,
    NewLeader,
}

fn weight() -> impl Strategy<Value = u32> {
    prop_oneof![3 => Just(100u32), 1 => 50u32..=200]
}

fn event(has_small_disks: bool) -> impl Strategy<Value = Event> {
    let life = || prop_oneof![Just(Life::Alive), Just(Life::Away), Just(Life::Gone)];
    let duty = prop_oneof![3 => Just(Duty::Draining), 1 => Just(Duty::Cordoned), 1 => Just(Duty::Active)];
    let room = (0..200 * BYTES).prop_map(move |room| has_small_disks.then_some(room));
    prop_oneof![
        4 => (0..60usize, weight(), room).prop_map(|(zone, weight, room)| Event::Join(zone, weight, room)),
        4 => (0..60usize, duty).prop_map(|(place, duty)| Event::Duty(place, duty)),
        3 => (0..60usize, life()).prop_map(|(place, life)| Event::Life(place, life)),
        1 => (0..60usize, life()).prop_map(|(zone, life)| Event::ZoneLife(zone, life)),
        2 => (0..60usize, weight()).prop_map(|(place, weight)| Event::Weight(place, weight)),
        1 => prop_oneof![Just(3), Just(5)].prop_map(Event::Replicas),
        4 => (1..4usize).prop_map(Event::Progress),
        3 => Just(Event::Settle),
        1 => Just(Event::NewLeader),
    ]
}

/// The number of zones, and a cluster whose zones are equal or not.
fn cluster() -> impl Strategy<Value = (usize, Cluster)> {
    let nodes = proptest::collection::vec((0..60usize, weight()), 5..45);
    let shape = (
        prop_oneof![1 => 1..=2usize, 4 => Just(3), 2 => 4..=6usize],
        any::<bool>(),
        prop_oneof![2 => Just(3), 1 => Just(5)],
    );
    (nodes, shape, 7..10u32, any::<bool>()).prop_map(|(nodes, (zones, are_equal, replicas), bits, has_groups)| {
        let zone = |place: usize, drawn: usize| if are_equal { place % zones } else { (drawn % (zones + 1)) % zones };
        let nodes = nodes.into_iter().enumerate().map(|(place, (drawn, weight))| (zone(place, drawn), weight));
        let mut cluster = Cluster::new(nodes, 1 << bits, replicas, has_groups);
        // Half of the clusters have just been switched over.
        cluster.problem.group_size = Some(2 * replicas);
        (zones, cluster)
    })
}

fn live_through(cluster: &mut Cluster, zones: usize, events: Vec<Event>) {
    for event in events {
        let (count, sites) = (cluster.problem.sites.len(), &mut cluster.problem.sites);
        match event {
            Event::Join(zone, weight, room) => cluster.join(zone % zones, weight, room),
            Event::Duty(place, duty) => sites[place % count].duty = duty,
            Event::Life(place, life) => sites[place % count].life = life,
            Event::ZoneLife(zone, life) => {
                sites.iter_mut().filter(|it| it.zone == zone % zones).for_each(|it| it.life = life);
            }
            Event::Weight(place, weight) => sites[place % count].weight = weight,
            Event::Replicas(replicas) => {
                (cluster.problem.replicas, cluster.problem.group_size) = (replicas, Some(2 * replicas));
            }
            Event::Progress(nth) => drop(cluster.advance(nth)),
            Event::Settle => drop(cluster.settle()),
            Event::NewLeader => cluster.change_leader(),
        }
    }
    cluster.settle();
    // Nodes that are away return, and cordons end.
    for site in &mut cluster.problem.sites {
        site.life = if site.life == Life::Away { Life::Alive } else { site.life };
        site.duty = if site.duty == Duty::Cordoned { Duty::Active } else { site.duty };
    }
}

proptest! {
    // A history takes too long to shrink it to the end.
    #![proptest_config(ProptestConfig { max_shrink_time: 3_000, ..ProptestConfig::default() })]

    /// P64 (zones), P65 (groups). `PROPTEST_CASES` sets the number of histories.
    #[test]
    fn any_history_keeps_the_zones_and_ends_in_small_even_groups(
        (zones, mut cluster) in cluster(),
        events in proptest::collection::vec(event(false), 0..20),
    ) {
        live_through(&mut cluster, zones, events);
        let concessions = cluster.settle();
        let (problem, loads, sizes) = (&cluster.problem, cluster.loads(), cluster.zone_sizes());
        if sizes.values().sum::<usize>() < problem.replicas {
            return Ok(());
        }
        for (partition, members) in problem.members.iter().enumerate() {
            prop_assert!(members.len() == problem.replicas && members.iter().all(|place| problem.sites[*place].stays()));
            prop_assert!(!cluster.zones_suffice() || cluster.survives_any_zone(partition), "{:?}", members);
        }
        let are_equal = sizes.values().max().unwrap() - sizes.values().min().unwrap() <= 1;
        let is_excused = !are_equal && concessions.iter().any(|it| matches!(it, Concession::LargeGroup { .. }));
        prop_assert!(cluster.peers_max() <= 4 * problem.replicas - 2 || is_excused, "{}", cluster.describe());

        let mut without_groups = Cluster { problem: Problem { group_size: None, ..problem.clone() }, ..cluster.clone() };
        without_groups.settle();
        for (place, (load, even)) in loads.iter().zip(without_groups.loads()).enumerate() {
            // Without groups, a very small share may have been rounded down by more than a fifth.
            let most = 1.2 * if even < 5 { even + 1 } else { even } as f64 + 1.0;
            prop_assert!(*load as f64 <= most, "{} holds {} instead of {}: {}", place, load, even, cluster.describe());
        }
        cluster.change_leader();
        prop_assert!(!cluster.advance(1), "a new leader moves replicas: {}", cluster.describe());
    }

    /// P66 (room).
    #[test]
    fn any_history_fills_no_disk(
        (zones, mut cluster) in cluster(),
        events in proptest::collection::vec(event(true), 0..20),
        large in proptest::collection::vec((0..128usize, 2..60u64), 0..4),
    ) {
        large.into_iter().for_each(|(partition, times)| cluster.problem.bytes[partition] = times * BYTES);
        live_through(&mut cluster, zones, events);
        let concessions = cluster.settle();
        let problem = &cluster.problem;
        for (members, bytes) in problem.members.iter().zip(&problem.bytes) {
            let free = || (0..problem.sites.len()).filter(|place| problem.sites[*place].receives() && !members.contains(place));
            let has_room = free().any(|place| cluster.fullness_with(place, *bytes) < 0.799);
            let is_gone = |place: &usize| problem.sites[*place].life == Life::Gone;
            prop_assert!(!has_room || members.len() == problem.replicas && !members.iter().any(is_gone), "a repair waits");
            for site in members.iter().map(|place| problem.sites[*place]).filter(|site| !site.stays()) {
                let is_named = concessions.iter().any(|it| matches!(it, Concession::Held { node, .. } if *node == site.id));
                prop_assert!(is_named || free().next().is_none(), "{:?} keeps a replica, and nobody is told", site);
            }
        }
    }
}

/// P65 (groups). Guards against an upgrade, or a restart of any nodes, that moves data.
#[test]
fn nothing_moves_without_a_reason() {
    for (nodes, zones) in (3..=40).flat_map(|nodes| [(nodes, 1), (nodes, 3), (nodes, 4)]) {
        for has_groups in [false, true] {
            let mut cluster = Cluster::even(nodes, zones, has_groups);
            assert!(!cluster.advance(1), "{nodes} nodes in {zones} zones");
            cluster.groups = Groups::default();
            assert!(!cluster.advance(1), "{nodes} nodes in {zones} zones, without notes");
            cluster.problem.sites[1].duty = Duty::Cordoned;
            cluster.problem.sites.iter_mut().step_by(3).for_each(|site| site.life = Life::Away);
            assert!(!cluster.advance(1), "{nodes} nodes in {zones} zones, some away");
        }
        let [with, without] = [true, false].map(|has_groups| Cluster::even(nodes, zones, has_groups).problem.members);
        assert_eq!(with == without, nodes <= 11, "{nodes} nodes in {zones} zones");
    }
}

/// P65 (groups).
#[test]
fn a_growing_cluster_keeps_its_groups_small_and_moves_little() {
    for zones in [1, 3] {
        let (mut cluster, mut received) = (Cluster::new((0..12).map(|place| (place % zones, 100)), 1024, 3, true), 0);
        for nodes in 13..=60 {
            cluster.join((nodes - 1) % zones, 100, None);
            cluster.settle();
            received += cluster.loads()[nodes - 1];
            assert!(cluster.peers_max() <= 10, "{nodes} nodes: {:?}", cluster.peers());
            let pairs = cluster.peers().iter().sum::<usize>() / 2;
            assert!(nodes != 30 || 5 * pairs <= 30 * 29 / 2, "{pairs} pairs share a partition");
        }
        println!("{zones} zones: {} copies for {received} replicas on new nodes", cluster.copies);
        assert!(2 * cluster.copies <= 5 * received);
    }
}

/// P64 (zones). Guards against a drain that silently costs a zone, and against a repair that waits for one for ever.
#[test]
fn a_zone_that_is_away_still_counts_until_it_is_gone() {
    let mut cluster = Cluster::even(6, 3, true);
    (cluster.problem.sites[2].duty, cluster.problem.sites[5].life) = (Duty::Draining, Life::Away);
    let held = Concession::Held { node: NodeId(3), replicas: 128, bytes: 160 * BYTES, obstacle: Obstacle::Zones };
    assert_eq!(cluster.settle(), [held]);
    assert_eq!(cluster.copies, 0);
    cluster.problem.sites[2].life = Life::Gone;
    cluster.settle();
    assert_eq!((cluster.loads()[2], cluster.loads()[5]), (0, 128));

    // The zone returns, while another node is drained and a new one joins.
    (cluster.problem.sites[5].life, cluster.problem.sites[0].duty) = (Life::Alive, Duty::Draining);
    cluster.join(1, 100, None);
    let steps = next_round(&cluster.problem, &mut cluster.groups).steps;
    assert!(
        steps.len() > 128 && steps[..128].iter().all(|step| step.joins == Some(5)),
        "those replicas move back first"
    );
}

/// P65 (groups). Guards against groups that give a node exactly the most that it may hold, which rounding then exceeds.
#[test]
fn rounding_puts_no_node_over_its_limit() {
    let mut nodes =
        Vec::from_iter("10112200101010010020200022002000020221000".bytes().map(|zone| (usize::from(zone - b'0'), 100)));
    for (place, weight) in [(3, 69), (6, 140), (13, 80), (28, 163), (29, 176), (36, 115), (40, 102)] {
        nodes[place].1 = weight;
    }
    let mut cluster = Cluster::new(nodes, 512, 3, true);
    let [with, without] = [Some(6), None].map(|group_size| {
        cluster.problem.group_size = group_size;
        cluster.settle();
        cluster.loads()
    });
    assert!(with.iter().zip(&without).all(|(load, even)| 5 * load <= 6 * even + 5), "{with:?} instead of {without:?}");
}

/// P65 (groups). Two of these groups have exactly the same claim to a partition, so the last digit of a sum would decide.
#[test]
fn the_order_within_a_group_decides_nothing() {
    let mut nodes = Vec::from_iter((0..37).map(|place| (place % 6, 100)));
    for (place, weight) in [(4, 141), (7, 81), (15, 180), (23, 55), (25, 185), (30, 140)] {
        nodes[place].1 = weight;
    }
    let mut cluster = Cluster::new(nodes, 256, 3, false);
    cluster.problem.group_size = Some(6);
    let (join, drain) = (|zone| Event::Join(zone, 100, None), |place| Event::Duty(place, Duty::Draining));
    let events =
        vec![join(2), drain(11), Event::Progress(3), join(1), drain(19), join(4), drain(16), Event::Progress(3)];
    live_through(&mut cluster, 6, events);
    cluster.change_leader();
    assert!(!cluster.advance(1), "{}", cluster.describe());
}

/// Guards against suggestions that the zones forbid, and that crowd out the steps which are allowed.
#[test]
fn shares_get_even_while_a_drain_waits_for_a_zone() {
    let mut cluster = Cluster::new([2, 0, 0, 0, 2, 0].map(|zone| (zone, 100)), 512, 3, true);
    let events = vec![
        Event::Join(1, 100, None),
        Event::Join(0, 100, None),
        Event::Weight(1, 169),
        Event::Life(0, Life::Gone),
        Event::Duty(2, Duty::Draining),
        Event::Duty(3, Duty::Draining),
        Event::Duty(4, Duty::Cordoned),
        Event::Settle,
        Event::Join(1, 100, None),
        Event::ZoneLife(2, Life::Away),
        Event::Duty(4, Duty::Draining),
    ];
    live_through(&mut cluster, 3, events);
    assert!(cluster.loads()[8] > 200, "{}", cluster.describe());
}

/// P66 (room). Guards against advice that doesn't help.
#[test]
fn the_weight_that_is_named_fits() {
    for (nodes, zones) in [(3, 1), (6, 3), (24, 3), (8, 4)] {
        let mut cluster = Cluster::even(nodes, zones, true);
        [0, 1].into_iter().for_each(|zone| cluster.join(zone % zones, 100, Some(20 * BYTES)));
        let weights = |concessions: Vec<Concession>| -> Vec<(NodeId, Option<u32>)> {
            let named =
                |it| if let Concession::TooSmall { node, weight, .. } = it { Some((node, weight)) } else { None };
            concessions.into_iter().filter_map(named).collect()
        };
        let named = weights(cluster.settle());
        assert!(
            named.len() == 2 && cluster.loads()[nodes..].iter().all(|load| (8..=16).contains(load)),
            "{:?}",
            cluster.loads()
        );
        named.iter().for_each(|(node, weight)| cluster.problem.sites[node.0 as usize - 1].weight = weight.unwrap());
        assert_eq!(weights(cluster.settle()), [], "after {named:?}");
    }
    let mut alone = Cluster::even(3, 3, true);
    alone.problem.sites[0].room_bytes = Some(0);
    assert!(matches!(alone.settle()[..], [Concession::TooSmall { node: NodeId(1), weight: None, .. }]));
}

/// Guards against a new node that takes the replicas of the living nodes, and has to swap them for those of the dead one.
#[test]
fn a_new_node_waits_for_the_replicas_of_a_dead_one() {
    let mut cluster = Cluster::even(3, 1, true);
    cluster.problem.sites[2].life = Life::Away;
    cluster.join(0, 100, None);
    cluster.settle();
    cluster.problem.sites[2].duty = Duty::Removed;
    cluster.settle();
    assert_eq!((cluster.loads(), cluster.copies), (vec![256, 256, 0, 256], 256));
}

/// P81 (repairs leave room). Guards against a rebuild that fills the disks, against one that waits although it fits, and against a
/// zone that can't get its replicas back.
#[test]
fn the_rebuild_of_a_zone_leaves_room_for_new_values() {
    for (nodes, percent) in [6, 9, 12, 30].into_iter().flat_map(|nodes| [40, 55, 60, 70, 85, 95].map(|it| (nodes, it)))
    {
        let mut cluster = Cluster::even(nodes, 3, true);
        cluster.limit_disks(percent);
        let (before, zone) = (cluster.fullest(), (2..nodes).step_by(3));
        cluster.lose(zone.clone(), Life::Gone);
        let waiting = |it| match it {
            Concession::Held { replicas, bytes, obstacle: Obstacle::Room, .. } => Some((replicas, bytes)),
            _ => None,
        };
        let (replicas, bytes) =
            cluster.settle().into_iter().filter_map(waiting).fold((0, 0), |a, b| (a.0 + b.0, a.1 + b.1));
        let case = format!("{nodes} nodes at {percent} %: {}", cluster.describe());
        assert_eq!(replicas, zone.clone().map(|place| cluster.loads()[place]).sum::<usize>(), "{case}");
        assert_eq!((replicas == 0, bytes), (percent <= 55, replicas as u64 * BYTES * 5 / 4), "{case}");
        assert!(cluster.fullest() <= before.max(if replicas == 0 { 0.85 } else { 0.8 }), "{case}");
        cluster.lose(zone, Life::Alive);
        cluster.settle();
        assert!((0..256).all(|partition| cluster.survives_any_zone(partition)), "{case}");
    }
}

/// P81 (repairs leave room). Guards against replicas that are rebuilt in other zones, and then fill the rest of their own.
#[test]
fn the_loss_of_one_node_fills_no_other() {
    for (nodes, zones, percent) in [(9, 3, 70), (9, 3, 78), (6, 1, 75), (12, 1, 78), (12, 3, 85)] {
        let mut cluster = Cluster::even(nodes, zones, true);
        cluster.limit_disks(percent);
        cluster.lose([2], Life::Gone);
        cluster.settle();
        assert!(cluster.fullest() <= 0.9, "{percent} % become {}: {}", cluster.fullest(), cluster.describe());
    }
}

/// P81 (repairs leave room). Guards against repairs that begin because their bytes fit, although the nodes take only whole replicas.
#[test]
fn repairs_do_not_wear_the_headroom_down() {
    for percent in 70..=92 {
        let mut cluster = Cluster::new([(0, 100); 12], 64, 3, true);
        cluster.limit_disks(percent);
        let before = cluster.fullest();
        cluster.lose([2], Life::Gone);
        cluster.settle();
        // Each node has 16 replicas.
        let usual_headroom = (1.0 - before * 17.0 / 16.0).min(0.2);
        assert!(1.0 - cluster.fullest() >= 0.75 * usual_headroom, "{percent} % become {}", cluster.fullest());
    }
}

/// P81 (repairs leave room). Guards against a repair that waits although its partition takes no writes, and against a missing replica
/// that is not reported.
#[test]
fn only_a_repair_that_restores_writes_goes_ahead() {
    let mut cluster = Cluster::even(9, 3, true);
    cluster.limit_disks(80);
    cluster.problem.sites[0].is_low = true;
    cluster.lose([2, 5, 8], Life::Gone);
    let steps = next_round(&cluster.problem, &mut cluster.groups).steps;
    assert!(!steps.is_empty() && steps.iter().all(|it| cluster.problem.members[it.partition as usize].contains(&0)));

    let mut cluster = Cluster::even(6, 1, true);
    cluster.limit_disks(70);
    cluster.problem.replicas = 4;
    assert!(matches!(cluster.settle()[0], Concession::Short { partitions: 100.., .. }) && cluster.fullest() <= 0.8);
}

/// P82 (relief). Guards against a new node that changes the groups, or takes replicas which it has to pass on.
#[test]
fn replacing_a_dead_node_copies_little_more_than_its_data() {
    for (nodes, zones) in (3..=31).flat_map(|nodes| [(nodes, 1), (nodes, 3)]) {
        // In a smaller zone, the successor would get much fuller than the usual node.
        let is_usual = |(percent, _): &(u64, bool)| *percent < 80 || nodes % zones == 0;
        for (percent, has_groups) in
            [(30, true), (78, true), (85, true), (95, true), (85, false)].into_iter().filter(is_usual)
        {
            let mut cluster = Cluster::even(nodes, zones, has_groups);
            let (space, dead) = (cluster.limit_disks(percent), nodes / 2);
            let had = cluster.loads()[dead];
            cluster.lose([dead], Life::Away);
            cluster.join(dead % zones, 100, Some(space));
            cluster.settle();
            cluster.change_leader();
            cluster.problem.sites[dead].duty = Duty::Removed;
            cluster.settle();
            let case = format!("{} copies for {had} at {percent} %: {}", cluster.copies, cluster.describe());
            assert!(cluster.loads()[dead] == 0 && cluster.copies <= had + had / 10 + 4, "{case}");
        }
    }
}

/// P82 (relief). Guards against a new node that goes on waiting, and against one that waits although it is needed.
#[test]
fn a_new_node_waits_only_while_it_may_succeed_a_dead_one() {
    let changes: [fn(&mut [Site]); 3] =
        [|sites| sites[2].life = Life::Alive, |sites| sites[5].is_low = true, |sites| sites[5].duty = Duty::Draining];
    for change in changes {
        let mut cluster = Cluster::even(6, 3, true);
        cluster.lose([2], Life::Away);
        [2, 0].into_iter().for_each(|zone| cluster.join(zone, 100, None));
        cluster.settle();
        assert!(cluster.loads()[6] == 0 && cluster.loads()[7] > 0, "{}", cluster.describe());
        change(&mut cluster.problem.sites);
        cluster.settle();
        assert!(cluster.loads()[6] > 0, "{}", cluster.describe());
    }
}

/// P82 (relief). Guards against nodes that keep all they had, because the other nodes of their group are full too.
#[test]
fn new_nodes_relieve_full_disks_whatever_the_groups() {
    for (nodes, zones) in (3..=30).step_by(3).flat_map(|nodes| [(nodes, 1), (nodes, 3)]) {
        for (percent, added) in [(79, 3), (85, 3), (85, 6), (99, 3), (99, 9)] {
            let mut cluster = Cluster::even(nodes, zones, true);
            let space = cluster.limit_disks(percent);
            (0..added).for_each(|nth| cluster.join(nth % zones, 100, Some(space)));
            cluster.settle();
            // What the old nodes hold if each gives the same part, and the new ones keep their headroom.
            let fair =
                (percent as f64 - 75.0 * added as f64 / nodes as f64) / 100.0 + 1.0 * BYTES as f64 / space as f64;
            let case = format!("{nodes} + {added} nodes at {percent} %: {}", cluster.describe());
            assert!(cluster.fullest() <= fair.max(0.8), "{} {case}", cluster.fullest());
            assert!(
                cluster.loads().iter().all(|load| *load as f64 <= 1.2 * 768.0 / (nodes + added) as f64 + 1.0),
                "{case}"
            );
        }
    }
}

/// P82 (relief). Guards against moves that only count replicas, against advice that does, and against moves that free space starts.
#[test]
fn a_large_partition_counts_with_its_bytes() {
    for (nodes, large) in [6, 9, 15].into_iter().flat_map(|nodes| [0, 77, 255].map(|large| (nodes, large))) {
        let mut cluster = Cluster::even(nodes, 3, true);
        cluster.problem.bytes[large] = 200 * BYTES;
        let space = cluster.limit_disks(95);
        let mut advised = cluster.clone();
        let weight = |it| if let Concession::TooSmall { node, weight, .. } = it { Some((node, weight?)) } else { None };
        let named = Vec::from_iter(advised.settle().into_iter().filter_map(weight));
        assert_eq!((advised.copies, named.len()), (0, 3), "{}", advised.describe());
        named.iter().for_each(|(node, weight)| advised.problem.sites[node.0 as usize - 1].weight = *weight);
        advised.settle();
        assert!(advised.fullest() <= 0.8, "{} after {named:?}: {}", advised.fullest(), advised.describe());

        (0..3).for_each(|zone| cluster.join(zone, 100, Some(space)));
        cluster.settle();
        assert!(cluster.fullest() <= 0.8, "{}: {}", cluster.fullest(), cluster.describe());
    }
}

/// P66 (room). Guards against an upgrade, or growing data, that moves replicas.
#[test]
fn free_space_alone_starts_no_move() {
    for (nodes, zones) in (3..=40).flat_map(|nodes| [(nodes, 1), (nodes, 3)]) {
        for percent in [70, 79, 85, 99] {
            let mut cluster = Cluster::even(nodes, zones, true);
            cluster.problem.bytes.iter_mut().zip(0..).for_each(|(bytes, nth)| *bytes += nth * nth % 7 * BYTES / 4);
            cluster.problem.bytes[nodes] = 10 * BYTES;
            cluster.limit_disks(percent);
            assert!(!cluster.advance(1), "at {percent} %, {} moves: {}", cluster.copies, cluster.describe());
            cluster.change_leader();
            assert!(
                !cluster.advance(1),
                "at {percent} %, {} moves of a new leader: {}",
                cluster.copies,
                cluster.describe()
            );
        }
    }
}

/// P91 (hosts). Guards against groups that grow, and against shares that get uneven, when hosts begin to count.
#[test]
fn thirty_nodes_on_equal_hosts_keep_their_groups_and_shares() {
    for per_host in [2, 3, 5, 6, 10] {
        for hosts in
            [(0..30).map(|node| node / per_host).collect(), (0..30).map(|node| node % (30 / per_host)).collect()]
        {
            let hosts: Vec<usize> = hosts;
            let mut cluster = Cluster::on_hosts(&hosts);
            cluster.check_hosts();
            assert!(
                cluster.peers_max() <= 10 && cluster.loads().iter().all(|load| *load <= 31),
                "{}",
                cluster.describe()
            );
            assert!(cluster.copies <= 768, "{} copies on {hosts:?}", cluster.copies);
        }
    }
}

/// P91 (hosts). Guards against an upgrade that fills the disk of a small host, and against silence about it.
#[test]
fn a_small_host_gets_only_what_fits() {
    let mut cluster = Cluster::on_hosts(&[0, 0, 1, 1, 2]);
    cluster.limit_disks(60);
    let concessions = cluster.settle();
    let exposed = (0..256).filter(|partition| !cluster.survives_any_zone(*partition)).count();
    assert!(exposed > 0 && cluster.fullest() <= 0.8, "{}", cluster.describe());
    assert!(concessions.contains(&Concession::Crowded { partitions: exposed, bytes: exposed as u64 * BYTES * 5 / 4 }));
}

/// P91 (hosts), P82 (relief). Guards against a new machine that takes replicas which it has to pass on.
#[test]
fn a_host_with_another_address_succeeds_a_dead_one() {
    let mut cluster = Cluster::on_hosts(&Vec::from_iter((0..12).map(|node| node / 2)));
    cluster.settle();
    let had = cluster.loads()[2] + cluster.loads()[3];
    cluster.copies = 0;
    cluster.lose([2, 3], Life::Away);
    (0..2).for_each(|_| cluster.join(6, 100, None));
    cluster.settle();
    assert_eq!(cluster.copies, 0);
    cluster.problem.sites[2..4].iter_mut().for_each(|site| site.duty = Duty::Removed);
    cluster.settle();
    assert!(cluster.copies <= had + had / 10, "{} copies for {had}: {}", cluster.copies, cluster.describe());
}

/// P91 (hosts). Guards against a group that lies on one host, and so is left without partitions.
#[test]
fn a_group_on_one_host_is_formed_anew() {
    Cluster::on_hosts(&[0, 1, 1, 1, 1, 1, 1, 1, 2, 3, 3, 4, 4]).check_hosts();
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), max_shrink_time: 3_000, ..ProptestConfig::default() })]

    /// P91 (hosts).
    #[test]
    fn any_history_keeps_the_hosts_apart_in_small_groups(
        sizes in proptest::collection::vec(prop_oneof![4 => 1..=4usize, 1 => 5..=10usize], 3..14),
        events in proptest::collection::vec(event(false), 0..8),
    ) {
        let hosts = Vec::from_iter(sizes.iter().enumerate().flat_map(|(host, size)| vec![host; *size]));
        let mut cluster = Cluster::on_hosts(&hosts);
        cluster.check_hosts();
        live_through(&mut cluster, sizes.len() + 2, events.into_iter().filter(|it| !matches!(it, Event::Replicas(_))).collect());
        cluster.check_hosts();
    }
}
