//! The requests in a shard.

use crate::basics::clock::Moment;
use crate::messaging::reports::request_counts::Answered;
use crate::messaging::shard_read::ShardRead;
use crate::shard::pending_requests::PendingRequests;
use crate::shard::ticks::state::TICK_MS;
use crate::shard::waiting_room::WaitingRoom;
use crate::store::engine_threads::prefetcher::Prefetcher;
use replcore::Glances;

/// When the node stops, pending requests may still be answered for this long.
const STOP_MAX_MS: u64 = 500;

pub(in crate::shard) struct Requests {
    /// The requests that no replica has seen yet.
    pub(super) waiting: WaitingRoom,
    /// The requests that wait for their replica's answer.
    pub(super) pending: PendingRequests,
    pub(super) held: Vec<HeldRead>,
    /// When the shard ends, once the node is told to stop.
    pub(super) stops_at: Option<Moment>,
}

/// P100 (glances): a read of a range whose answers wait for the peers' counts.
pub(super) struct HeldRead {
    pub(super) read: ShardRead,
    pub(super) glances: Glances,
    pub(super) arrived: Answered,
    pub(super) until: Moment,
}

impl Requests {
    pub(in crate::shard) fn new(prefetcher: Prefetcher) -> Requests {
        Requests {
            waiting: WaitingRoom::new(prefetcher),
            pending: PendingRequests::default(),
            held: Vec::new(),
            stops_at: None,
        }
    }

    pub(in crate::shard) fn pending(&self) -> &PendingRequests {
        &self.pending
    }

    pub(in crate::shard) fn want_ticks(&self) -> bool {
        !self.pending.is_empty() || !self.held.is_empty() || !self.waiting.is_empty() || self.is_stopping()
    }

    /// When the shard has to check the waiting room, if that is before its next tick.
    pub(in crate::shard) fn next_due(&self, now: Moment) -> Option<Moment> {
        self.waiting.next_due(now)
    }

    pub(in crate::shard) fn stop(&mut self, now: Moment) {
        let latest = now.after_ms(STOP_MAX_MS);
        self.stops_at = Some(latest.after_ms(10 * TICK_MS));
        self.pending.expire_by(latest);
        self.waiting.hold_for(None, now);
    }

    pub(in crate::shard) fn is_stopping(&self) -> bool {
        self.stops_at.is_some()
    }

    pub(in crate::shard) fn has_stopped(&self, now: Moment) -> bool {
        let is_idle = || self.pending.is_empty() && self.held.is_empty() && self.waiting.is_idle();
        // Waiting requests are refused in the next bursts, however late it is.
        self.stops_at.is_some_and(|latest| is_idle() || now >= latest && self.waiting.is_empty())
    }
}
