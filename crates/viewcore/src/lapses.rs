//! P55 (slow disks): finds a node whose line loses packets.
//!
//! TCP repeats a lost packet after 200 ms or more. That is too short for a failover, but long enough for a witness to report that the
//! node is silent. Each such report is a **lapse**. The clients of a primary wait just as long, so many lapses count as a stall.

use std::collections::{BTreeMap, BTreeSet};
use types::NodeId;
use types::witnesses::witnesses_of;

/// Lapses are counted for this long.
const PERIOD_MS: u64 = 10_000;
/// A node has stalled if most of its witnesses count this many lapses, and [`FACTOR`] times as many as at most other nodes. So no node
/// is blamed for a bad line of a witness, or if all lines or machines are bad.
const LAPSES_MIN: u32 = 6;
const FACTOR: u32 = 4;

#[derive(Clone, Debug, Default)]
pub(crate) struct Lapses {
    /// The last report of each witness.
    silent: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// In this period, by witness and node.
    counts: BTreeMap<(NodeId, NodeId), u32>,
    period_ends_ms: u64,
}

impl Lapses {
    pub(crate) fn report(&mut self, witness: NodeId, silent: &BTreeSet<NodeId>) {
        let before = self.silent.entry(witness).or_default();
        for node in silent.difference(before) {
            *self.counts.entry((witness, *node)).or_default() += 1;
        }
        before.clone_from(silent);
    }

    /// The nodes that have stalled, if a period ends now.
    pub(crate) fn review(&mut self, alive: impl Iterator<Item = NodeId>, now_ms: u64) -> BTreeSet<NodeId> {
        if now_ms < self.period_ends_ms {
            return BTreeSet::new();
        }
        self.period_ends_ms = now_ms + PERIOD_MS;
        let (alive, counts): (BTreeSet<NodeId>, _) = (alive.collect(), std::mem::take(&mut self.counts));
        self.silent.retain(|witness, _| alive.contains(witness));
        let counted_by_most = |node: NodeId| {
            let mut counts: Vec<u32> =
                witnesses_of(node, &alive).map(|witness| counts.get(&(witness, node)).copied().unwrap_or(0)).collect();
            counts.sort_unstable_by(|a, b| b.cmp(a));
            counts.get(counts.len() / 2).copied().unwrap_or(0)
        };
        let mut lapses: Vec<(u32, NodeId)> = alive.iter().map(|node| (counted_by_most(*node), *node)).collect();
        lapses.sort_unstable();
        // Most of the others have no more than this. Of two nodes, neither is to blame.
        let usual = lapses.get((lapses.len().max(3) - 1) / 2).map_or(0, |(count, _)| *count);
        lapses.into_iter().filter(|(count, _)| *count >= LAPSES_MIN.max(FACTOR * usual)).map(|(_, node)| node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The nodes that stall if both ends of each of these lines miss each other once a second.
    fn stalled(nodes: u64, lossy_lines: &[(u64, u64)]) -> Vec<u64> {
        let (mut lapses, alive) = (Lapses::default(), || (1..=nodes).map(NodeId));
        assert!(lapses.review(alive(), 0).is_empty());
        for (witness, node) in lossy_lines.iter().flat_map(|(a, b)| [(*a, *b), (*b, *a)].repeat(10)) {
            lapses.report(NodeId(witness), &BTreeSet::from([NodeId(node)]));
            lapses.report(NodeId(witness), &BTreeSet::new());
        }
        lapses.review(alive(), PERIOD_MS).into_iter().map(|node| node.0).collect()
    }

    /// Guards against a node that is blamed for the line of another one, or for a network that is bad everywhere.
    #[test]
    fn only_a_node_whose_lines_are_worse_than_the_others_stalls() {
        assert_eq!(stalled(3, &[(1, 3), (2, 3)]), [3]);
        assert_eq!(stalled(5, &[(1, 3), (2, 3), (4, 3), (5, 3)]), [3]);
        assert!(stalled(3, &[(1, 3)]).is_empty() && stalled(2, &[(1, 2)]).is_empty());
        assert!(stalled(3, &[(1, 2), (1, 3), (2, 3)]).is_empty());
    }

    /// Guards against a second node with some lapses that hides the first one, although most of the others have none.
    #[test]
    fn a_node_is_compared_with_most_of_the_others() {
        let (mut lapses, alive) = (Lapses::default(), || (1..=4).map(NodeId));
        for (witness, node) in [[(1, 4), (2, 4)].repeat(20), [(2, 1), (4, 1)].repeat(6)].concat() {
            lapses.report(NodeId(witness), &BTreeSet::from([NodeId(node)]));
            lapses.report(NodeId(witness), &BTreeSet::new());
        }
        assert!(lapses.review(alive(), PERIOD_MS).contains(&NodeId(4)));
    }

    /// Guards against one long pause that counts once for each heartbeat.
    #[test]
    fn a_silence_is_one_lapse() {
        let (mut lapses, alive) = (Lapses::default(), || (1..=3).map(NodeId));
        [1, 2].repeat(50).into_iter().for_each(|witness| lapses.report(NodeId(witness), &BTreeSet::from([NodeId(3)])));
        assert!(lapses.review(alive(), PERIOD_MS).is_empty());
    }
}
