//! What must always hold, and what must be possible.

use super::ReplicationWorld;
use super::history::History;
use super::state::WorldState;
use crate::violation::{AGREE, ASSERTED, DURABLE, HONEST, KEPT, ONCE, PROMISE, READ, RECOVERS, properties};
use stateright::Property;
use types::NodeId;

properties!(ReplicationWorld: DURABLE AGREE KEPT READ PROMISE ONCE HONEST ASSERTED RECOVERS);

/// What must be possible. A world in which nothing happens proves nothing.
pub(crate) fn expected(world: &ReplicationWorld) -> Vec<Property<ReplicationWorld>> {
    let mut expected = Vec::new();
    if world.writes > 0 {
        expected.push(Property::sometimes(
            "every write is acknowledged",
            |world: &ReplicationWorld, state: &WorldState| {
                state.history.acknowledged.len() == usize::from(world.writes)
            },
        ));
    }
    if world.takeovers > 0 && world.writes > 0 {
        expected.push(Property::sometimes(
            "a later term serves all writes",
            |world: &ReplicationWorld, state: &WorldState| {
                let History { served, acknowledged, .. } = &*state.history;
                served.len() > usize::from(world.takeovers) && acknowledged.len() == usize::from(world.writes)
            },
        ));
    }
    if world.takeovers > 0 && world.reads > 0 {
        expected
            .push(Property::sometimes("a later term answers a read", |_, state: &WorldState| state.history.read_later));
    }
    if world.forwarder.is_some() {
        expected.push(Property::sometimes("a follower answers early", |_, state: &WorldState| state.history.is_early));
    }
    if world.member_change {
        expected.push(Property::sometimes("the new members serve", |_, state: &WorldState| {
            let configuration = state.configuration();
            let serves = state.history.served.contains(&configuration.term);
            serves && configuration.is_activated() && configuration.replicas.contains(&NodeId(4))
        }));
    }
    expected
}
