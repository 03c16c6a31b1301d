//! One watch of a client at this node: the memory that it takes, and how much it may be sent.

use super::filter::Filter;
use super::outbox::Outbox;
use dispatcher::memory::{Held, WATCHES};
use metrics::gauge;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use wire::v1;
use wire::watches::window_bytes;

/// The memory of a watch without its filter, and that of each subscription.
const WATCH_BYTES: usize = 640;
const SUBSCRIPTION_BYTES: usize = 24;
/// For so many bytes that watches use, one is kept free for essential watches.
const USED_PER_RESERVED_BYTE: usize = 32;

/// Its stream and all shards share it.
#[derive(Debug)]
pub struct Watch {
    /// Unique in the process.
    pub(super) id: u64,
    /// Chosen by the client.
    pub(super) number: u64,
    pub(super) filter: Filter,
    pub(super) outbox: Arc<Outbox>,
    /// The bytes of changes that were sent, and that the client has not handled.
    in_flight: AtomicUsize,
    in_flight_max: usize,
    _memory: Held,
}

/// For watches and outboxes.
pub(super) fn new_id() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    LAST.fetch_add(1, Relaxed) + 1
}

/// The memory for a watch with about so many subscriptions. `None` if the node has too little.
///
/// Ordinary watches leave a reserve. So a backup finds room after a failover, whatever programs have opened.
pub(super) fn take_memory(filter: &Filter, subscriptions: usize, is_essential: bool) -> Option<Held> {
    let bytes = WATCH_BYTES + filter.bytes() + subscriptions * SUBSCRIPTION_BYTES;
    let reserve = if is_essential { 0 } else { WATCHES.used() / USED_PER_RESERVED_BYTE };
    (bytes + reserve <= WATCHES.free()).then(|| WATCHES.take(bytes))
}

impl Watch {
    pub(super) fn new(number: u64, filter: Filter, outbox: Arc<Outbox>, in_flight_max: usize, memory: Held) -> Watch {
        gauge!("storaged_watches").increment(1);
        Watch { id: new_id(), number, filter, outbox, in_flight: AtomicUsize::new(0), in_flight_max, _memory: memory }
    }

    /// Sends a part. Returns false if the watch or its stream can take no more now.
    #[must_use]
    pub(super) fn offer(&self, part: v1::WatchPart) -> bool {
        if self.in_flight.load(Relaxed) >= self.in_flight_max {
            return false;
        }
        let bytes = window_bytes(&part);
        self.outbox.offer(part, Some(self.id), || {
            self.in_flight.fetch_add(bytes, Relaxed);
        })
    }

    /// The client has handled changes of this size. Returns whether the watch had no room before.
    #[must_use]
    pub(super) fn handled(&self, bytes: usize) -> bool {
        let (Ok(before) | Err(before)) =
            self.in_flight.fetch_update(Relaxed, Relaxed, |now| Some(now.saturating_sub(bytes)));
        before >= self.in_flight_max
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        gauge!("storaged_watches").decrement(1);
    }
}
