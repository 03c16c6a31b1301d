//! Simulated time: a queue of events, ordered by when they are due.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

/// Microseconds since the start of the simulation.
pub(crate) type Micros = u64;
/// One millisecond.
pub(crate) const MS: Micros = 1_000;
pub(crate) const SECOND: Micros = 1_000 * MS;
/// No run lasts so long.
pub(crate) const BEYOND_THE_END: Micros = 86_400 * SECOND;
/// How often the clients' lock gets a new fencing token.
pub(crate) const GRANT: Micros = 50 * MS;
/// What clocks show at the start. Large enough that a clock that is slow never becomes negative.
pub(crate) const BEGINNING_MS: u64 = 1_000_000;
/// The same for the times at which values expire, which can't be so early.
pub(crate) const WALL_CLOCK_MS: u64 = 1_600_000_000_000;

/// Events that are due at the same time come out in the order in which they were put in.
#[derive(Debug)]
pub(crate) struct EventQueue<T> {
    heap: BinaryHeap<Reverse<Due<T>>>,
    put_in: u64,
}

#[derive(Debug)]
struct Due<T> {
    at: Micros,
    number: u64,
    /// Events are large, and the heap moves its items often.
    what: Box<T>,
}

impl<T> EventQueue<T> {
    pub(crate) fn new() -> EventQueue<T> {
        EventQueue { heap: BinaryHeap::new(), put_in: 0 }
    }

    pub(crate) fn put(&mut self, at: Micros, what: T) {
        self.put_in += 1;
        self.heap.push(Reverse(Due { at, number: self.put_in, what: Box::new(what) }));
    }

    /// The next event, and when it is due.
    pub(crate) fn take(&mut self) -> Option<(Micros, T)> {
        self.heap.pop().map(|Reverse(due)| (due.at, *due.what))
    }
}

impl<T> PartialEq for Due<T> {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl<T> Eq for Due<T> {}

impl<T> PartialOrd for Due<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> Ord for Due<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}
