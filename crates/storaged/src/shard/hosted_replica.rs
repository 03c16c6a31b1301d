//! One partition's replica in its shard, and what the shard remembers of it between bursts.

use crate::basics::clock::Moment;
use crate::store::disk::segment_index::SegmentIndex;
use replcore::{MemoryUse, Replica, StampClock, StampWindow};
use types::{NodeId, Term, Time};

#[derive(Debug)]
pub(crate) struct HostedReplica {
    pub(crate) replica: Replica,
    /// It is in the burst's list of replicas to flush.
    pub(crate) touched: bool,
    /// It is in the shard's list of replicas that get ticks.
    pub(crate) ticking: bool,
    /// It is in the apply backlog.
    pub(crate) in_backlog: bool,
    /// Its bytes as the apply backlog counts them.
    pub(crate) unapplied_bytes: usize,
    /// What it keeps in memory, as the shard counts it.
    pub(crate) memory: MemoryUse,
    /// Where the write-ahead log holds its entries.
    pub(crate) segments: SegmentIndex,
    /// The term in which it serves as primary.
    pub(crate) serving: Option<Term>,
    pub(crate) reported: FollowerReport,
    stamp_clock: StampClock,
}

/// What the viewleader was last told of a primary's followers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct FollowerReport {
    pub(crate) behind: Vec<NodeId>,
    /// The learner that has caught up.
    pub(crate) filled: Option<NodeId>,
}

impl HostedReplica {
    pub(crate) fn new(replica: Replica, segments: SegmentIndex) -> HostedReplica {
        HostedReplica {
            replica,
            touched: false,
            ticking: false,
            in_backlog: false,
            unapplied_bytes: 0,
            memory: MemoryUse::default(),
            segments,
            serving: None,
            reported: FollowerReport::default(),
            stamp_clock: StampClock::default(),
        }
    }

    pub(crate) fn stamp_window(&mut self, time: Time, now: Moment) -> StampWindow {
        self.stamp_clock.window(time, now.0, self.replica.refused_before())
    }
}
