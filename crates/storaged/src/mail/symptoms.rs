//! P37 (sick servers): what this node has noticed about other nodes, and what the viewleader has said about this one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use types::{NodeId, PartitionId, Seq};

/// A follower that is only slow confirms something within this time.
const STUCK_AFTER: Duration = Duration::from_secs(6);

#[derive(Debug, Default)]
pub(crate) struct Symptoms(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The followers that lack committed changes: how far each has confirmed the log, and since when.
    lagging: BTreeMap<PartitionId, Vec<(NodeId, Seq, Instant)>>,
    unreachable: BTreeSet<NodeId>,
    own_sickness: Option<String>,
}

impl Symptoms {
    fn lock(&self) -> MutexGuard<'_, State> {
        // Nothing that runs under the lock leaves the state half-changed.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the lagging followers of a partition that this node serves. Each comes with how far it has confirmed the log.
    pub(crate) fn set_lagging(&self, partition: PartitionId, followers: &[(NodeId, Seq)], now: Instant) {
        let mut state = self.lock();
        let before = state.lagging.remove(&partition).unwrap_or_default();
        let with_time = |&(node, seq): &(NodeId, Seq)| {
            before.iter().copied().find(|known| (known.0, known.1) == (node, seq)).unwrap_or((node, seq, now))
        };
        if !followers.is_empty() {
            state.lagging.insert(partition, followers.iter().map(with_time).collect());
        }
    }

    pub(crate) fn stuck_followers(&self, now: Instant) -> BTreeSet<NodeId> {
        let state = self.lock();
        state
            .lagging
            .values()
            .flatten()
            .filter(|(.., since)| *since + STUCK_AFTER <= now)
            .map(|(node, ..)| *node)
            .collect()
    }

    /// The watched nodes that don't answer probes.
    pub(crate) fn set_unreachable(&self, nodes: BTreeSet<NodeId>) {
        self.lock().unreachable = nodes;
    }

    pub(crate) fn unreachable(&self) -> BTreeSet<NodeId> {
        self.lock().unreachable.clone()
    }

    /// Why the viewleader doesn't rely on this node. Empty: it does.
    pub(crate) fn set_own_sickness(&self, why: String) {
        self.lock().own_sickness = Some(why).filter(|why| !why.is_empty());
    }

    pub(crate) fn own_sickness(&self) -> Option<String> {
        self.lock().own_sickness.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a false alarm about a follower that is always behind but keeps confirming, and against missing one that
    /// doesn't.
    #[test]
    fn only_a_follower_without_progress_is_stuck() {
        let (symptoms, began) = (Symptoms::default(), Instant::now());
        let (slow, stuck) = (NodeId(2), NodeId(3));
        for second in 0..=STUCK_AFTER.as_secs() {
            let now = began + Duration::from_secs(second);
            symptoms.set_lagging(PartitionId(0), &[(slow, Seq(second)), (stuck, Seq(7))], now);
            assert_eq!(symptoms.stuck_followers(now).is_empty(), second < STUCK_AFTER.as_secs());
        }
        assert_eq!(symptoms.stuck_followers(began + STUCK_AFTER), BTreeSet::from([stuck]));
        symptoms.set_lagging(PartitionId(0), &[], began + STUCK_AFTER);
        assert!(symptoms.stuck_followers(began + 9 * STUCK_AFTER).is_empty());
    }
}
