//! One partition's replica in its shard, and what the shard remembers of it between bursts.

use crate::basics::clock::{Clock, Moment};
use crate::messaging::reports::serving::Followers;
use crate::store::disk::segment_index::SegmentIndex;
use replcore::{MemoryUse, Replica, StampClock, StampWindow};
use types::{ErrorCode, Stamp, Term, Time};
use wire::requests::ClientOperation;

#[derive(Debug)]
pub(crate) struct HostedReplica {
    pub(crate) replica: Replica,
    /// The replica is in the shard's list of replicas that get ticks.
    pub(crate) ticking: bool,
    /// The replica is in the apply backlog.
    pub(crate) in_backlog: bool,
    /// The bytes of its changes that the apply backlog has counted.
    pub(crate) unapplied_bytes: usize,
    /// Its memory use when the shard last counted it.
    pub(crate) memory: MemoryUse,
    /// Where the write-ahead log holds its entries.
    pub(crate) segments: SegmentIndex,
    /// The term in which it serves as primary.
    pub(crate) serving: Option<Term>,
    /// What the viewleader was last told of its followers.
    pub(crate) reported: Followers,
    stamp_clock: StampClock,
}

impl HostedReplica {
    pub(crate) fn new(replica: Replica, segments: SegmentIndex) -> HostedReplica {
        HostedReplica {
            replica,
            ticking: false,
            in_backlog: false,
            unapplied_bytes: 0,
            memory: MemoryUse::default(),
            segments,
            serving: None,
            reported: Followers::default(),
            stamp_clock: StampClock::default(),
        }
    }

    /// Checks the stamp of a write and begins its TTLs. Returns how far `forgotten_before` may advance with it.
    pub(super) fn place_in_time(
        &mut self,
        operation: &mut ClientOperation,
        clock: &Clock,
        now: Moment,
    ) -> Result<Stamp, ErrorCode> {
        let Some(stamp) = operation.stamp() else { return Ok(Stamp(0)) };
        let time = clock.time();
        let window = self.stamp_window(time, now);
        let original = (!time.is_settled).then(|| operation.clone());
        match operation {
            ClientOperation::Transact(transaction, ..) => transaction.begin_lifetimes(time.latest_ms),
            ClientOperation::Mutate(mutation, ..) => mutation.kind.begin_lifetime(time.latest_ms),
            ClientOperation::Get(_) | ClientOperation::Collect(_) | ClientOperation::ReadRange(_) => {}
        }
        // P30 (agreed time): a TTL can't begin while the time is in doubt.
        if original.is_some_and(|original| original != *operation) {
            return Err(ErrorCode::Unavailable);
        }
        // P28 (request IDs): a request with a stamp far in the future would be remembered for too long.
        if stamp > window.newest { Err(ErrorCode::StampTooOld) } else { Ok(window.forget_before(stamp)) }
    }

    pub(crate) fn stamp_window(&mut self, time: Time, now: Moment) -> StampWindow {
        self.stamp_clock.window(time, now.0, self.replica.refused_before())
    }
}
