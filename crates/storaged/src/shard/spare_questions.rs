//! Holds back the questions that a read doesn't need while all is well.
//!
//! P17 (confirmed reads): a primary asks all followers, but a majority is enough. With three replicas, one of the two questions
//! is spare. It waits here, and is dropped when the read is confirmed. If that takes a few milliseconds, it leaves after all,
//! and for a while nothing is held back. So a slow or distant follower delays only a few reads, and only briefly.
//!
//! Safety doesn't depend on any of this: to a replica, it looks like a network that delays and loses messages.

use crate::basics::clock::Moment;
use std::collections::VecDeque;
use types::{NodeId, PartitionId, Term};

/// How long a question is held back at most.
pub(super) const HOLD_MS: u64 = 3;
/// How long all followers are asked after a question was overdue.
const ASK_ALL_MS: u64 = 100;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Question {
    pub(super) to: NodeId,
    pub(super) partition: PartitionId,
    pub(super) term: Term,
    pub(super) nonce: u64,
}

#[derive(Debug, Default)]
pub(super) struct SpareQuestions {
    /// Each with the moment when it is overdue, the oldest first.
    held: VecDeque<(Moment, Question)>,
    asks_all_until: Moment,
}

/// Whether `own` has a majority of `replicas` without asking `follower`. A node prefers those whose IDs follow its own, so its
/// partitions ask the same nodes, and all nodes are asked equally often.
pub(super) fn is_spare(follower: NodeId, own: NodeId, replicas: &[NodeId], is_up: impl Fn(NodeId) -> bool) -> bool {
    let distance = |node| distance(own, node);
    let preferred = replicas.iter().filter(|&&node| node != own && distance(node) < distance(follower) && is_up(node));
    preferred.count() >= replicas.len() / 2
}

/// The reachable follower that `own` prefers to all others.
pub(super) fn asked_first(own: NodeId, replicas: &[NodeId], is_up: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    replicas.iter().copied().filter(|&node| node != own && is_up(node)).min_by_key(|&node| distance(own, node))
}

fn distance(own: NodeId, node: NodeId) -> u64 {
    node.0.wrapping_sub(own.0)
}

impl SpareQuestions {
    /// A follower is late, so for a while nothing is held back.
    pub(super) fn ask_all(&mut self, now: Moment) {
        self.asks_all_until = now.after_ms(ASK_ALL_MS);
    }

    pub(super) fn asks_all(&self, now: Moment) -> bool {
        now < self.asks_all_until
    }

    /// Returns false if the question has to leave now.
    pub(super) fn hold(&mut self, question: Question, now: Moment) -> bool {
        let holds = !self.asks_all(now);
        if holds {
            self.held.push_back((now.after_ms(HOLD_MS), question));
        }
        holds
    }

    /// When the next question is overdue.
    pub(super) fn next_due(&self) -> Option<Moment> {
        self.held.front().map(|(due, _)| *due)
    }

    /// The next question that has to leave after all. Drops those that are no longer open.
    pub(super) fn take_overdue(&mut self, now: Moment, is_open: impl Fn(&Question) -> bool) -> Option<Question> {
        while self.held.pop_front_if(|(_, question)| !is_open(question)).is_some() {}
        if self.next_due()? <= now {
            self.ask_all(now);
        }
        self.held.pop_front_if(|_| now < self.asks_all_until).map(|(_, question)| question)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against reads that always wait for a spare question, because too few others were asked.
    #[test]
    fn a_majority_of_reachable_replicas_is_asked_at_once() {
        let asked = |own, replicas: u64, down| {
            let replicas: Vec<NodeId> = (1..=replicas).map(NodeId).collect();
            let followers = replicas.iter().filter(|node| node.0 != own && node.0 != down);
            let asked = followers.filter(|node| !is_spare(**node, NodeId(own), &replicas, |node| node.0 != down));
            asked.map(|node| node.0).collect::<Vec<_>>()
        };
        assert_eq!([asked(1, 3, 0), asked(3, 3, 0), asked(1, 3, 2), asked(1, 2, 0)], [[2], [1], [3], [2]]);
        assert_eq!([asked(4, 5, 0), asked(1, 4, 0)], [[1, 5], [2, 3]]);
    }

    /// Guards against reads that hang with one follower although the other one would answer.
    #[test]
    fn a_question_leaves_only_if_its_read_still_waits() {
        let question = |nonce| Question { to: NodeId(3), partition: PartitionId(0), term: Term(1), nonce };
        let mut spare = SpareQuestions::default();
        assert!(spare.hold(question(1), Moment(0)) && spare.hold(question(2), Moment(0)));
        assert_eq!(spare.take_overdue(Moment(HOLD_MS - 1), |_| true), None);
        assert_eq!(spare.take_overdue(Moment(HOLD_MS), |question| question.nonce == 2), Some(question(2)));
        assert_eq!(spare.next_due(), None);
        assert!(!spare.hold(question(3), Moment(HOLD_MS)));
        assert!(spare.hold(question(4), Moment(HOLD_MS + ASK_ALL_MS)));
    }
}
