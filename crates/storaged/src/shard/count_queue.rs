//! The reads that wait for a follower's promise count, and which followers answer soon enough for that.

use super::spare_questions::HOLD_MS;
use crate::basics::clock::Moment;
use crate::mail::client_request::ClientRequest;
use crate::mail::outbox::client::ClientOutbox;
use crate::mail::request_counts::Answered;
use replcore::AwaitedCount;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use types::NodeId;

#[derive(Debug)]
pub(super) struct CountedRead {
    pub(super) outbox: Arc<ClientOutbox>,
    pub(super) request: ClientRequest,
    pub(super) arrived: Answered,
    pub(super) awaited: AwaitedCount,
    pub(super) due: Moment,
}

#[derive(Debug, Default)]
pub(super) struct CountQueue(BTreeMap<NodeId, Follower>);

#[derive(Debug, Default)]
struct Follower {
    /// The oldest first.
    reads: VecDeque<CountedRead>,
    /// A round without an answer, and when it began.
    timed: Option<(u64, Moment)>,
    /// The last timed round took longer than a read may wait.
    is_far: bool,
}

/// A follower's queue keeps room for so many reads.
const IDLE_CAPACITY: usize = 64;

impl CountQueue {
    pub(super) fn push(&mut self, follower: NodeId, read: CountedRead) {
        self.0.entry(follower).or_default().reads.push_back(read);
    }

    /// The oldest read of this follower, if its answer has come.
    pub(super) fn take_answered(
        &mut self,
        follower: NodeId,
        is_answered: impl Fn(&AwaitedCount) -> bool,
    ) -> Option<CountedRead> {
        let reads = &mut self.0.get_mut(&follower)?.reads;
        let read = reads.pop_front_if(|read| is_answered(&read.awaited));
        if read.is_none() {
            reads.shrink_to(IDLE_CAPACITY.max(2 * reads.len()));
        }
        read
    }

    /// When the next read is overdue.
    pub(super) fn next_due(&self) -> Option<Moment> {
        self.0.values().filter_map(|follower| Some(follower.reads.front()?.due)).min()
    }

    pub(super) fn take_overdue(&mut self, now: Moment) -> Option<CountedRead> {
        self.0.values_mut().find_map(|follower| follower.reads.pop_front_if(|read| read.due <= now))
    }

    /// The follower is asked for its count, for whatever reads.
    pub(super) fn round_begins(&mut self, follower: NodeId, round: u64, now: Moment) {
        self.0.entry(follower).or_default().timed.get_or_insert((round, now));
    }

    pub(super) fn round_ends(&mut self, follower: NodeId, round: u64, now: Moment) {
        let Some(Follower { timed, is_far, .. }) = self.0.get_mut(&follower) else { return };
        if let Some((_, began)) = timed.take_if(|(timed, _)| *timed <= round) {
            *is_far = began.after_ms(HOLD_MS) <= now;
        }
    }

    pub(super) fn is_near(&self, follower: NodeId) -> bool {
        self.0.get(&follower).is_none_or(|follower| !follower.is_far)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against reads that wait in vain for a distant follower, and against one late answer that counts for ever.
    #[test]
    fn a_follower_is_near_while_its_answers_come_in_time() {
        let (mut reads, follower) = (CountQueue::default(), NodeId(2));
        reads.round_begins(follower, 1, Moment(0));
        reads.round_begins(follower, 2, Moment(HOLD_MS));
        reads.round_ends(follower, 1, Moment(HOLD_MS));
        assert!(!reads.is_near(follower));
        reads.round_begins(follower, 3, Moment(10));
        reads.round_ends(follower, 2, Moment(10));
        assert!(!reads.is_near(follower), "that was the answer to an earlier round");
        reads.round_ends(follower, 3, Moment(11));
        assert!(reads.is_near(follower));
    }
}
