//! What must always hold, and what must be possible.

use super::history::{ATOMIC, DURABLE, EDITED, KEPT, ORDER, READ};
use super::world::{PARTITIONS, home_of, place};
use super::{Request, TransactionWorld, WorldState};
use crate::violation::{ASSERTED, HONEST, ONCE, RECOVERS, properties};
use stateright::Property;

properties!(TransactionWorld: DURABLE ATOMIC ORDER READ KEPT EDITED ONCE HONEST ASSERTED RECOVERS);

/// What must be possible. A world in which nothing happens proves nothing.
pub(super) fn expected(world: &TransactionWorld) -> Vec<Property<TransactionWorld>> {
    let has = |request| world.requests.contains(&request);
    let mut expected = vec![Property::sometimes("all requests write everything", written_everywhere)];
    if has(Request::WriteBoth) && world.crashes > 0 {
        expected.push(Property::sometimes("a transaction is completed after a crash", |world, state: &WorldState| {
            state.history.interrupted && written_everywhere(world, state)
        }));
    }
    if world.requests.iter().filter(|request| **request == Request::WriteBoth).count() > 1 {
        expected.push(Property::sometimes("a transaction is refused", |_, state: &WorldState| {
            !state.history.refused.is_empty()
        }));
    }
    if world.reads > 0 && world.crashes > 0 {
        expected.push(Property::sometimes(
            "a read sees a write before the write is acknowledged",
            |_, state: &WorldState| state.history.known.len() > state.history.acknowledged.len(),
        ));
    }
    if has(Request::WriteOne) && has(Request::ReadBoth) {
        expected.push(Property::sometimes("a read sees one write and misses another", |_, state: &WorldState| {
            state.history.order.iter().any(|(first, second)| home_of(*first) != home_of(*second))
        }));
    }
    expected
}

fn written_everywhere(world: &TransactionWorld, state: &WorldState) -> bool {
    let to_write = |partition| (0..).zip(world.requests).filter(|(n, request)| request.writes(*n, partition)).count();
    PARTITIONS.iter().all(|partition| state.history.written[place(*partition)].len() == to_write(*partition))
}
