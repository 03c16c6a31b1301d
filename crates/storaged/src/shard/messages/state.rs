//! What a shard knows of its peers.

use crate::messaging::outbox::peer::DeliveryPeriod;
use replcore::NodeRounds;
use std::collections::BTreeMap;
use types::NodeId;

#[derive(Default)]
pub(in crate::shard) struct Peers {
    /// Each peer's delivery period when the replicas were last notified. `None` if the peer is down.
    pub(super) periods: BTreeMap<NodeId, Option<DeliveryPeriod>>,
    pub(super) rounds: NodeRounds,
}

impl Peers {
    pub(in crate::shard) fn rounds_mut(&mut self) -> &mut NodeRounds {
        &mut self.rounds
    }

    pub(in crate::shard) fn down(&self) -> Vec<NodeId> {
        self.periods.iter().filter(|(_, period)| period.is_none()).map(|(peer, _)| *peer).collect()
    }
}
