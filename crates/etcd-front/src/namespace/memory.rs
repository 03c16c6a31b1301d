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

/// A front's memory. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Memory {
    /// For all states. `None`: without a limit.
    states_bytes: Option<u64>,
    namespaces: u64,
    taken_bytes: Arc<AtomicU64>,
}

/// The part of it that one namespace's state takes.
#[derive(Debug)]
pub(crate) struct Claim {
    memory: Memory,
    bytes: AtomicU64,
}

impl Memory {
    pub(crate) fn new(bytes: Option<u64>, namespaces: usize) -> Memory {
        let states_bytes = bytes.map(|bytes| bytes.saturating_sub(PROGRAM_BYTES) / 4 * 3);
        let memory = Memory { states_bytes, namespaces: namespaces.max(1) as u64, taken_bytes: Arc::default() };
        memory.taken_bytes.store(memory.reserved_bytes() * memory.namespaces, Ordering::Relaxed);
        memory
    }

    /// For each namespace.
    pub(crate) fn traffic_bytes(&self) -> usize {
        let share = self.states_bytes.map_or(u64::MAX, |bytes| bytes / 3 / self.namespaces);
        share.clamp(TRAFFIC_BYTES.0, TRAFFIC_BYTES.1) as usize
    }

    fn reserved_bytes(&self) -> u64 {
        self.states_bytes.unwrap_or(0) / 4 / self.namespaces
    }

    /// Call it once for each namespace.
    pub(crate) fn claim(&self) -> Claim {
        Claim { memory: self.clone(), bytes: AtomicU64::new(self.reserved_bytes()) }
    }
}

impl Claim {
    /// The state takes this much now, or is about to.
    pub(crate) fn set(&self, bytes: u64) {
        let bytes = bytes.max(self.memory.reserved_bytes());
        let before = self.bytes.swap(bytes, Ordering::Relaxed);
        // This wraps, so one addition is enough in both directions.
        self.memory.taken_bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }

    /// The size at which the state takes no more new values.
    pub(crate) fn room_bytes(&self) -> u64 {
        let Some(states_bytes) = self.memory.states_bytes else { return u64::MAX };
        let of_others =
            self.memory.taken_bytes.load(Ordering::Relaxed).saturating_sub(self.bytes.load(Ordering::Relaxed));
        states_bytes.saturating_sub(of_others).max(self.memory.reserved_bytes())
    }

    /// The largest state that this front holds. It is more than its room: the last write and deletes go beyond that, and
    /// another front with the same memory must be able to follow.
    pub(crate) fn bytes_max(&self) -> u64 {
        self.room_bytes().saturating_add(self.memory.states_bytes.unwrap_or(0) / 4)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Guards against one namespace that takes all memory, and against memory that stays taken.
    #[test]
    fn a_namespace_gets_what_the_others_leave() {
        let memory = Memory::new(Some(PROGRAM_BYTES + 1_600 * MIB), 3);
        let [large, small, _idle] = [(); 3].map(|()| memory.claim());
        assert_eq!(large.room_bytes(), 1_000 * MIB);
        large.set(large.bytes_max());
        assert_eq!(small.room_bytes(), 100 * MIB);
        large.set(0);
        small.set(400 * MIB);
        assert_eq!((large.room_bytes(), small.room_bytes()), (700 * MIB, 1_000 * MIB));
        assert_eq!(Memory::new(None, 3).claim().bytes_max(), u64::MAX);
    }
}
