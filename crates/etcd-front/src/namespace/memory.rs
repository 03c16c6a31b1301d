//! Divides a front's `--memory` among its namespaces.
//!
//! - The program takes [`PROGRAM_BYTES`].
//! - A quarter of the rest is for traffic: requests, answers and watchers.
//! - The states share the remainder. A quarter of it is divided into equal *reserves*, so that one namespace can't
//!   crowd out the others. Beyond its reserve, a state may take whatever the others leave.
//!
//! P51 (memory): a namespace keeps its claim while it is not loaded, so all namespaces can be loaded at the same time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The program itself, its connections to the store, and the pieces of logs on their way.
const PROGRAM_BYTES: u64 = 32 << 20;
/// With less, hardly any namespace would fit.
pub const MEMORY_BYTES_MIN: u64 = 2 * PROGRAM_BYTES;
/// A namespace gets at least this much for traffic, which is enough for the longest request.
const TRAFFIC_BYTES_MIN: u64 = 20 << 20;
/// A namespace gets at most this much for traffic, even if the front has no `--memory`.
const TRAFFIC_BYTES_MAX: u64 = 320 << 20;

/// Tenants share the memory for traffic. It takes this many floods at a time to use it up.
const FLOODS: u64 = 8;

/// A front's memory. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Memory {
    /// For all states. `None`: without a limit.
    states_bytes: Option<u64>,
    /// Into how many parts the memory for traffic is divided.
    traffic_parts: u64,
    /// How many namespaces the front serves, loaded or not.
    namespaces: Arc<AtomicU64>,
    all: Arc<Sizes>,
}

/// The bytes of one state, or the sums for all states.
#[derive(Debug, Default)]
struct Sizes {
    stored: AtomicU64,
    beyond_reserve: AtomicU64,
    loaded: AtomicU64,
}

type Size = fn(&Sizes) -> &AtomicU64;

/// The memory that one namespace's state takes, until this is dropped.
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
        share.clamp(TRAFFIC_BYTES_MIN, TRAFFIC_BYTES_MAX) as usize
    }

    /// For all namespaces together.
    pub(crate) fn all_traffic_bytes(&self) -> usize {
        self.traffic_bytes() * self.traffic_parts as usize
    }

    fn reserved_bytes(&self) -> u64 {
        self.states_bytes.unwrap_or(0) / 4 / self.namespaces.load(Ordering::Relaxed).max(1)
    }

    /// If the namespaces have taken four fifths of their memory: the bytes that they store, and the bytes that fit.
    pub(crate) fn shortage(&self) -> Option<(u64, u64)> {
        let states_bytes = self.states_bytes?;
        let stored_bytes = self.all.stored.load(Ordering::Relaxed);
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

    /// Writes at another front can make a state too large for this one. The size is capped, so that the other
    /// namespaces keep their reserves.
    pub(crate) fn set_stored(&self, bytes: u64) {
        self.change(|sizes| &sizes.stored, bytes.min(self.memory.states_bytes.unwrap_or(u64::MAX)));
        self.change(|sizes| &sizes.beyond_reserve, bytes.saturating_sub(self.memory.reserved_bytes()));
    }

    pub(crate) fn unload(&self) {
        self.change(|sizes| &sizes.loaded, 0);
    }

    /// The size from which the state refuses new values.
    pub(crate) fn room_bytes(&self) -> u64 {
        let Some(states_bytes) = self.memory.states_bytes else { return u64::MAX };
        let shared_bytes = (states_bytes / 4 * 3).saturating_sub(self.of_others(|sizes| &sizes.beyond_reserve));
        // Each new namespace gets a reserve, so the sum of all states needs a limit of its own.
        let left_of_total = (states_bytes / 8 * 9).saturating_sub(self.of_others(|sizes| &sizes.stored));
        (self.memory.reserved_bytes() + shared_bytes).min(left_of_total)
    }

    /// The largest state that this front loads. It is more than [`Claim::room_bytes`], because the last write and
    /// deletes go beyond that, and another front with the same memory must be able to follow.
    pub(crate) fn bytes_max(&self) -> u64 {
        let Some(states_bytes) = self.memory.states_bytes else { return u64::MAX };
        let left_bytes = (states_bytes / 4 * 5).saturating_sub(self.of_others(|sizes| &sizes.loaded));
        left_bytes.max(2 * self.memory.reserved_bytes())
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
