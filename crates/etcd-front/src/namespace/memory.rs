//! Divides a front's `--memory` among its namespaces.
//!
//! The program takes [`PROGRAM_BYTES`]. A quarter of the rest is for requests, answers and watchers, in equal parts. The states share
//! the remainder: each one may take what the others leave, but a quarter stays in equal parts, so that one can't crowd the others out.
//!
//! P51 (memory): a namespace keeps its claim while it is not loaded. So all of them fit together, whichever come back.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The program itself, its connections to the store, and the pieces of logs on their way.
const PROGRAM_BYTES: u64 = 32 << 20;
/// With less, hardly any namespace would fit.
pub const MEMORY_BYTES_MIN: u64 = 2 * PROGRAM_BYTES;
/// What a namespace gets for traffic. The longest request needs the least, and a front without a budget allows the most.
const TRAFFIC_BYTES: (u64, u64) = (20 << 20, 320 << 20);

/// Tenants share the memory for traffic. It takes this many floods at a time to use it up.
const FLOODS: u64 = 8;

/// A front's memory. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Memory {
    /// For all states. `None`: without a limit.
    states_bytes: Option<u64>,
    /// Into how many parts the memory for traffic is divided.
    traffic_parts: u64,
    /// All that the front serves, in its memory or not.
    namespaces: Arc<AtomicU64>,
    all: Arc<Sizes>,
}

/// Of one state, or of all.
#[derive(Debug, Default)]
struct Sizes {
    stored: AtomicU64,
    beyond_reserve: AtomicU64,
    loaded: AtomicU64,
}

type Size = fn(&Sizes) -> &AtomicU64;

/// The part of it that one namespace's state takes, until this is dropped.
#[derive(Debug)]
pub(crate) struct Claim {
    memory: Memory,
    own: Sizes,
}

impl Memory {
    pub(crate) fn new(bytes: Option<u64>, ports: usize, has_tenants: bool) -> Memory {
        let states_bytes = bytes.map(|bytes| bytes.saturating_sub(PROGRAM_BYTES) / 4 * 3);
        let traffic_parts = (ports as u64).max(if has_tenants { FLOODS } else { 1 });
        Memory { states_bytes, traffic_parts, namespaces: Arc::new((ports as u64).into()), all: Arc::default() }
    }

    pub(crate) fn set_namespaces(&self, count: usize) {
        self.namespaces.store(count as u64, Ordering::Relaxed);
    }

    /// For each namespace.
    pub(crate) fn traffic_bytes(&self) -> usize {
        let share = self.states_bytes.map_or(u64::MAX, |bytes| bytes / 3 / self.traffic_parts);
        share.clamp(TRAFFIC_BYTES.0, TRAFFIC_BYTES.1) as usize
    }

    /// For all namespaces together.
    pub(crate) fn all_traffic_bytes(&self) -> usize {
        self.traffic_bytes() * self.traffic_parts as usize
    }

    fn reserved_bytes(&self) -> u64 {
        self.states_bytes.unwrap_or(0) / 4 / self.namespaces.load(Ordering::Relaxed).max(1)
    }

    /// How much the namespaces have stored and what fits, if they have taken four fifths of what they share.
    pub(crate) fn shortage(&self) -> Option<(u64, u64)> {
        let (states_bytes, stored_bytes) = (self.states_bytes?, self.all.stored.load(Ordering::Relaxed));
        let is_short = self.all.beyond_reserve.load(Ordering::Relaxed) >= states_bytes / 5 * 3
            || stored_bytes >= states_bytes / 5 * 4;
        is_short.then_some((stored_bytes, states_bytes))
    }

    pub(crate) fn claim(&self) -> Claim {
        Claim { memory: self.clone(), own: Sizes::default() }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Claim {
    fn change(&self, size: Size, bytes: u64) {
        let before = size(&self.own).swap(bytes, Ordering::Relaxed);
        // This wraps, so one addition is enough in both directions.
        size(&self.memory.all).fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }

    fn of_others(&self, size: Size) -> u64 {
        size(&self.memory.all).load(Ordering::Relaxed).saturating_sub(size(&self.own).load(Ordering::Relaxed))
    }

    /// The state takes this much now, or is about to.
    pub(crate) fn set(&self, bytes: u64) {
        self.set_stored(bytes);
        self.change(|sizes| &sizes.loaded, bytes);
    }

    /// A state that has outgrown this front through another one doesn't take the reserves of its neighbours.
    pub(crate) fn set_stored(&self, bytes: u64) {
        self.change(|sizes| &sizes.stored, bytes.min(self.memory.states_bytes.unwrap_or(u64::MAX)));
        self.change(|sizes| &sizes.beyond_reserve, bytes.saturating_sub(self.memory.reserved_bytes()));
    }

    pub(crate) fn unload(&self) {
        self.change(|sizes| &sizes.loaded, 0);
    }

    /// The size at which the state takes no more new values. Each new namespace gets a reserve, so their sum has a limit of its own.
    pub(crate) fn room_bytes(&self) -> u64 {
        let Some(states_bytes) = self.memory.states_bytes else { return u64::MAX };
        let shared_bytes = (states_bytes / 4 * 3).saturating_sub(self.of_others(|sizes| &sizes.beyond_reserve));
        (self.memory.reserved_bytes() + shared_bytes)
            .min((states_bytes / 8 * 9).saturating_sub(self.of_others(|sizes| &sizes.stored)))
    }

    /// The largest state that this front holds. It is more than its room: the last write and deletes go beyond that, and
    /// another front with the same memory must be able to follow.
    pub(crate) fn bytes_max(&self) -> u64 {
        let Some(states_bytes) = self.memory.states_bytes else { return u64::MAX };
        (states_bytes / 4 * 5)
            .saturating_sub(self.of_others(|sizes| &sizes.loaded))
            .max(2 * self.memory.reserved_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Guards against one namespace that takes all memory, and against memory that stays taken.
    #[test]
    fn a_namespace_gets_what_the_others_leave() {
        let memory = Memory::new(Some(PROGRAM_BYTES + 1_600 * MIB), 3, false);
        let [large, small, _idle] = [(); 3].map(|()| memory.claim());
        assert_eq!(large.room_bytes(), 1_000 * MIB);
        large.set(1_000 * MIB);
        assert_eq!((small.room_bytes(), small.bytes_max()), (100 * MIB, 500 * MIB));
        large.unload();
        assert_eq!((small.room_bytes(), small.bytes_max()), (100 * MIB, 1_500 * MIB), "an idle one has lost its claim");
        assert_eq!(memory.shortage(), Some((1_000 * MIB, 1_200 * MIB)));
        drop(large);
        small.set(400 * MIB);
        assert_eq!((memory.claim().room_bytes(), small.room_bytes()), (700 * MIB, 1_000 * MIB));
        assert_eq!(Memory::new(None, 3, false).claim().bytes_max(), u64::MAX);
    }
}
