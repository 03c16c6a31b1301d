//! Divides a front's `--memory` among its namespaces.
//!
//! The program takes [`PROGRAM_BYTES`]. A quarter of the rest is for requests, answers and watchers, in equal parts. The states share
//! the remainder: each one may take what the others leave, but a quarter stays in equal parts, so that one can't crowd the others out.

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
    /// What the states take beyond their reserves.
    taken_bytes: Arc<AtomicU64>,
}

/// The part of it that one namespace's state takes, until this is dropped.
#[derive(Debug)]
pub(crate) struct Claim {
    memory: Memory,
    /// Beyond its reserve.
    bytes: AtomicU64,
}

impl Memory {
    pub(crate) fn new(bytes: Option<u64>, ports: usize, has_tenants: bool) -> Memory {
        let states_bytes = bytes.map(|bytes| bytes.saturating_sub(PROGRAM_BYTES) / 4 * 3);
        let traffic_parts = (ports as u64).max(if has_tenants { FLOODS } else { 1 });
        Memory { states_bytes, traffic_parts, namespaces: Arc::new((ports as u64).into()), taken_bytes: Arc::default() }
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

    pub(crate) fn claim(&self) -> Claim {
        Claim { memory: self.clone(), bytes: AtomicU64::new(0) }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Claim {
    /// The state takes this much now, or is about to.
    pub(crate) fn set(&self, bytes: u64) {
        let bytes = bytes.saturating_sub(self.memory.reserved_bytes());
        let before = self.bytes.swap(bytes, Ordering::Relaxed);
        // This wraps, so one addition is enough in both directions.
        self.memory.taken_bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }

    /// The size at which the state takes no more new values.
    pub(crate) fn room_bytes(&self) -> u64 {
        let Some(states_bytes) = self.memory.states_bytes else { return u64::MAX };
        self.memory.reserved_bytes() + (states_bytes / 4 * 3).saturating_sub(self.bytes_of_others())
    }

    fn bytes_of_others(&self) -> u64 {
        self.memory.taken_bytes.load(Ordering::Relaxed).saturating_sub(self.bytes.load(Ordering::Relaxed))
    }

    /// The largest state that this front holds. It is more than its room: the last write and deletes go beyond that, and
    /// another front with the same memory must be able to follow.
    pub(crate) fn bytes_max(&self) -> u64 {
        let Some(states_bytes) = self.memory.states_bytes else { return u64::MAX };
        let reserved_bytes = self.memory.reserved_bytes();
        reserved_bytes + states_bytes.saturating_sub(self.bytes_of_others()).max(reserved_bytes)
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
        large.set(large.bytes_max());
        assert_eq!(small.room_bytes(), 100 * MIB);
        assert_eq!(small.bytes_max(), 200 * MIB, "many namespaces can outgrow the budget together");
        drop(large);
        small.set(400 * MIB);
        assert_eq!((memory.claim().room_bytes(), small.room_bytes()), (700 * MIB, 1_000 * MIB));
        assert_eq!(Memory::new(None, 3, false).claim().bytes_max(), u64::MAX);
    }
}
