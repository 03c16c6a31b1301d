//! What a primary knows about each other replica and about the learner.

use super::lag::Lag;
use super::resend_timer::ResendTimer;
use super::snapshot_sender::SnapshotSender;
use crate::refills::Wish;
use std::collections::VecDeque;
use types::{Entry, NodeId, Seq};

/// Another replica or the learner.
#[derive(Clone, Hash, Debug)]
pub(crate) struct FollowerProgress {
    pub(crate) node: NodeId,
    /// Replicas vote, a learner does not.
    pub(super) votes: bool,
    /// Its log on disk equals this one up to here.
    pub(super) matched: Seq,
    /// Of `matched` behind the commits.
    pub(super) lag: Lag,
    /// The next entry to send.
    pub(super) next: Seq,
    /// Messages with entries that are not answered yet, in order.
    pub(super) in_flight: VecDeque<InFlight>,
    /// The last values sent of `committed` and `held_by_all`.
    pub(super) told_committed: Seq,
    pub(super) told_held_by_all: Seq,
    /// How long it has had every entry, and lacked only one of those values.
    pub(super) quiet_ticks: u32,
    /// Runs while it owes an answer to entries.
    pub(super) entries_timer: ResendTimer,
    /// P17 (confirmed reads): the latest round that it has confirmed, and a timer that runs while it owes an answer.
    pub(super) confirmed_round: u64,
    pub(super) round_timer: ResendTimer,
    /// The last snapshot that it has received contains everything up to here.
    pub(super) snapshot_start: Seq,
    /// The snapshot that it is being sent, because it needs entries that are trimmed here.
    pub(crate) snapshot: Option<SnapshotSender>,
    /// From the beginning of its snapshot until it has caught up with the log.
    pub(super) filling: Option<Filling>,
    /// P109 (refills): it was behind while nothing was in flight, and has not been sent all committed entries since. A follower that only
    /// waits for room in its window is not refilling.
    pub(super) is_refilling: bool,
    /// What the primary has asked for, until its turn comes.
    pub(super) wish: Option<Wish>,
    /// What is left of the turn. 0 between events.
    pub(super) turn_bytes: usize,
}

/// P60 (moves end): how well the filling of a follower goes.
#[derive(Clone, Hash, Debug, Default)]
pub(super) struct Filling {
    /// Time in which the follower owed an answer, and confirmed nothing new.
    pub(super) silent_ticks: u32,
    /// Time in which the changes left no room for another page.
    pub(super) crowded_ticks: u32,
    /// The most pages that an earlier snapshot had sent when it fell too far behind the log.
    pub(super) wasted_pages: Option<u64>,
}

/// A message with entries.
#[derive(Clone, Hash, Debug)]
pub(super) struct InFlight {
    pub(super) first: Seq,
    pub(super) end: Seq,
    pub(super) bytes: usize,
}

/// What an entry takes of a window or a turn.
pub(super) fn sent_bytes(entry: &Entry) -> usize {
    entry.payload.len() + 16
}

impl FollowerProgress {
    pub(super) fn new(node: NodeId, votes: bool, next: Seq, resend_ticks: u32) -> FollowerProgress {
        FollowerProgress {
            node,
            votes,
            matched: Seq(0),
            lag: Lag::default(),
            next,
            in_flight: VecDeque::new(),
            told_committed: Seq(0),
            told_held_by_all: Seq(0),
            quiet_ticks: 0,
            entries_timer: ResendTimer::new(resend_ticks),
            confirmed_round: 0,
            round_timer: ResendTimer::new(resend_ticks),
            snapshot_start: Seq(0),
            snapshot: None,
            filling: None,
            is_refilling: false,
            wish: None,
            turn_bytes: 0,
        }
    }

    pub(super) fn in_flight_bytes(&self) -> usize {
        self.in_flight.iter().map(|sent| sent.bytes).sum()
    }

    /// Until it has the snapshot, it is sent nothing else.
    pub(super) fn begin_snapshot(&mut self, snapshot: SnapshotSender) {
        self.in_flight.clear();
        self.entries_timer.reset();
        self.snapshot = Some(snapshot);
        self.filling.get_or_insert_default();
    }

    /// A snapshot of so many pages was sent in vain.
    pub(super) fn note_waste(&mut self, pages: u64) {
        if let Some(filling) = &mut self.filling {
            filling.wasted_pages = filling.wasted_pages.max(Some(pages));
        }
    }

    /// It has confirmed something new.
    pub(super) fn note_progress(&mut self) {
        if let Some(filling) = &mut self.filling {
            filling.silent_ticks = 0;
        }
    }

    /// It has the snapshot. The log follows after `start`.
    pub(super) fn end_snapshot(&mut self, start: Seq) {
        self.snapshot = None;
        self.snapshot_start = start;
        self.next = start.next();
        self.entries_timer.reset();
    }

    /// It needs no entries up to here.
    pub(super) fn needs_after(&self) -> Seq {
        self.snapshot.as_ref().map_or(self.matched.max(self.snapshot_start), |snapshot| snapshot.start.seq)
    }

    /// Messages may be lost: send again from the oldest one that is not answered.
    pub(super) fn rewind(&mut self) {
        if let Some(oldest) = self.in_flight.front() {
            self.next = oldest.first.max(self.matched.next());
            self.in_flight.clear();
        }
    }
}
