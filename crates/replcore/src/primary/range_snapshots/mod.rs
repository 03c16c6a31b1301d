//! P96 (snapshots of ranges): a primary keeps a range as it was at one position, for as long as its reader asks.
//!
//! ```text
//! open ──► its round ──► a turn to pause, ──► no transaction may ──► position ──► check ──► pages … ──► end
//!                        if it asks for one   write in the range        │
//!                                                                       └── from here on, old values are saved
//! ```
//!
//! - this file: the requests; `table.rs` has those that wait
//! - `old_values.rs`: what an open snapshot keeps
//! - `pauses.rs`: P97 (pauses), for ranges that keep changing
//! - `expiry.rs`: keys whose TTL was over at the opening
//!
//! All of it is in the memory of one term. These snapshots have nothing to do with those that fill replicas (P23).

mod expiry;
mod old_values;
mod pauses;
mod table;

pub(super) use old_values::{OpenSnapshots, RangeSnapshot};
pub(super) use table::{Opening, RangeSnapshots};

use super::Primary;
use super::expired_keys::Ttl;
use super::read_queue::{ReadKind, WaitingRead};
use super::scans::Scan;
use crate::answer::Answer;
use crate::effect::RequestHandle;
use crate::local_replica::LocalReplica;
use crate::state::{State, StateDamaged};
use types::limits::RANGE_SNAPSHOTS_MAX;
use types::{ErrorCode, KeyRange, ListedRange, Page, RangePurpose, RangeQuery, RangeSnapshotId, Seq};

/// Tells the reader that this attempt has failed.
const CHANGED: Answer = Answer::ConditionFailed { version: None };
/// No pause begins while an attempt in its range has been stuck for this many times [`stuck_ticks`](crate::Settings::stuck_ticks).
const STUCK_TIMES: u32 = 4;

impl Primary {
    pub(super) fn on_snapshot_request(
        &mut self,
        local: &mut LocalReplica,
        handle: RequestHandle,
        id: RangeSnapshotId,
        query: RangeQuery,
        at: Seq,
    ) {
        match query.purpose {
            RangePurpose::Open => {
                let opening = Opening { handle, id, range: query.range, pause_ticks: query.pause_ticks };
                self.on_read(local, handle, ReadKind::Open(Box::new(opening)));
            }
            RangePurpose::Check => {
                self.on_read(local, handle, ReadKind::Check(ListedRange::new(query.range, at), Some(id)));
            }
            RangePurpose::Keep => {
                if query.range.is_empty() {
                    self.end_pause(local, id);
                    self.range_snapshots.open.end(id);
                }
                self.range_snapshots.open.keep(id, &query.range);
                local.outbox.reply(handle, Answer::Page(local.data.empty_page(None)));
            }
            // What was committed stays so, even if this primary has been replaced.
            RangePurpose::Scan | RangePurpose::List | RangePurpose::Count => {
                if self.range_snapshots.open.of(&query, at).is_none() || at > local.data.committed {
                    local.outbox.reply(handle, Answer::Error(ErrorCode::SnapshotLost));
                } else if self.scans.len() >= local.settings.reads_waiting_max {
                    local.outbox.reply(handle, Answer::Error(ErrorCode::Overloaded));
                } else {
                    self.scans.begin(local, handle, Scan::at(query, at));
                }
            }
        }
    }

    /// Opens the snapshots that need not wait any longer.
    pub(super) fn open_snapshots(&mut self, local: &mut LocalReplica, state: &dyn State) -> Result<(), StateDamaged> {
        // Asked once, so that all openings that wait get the same turn.
        let may_pause = self.range_snapshots.pauses.may_begin(local.partition);
        let mut place = 0;
        while let Some(opening) = self.range_snapshots.openings.get(place).cloned() {
            if self.try_open(local, state, &opening, may_pause)? {
                self.range_snapshots.openings.remove(place);
            } else {
                place += 1;
            }
        }
        Ok(())
    }

    /// Returns false if the opening has to wait.
    fn try_open(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        Opening { handle, id, range, pause_ticks }: &Opening,
        may_pause: bool,
    ) -> Result<bool, StateDamaged> {
        // The request was repeated.
        if let Some(at) = self.range_snapshots.open.position_of(*id) {
            self.answer_opening(local, *handle, at);
            return Ok(true);
        }
        if self.range_snapshots.open.len() + self.range_snapshots.pauses.len() >= RANGE_SNAPSHOTS_MAX
            && !self.range_snapshots.pauses.has(*id)
        {
            local.outbox.reply(*handle, Answer::Error(ErrorCode::Overloaded));
            return Ok(true);
        }
        if *pause_ticks > 0 && !self.range_snapshots.pauses.has(*id) {
            // A pause would not help against a transaction whose home is unavailable, and only spread the outage.
            if !may_pause || self.transactions.is_stuck_in(range, STUCK_TIMES * local.settings.stuck_ticks) {
                return Ok(false);
            }
            let holder = self.transactions.pause(local.partition, self.term, range.clone());
            self.range_snapshots.pauses.begin(*id, holder, *pause_ticks);
        }
        if self.is_free_of_transactions(local, state, range)? {
            // Writers wait while the position is not committed, so entries that don't concern the range are left out.
            let (committed, last) = (local.data.committed, local.data.log.last().seq);
            let appended = local.data.first_change(&[types::ListedRange::new(range.clone(), committed)], last);
            let at = if appended.is_some() { last } else { committed };
            self.range_snapshots.open.begin(*id, range, at, state.time());
            self.answer_opening(local, *handle, at);
        } else if *pause_ticks > 0 {
            return Ok(false);
        } else {
            local.outbox.reply(*handle, CHANGED);
        }
        Ok(true)
    }

    /// Whether no unfinished transaction may write in the range, or rely on a key that the snapshot would leave out as expired.
    fn is_free_of_transactions(
        &self,
        local: &LocalReplica,
        state: &dyn State,
        range: &KeyRange,
    ) -> Result<bool, StateDamaged> {
        if self.transactions.locks.locked_in(range).any(|(_, is_written)| is_written) {
            return Ok(false);
        }
        let mut read: Vec<_> = self.transactions.locks.locked_in(range).map(|(key, _)| key).collect();
        read.sort_unstable();
        for key in read {
            if self.newest_ttl(local, state, key)? != Ttl::Running {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Tells the position once it is committed.
    fn answer_opening(&mut self, local: &mut LocalReplica, handle: RequestHandle, at: Seq) {
        let answer = Answer::Page(Page { at, ..local.data.empty_page(None) });
        if at <= local.data.committed {
            local.outbox.reply(handle, answer);
        } else {
            self.reads.put_back(vec![WaitingRead::new(handle, ReadKind::Answer { answer, seen: at })], Vec::new());
        }
    }

    /// Ends the snapshot's pause, and returns the answer to its check.
    pub(super) fn on_snapshot_checked(
        &mut self,
        local: &mut LocalReplica,
        id: RangeSnapshotId,
        answer: Answer,
    ) -> Answer {
        self.end_pause(local, id);
        if self.range_snapshots.open.position_of(id).is_some() { answer } else { CHANGED }
    }

    pub(super) fn tick_pauses(&mut self, local: &mut LocalReplica) {
        for id in self.range_snapshots.pauses.tick() {
            self.end_pause(local, id);
        }
    }

    /// Lets the writers go on. If the snapshot is not open yet, this attempt has failed.
    fn end_pause(&mut self, local: &mut LocalReplica, id: RangeSnapshotId) {
        if let Some(holder) = self.range_snapshots.pauses.end(id, local.partition) {
            self.transactions.end_pause(holder);
        }
        self.range_snapshots.refuse(|opening| opening.id == id, &CHANGED, &mut local.outbox);
    }

    /// Saves what the entries of this event have replaced. None of them is committed yet, so the state doesn't have them.
    pub(super) fn save_old_values(&mut self, local: &LocalReplica, state: &dyn State) -> Result<(), StateDamaged> {
        let has_lifetimes = self.key_expiry.may_have_any();
        self.range_snapshots.open.save(&local.data, state, has_lifetimes, local.settings.old_values_bytes_max)
    }

    pub(crate) fn snapshot_sizes(&self) -> impl Iterator<Item = (RangeSnapshotId, usize)> {
        self.range_snapshots.open.sizes()
    }
}
