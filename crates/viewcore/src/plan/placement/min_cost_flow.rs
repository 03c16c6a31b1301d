//! Completes a draft with the fewest moves.
//!
//! Replicas come from two sources: partitions that lack a replica (these replicas are new), and nodes that hold more than their *most*.
//! A node's *most* and *least* are its share rounded up and down. The replicas go:
//!
//! 1. first to nodes below their least, because these have to be filled anyway,
//! 2. then to nodes below their most,
//! 3. and at last, nodes that are still below their least get replicas from nodes above theirs.
//!
//! Each replica moves directly if possible, which costs one move. Otherwise it moves along a path over other nodes.
//!
//! A path is a chain of exchanges. An exchange costs one move if it gives a partition to a node that does not hold it
//! now, and saves one if it takes a partition back from such a node. The search looks for all paths that cost one move
//! first, then for those that cost two, and so on.
//!
//! A failed search proves that no path at this cost leads on from the nodes that it visited. That stays true, because
//! later paths can't enter a dead end either. So later searches skip these nodes, and failures don't add up.

use super::draft::{Draft, Exchange};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// About how many pairs of a partition and a receiver are compared for one direct move. Spreading partitions well matters less than speed.
const COMPARISONS: usize = 200;

/// The limits for the cost of a path, tried one after the other. Few paths cost more than two moves.
const COSTS: [i64; 4] = [1, 2, 3, NO_LIMIT];
const NO_LIMIT: i64 = 1 << 24;

/// Makes the placement complete and even.
pub(super) fn complete(draft: &mut Draft<'_>) {
    let targets = draft.targets;
    let open: Vec<usize> = (0..targets.open.len()).filter(|place| targets.open[*place]).collect();
    for (bound, cost_max) in
        [(&targets.least, 1)].into_iter().chain(COSTS.into_iter().map(|cost_max| (&targets.most, cost_max)))
    {
        for partition in incomplete(draft) {
            let receivers = below(draft, &open, bound);
            add_missing(draft, partition, &receivers, |load, to| (bound[to] as usize).saturating_sub(load));
        }
        for from in overfull(draft, &open) {
            hand_on(draft, from, &below(draft, &open, bound), bound);
        }
        let mut search = Search::new(&open, cost_max, targets.open.len());
        for partition in incomplete(draft) {
            while draft.wants(partition) > 0 && search.shift(draft, Source::Missing(partition), bound) {}
        }
        for from in overfull(draft, &open) {
            let too_many = |draft: &Draft<'_>| draft.load(from) > targets.most[from] as usize;
            while too_many(draft) && search.shift(draft, Source::Nodes(vec![from]), bound) {}
        }
    }
    // If pinned replicas prevent even shares, having enough replicas matters more.
    for partition in incomplete(draft) {
        add_missing(draft, partition, &open, |load, _| usize::MAX - load);
    }
    feed(draft, &open);
}

/// Partitions that lack replicas. Those with the smallest choice of zones come first.
fn incomplete(draft: &Draft<'_>) -> Vec<u32> {
    let all = 0..draft.targets.partitions.len() as u32;
    let mut partitions: Vec<u32> = all.filter(|partition| draft.wants(*partition) > 0).collect();
    partitions.sort_by_cached_key(|partition| Reverse(draft.full_zones(*partition, None).len()));
    partitions
}

/// Nodes that hold more than their most, the fullest first.
fn overfull(draft: &Draft<'_>, open: &[usize]) -> Vec<usize> {
    let mut places: Vec<usize> =
        open.iter().copied().filter(|place| draft.load(*place) > draft.targets.most[*place] as usize).collect();
    places.sort_by_key(|place| (Reverse(draft.load(*place) - draft.targets.most[*place] as usize), *place));
    places
}

/// Open nodes that hold less than their bound.
fn below(draft: &Draft<'_>, open: &[usize], bound: &[u32]) -> Vec<usize> {
    open.iter().copied().filter(|place| draft.load(*place) < bound[*place] as usize).collect()
}

/// Gives a partition the replicas that it lacks. `room` returns how many more partitions a node may take, from its load
/// and its index.
fn add_missing(draft: &mut Draft<'_>, partition: u32, receivers: &[usize], room: impl Fn(usize, usize) -> usize) {
    while draft.wants(partition) > 0 {
        let Some((_, to)) = draft.best_receiver(partition, None, receivers, |to| room(draft.load(to), to)) else {
            break;
        };
        draft.exchange(Exchange { partition, from: None, to });
    }
}

/// Hands partitions of an overfull node directly to receivers that are below their bound.
fn hand_on(draft: &mut Draft<'_>, from: usize, receivers: &[usize], bound: &[u32]) {
    if receivers.is_empty() {
        return;
    }
    // Start with partitions that the node would have to receive itself, then with those that don't change otherwise.
    let mut partitions: Vec<u32> = draft.holds(from).to_vec();
    partitions.sort_by_cached_key(|partition| (!draft.is_new(*partition, from), !draft.is_untouched(*partition)));
    let window = (COMPARISONS / receivers.len()).max(1);
    while draft.load(from) > draft.targets.most[from] as usize && !partitions.is_empty() {
        let room = |to: usize| (bound[to] as usize).saturating_sub(draft.load(to));
        let seen = window.min(partitions.len());
        let offers = partitions[..seen].iter().enumerate().filter_map(|(nth, partition)| {
            let (shared, to) = draft.best_receiver(*partition, Some(from), receivers, room)?;
            Some((shared, nth, to))
        });
        match offers.min_by(|a, b| a.0.total_cmp(&b.0)) {
            Some((_, nth, to)) => {
                let partition = partitions.remove(nth);
                draft.exchange(Exchange { partition, from: Some(from), to });
            }
            None => drop(partitions.drain(..seen)),
        }
    }
}

/// Fills nodes below their least from nodes above theirs. Partitions that the giving node would only just receive come
/// first, because passing them on costs nothing.
fn feed(draft: &mut Draft<'_>, open: &[usize]) {
    let targets = draft.targets;
    let donors = |draft: &Draft<'_>| -> Vec<usize> {
        open.iter().copied().filter(|place| draft.load(*place) > targets.least[*place] as usize).collect()
    };
    let may_receive =
        |draft: &Draft<'_>, place: &usize| draft.holds(*place).iter().any(|held| draft.is_new(*held, *place));
    let search = |cost_max| Search::new(open, cost_max, targets.open.len());
    loop {
        let mut newly = donors(draft);
        newly.retain(|place| may_receive(draft, place));
        if newly.is_empty() || !search(0).shift(draft, Source::Nodes(newly), &targets.least) {
            break;
        }
    }
    for to in below(draft, open, &targets.least) {
        for from in donors(draft) {
            if draft.load(to) >= targets.least[to] as usize {
                break;
            }
            if let Some(exchange) = best_offer(draft, from, to) {
                draft.exchange(exchange);
            }
        }
    }
    for cost_max in COSTS {
        while search(cost_max).shift(draft, Source::Nodes(donors(draft)), &targets.least) {}
    }
}

/// The best partition for `from` to give to `to`: one that `from` would only just receive, or else the one whose nodes
/// share the fewest partitions with `to`.
fn best_offer(draft: &Draft<'_>, from: usize, to: usize) -> Option<Exchange> {
    let offers = draft.holds(from).iter().filter_map(|partition| {
        let (shared, _) = draft.best_receiver(*partition, Some(from), &[to], |_| 1)?;
        Some((!draft.is_new(*partition, from), !draft.is_untouched(*partition), shared, *partition))
    });
    let best = offers.min_by(|a, b| (a.0, a.1).cmp(&(b.0, b.1)).then(a.2.total_cmp(&b.2)).then(a.3.cmp(&b.3)))?;
    Some(Exchange { partition: best.3, from: Some(from), to })
}

/// The start of a path.
enum Source {
    /// A partition that lacks a replica.
    Missing(u32),
    /// One of these nodes.
    Nodes(Vec<usize>),
}

/// A search for paths up to a cost, after all cheaper paths were used.
struct Search<'a> {
    open: &'a [usize],
    /// The highest cost of a path, in moves; at least 0.
    cost_max: i64,
    /// For each node, the distance from which no path leads on.
    hopeless: Vec<i64>,
}

/// How the search reached a node: the length of the path so far, and its last exchange.
#[derive(Clone, Copy)]
struct Label {
    distance: i64,
    by: Option<Exchange>,
}

/// The length of an exchange that costs a move. It outweighs the number of exchanges of any path, so that the shortest
/// of the cheapest paths is found. On such a path, two exchanges of the same partition never conflict, because a
/// shorter path would avoid both.
const MOVE: i64 = 1 << 32;

impl<'a> Search<'a> {
    fn new(open: &'a [usize], cost_max: i64, nodes: usize) -> Self {
        Self { open, cost_max, hopeless: vec![i64::MAX; nodes] }
    }

    /// Moves one replica from the source to a node below its bound. Returns false if there is no path.
    fn shift(&mut self, draft: &mut Draft<'_>, source: Source, bound: &[u32]) -> bool {
        self.path(draft, source, bound).is_some_and(|path| draft.exchange_all(&path))
    }

    /// Finds a path. Exchanges that save a move have negative lengths, so labels are corrected until nothing changes
    /// any more.
    fn path(&mut self, draft: &Draft<'_>, source: Source, bound: &[u32]) -> Option<Vec<Exchange>> {
        let is_end = |place: usize| draft.load(place) < bound[place] as usize;
        if !self.open.iter().any(|place| is_end(*place)) {
            return None;
        }
        let mut labels = Labels { by_place: vec![None; draft.targets.open.len()], queue: BTreeSet::new() };
        match source {
            Source::Missing(partition) => {
                for &to in self.open.iter().filter(|to| draft.fits(partition, None, **to)) {
                    let distance = if draft.is_new(partition, to) { MOVE } else { 0 };
                    self.label(&mut labels, to, Label { distance, by: Some(Exchange { partition, from: None, to }) });
                }
            }
            Source::Nodes(places) => {
                for place in places {
                    self.label(&mut labels, place, Label { distance: 0, by: None });
                }
            }
        }
        // Nodes that a direct move could reach are already full, so every end found here has the shortest distance.
        if let Some(end) = labels.queue.iter().map(|(_, place)| *place).find(|place| is_end(*place)) {
            return Some(labels.trace(end));
        }
        while let Some((distance, place)) = labels.queue.pop_first() {
            if let Some(end) = self.correct(draft, place, distance, &mut labels, is_end) {
                return Some(labels.trace(end));
            }
        }
        for (hopeless, label) in self.hopeless.iter_mut().zip(&labels.by_place) {
            // Only whole moves count here: a path fails because of its cost, never because of its length.
            *hopeless = label.map_or(*hopeless, |label| (*hopeless).min(label.distance.div_euclid(MOVE) * MOVE));
        }
        None
    }

    /// Updates the distances of all nodes to which `from` can hand a partition. Stops at the first node that ends the
    /// path, and returns it.
    fn correct(
        &self,
        draft: &Draft<'_>,
        from: usize,
        distance: i64,
        labels: &mut Labels,
        is_end: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        let costs_all = distance.div_euclid(MOVE) >= self.cost_max;
        for &partition in draft.holds(from) {
            let is_new = draft.is_new(partition, from);
            if costs_all && !is_new && !draft.has_displaced(partition) {
                continue;
            }
            let left = distance + 1 - if is_new { MOVE } else { 0 };
            let full = draft.full_zones(partition, Some(from));
            for &to in self.open {
                if labels.distance(to) <= left || full.contains(&draft.targets.zones[to]) {
                    continue;
                }
                let distance = left + if draft.is_new(partition, to) { MOVE } else { 0 };
                // A path could only return to a node that it already contains if the start was not the best node of a
                // crowded zone.
                if labels.distance(to) <= distance
                    || draft.placed(partition).contains(&to)
                    || labels.trace(from).iter().any(|step| step.from == Some(to))
                {
                    continue;
                }
                let by = Some(Exchange { partition, from: Some(from), to });
                if self.label(labels, to, Label { distance, by }) && is_end(to) {
                    return Some(to);
                }
            }
        }
        None
    }

    /// Labels a node, unless no path can lead on from there.
    fn label(&self, labels: &mut Labels, place: usize, label: Label) -> bool {
        let leads_on = label.distance.div_euclid(MOVE) <= self.cost_max && label.distance < self.hopeless[place];
        if leads_on {
            labels.queue.remove(&(labels.distance(place), place));
            labels.queue.insert((label.distance, place));
            labels.by_place[place] = Some(label);
        }
        leads_on
    }
}

/// The nodes that a search has reached, and those that it still has to visit, the nearest first.
struct Labels {
    by_place: Vec<Option<Label>>,
    queue: BTreeSet<(i64, usize)>,
}

impl Labels {
    fn distance(&self, place: usize) -> i64 {
        self.by_place[place].map_or(i64::MAX, |label| label.distance)
    }

    /// The exchanges that lead to a node, in order.
    fn trace(&self, end: usize) -> Vec<Exchange> {
        let mut path = Vec::new();
        let mut at = Some(end);
        while let Some(step) = at.and_then(|place| self.by_place[place]).and_then(|label| label.by) {
            path.push(step);
            at = step.from;
        }
        path.reverse();
        path
    }
}
