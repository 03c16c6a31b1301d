//! P18 (terms and members), P11 (one content per term and seq): only one process ever serves a term, and only once.

use super::site::Verdict;
use std::collections::BTreeMap;
use types::{NodeId, PartitionId, Term};

#[derive(Debug, Default)]
pub(super) struct OnePrimary {
    by_term: BTreeMap<(PartitionId, Term), (NodeId, u64)>,
}

impl OnePrimary {
    pub(super) fn begins(&mut self, partition: PartitionId, term: Term, node: NodeId, start: u64) -> Verdict {
        match self.by_term.insert((partition, term), (node, start)) {
            None => Ok(()),
            Some((other, its_start)) => {
                Err(format!("start {start} begins to serve {term}, which start {its_start} of {other} has served"))
            }
        }
    }
}
