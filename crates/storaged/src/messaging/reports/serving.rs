//! The partitions that this node serves as primary, and how their followers keep up.

use parking_lot::Mutex;
use replcore::{Hindrance, Replica};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use types::{NodeId, PartitionId, Seq, Term};
use wire::convert::nodes_to_wire;
use wire::v1;

/// P37 (sick servers): a follower that is only slow confirms something within this time.
const STUCK_AFTER: Duration = Duration::from_secs(6);

#[derive(Debug)]
pub(crate) struct Serving {
    state: Mutex<State>,
    hurry: Arc<Notify>,
}

#[derive(Debug, Default)]
struct State {
    served: BTreeMap<PartitionId, Served>,
    /// Partitions whose latest state this session has not sent. The node has stopped serving those that `served` lacks.
    changed: BTreeSet<PartitionId>,
    /// When this node last began to serve a partition.
    began: Option<Instant>,
}

#[derive(Debug, Default)]
struct Served {
    term: Term,
    behind: Vec<NodeId>,
    /// Since when at least one follower has been behind without a break.
    behind_since: Option<Instant>,
    /// [`Followers::confirmed`], with the time since which each position has not changed.
    confirmed: Vec<(NodeId, Seq, Instant)>,
    filled: Option<NodeId>,
    is_blocked: bool,
    hindrance: Option<Hindrance>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Followers {
    pub(crate) behind: Vec<NodeId>,
    /// The followers in `behind` that vote, and how far each has confirmed the log.
    pub(crate) confirmed: Vec<(NodeId, Seq)>,
    /// The learner that has caught up.
    pub(crate) filled: Option<NodeId>,
    /// Writes have to wait, because too few followers confirm entries.
    pub(crate) is_blocked: bool,
    /// What keeps the learner from catching up.
    pub(crate) hindrance: Option<Hindrance>,
}

impl Followers {
    pub(crate) fn of(primary: &Replica) -> Followers {
        let behind = primary.lagging_followers();
        let confirmed = behind.iter().filter_map(|node| Some((*node, primary.confirmed_by(*node)?))).collect();
        let (is_blocked, hindrance) = (primary.is_blocked(), primary.learner_hindrance());
        Followers { behind, confirmed, filled: primary.caught_up_learner(), is_blocked, hindrance }
    }
}

impl Serving {
    pub(super) fn new(hurry: Arc<Notify>) -> Serving {
        Serving { state: Mutex::default(), hurry }
    }

    /// This node begins (`Some`) or ceases (`None`) to serve a partition.
    pub(crate) fn set_term(&self, partition: PartitionId, serves: Option<(Term, Followers)>, now: Instant) {
        let mut state = self.state.lock();
        state.changed.insert(partition);
        state.served.remove(&partition);
        if let Some((term, followers)) = serves {
            state.began = Some(now);
            state.served.entry(partition).or_insert(Served { term, ..Served::default() }).follow(followers, now);
        }
    }

    pub(crate) fn set_followers(&self, partition: PartitionId, followers: Followers, now: Instant) {
        let state = &mut *self.state.lock();
        let Some(served) = state.served.get_mut(&partition) else { return };
        let sent = (&served.behind, served.filled, served.is_blocked, served.hindrance);
        if sent != (&followers.behind, followers.filled, followers.is_blocked, followers.hindrance) {
            state.changed.insert(partition);
        }
        // The viewleader waits for a learner to catch up.
        if followers.filled.is_some() && served.filled != followers.filled {
            self.hurry.notify_one();
        }
        served.follow(followers, now);
    }

    pub(crate) fn partitions(&self) -> BTreeSet<PartitionId> {
        self.state.lock().served.keys().copied().collect()
    }

    /// How many followers are behind, and for how long the first one has been.
    pub(crate) fn lag(&self) -> (usize, Duration) {
        let state = self.state.lock();
        let since = state.served.values().filter_map(|served| served.behind_since).min();
        let followers = state.served.values().map(|served| served.behind.len()).sum();
        (followers, since.map_or(Duration::ZERO, |since| since.elapsed()))
    }

    /// The followers that are behind and have confirmed nothing new for [`STUCK_AFTER`].
    pub(crate) fn stuck_followers(&self, now: Instant) -> BTreeSet<NodeId> {
        let state = self.state.lock();
        let confirmed = state.served.values().flat_map(|served| &served.confirmed);
        confirmed.filter(|(.., since)| *since + STUCK_AFTER <= now).map(|(node, ..)| *node).collect()
    }

    /// The time since this node last began to serve a partition.
    pub(crate) fn served_for_ms(&self) -> u32 {
        self.state.lock().began.map_or(0, |began| u32::try_from(began.elapsed().as_millis()).unwrap_or(u32::MAX))
    }

    /// The changes since the last call.
    pub(crate) fn take(&self) -> Vec<v1::Serving> {
        let mut state = self.state.lock();
        let sent = std::mem::take(&mut state.changed).into_iter().map(|partition| {
            let served = state.served.get(&partition);
            v1::Serving {
                partition: partition.0,
                term: served.map_or(0, |served| served.term.0),
                behind: served.map_or_else(Vec::new, |served| nodes_to_wire(&served.behind)),
                filled: served.and_then(|served| served.filled).unwrap_or_default().0,
                blocked: served.is_some_and(|served| served.is_blocked),
                hindrance: match served.and_then(|served| served.hindrance) {
                    None => v1::Hindrance::None,
                    Some(Hindrance::Silent) => v1::Hindrance::Silent,
                    Some(Hindrance::Outrun) => v1::Hindrance::Outrun,
                }
                .into(),
            }
        });
        sent.collect()
    }

    pub(super) fn send_again(&self) {
        let mut state = self.state.lock();
        state.changed = state.served.keys().copied().collect();
    }
}

impl Served {
    fn follow(&mut self, Followers { behind, confirmed, filled, is_blocked, hindrance }: Followers, now: Instant) {
        let with_time = |(node, seq)| {
            self.confirmed.iter().copied().find(|known| (known.0, known.1) == (node, seq)).unwrap_or((node, seq, now))
        };
        self.confirmed = confirmed.into_iter().map(with_time).collect();
        self.behind_since = self.behind_since.or(Some(now)).filter(|_| !behind.is_empty());
        (self.behind, self.filled, self.is_blocked, self.hindrance) = (behind, filled, is_blocked, hindrance);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a false alarm about a follower that is always behind but keeps confirming, and against missing one that
    /// doesn't.
    #[test]
    fn only_a_follower_without_progress_is_stuck() {
        let (serving, began) = (Serving::new(Arc::default()), Instant::now());
        serving.set_term(PartitionId(0), Some((Term(1), Followers::default())), began);
        let (slow, stuck) = (NodeId(2), NodeId(3));
        for second in 0..=STUCK_AFTER.as_secs() {
            let now = began + Duration::from_secs(second);
            let confirmed = vec![(slow, Seq(second)), (stuck, Seq(7))];
            serving.set_followers(PartitionId(0), Followers { confirmed, ..Followers::default() }, now);
            assert_eq!(serving.stuck_followers(now).is_empty(), second < STUCK_AFTER.as_secs());
        }
        assert_eq!(serving.stuck_followers(began + STUCK_AFTER), BTreeSet::from([stuck]));
        serving.set_followers(PartitionId(0), Followers::default(), began + STUCK_AFTER);
        assert!(serving.stuck_followers(began + 9 * STUCK_AFTER).is_empty());
    }
}
