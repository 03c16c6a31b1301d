//! P19 (failover): the leader's backoff. A stuck partition that has just got another primary waits before it gets the next one, and a
//! primary that was stuck is not tried again before the others. A node that restarts repeatedly is avoided as a primary.

use std::collections::{BTreeMap, BTreeSet};
use types::{NodeId, PartitionId};

/// The first wait after a stuck partition got another primary. It doubles each time.
const WAIT_MIN_MS: u64 = 500;
/// P59 (known cures): the longest wait. It limits how much an earlier failure can delay the failover for the next one.
const WAIT_MAX_MS: u64 = 2_000;
/// After this time without another change of primary, the wait starts from the minimum again.
const WAIT_RESET_AFTER_MS: u64 = 120_000;
/// For this long, a primary that was stuck is the last choice for that partition. That is enough time to try five replicas.
const STUCK_REMEMBERED_MS: u64 = 5 * WAIT_MAX_MS;
/// A node that restarts this often within this time leads no partitions for a while.
const RESTARTS_MAX: usize = 2;
const RESTART_WINDOW_MS: u64 = 60_000;
const AVOIDED_FOR_MS: u64 = 60_000;

/// The backoff state of partitions and nodes, as one leader knows it.
#[derive(Clone, Debug, Default)]
pub struct Backoff {
    waits: BTreeMap<PartitionId, Wait>,
    /// When each stuck primary was replaced.
    replaced_ms: BTreeMap<(PartitionId, NodeId), u64>,
    restarts_ms: BTreeMap<NodeId, Vec<u64>>,
    avoided_until_ms: BTreeMap<NodeId, u64>,
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    since_ms: u64,
    wait_ms: u64,
}

impl Backoff {
    /// Whether a stuck partition may get another primary now.
    pub fn may_move(&self, partition: PartitionId, now_ms: u64) -> bool {
        self.waits.get(&partition).is_none_or(|last| now_ms.saturating_sub(last.since_ms) >= last.wait_ms)
    }

    /// A stuck partition got another primary than `from`.
    pub fn moved(&mut self, partition: PartitionId, from: NodeId, now_ms: u64) {
        self.replaced_ms.insert((partition, from), now_ms);
        let wait_ms = match self.waits.get(&partition) {
            Some(last) if now_ms.saturating_sub(last.since_ms) < WAIT_RESET_AFTER_MS => {
                (last.wait_ms * 2).min(WAIT_MAX_MS)
            }
            _ => WAIT_MIN_MS,
        };
        self.waits.insert(partition, Wait { since_ms: now_ms, wait_ms });
    }

    /// The nodes that were stuck as the primaries of these partitions a short time ago. Forgets older cases.
    pub fn stuck_lately(&mut self, now_ms: u64) -> BTreeSet<(PartitionId, NodeId)> {
        self.replaced_ms.retain(|_, at_ms| now_ms.saturating_sub(*at_ms) < STUCK_REMEMBERED_MS);
        self.replaced_ms.keys().copied().collect()
    }

    /// A node came back with a new process.
    pub fn restarted(&mut self, node: NodeId, now_ms: u64) {
        let restarts = self.restarts_ms.entry(node).or_default();
        restarts.retain(|at| now_ms.saturating_sub(*at) < RESTART_WINDOW_MS);
        restarts.push(now_ms);
        if restarts.len() >= RESTARTS_MAX {
            self.avoided_until_ms.insert(node, now_ms + AVOIDED_FOR_MS);
        }
    }

    /// The times of the node's last restarts. Replaying them through [`Backoff::restarted`] has the same effect as replaying all.
    pub fn last_restarts_ms(&self, node: NodeId) -> &[u64] {
        self.restarts_ms.get(&node).map_or(&[], |all| &all[all.len().saturating_sub(RESTARTS_MAX)..])
    }

    /// Nodes that should not lead partitions now, if others can.
    pub fn avoided(&self, now_ms: u64) -> BTreeSet<NodeId> {
        self.avoided_until_ms.iter().filter(|(_, until)| now_ms < **until).map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTITION: PartitionId = PartitionId(1);
    const NODE: NodeId = NodeId(1);

    /// Guards against a partition that was stuck often once and has to wait long ever after.
    #[test]
    fn the_wait_doubles_until_it_is_reset() {
        let mut backoff = Backoff::default();
        let mut now_ms = 1_000;
        let mut waits_ms = Vec::new();
        for _ in 0..5 {
            backoff.moved(PARTITION, NODE, now_ms);
            let wait_ms = backoff.waits[&PARTITION].wait_ms;
            assert!(!backoff.may_move(PARTITION, now_ms + wait_ms - 1));
            assert!(backoff.may_move(PARTITION, now_ms + wait_ms));
            waits_ms.push(wait_ms);
            now_ms += wait_ms;
        }
        assert_eq!(waits_ms, [500, 1_000, 2_000, 2_000, 2_000]);
        let last_ms = backoff.waits[&PARTITION].since_ms;
        let mut just_before = backoff.clone();
        just_before.moved(PARTITION, NODE, last_ms + WAIT_RESET_AFTER_MS - 1);
        assert_eq!(just_before.waits[&PARTITION].wait_ms, WAIT_MAX_MS);
        backoff.moved(PARTITION, NODE, last_ms + WAIT_RESET_AFTER_MS);
        assert_eq!(backoff.waits[&PARTITION].wait_ms, WAIT_MIN_MS);
    }

    /// Guards against avoiding a node because of restarts long ago, and against avoiding it forever.
    #[test]
    fn a_node_that_restarts_often_is_avoided_for_a_while() {
        let mut backoff = Backoff::default();
        backoff.restarted(NODE, 0);
        backoff.restarted(NODE, RESTART_WINDOW_MS);
        assert!(backoff.avoided(RESTART_WINDOW_MS).is_empty(), "the first restart is outside the window by now");
        let second_ms = 2 * RESTART_WINDOW_MS - 1;
        backoff.restarted(NODE, second_ms);
        assert_eq!(backoff.avoided(second_ms), BTreeSet::from([NODE]));
        assert_eq!(backoff.avoided(second_ms + AVOIDED_FOR_MS - 1), BTreeSet::from([NODE]));
        assert!(backoff.avoided(second_ms + AVOIDED_FOR_MS).is_empty());
    }
}
