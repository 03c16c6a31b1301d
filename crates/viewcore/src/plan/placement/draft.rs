//! A placement while it is being planned.

use super::targets::Targets;

/// A placement on open nodes, plus the pinned replicas. It never exceeds the limit of a zone, and never puts two
/// replicas of a partition on one node.
pub(super) struct Draft<'a> {
    pub(super) targets: &'a Targets,
    /// The nodes of each partition.
    placed: Vec<Vec<usize>>,
    /// The partitions of each open node, in ascending order.
    holds: Vec<Vec<u32>>,
    /// For each partition, the number of open nodes that hold a replica now but not in this draft.
    displaced: Vec<usize>,
    /// For each pair of nodes, the number of partitions that both hold.
    together: Vec<u32>,
    /// One divided by what each node should hold. Shared partitions are weighted with it.
    per_load: Vec<f32>,
}

/// A replica moves from one node to another. Without `from`, the replica is new.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Exchange {
    pub(super) partition: u32,
    pub(super) from: Option<usize>,
    pub(super) to: usize,
}

impl<'a> Draft<'a> {
    /// The present placement without what can't stay: replicas on leaving nodes, in crowded zones, and surplus ones.
    pub(super) fn new(targets: &'a Targets) -> Self {
        let nodes = targets.zones.len();
        let mut draft = Self {
            targets,
            placed: targets.partitions.iter().map(|target| target.pinned.clone()).collect(),
            holds: vec![Vec::new(); nodes],
            displaced: vec![0; targets.partitions.len()],
            together: vec![0; nodes * nodes],
            per_load: targets.least.iter().map(|least| 1.0 / (*least).max(1) as f32).collect(),
        };
        let mut loads = vec![0usize; nodes];
        for place in targets.partitions.iter().flat_map(|target| &target.now) {
            loads[*place] += 1;
        }
        let mut members = Vec::new();
        for (partition, target) in (0u32..).zip(&targets.partitions) {
            members.clear();
            members.extend(target.now.iter().copied().filter(|place| targets.open[*place]));
            draft.displaced[partition as usize] = members.len();
            // Nodes that hold the most above their share come last, because what doesn't fit any more is dropped.
            members.sort_by_key(|place| (loads[*place] as i64 - i64::from(targets.least[*place]), *place));
            for place in &members {
                if draft.wants(partition) > 0 && draft.fits(partition, None, *place) {
                    draft.exchange(Exchange { partition, from: None, to: *place });
                } else {
                    loads[*place] -= 1;
                }
            }
        }
        draft
    }

    /// The nodes of a partition.
    pub(super) fn placed(&self, partition: u32) -> &[usize] {
        &self.placed[partition as usize]
    }

    /// The partitions of an open node.
    pub(super) fn holds(&self, place: usize) -> &[u32] {
        &self.holds[place]
    }

    pub(super) fn load(&self, place: usize) -> usize {
        self.holds[place].len()
    }

    /// The number of replicas that a partition still lacks.
    pub(super) fn wants(&self, partition: u32) -> usize {
        let target = &self.targets.partitions[partition as usize];
        (target.pinned.len() + target.wanted).saturating_sub(self.placed(partition).len())
    }

    /// Whether giving the node this partition is a move, because it has no replica of it now.
    pub(super) fn is_new(&self, partition: u32, place: usize) -> bool {
        !self.targets.partitions[partition as usize].now.contains(&place)
    }

    /// Whether an open node would lose its replica of this partition. Giving it back is free.
    pub(super) fn has_displaced(&self, partition: u32) -> bool {
        self.displaced[partition as usize] > 0
    }

    /// Whether the partition gets no new node so far.
    pub(super) fn is_untouched(&self, partition: u32) -> bool {
        !self.placed(partition).iter().any(|place| self.is_new(partition, *place))
    }

    /// Whether `to` may take the partition's replica from `from`.
    pub(super) fn fits(&self, partition: u32, from: Option<usize>, to: usize) -> bool {
        self.targets.open[to]
            && !self.placed(partition).contains(&to)
            && !self.full_zones(partition, from).contains(&self.targets.zones[to])
    }

    /// The zones that can't hold another replica of the partition, assuming that `from` has given its replica up. May
    /// contain duplicates.
    pub(super) fn full_zones(&self, partition: u32, from: Option<usize>) -> Vec<usize> {
        let others = || self.placed(partition).iter().filter(|place| Some(**place) != from).copied();
        let zone = |place: usize| self.targets.zones[place];
        let per_zone_max = self.targets.partitions[partition as usize].per_zone_max;
        let crowd = |place: usize| others().filter(|other| zone(*other) == zone(place)).count();
        others().filter(|place| crowd(*place) >= per_zone_max).map(zone).collect()
    }

    /// Chooses which of the `receivers` should take the partition's replica from `from`: the one that shares the fewest
    /// partitions with the nodes of the other replicas, relative to its size. `room` says how many more partitions a
    /// receiver may take. Returns the relative number of shared partitions, and the receiver.
    pub(super) fn best_receiver(
        &self,
        partition: u32,
        from: Option<usize>,
        receivers: &[usize],
        room: impl Fn(usize) -> usize,
    ) -> Option<(f32, usize)> {
        let nodes = self.holds.len();
        let places = self.placed(partition);
        let full = self.full_zones(partition, from);
        let mut best: Option<(f32, usize, usize)> = None;
        for &to in receivers {
            let room = room(to);
            if room == 0 || places.contains(&to) || full.contains(&self.targets.zones[to]) {
                continue;
            }
            let others = places.iter().filter(|place| Some(**place) != from);
            let shared: u32 = others.map(|other| self.together[other * nodes + to]).sum();
            let shared = shared as f32 * self.per_load[to];
            if best.is_none_or(|(least, most_room, _)| shared < least || (shared == least && room > most_room)) {
                best = Some((shared, room, to));
            }
        }
        best.map(|(shared, _, to)| (shared, to))
    }

    /// Carries out an exchange. It must fit.
    pub(super) fn exchange(&mut self, exchange: Exchange) {
        if let Some(from) = exchange.from {
            self.remove(exchange.partition, from);
        }
        self.count(exchange.partition, exchange.to, true);
        self.placed[exchange.partition as usize].push(exchange.to);
        let holds = &mut self.holds[exchange.to];
        let at = holds.partition_point(|held| *held < exchange.partition);
        holds.insert(at, exchange.partition);
        self.displaced[exchange.partition as usize] -= usize::from(!self.is_new(exchange.partition, exchange.to));
    }

    fn remove(&mut self, partition: u32, from: usize) {
        self.placed[partition as usize].retain(|place| *place != from);
        if let Ok(at) = self.holds[from].binary_search(&partition) {
            self.holds[from].remove(at);
        }
        self.count(partition, from, false);
        self.displaced[partition as usize] += usize::from(!self.is_new(partition, from));
    }

    /// Carries out all exchanges, or none if one of them does not fit after the ones before it.
    pub(super) fn exchange_all(&mut self, exchanges: &[Exchange]) -> bool {
        for (done, exchange) in exchanges.iter().enumerate() {
            let holds = exchange.from.is_none_or(|from| self.placed(exchange.partition).contains(&from));
            if holds && self.fits(exchange.partition, exchange.from, exchange.to) {
                self.exchange(*exchange);
                continue;
            }
            for done in exchanges[..done].iter().rev() {
                self.undo(*done);
            }
            return false;
        }
        true
    }

    fn undo(&mut self, exchange: Exchange) {
        let Exchange { partition, from, to } = exchange;
        match from {
            Some(from) => self.exchange(Exchange { partition, from: Some(to), to: from }),
            None => self.remove(partition, to),
        }
    }

    /// Updates the counts of shared partitions when a node gets or loses a partition.
    fn count(&mut self, partition: u32, place: usize, together: bool) {
        let nodes = self.holds.len();
        for &other in self.placed[partition as usize].iter().filter(|other| **other != place) {
            for pair in [place * nodes + other, other * nodes + place] {
                self.together[pair] = if together { self.together[pair] + 1 } else { self.together[pair] - 1 };
            }
        }
    }
}
