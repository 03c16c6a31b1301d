//! The members of a partition, counted without the product's help.

use types::{Configuration, NodeId};

pub(super) fn members(configuration: &Configuration) -> impl Iterator<Item = NodeId> {
    configuration.replicas.iter().chain(&configuration.prior).copied().chain(configuration.learner)
}

pub(super) fn has_majority(configuration: &Configuration, counts: impl Fn(NodeId) -> bool) -> bool {
    let suffice = |nodes: &[NodeId]| 2 * nodes.iter().filter(|node| counts(**node)).count() > nodes.len();
    suffice(&configuration.replicas) && (configuration.is_activated() || suffice(&configuration.prior))
}
