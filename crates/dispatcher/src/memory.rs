//! Memory for what waits in this node: requests until they are answered, answers until clients read them, and messages until
//! peers take them. All clients and peers of the process share it. [`divide`] sets how much there is.
//!
//! A client gets at most a part of what is free. So the more that clients hold without reading, the less each of them gets. The
//! last value of each client may exceed its part, so the memory can run out. Small answers are then sent anyway. Large ones wait,
//! and so do reservations.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// For the requests of streams, until they are answered.
pub static REQUESTS: SharedMemory = SharedMemory::new(128 << 20);
/// For the streams of clients and watchers.
pub static STREAMS: SharedMemory = SharedMemory::new(192 << 20);
/// For single calls and HTTP, so that they can't slow down the streams.
pub static CALLS: SharedMemory = SharedMemory::new(96 << 20);

/// For the bodies of HTTP requests.
pub static UPLOADS: SharedMemory = SharedMemory::new(64 << 20);
/// For messages that wait for peers.
pub static PEERS: SharedMemory = SharedMemory::new(64 << 20);

/// For watches themselves. It is no part of the traffic: the replicas make room for what it uses.
pub static WATCHES: SharedMemory = SharedMemory::new(32 << 20);

/// Each with the part that it gets. Two may count up to the whole: a call reserves room for the largest possible answer, and
/// entries that wait for peers are mostly in the log, too.
static PARTS: [(&SharedMemory, usize); 5] = [(&REQUESTS, 4), (&STREAMS, 4), (&UPLOADS, 4), (&CALLS, 1), (&PEERS, 1)];

/// Divides the node's memory for traffic.
pub fn divide(bytes: usize) {
    PARTS.iter().for_each(|(memory, part)| memory.bytes_max.store(bytes / part, Ordering::Relaxed));
    WATCHES.bytes_max.store(bytes / 2, Ordering::Relaxed);
}

/// How many bytes are in use.
pub fn used() -> usize {
    PARTS.iter().map(|(memory, _)| memory.used()).sum()
}

/// Less is not worth counting.
pub const SMALL_BYTES: usize = GRAIN_BYTES;
/// One client gets this part of what is free.
const SHARE: usize = 8;
/// Changes smaller than this are not counted one by one, because all threads write the same counter.
const GRAIN_BYTES: usize = 16 << 10;
/// How often somebody who waits for memory looks again.
const LOOK_AGAIN: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub struct SharedMemory {
    bytes_max: AtomicUsize,
    used: AtomicUsize,
}

impl SharedMemory {
    const fn new(bytes_max: usize) -> SharedMemory {
        SharedMemory { bytes_max: AtomicUsize::new(bytes_max), used: AtomicUsize::new(0) }
    }

    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub fn free(&self) -> usize {
        self.bytes_max.load(Ordering::Relaxed).saturating_sub(self.used.load(Ordering::Relaxed))
    }

    /// How many bytes one client may hold now.
    pub fn share(&self) -> usize {
        self.free() / SHARE
    }

    /// Whether a client that holds `held` bytes may get `more`. Its share is at most `share_max`.
    pub fn admits(&self, held: usize, more: usize, share_max: usize) -> bool {
        held + more < SMALL_BYTES || held < share_max.min(self.share())
    }

    /// Holds `bytes`, whether there is room or not.
    pub fn take(&'static self, bytes: usize) -> Held {
        if bytes > 0 {
            self.used.fetch_add(bytes, Ordering::Relaxed);
        }
        Held { memory: self, bytes }
    }

    /// Waits until there is room for `bytes`, or nobody else holds anything.
    pub async fn reserve(&'static self, bytes: usize) -> Held {
        let bytes_max = self.bytes_max.load(Ordering::Relaxed);
        let fits = |used: usize| (used + bytes <= bytes_max || used == 0).then_some(used + bytes);
        while self.used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, fits).is_err() {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        Held { memory: self, bytes }
    }
}

/// Memory that somebody holds, until this is dropped.
#[derive(Debug)]
pub struct Held {
    memory: &'static SharedMemory,
    bytes: usize,
}

impl Default for Held {
    /// Nothing yet, for a stream.
    fn default() -> Held {
        Held { memory: &STREAMS, bytes: 0 }
    }
}

impl Held {
    /// Holds `bytes` from now on, whether there is room or not.
    pub fn set(&mut self, bytes: usize) {
        if bytes != 0 && bytes.abs_diff(self.bytes) < GRAIN_BYTES {
            return;
        }
        if bytes > self.bytes {
            self.memory.used.fetch_add(bytes - self.bytes, Ordering::Relaxed);
        } else if bytes < self.bytes {
            self.memory.used.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
        }
        self.bytes = bytes;
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a few clients that leave nothing for the others, and against memory that is never given back.
    #[tokio::test]
    async fn there_is_always_something_left_for_a_new_client() {
        static MEMORY: SharedMemory = SharedMemory::new(64 << 20);
        let mut greedy = Vec::new();
        for _ in 0..100 {
            let share = MEMORY.share();
            assert!(share > 0);
            greedy.push(MEMORY.reserve(share).await);
        }
        drop(greedy);
        assert_eq!(MEMORY.used.load(Ordering::Relaxed), 0);
        let mut held = MEMORY.reserve(64 << 20).await;
        let waiting = tokio::spawn(MEMORY.reserve(1));
        held.set(0);
        drop(waiting.await.unwrap());
    }

    /// Guards against small requests that wait for other clients, and against large answers without a limit.
    #[test]
    fn only_small_amounts_fit_into_a_full_memory() {
        static MEMORY: SharedMemory = SharedMemory::new(8 << 20);
        assert!(MEMORY.admits(0, 2 << 20, 1 << 20) && !MEMORY.admits(1 << 20, 1, usize::MAX));
        assert!(!MEMORY.admits(SMALL_BYTES, 1, SMALL_BYTES));
        let _all = MEMORY.take(8 << 20);
        assert!(MEMORY.admits(100, 100, 1 << 20));
        assert!(!MEMORY.admits(0, SMALL_BYTES, 1 << 20) && !MEMORY.admits(SMALL_BYTES, 0, 1 << 20));
    }

    /// Guards against a request that waits forever because it is larger than all of a small node's memory.
    #[tokio::test]
    async fn a_request_that_is_too_large_gets_its_turn_alone() {
        static MEMORY: SharedMemory = SharedMemory::new(1 << 20);
        let small = MEMORY.reserve(1).await;
        let large = tokio::spawn(MEMORY.reserve(2 << 20));
        tokio::task::yield_now().await;
        assert!(!large.is_finished());
        drop(small);
        drop(large.await.unwrap());
    }
}
