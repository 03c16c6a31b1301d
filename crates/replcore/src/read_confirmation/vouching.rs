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
//! A client can fetch the follower's word itself, while the primary reads. [`types::receipt`] has the client's half.

use types::receipt::Receipt;
use types::{Configuration, NodeId, Term};

/// A node that is asked to vouch. It must answer by its newest view, taken after the request has arrived.
#[derive(Clone, Copy, Debug)]
pub struct VouchingNode {
    /// The node itself.
    pub node: NodeId,
    /// P3 (damage): such a replica counts for no majority, and `dhtctl recover` relies on that. So its node vouches for nothing.
    pub has_damaged_replica: bool,
}

impl VouchingNode {
    /// The term for which it vouches when it forwards a read. `None` if it is no majority together with the primary.
    pub fn vouched_term(self, configuration: &Configuration) -> Option<Term> {
        let is_follower = configuration.replicas.iter().skip(1).any(|follower| *follower == self.node);
        let completes_majority = is_follower && Configuration::majority_of(&configuration.replicas) <= 2;
        (completes_majority && !self.has_damaged_replica).then_some(configuration.term)
    }

    /// Its receipt for a client's batch. `map_digest` is that of its view.
    pub fn receipt(self, batch: u64, map_digest: u64) -> Option<Receipt> {
        (!self.has_damaged_replica).then_some(Receipt { batch, node: self.node, map_digest })
    }
}

/// The terms that a request names, if the primary believes them. Without the viewleaders it does not: a removed user could
/// otherwise go on reading at a node that is cut off, by vouching for its old term herself.
pub fn believed<Terms>(named: Option<Terms>, hears_viewleaders: bool) -> Option<Terms> {
    named.filter(|_| hears_viewleaders)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::single_replica::{SingleReplica, answers};
    use crate::{Answer, Event, RequestHandle};

    /// Guards P17 against two nodes that a later primary can do without.
    #[test]
    fn only_a_follower_that_completes_a_majority_vouches() {
        let vouching = |replicas: u64| {
            let (replicas, learner) = ((1..=replicas).map(NodeId).collect(), Some(NodeId(8)));
            let configuration = Configuration { term: Term(4), replicas, learner, prior: vec![NodeId(9)] };
            let vouching_node = |node| VouchingNode { node: NodeId(node), has_damaged_replica: false };
            (1..=9).filter(|node| vouching_node(*node).vouched_term(&configuration).is_some()).collect::<Vec<_>>()
        };
        assert_eq!([1, 2, 3, 4, 5].map(vouching), [vec![], vec![2], vec![2, 3], vec![], vec![]]);
    }

    /// Guards P17 against a node that has lost the partition and won it back, but has heard of neither.
    #[test]
    fn a_read_skips_its_round_only_in_the_vouched_term() {
        let read = |term| {
            let event = Event::VouchedRead { handle: RequestHandle(1), key: "k".into(), term: Term(term) };
            answers(SingleReplica::serving(None).step(event))
        };
        assert_eq!([1, 2, 4].map(read), [vec![], vec![Answer::NotFound], vec![]]);
    }
}
