//! P19 (failover): decides when a storage node is dead.
//!
//! There are three reasons:
//!
//! - **It is missed.** The leader has missed its heartbeats, and most of its witnesses ([`types::witnesses`]) report
//!   that it doesn't answer them either. That takes a fraction of the timeout: at least an eighth, and at least twice
//!   the longest pause that healthy nodes made lately. So a busy machine gets more time.
//! - **Its address refuses connections**, so nothing listens there any more. The node is dead at once if this leader has
//!   heard from it before. Otherwise the first timeout has to pass, because a whole cluster may be starting.
//! - **It has been silent for the whole timeout**, whatever its witnesses say. A new leader waits one timeout before it
//!   counts this, because nodes need time to find it. The same holds for a leader whose process was suspended: it heard
//!   nothing meanwhile.
//!
//! If more than a third of the nodes would be declared dead at once because they are silent, the leader itself may be cut off from
//! them. Then it needs evidence: a refused connection, or the witnesses' reports while it hears most nodes. That is the case when a
//! whole zone is lost. Nodes that have been quiet for half the timeout already count towards the third, because a leader that is cut
//! off loses the nodes one after the other.
//!
//! A wrong decision moves primaries for nothing, but never loses data. Times are milliseconds of any clock that never
//! jumps back.

use std::collections::{BTreeMap, BTreeSet};
use types::NodeId;
use types::witnesses::witnesses_of;

/// The longest pause between heartbeats is remembered for one to two such periods.
const PAUSES_PERIOD_MS: u64 = 30_000;
/// If the gap between two ticks is longer, the leader's process was not scheduled, and may have unread heartbeats.
const LATE_TICK_MS: u64 = 100;

/// One leader's evidence about which nodes are alive.
#[derive(Clone, Debug)]
pub struct FailureDetector {
    timeout_ms: u64,
    /// When this leadership began, or its process was last resumed.
    leading_since_ms: u64,
    last_tick_ms: u64,
    /// When a tick last came late.
    late_tick_ms: u64,
    heard_ms: BTreeMap<NodeId, u64>,
    refused: BTreeSet<NodeId>,
    /// For each witness, the nodes that don't answer it.
    missed: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// When each node that is still silent was declared dead for its silence. Such a node counts towards the limit of a third for one
    /// more timeout.
    silenced_ms: BTreeMap<NodeId, u64>,
    pauses: Pauses,
}

/// Which of the nodes marked alive are dead.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Verdict {
    /// Nodes to declare dead now.
    pub dead: BTreeSet<NodeId>,
    /// Silent nodes that are too many at once to be declared dead without evidence.
    pub held_back: BTreeSet<NodeId>,
}

impl FailureDetector {
    /// A detector for a leadership that begins at `now_ms`.
    pub fn new(timeout_ms: u64, now_ms: u64) -> FailureDetector {
        FailureDetector {
            timeout_ms,
            leading_since_ms: now_ms,
            last_tick_ms: now_ms,
            late_tick_ms: now_ms,
            heard_ms: BTreeMap::new(),
            refused: BTreeSet::new(),
            missed: BTreeMap::new(),
            silenced_ms: BTreeMap::new(),
            pauses: Pauses::default(),
        }
    }

    /// Must be called many times per timeout. A gap shows that the leader's process was suspended.
    pub fn tick(&mut self, now_ms: u64) {
        let gap_ms = now_ms.saturating_sub(self.last_tick_ms);
        if gap_ms > self.timeout_ms / 2 {
            self.leading_since_ms = now_ms;
        }
        if gap_ms > LATE_TICK_MS {
            self.late_tick_ms = now_ms;
        }
        self.last_tick_ms = now_ms;
    }

    /// The node has registered, so it is alive. This cancels all evidence against it.
    pub fn registered(&mut self, node: NodeId, now_ms: u64) {
        self.heard_ms.insert(node, now_ms);
        self.refused.remove(&node);
        self.silenced_ms.remove(&node);
    }

    /// The node sent a heartbeat, which names the nodes it watches that don't answer.
    pub fn heartbeat(&mut self, node: NodeId, misses: BTreeSet<NodeId>, now_ms: u64) {
        if let Some(pause_ms) = self.silent_for_ms(node, now_ms).filter(|_| !self.silenced_ms.contains_key(&node)) {
            self.pauses.add(pause_ms, now_ms);
        }
        self.registered(node, now_ms);
        if misses.is_empty() {
            self.missed.remove(&node);
        } else {
            self.missed.insert(node, misses);
        }
    }

    /// A connection to the node's address was refused, and the node has no open session.
    pub fn refused(&mut self, node: NodeId) {
        self.refused.insert(node);
    }

    /// The time since this leader last heard from the node; `None` if it never did.
    pub fn silent_for_ms(&self, node: NodeId, now_ms: u64) -> Option<u64> {
        Some(now_ms.saturating_sub(*self.heard_ms.get(&node)?))
    }

    /// Whether this leader has heard from the node within the timeout, and there is no evidence against the node.
    pub fn answers(&self, node: NodeId, now_ms: u64) -> bool {
        !self.refused.contains(&node)
            && !self.silenced_ms.contains_key(&node)
            && self.silent_for_ms(node, now_ms).is_some_and(|silent| silent <= self.timeout_ms)
    }

    /// Finds the dead ones among the nodes that the view marks alive.
    pub fn verdict(&self, alive: &BTreeSet<NodeId>, now_ms: u64) -> Verdict {
        let led_long_enough = now_ms.saturating_sub(self.leading_since_ms) > self.timeout_ms;
        let with_evidence =
            |node: &NodeId| self.refused.contains(node) && (led_long_enough || self.heard_ms.contains_key(node));
        let mut dead: BTreeSet<NodeId> = alive.iter().copied().filter(with_evidence).collect();
        let is_silent = |node: &NodeId| {
            let timed_out = led_long_enough && !self.answers(*node, now_ms);
            !dead.contains(node) && (timed_out || self.is_missed(*node, alive, now_ms))
        };
        let silent: BTreeSet<NodeId> = alive.iter().copied().filter(is_silent).collect();
        if silent.is_empty() {
            return Verdict { dead, held_back: silent };
        }
        let gone_before = self
            .silenced_ms
            .iter()
            .filter(|(node, at)| !alive.contains(node) && now_ms.saturating_sub(**at) <= self.timeout_ms)
            .count();
        let is_quiet = |node: &&NodeId| {
            !dead.contains(node)
                && (silent.contains(node)
                    || self.silent_for_ms(**node, now_ms).is_none_or(|silent_ms| silent_ms > self.timeout_ms / 2))
        };
        let quiet = alive.iter().filter(is_quiet).count();
        let too_many = (dead.len() + quiet + gone_before) * 3 > alive.len() + gone_before;
        let heard = alive.iter().filter(|node| !dead.contains(node) && self.is_heard(**node, now_ms)).count();
        let hears_most = heard * 2 > alive.len() + gone_before;
        let is_certain = |node: &NodeId| !too_many || hears_most && self.is_missed(*node, alive, now_ms);
        let (certain, held_back): (BTreeSet<NodeId>, _) = silent.into_iter().partition(is_certain);
        dead.extend(certain);
        Verdict { dead, held_back }
    }

    /// How late a heartbeat may be.
    fn patience_ms(&self) -> u64 {
        (2 * self.pauses.longest_ms()).max(self.timeout_ms / 8)
    }

    fn is_heard(&self, node: NodeId, now_ms: u64) -> bool {
        self.silent_for_ms(node, now_ms).is_some_and(|silent| silent <= self.patience_ms())
    }

    /// Whether neither this leader nor most of the node's witnesses hear from the node. A witness counts only if this leader hears it.
    fn is_missed(&self, node: NodeId, alive: &BTreeSet<NodeId>, now_ms: u64) -> bool {
        let is_heard = |node: NodeId| self.is_heard(node, now_ms);
        // After a late tick, heartbeats may still be unread. So silence counts only from that tick on.
        let waited_ms = now_ms.saturating_sub(self.late_tick_ms);
        if is_heard(node) || waited_ms <= self.patience_ms() {
            return false;
        }
        let witnesses: Vec<NodeId> = witnesses_of(node, alive).filter(|witness| is_heard(*witness)).collect();
        let misses_it = |witness: &&NodeId| self.missed.get(witness).is_some_and(|missed| missed.contains(&node));
        2 * witnesses.iter().filter(misses_it).count() > witnesses.len()
    }

    /// The group has marked these nodes dead.
    pub fn declared_dead(&mut self, nodes: &[NodeId], now_ms: u64) {
        for node in nodes.iter().filter(|node| !self.refused.contains(node)) {
            self.silenced_ms.insert(*node, now_ms);
        }
    }
}

/// The longest pause that a living node made between two heartbeats, lately.
#[derive(Clone, Debug, Default)]
struct Pauses {
    period_began_ms: u64,
    longest_ms: u64,
    longest_before_ms: u64,
}

impl Pauses {
    fn add(&mut self, pause_ms: u64, now_ms: u64) {
        if now_ms.saturating_sub(self.period_began_ms) > PAUSES_PERIOD_MS {
            (self.period_began_ms, self.longest_before_ms, self.longest_ms) = (now_ms, self.longest_ms, 0);
        }
        self.longest_ms = self.longest_ms.max(pause_ms);
    }

    fn longest_ms(&self) -> u64 {
        self.longest_ms.max(self.longest_before_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Heartbeats of these nodes every 100 ms, from `from_ms` up to `until_ms`, with ticks between them. Each of the nodes
    /// misses `missed` if it watches it.
    fn run(detector: &mut FailureDetector, nodes: &[u64], missed: &[u64], from_ms: u64, until_ms: u64) {
        for now_ms in (from_ms..until_ms).step_by(50) {
            detector.tick(now_ms);
            for node in nodes.iter().filter(|_| now_ms.is_multiple_of(100)) {
                detector.heartbeat(NodeId(*node), missed.iter().copied().map(NodeId).collect(), now_ms);
            }
        }
    }

    fn nodes(ids: std::ops::RangeInclusive<u64>) -> BTreeSet<NodeId> {
        ids.map(NodeId).collect()
    }

    /// P19 (failover). Guards against waiting for the whole timeout although no server hears a node, and against believing witnesses
    /// while the leader hears the node.
    #[test]
    fn a_node_that_nobody_hears_is_dead_within_a_fraction_of_the_timeout() {
        let alive = nodes(1..=3);
        let mut detector = FailureDetector::new(1_500, 0);
        run(&mut detector, &[1, 2, 3], &[3], 0, 5_000);
        assert_eq!(detector.verdict(&alive, 5_000), Verdict::default(), "the leader hears it");
        run(&mut detector, &[1, 2], &[3], 5_000, 5_150);
        assert_eq!(detector.verdict(&alive, 5_100), Verdict::default(), "one heartbeat may be late");
        run(&mut detector, &[1, 2], &[3], 5_150, 5_250);
        assert_eq!(detector.verdict(&alive, 5_200).dead, nodes(3..=3));
        let mut detector = FailureDetector::new(1_500, 0);
        run(&mut detector, &[1, 2, 3], &[], 0, 5_000);
        run(&mut detector, &[1, 2], &[], 5_000, 6_350);
        assert_eq!(detector.verdict(&alive, 6_350), Verdict::default(), "the witnesses hear it");
    }

    /// P19 (failover). Guards against false alarms on a busy machine, where heartbeats come late.
    #[test]
    fn irregular_heartbeats_get_more_time() {
        let alive = nodes(1..=3);
        let mut detector = FailureDetector::new(1_500, 0);
        run(&mut detector, &[1, 2, 3], &[], 0, 5_000);
        // Node 3 is late once.
        run(&mut detector, &[1, 2], &[], 5_000, 5_300);
        run(&mut detector, &[1, 2, 3], &[], 5_300, 8_000);
        run(&mut detector, &[1, 2], &[3], 8_000, 8_700);
        assert_eq!(detector.verdict(&alive, 8_600), Verdict::default());
        run(&mut detector, &[1, 2], &[3], 8_700, 8_800);
        assert_eq!(detector.verdict(&alive, 8_750).dead, nodes(3..=3));
    }

    /// P19 (failover). Guards against a new leader that waits for the whole timeout after a machine with a viewleader and
    /// a storage node was lost, and against a new leader that declares nodes dead which haven't found it yet.
    #[test]
    fn a_new_leader_believes_the_witnesses() {
        let alive = nodes(1..=3);
        let mut detector = FailureDetector::new(1_500, 0);
        run(&mut detector, &[1], &[3], 0, 300);
        assert_eq!(detector.verdict(&alive, 250).dead, BTreeSet::new(), "node 2 has not registered yet");
        run(&mut detector, &[1, 2], &[3], 300, 400);
        assert_eq!(detector.verdict(&alive, 350).dead, nodes(3..=3));
    }

    /// P19 (failover). Guards against partitions that wait for an operator after a zone with two of five nodes was lost, and
    /// against a leader on the smaller side of a cut that declares the larger side dead.
    #[test]
    fn a_lost_zone_is_dead_if_most_nodes_agree() {
        let dead_after = |heard: &[u64], missed: &[u64]| {
            let mut detector = FailureDetector::new(1_500, 0);
            run(&mut detector, &[1, 2, 3, 4, 5], &[], 0, 5_000);
            run(&mut detector, heard, missed, 5_000, 8_000);
            detector.verdict(&nodes(1..=5), 8_000).dead
        };
        assert_eq!(dead_after(&[1, 2, 3], &[4, 5]), nodes(4..=5));
        assert_eq!(dead_after(&[1, 2, 3], &[]), BTreeSet::new(), "only the leader misses them");
        assert_eq!(dead_after(&[1, 2], &[3, 4, 5]), BTreeSet::new());
    }

    /// P19 (failover). Guards against a leader that is cut off from all nodes and declares the first third dead
    /// before it notices the silence of the others.
    #[test]
    fn nodes_that_fall_silent_one_after_the_other_count_together() {
        let alive = nodes(1..=6);
        let mut detector = FailureDetector::new(1_000, 0);
        // Their last heartbeats arrived 20 ms apart.
        for node in &alive {
            detector.registered(*node, 5_000 + 20 * node.0);
        }
        for now_ms in (5_000..8_000).step_by(10) {
            detector.tick(now_ms);
            assert_eq!(detector.verdict(&alive, now_ms).dead, BTreeSet::new(), "at {now_ms}");
        }
        // A single silent node is not held back.
        for node in (1..=5).map(NodeId) {
            detector.registered(node, 8_000);
        }
        assert_eq!(detector.verdict(&alive, 8_010).dead, BTreeSet::from([NodeId(6)]));
    }

    /// P19 (failover). Guards against counting nodes whose death is proven towards the third, and against
    /// forgetting those that were just declared dead without proof.
    #[test]
    fn only_silence_counts_towards_the_third() {
        let alive = nodes(1..=6);
        let still = nodes(3..=6);
        for refused in [true, false] {
            let mut detector = FailureDetector::new(1_000, 0);
            for now_ms in (0..3_000).step_by(100) {
                detector.tick(now_ms);
                alive.iter().for_each(|node| detector.registered(*node, now_ms));
            }
            if refused {
                detector.refused(NodeId(1));
                detector.refused(NodeId(2));
            }
            detector.declared_dead(&[NodeId(1), NodeId(2)], 3_000);
            // One of the other four falls silent.
            for now_ms in (3_000..3_990).step_by(10) {
                detector.tick(now_ms);
                (4..=6).for_each(|node| detector.registered(NodeId(node), now_ms));
            }
            let verdict = detector.verdict(&still, 3_990);
            let (dead, held_back) = if refused { (1, 0) } else { (0, 1) };
            assert_eq!((verdict.dead.len(), verdict.held_back.len()), (dead, held_back), "refused: {refused}");
        }
    }
}
