//! Notices when nearly all requests of a busy cluster arrive at one storage node: the *entry node*. Operators switch
//! this on with `--follow-clients`.
//!
//! Redis and HTTP clients know one address. That node forwards each request to its primary, which costs both of them more than
//! the request itself. So the entry node becomes the primary of all partitions that it stores. The client library finds the
//! primaries by itself, and its requests never make a node the entry node.
//!
//! Moving primaries interrupts their partitions for a moment, so the choice lasts. Only other heavy load ends it, and only after
//! half a minute. A pause of the clients changes nothing.

use std::collections::BTreeMap;
use types::NodeId;

/// With fewer requests per second in the whole cluster, it doesn't matter where they arrive.
const BUSY_REQUESTS: u64 = 1_000;
/// A node is chosen when it gets this share of all requests, and stays chosen while it gets the second one.
const BEGINS_PERCENT: u64 = 90;
const STAYS_PERCENT: u64 = 50;
/// Nodes report once a second, so every node reports again within this time.
const BEGINS_AFTER_MS: u64 = 1_200;
const ENDS_AFTER_MS: u64 = 30_000;
/// An older report no longer counts.
const REPORT_VALID_MS: u64 = 2_500;
/// Reads of much data need the caches and disks of all nodes. A node is chosen only while the cluster has less than the first
/// amount, and stays chosen up to the second.
const BEGINS_BYTES_MAX: u64 = 1 << 30;
const STAYS_BYTES_MAX: u64 = 2 << 30;

/// The requests per second that a node got from clients, without those that other nodes have forwarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Arrivals {
    /// From clients that look for the primary themselves.
    pub routed: u32,
    /// From clients that leave that to the node.
    pub unrouted: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Choice {
    #[default]
    None,
    /// The node has got nearly all requests since then.
    Likely { node: NodeId, since_ms: u64 },
    /// `doubted_ms`: since then, most requests have arrived elsewhere.
    Made { node: NodeId, doubted_ms: Option<u64> },
}

/// One leader's choice. Times are milliseconds of any clock that never jumps back.
#[derive(Clone, Debug, Default)]
pub(crate) struct EntryNode {
    reports: BTreeMap<NodeId, (u64, Arrivals)>,
    choice: Choice,
}

impl EntryNode {
    pub(crate) fn report(&mut self, node: NodeId, arrivals: Arrivals, now_ms: u64) {
        self.reports.insert(node, (now_ms, arrivals));
    }

    /// Must be called several times per second. `data_bytes` is the size of all keys and values.
    pub(crate) fn tick(&mut self, now_ms: u64, may_lead: impl Fn(NodeId) -> bool, data_bytes: impl Fn() -> u64) {
        self.reports.retain(|_, (at_ms, _)| now_ms.saturating_sub(*at_ms) <= REPORT_VALID_MS);
        let all: u64 = self.reports.values().map(|(_, it)| u64::from(it.routed) + u64::from(it.unrouted)).sum();
        let is_busy = all >= BUSY_REQUESTS;
        let gets = |node: NodeId, percent: u64| {
            self.reports.get(&node).is_some_and(|(_, it)| 100 * u64::from(it.unrouted) >= percent * all)
        };
        let has_lasted = |since_ms: u64, for_ms: u64| now_ms.saturating_sub(since_ms) >= for_ms;
        self.choice = if let Choice::Made { node, doubted_ms } = self.choice {
            let doubted_ms = (is_busy && !gets(node, STAYS_PERCENT)).then(|| doubted_ms.unwrap_or(now_ms));
            let is_over = doubted_ms.is_some_and(|since_ms| has_lasted(since_ms, ENDS_AFTER_MS));
            let ends = is_over || !may_lead(node) || data_bytes() > STAYS_BYTES_MAX;
            if ends { Choice::None } else { Choice::Made { node, doubted_ms } }
        } else {
            let busiest = self.reports.keys().copied().find(|node| is_busy && gets(*node, BEGINS_PERCENT));
            match (busiest.filter(|node| may_lead(*node) && data_bytes() <= BEGINS_BYTES_MAX), self.choice) {
                (None, _) => Choice::None,
                (Some(busiest), Choice::Likely { node, since_ms }) if node == busiest => {
                    let made = Choice::Made { node, doubted_ms: None };
                    if has_lasted(since_ms, BEGINS_AFTER_MS) { made } else { self.choice }
                }
                (Some(node), _) => Choice::Likely { node, since_ms: now_ms },
            }
        };
    }

    pub(crate) fn get(&self) -> Option<NodeId> {
        if let Choice::Made { node, .. } = self.choice { Some(node) } else { None }
    }

    /// Whether a node may be chosen in a moment.
    pub(crate) fn is_undecided(&self) -> bool {
        matches!(self.choice, Choice::Likely { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Arrivals = Arrivals { routed: 0, unrouted: 0 };
    const ROUTED: Arrivals = Arrivals { routed: 9_000, unrouted: 0 };
    const UNROUTED: Arrivals = Arrivals { routed: 0, unrouted: 9_000 };

    #[derive(Default)]
    struct Cluster {
        entry: EntryNode,
        now_ms: u64,
        data_bytes: u64,
        dead: Option<NodeId>,
    }

    impl Cluster {
        /// The entry node after so many seconds of this load on n1, n2 and n3. They report at different moments.
        fn after(&mut self, seconds: u64, load: [Arrivals; 3]) -> Option<u64> {
            for tenth in (0..10 * seconds).map(|tenth| tenth % 10) {
                self.now_ms += 100;
                for (node, arrivals) in (1..).zip(load).filter(|(node, _)| tenth == [0, 0, 8, 9][*node as usize]) {
                    self.entry.report(NodeId(node), arrivals, self.now_ms);
                }
                self.entry.tick(self.now_ms, |node| Some(node) != self.dead, || self.data_bytes);
            }
            self.entry.get().map(|node| node.0)
        }
    }

    /// Guards against views that change under a load which is spread, light, or routed by its clients.
    #[test]
    fn only_heavy_unrouted_load_on_one_node_chooses_it() {
        let light = Arrivals { routed: 0, unrouted: 900 };
        for load in [[UNROUTED; 3], [ROUTED, IDLE, IDLE], [UNROUTED, ROUTED, IDLE], [light, IDLE, IDLE]] {
            assert_eq!(Cluster::default().after(10, load), None, "{load:?}");
        }
        let mut cluster = Cluster::default();
        assert_eq!(cluster.after(1, [UNROUTED, IDLE, IDLE]), None, "the others may not have reported yet");
        assert_eq!(cluster.after(1, [UNROUTED, IDLE, IDLE]), Some(1));
    }

    /// Guards against primaries that move back and forth with each burst, and against ones that never move back.
    #[test]
    fn only_lasting_load_elsewhere_ends_the_choice() {
        let mut cluster = Cluster::default();
        assert_eq!(cluster.after(3, [UNROUTED, IDLE, IDLE]), Some(1));
        for _ in 0..3 {
            assert_eq!(cluster.after(100, [IDLE; 3]), Some(1));
            assert_eq!(cluster.after(20, [IDLE, UNROUTED, IDLE]), Some(1));
        }
        // The client library sends everything to n1, because it leads everything.
        assert_eq!(cluster.after(15, [ROUTED, IDLE, IDLE]), None);
    }

    /// Guards against one disk that gets all reads of a large cluster, and against waiting for a node that can't lead.
    #[test]
    fn much_data_or_a_failure_ends_the_choice() {
        let (mut cluster, load) = (Cluster::default(), [UNROUTED, IDLE, IDLE]);
        for (mib, expected) in [(1_500, None), (500, Some(1)), (1_500, Some(1)), (2_500, None), (0, Some(1))] {
            cluster.data_bytes = mib << 20;
            assert_eq!(cluster.after(3, load), expected, "{mib} MiB");
        }
        cluster.dead = Some(NodeId(1));
        assert_eq!(cluster.after(3, load), None);
    }
}
