//! P17 (confirmed reads), without a question: a follower that forwards a read *vouches* for the primary's term.
//!
//! ```text
//! client to n2: get k
//! n2 to n1:     get k, and I know no later term than 4
//! n1 to n2:     the value
//! ```
//!
//! With three replicas, the two nodes are a majority. So no later primary can have answered anything before the read began.
//!
//! The follower need not ask its replica. P6 (addressed messages): no replica promises a term that its node's newest view
//! does not know.
//!
//! A client can fetch the follower's word itself, while the primary reads: see `client/src/receipts.rs`.

use types::{Configuration, NodeId, Term};

/// The term for which `node` vouches when it forwards a read. `None` if it is no majority together with the primary.
///
/// `configuration` must come from the node's newest view, taken after the read has arrived.
pub fn vouched_term(node: NodeId, configuration: &Configuration) -> Option<Term> {
    let is_follower = configuration.replicas.iter().skip(1).any(|follower| *follower == node);
    (is_follower && Configuration::majority_of(&configuration.replicas) <= 2).then_some(configuration.term)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::single_replica::{SingleReplica, answers};
    use crate::{Answer, Event, Token};

    /// Guards P17 against two nodes that a later primary can do without.
    #[test]
    fn only_a_follower_that_completes_a_majority_vouches() {
        let vouching = |replicas: u64| {
            let (replicas, learner) = ((1..=replicas).map(NodeId).collect(), Some(NodeId(8)));
            let configuration = Configuration { term: Term(4), replicas, learner, prior: vec![NodeId(9)] };
            (1..=9).filter(|node| vouched_term(NodeId(*node), &configuration).is_some()).collect::<Vec<_>>()
        };
        assert_eq!([1, 2, 3, 4, 5].map(vouching), [vec![], vec![2], vec![2, 3], vec![], vec![]]);
    }

    /// Guards P17 against a node that has lost the partition and won it back, but has heard of neither.
    #[test]
    fn a_read_skips_its_round_only_in_the_vouched_term() {
        let read = |term| {
            let event = Event::VouchedRead { token: Token(1), key: "k".into(), term: Term(term) };
            answers(SingleReplica::serving(None).step(event))
        };
        assert_eq!([1, 2, 4].map(read), [vec![], vec![Answer::NotFound], vec![]]);
    }
}
