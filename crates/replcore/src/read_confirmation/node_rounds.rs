//! P17 (confirmed reads), for all partitions at once.
//!
//! Before a primary answers a read, it asks its followers whether they have promised a later term. A node with many busy
//! partitions would send many such questions to the same few nodes. But promises change only when a partition gets a new
//! primary. So every node counts those changes, and one question for the count replaces all others:
//!
//! ```text
//! n1 to n2: p7, have you promised a later term than 4?    n2: no, and my count is 31
//! n1 to n2: what is your count?                           n2: still 31, so p7 would answer as before
//! n1 to n2: what is your count?                           n2: 32, so n1 asks p7 again
//! ```
//!
//! The question for the count is sent after the reads have arrived, like the questions that it replaces. All replicas on
//! a node share its count, so a change of one partition costs the others one question each.
//!
//! Replicas don't know any of this. Their driver passes their messages through [`NodeRounds`], and counts with
//! [`Replica::confirms_from`](crate::Replica::confirms_from).

use crate::message::{Body, Message, PromiseCount};
use crate::stable_hash::hash_table;
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{Hash, Hasher};
use types::{NodeId, PartitionId, Term};

/// How many questions may wait for a peer's count. Beyond that the oldest are forgotten, and their replicas repeat them.
const QUESTIONS_MAX: usize = 1 << 16;

/// The questions of some replicas on one node, by the peer that is asked.
#[derive(Clone, Hash, Debug, Default)]
pub struct NodeRounds(BTreeMap<NodeId, PeerRounds>);

#[derive(Clone, Debug, Default)]
struct PeerRounds {
    /// The last term that each replica on the peer has confirmed, and the peer's count at that moment.
    confirmed: FxHashMap<PartitionId, (Term, PromiseCount)>,
    /// Questions since the last round.
    new: Vec<Question>,
    /// P100 (glances): the next round is needed even without questions.
    is_wanted: bool,
    /// Rounds without an answer, the oldest first.
    open: VecDeque<(u64, Vec<Question>)>,
    /// The number of questions in these rounds.
    questions: usize,
    last_round: u64,
}

impl Hash for PeerRounds {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let PeerRounds { confirmed, new, is_wanted, open, questions, last_round } = self;
        hash_table(confirmed, hasher);
        (new, is_wanted, open, questions, last_round).hash(hasher);
    }
}

/// A primary's question to its replica on the peer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Question {
    partition: PartitionId,
    term: Term,
    nonce: u64,
}

/// What follows from a peer's count.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CountAnswer {
    /// Answers that the peer's replicas would give. Pass them on to the replicas that have asked.
    pub confirmed: Vec<(PartitionId, Message)>,
    /// Questions that the peer's replicas have to answer themselves. Send them.
    pub unconfirmed: Vec<(PartitionId, Message)>,
}

impl NodeRounds {
    /// A replica sends a message. Returns what has to leave now. `None`: the next round asks for it.
    pub fn on_send(
        &mut self,
        to: NodeId,
        partition: PartitionId,
        message: Message,
        own_count: PromiseCount,
    ) -> Option<Message> {
        let Message { term, body } = message;
        let body = match body {
            Body::Confirm { nonce } => {
                let peer = self.0.entry(to).or_default();
                if peer.confirmed.get(&partition).is_some_and(|(confirmed, _)| *confirmed == term) {
                    peer.new.push(Question { partition, term, nonce });
                    return None;
                }
                Body::Confirm { nonce }
            }
            Body::Confirmed { nonce, .. } => Body::Confirmed { nonce, promises: own_count },
            body => body,
        };
        Some(Message { term, body })
    }

    /// A replica is about to receive a message.
    pub fn on_receive(&mut self, from: NodeId, partition: PartitionId, message: &Message) {
        if let Body::Confirmed { promises, .. } = message.body {
            self.0.entry(from).or_default().confirmed.insert(partition, (message.term, promises));
        }
    }

    /// The peer's count when its replica last confirmed this term.
    pub(super) fn confirmed_at(&self, peer: NodeId, partition: PartitionId, term: Term) -> Option<PromiseCount> {
        let (confirmed, promises) = self.0.get(&peer)?.confirmed.get(&partition)?;
        (*confirmed == term).then_some(*promises)
    }

    /// Makes sure that [`NodeRounds::begin`] asks the peer, and returns the number of that round.
    pub(super) fn next_round(&mut self, peer: NodeId) -> u64 {
        let peer = self.0.entry(peer).or_default();
        peer.is_wanted = true;
        peer.last_round + 1
    }

    /// Whether this round was asked at all.
    pub(super) fn has_asked(&self, peer: NodeId, round: u64) -> bool {
        self.0.get(&peer).is_some_and(|peer| round <= peer.last_round)
    }

    /// Begins a round with every peer for which there are new questions, and returns what to ask. To be called when the
    /// replicas have been flushed.
    pub fn begin(&mut self) -> impl Iterator<Item = (NodeId, Message)> + '_ {
        self.0.iter_mut().filter(|(_, peer)| peer.is_wanted || !peer.new.is_empty()).map(|(node, peer)| {
            (peer.last_round, peer.is_wanted) = (peer.last_round + 1, false);
            peer.questions += peer.new.len();
            if !peer.new.is_empty() {
                peer.open.push_back((peer.last_round, std::mem::take(&mut peer.new)));
            }
            while peer.questions > QUESTIONS_MAX
                && let Some((_, forgotten)) = peer.open.pop_front()
            {
                peer.questions -= forgotten.len();
            }
            (*node, Message { term: Term(0), body: Body::CountPromises { round: peer.last_round } })
        })
    }

    /// The peer's count, as it was after `round` had been asked.
    pub fn on_counted(&mut self, from: NodeId, round: u64, promises: PromiseCount) -> CountAnswer {
        let mut answer = CountAnswer::default();
        let Some(peer) = self.0.get_mut(&from).filter(|peer| round <= peer.last_round) else { return answer };
        while let Some((_, questions)) = peer.open.pop_front_if(|(asked, _)| *asked <= round) {
            peer.questions -= questions.len();
            for Question { partition, term, nonce } in questions {
                if peer.confirmed.get(&partition) == Some(&(term, promises)) {
                    let body = Body::Confirmed { nonce, promises };
                    answer.confirmed.push((partition, Message { term, body }));
                } else {
                    peer.confirmed.remove(&partition);
                    answer.unconfirmed.push((partition, Message { term, body: Body::Confirm { nonce } }));
                }
            }
        }
        answer
    }

    /// Messages to and from this peer may be lost. The replicas repeat their questions.
    pub fn on_stream_changed(&mut self, peer: NodeId) {
        if let Some(peer) = self.0.get_mut(&peer) {
            peer.new.clear();
            peer.open.clear();
            peer.questions = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::single_replica::SingleReplica;

    const PEER: NodeId = NodeId(2);

    fn message(term: u64, body: Body) -> Message {
        Message { term: Term(term), body }
    }

    /// Asks for several partitions. Returns how many questions go to their replicas, and how many rounds begin.
    fn ask(rounds: &mut NodeRounds, term: u64, partitions: &[u32], nonce: u64) -> (usize, usize) {
        let confirm = |partition: &u32| {
            let body = Body::Confirm { nonce };
            rounds.on_send(PEER, PartitionId(*partition), message(term, body), PromiseCount(1))
        };
        let sent = partitions.iter().filter_map(confirm).count();
        (sent, rounds.begin().count())
    }

    fn confirmed(rounds: &mut NodeRounds, term: u64, partition: u32, count: u64) {
        let body = Body::Confirmed { nonce: 1, promises: PromiseCount(count) };
        rounds.on_receive(PEER, PartitionId(partition), &message(term, body));
    }

    fn partitions(messages: &[(PartitionId, Message)]) -> Vec<u32> {
        messages.iter().map(|(partition, _)| partition.0).collect()
    }

    /// Guards P17 against reads that are confirmed by a replica which has promised a later term since its last answer.
    #[test]
    fn only_an_unchanged_count_confirms() {
        let mut rounds = NodeRounds::default();
        assert_eq!(ask(&mut rounds, 4, &[7, 8], 1), (2, 0), "nothing is known yet");
        confirmed(&mut rounds, 4, 7, 31);
        assert_eq!(ask(&mut rounds, 4, &[7, 8], 2), (1, 1));
        let answer = rounds.on_counted(PEER, 1, PromiseCount(31));
        let body = Body::Confirmed { nonce: 2, promises: PromiseCount(31) };
        assert_eq!(answer.confirmed, [(PartitionId(7), message(4, body))]);
        confirmed(&mut rounds, 4, 8, 32);
        assert_eq!(ask(&mut rounds, 4, &[7, 8], 3), (0, 1));
        let answer = rounds.on_counted(PEER, 2, PromiseCount(32));
        assert_eq!((partitions(&answer.confirmed), partitions(&answer.unconfirmed)), (vec![8], vec![7]));
        assert_eq!(ask(&mut rounds, 5, &[8], 4), (1, 0), "a new term has to be confirmed first");
        assert_eq!(ask(&mut rounds, 4, &[7], 4), (1, 0), "its promise may have changed");
    }

    /// Guards P17 against a count that was taken before the reads arrived.
    #[test]
    fn an_answer_counts_only_for_earlier_questions() {
        let mut rounds = NodeRounds::default();
        confirmed(&mut rounds, 4, 7, 31);
        confirmed(&mut rounds, 4, 8, 31);
        ask(&mut rounds, 4, &[7], 1);
        ask(&mut rounds, 4, &[8], 1);
        assert_eq!(partitions(&rounds.on_counted(PEER, 1, PromiseCount(31)).confirmed), [7]);
        assert_eq!(rounds.on_counted(PEER, 1, PromiseCount(31)), CountAnswer::default(), "the answer came twice");
        assert_eq!(rounds.on_counted(PEER, 9, PromiseCount(31)), CountAnswer::default(), "this round does not exist");
        assert_eq!(partitions(&rounds.on_counted(PEER, 2, PromiseCount(31)).confirmed), [8]);
        ask(&mut rounds, 4, &[7], 2);
        rounds.on_stream_changed(PEER);
        assert_eq!(rounds.on_counted(PEER, 3, PromiseCount(31)), CountAnswer::default(), "the replica asks again");
    }

    /// Guards against questions that gather without limit while a peer hangs.
    #[test]
    fn questions_to_a_silent_peer_are_limited() {
        let mut rounds = NodeRounds::default();
        confirmed(&mut rounds, 4, 7, 31);
        for nonce in 0..QUESTIONS_MAX as u64 + 10 {
            ask(&mut rounds, 4, &[7], nonce);
        }
        assert_eq!(rounds.0[&PEER].open.len(), QUESTIONS_MAX);
    }

    /// Guards P17 against promises that change without being counted.
    #[test]
    fn whatever_ends_a_confirmation_is_counted() {
        let mut node = SingleReplica::new(2);
        assert_eq!(node.replica.confirms_from(), None);
        node.view(2, 2, &[1, 2, 3], None, &[]);
        assert_eq!(node.replica.confirms_from(), Some(Term(2)));
        node.receive(3, 5, Body::Seal);
        assert_eq!(node.replica.confirms_from(), Some(Term(5)));
        node.step(crate::Event::Damaged);
        assert_eq!(node.replica.confirms_from(), None);
    }
}
