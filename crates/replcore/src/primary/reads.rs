//! Reads: confirmed by a majority, then answered from what is committed.

use super::Primary;
use super::expired_keys::{Ttl, over_before_ms};
use super::follower_progress::FollowerProgress;
use super::pages::Stored;
use super::read_queue::{ReadKind, WaitingRead};
use super::scans::Scan;
use crate::answer::{Answer, KeyVersion};
use crate::effect::{Effect, RequestHandle};
use crate::local_replica::LocalReplica;
use crate::message::Body;
use crate::state::{State, StateDamaged};
use bytes::Bytes;
use types::limits::TRANSACTION_READ_BYTES_MAX;
use types::{ErrorCode, ListedRange, NodeId, Page, RangePurpose, RecordKey, RecordKind, Term};

/// What became of a read whose round is confirmed.
enum ReadStatus {
    Answered,
    /// It depends on an entry that is not committed yet.
    Uncommitted,
    /// A transaction has locked one of its keys, or one is being deleted because its TTL is over.
    Locked,
}

fn read_key(local: &LocalReplica, state: &dyn State, key: &Bytes) -> Result<Answer, StateDamaged> {
    let record = local.data.committed_record(&RecordKey::user(key.clone()), state)?;
    Ok(record.map_or(Answer::NotFound, Answer::Found))
}

impl Primary {
    /// A client wants to read.
    pub(super) fn on_read(&mut self, local: &mut LocalReplica, handle: RequestHandle, kind: ReadKind) {
        if self.reads.len() + self.scans.len() >= local.settings.reads_waiting_max {
            return local.outbox.reply(handle, Answer::Error(ErrorCode::Overloaded));
        }
        // P103 (early answers): a client may know of writes that are not committed here yet.
        let awaits = self.awaited_by(local, &kind);
        self.reads.push(WaitingRead { awaits, ..WaitingRead::new(handle, kind) });
    }

    /// P17 (confirmed reads): a read needs no round if a follower vouches for this term.
    pub(super) fn on_vouched_read(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        handle: RequestHandle,
        key: Bytes,
        vouched: Term,
    ) -> Result<(), StateDamaged> {
        let answer =
            if state.has_room_for_answer(handle) { self.read_vouched(local, state, &key, vouched) } else { None };
        match answer {
            Some(answer) => local.outbox.reply(handle, answer?),
            None => {
                if self.is_vouched(vouched) {
                    self.read_early(local, state, handle, &key);
                }
                self.on_read(local, handle, ReadKind::Key(key));
                self.skip_round(local, state, Some(handle), vouched)?;
            }
        }
        Ok(())
    }

    fn is_vouched(&self, vouched: Term) -> bool {
        vouched == self.term
    }

    /// P17 (confirmed reads): if the request has just become a read, that is confirmed by the follower's word.
    pub(super) fn skip_round(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        handle: Option<RequestHandle>,
        vouched: Term,
    ) -> Result<(), StateDamaged> {
        let Some(read) = handle.filter(|_| self.is_vouched(vouched)).and_then(|it| self.reads.pop(it)) else {
            return Ok(());
        };
        match self.answer_read(local, state, &read)? {
            ReadStatus::Answered => {}
            ReadStatus::Uncommitted => self.reads.put_back(vec![read], Vec::new()),
            ReadStatus::Locked => self.reads.put_back(Vec::new(), vec![read]),
        }
        Ok(())
    }

    /// The answer to a read for which a follower vouches. `None` if the read has to wait.
    fn read_vouched(
        &self,
        local: &LocalReplica,
        state: &dyn State,
        key: &Bytes,
        vouched: Term,
    ) -> Option<Result<Answer, StateDamaged>> {
        // P22 (lock lifetime): the locks count at the moment when the state is read.
        let is_ready = self.is_serving && self.is_vouched(vouched) && !self.transactions.locks.hides(key);
        let is_ready = is_ready && self.awaited_by_key(local, key) <= local.data.committed;
        match is_ready.then(|| self.committed_ttl(local, state, key))? {
            Ok(Ttl::Running) => Some(read_key(local, state, key)),
            // P31 (expired keys).
            Ok(Ttl::Over | Ttl::InDoubt) => None,
            Err(damaged) => Some(Err(damaged)),
        }
    }

    // ------------------------------------------------------------------------------------------ rounds

    /// P17 (confirmed reads): begins a round for all reads that have arrived before this moment.
    pub(super) fn begin_round(&mut self, local: &mut LocalReplica) {
        let Some(round) = self.reads.begin_round() else { return };
        for follower in self.followers.iter().filter(|follower| follower.votes) {
            if local.is_up(follower.node) {
                local.outbox.send(follower.node, self.term, Body::Confirm { nonce: round });
            }
        }
    }

    /// A replica has not promised a later term than this one.
    pub(super) fn on_confirmed(&mut self, from: NodeId, round: u64) {
        if round > self.reads.last_round() {
            return;
        }
        let open_round = self.reads.open_round();
        let Some(follower) = self.follower_mut(from) else { return };
        follower.confirmed_round = follower.confirmed_round.max(round);
        if open_round.is_none_or(|open_round| follower.confirmed_round >= open_round) {
            follower.round_timer.reset();
        }
    }

    // ------------------------------------------------------------------------------------------ answers

    /// Answers the reads that are ready.
    pub(super) fn answer_reads(&mut self, local: &mut LocalReplica, state: &dyn State) -> Result<(), StateDamaged> {
        let committed = local.data.committed;
        let is_confirmed = |round| is_confirmed(&self.followers, round);
        let Some(ready) = self.reads.take_ready(is_confirmed, committed) else { return Ok(()) };
        if ready.has_round && committed >= self.flushed {
            // If writes wait, too, only they count as progress: a disk may hang while the followers still answer.
            self.stuck_ticks = 0;
        }
        let (mut uncommitted, mut locked) = (Vec::new(), Vec::new());
        let mut reads = ready.reads.into_iter();
        while let Some(read) = reads.next() {
            match self.answer_read(local, state, &read) {
                Ok(ReadStatus::Answered) => {}
                Ok(ReadStatus::Uncommitted) => uncommitted.push(read),
                Ok(ReadStatus::Locked) => locked.push(read),
                Err(StateDamaged) => {
                    let unanswered = std::iter::once(read).chain(reads).chain(uncommitted).chain(locked);
                    let damaged = Answer::Error(ErrorCode::Damaged);
                    unanswered.for_each(|read| read.refuse(damaged.clone(), &mut local.outbox));
                    return Err(StateDamaged);
                }
            }
        }
        self.reads.put_back(uncommitted, locked);
        Ok(())
    }

    fn answer_read(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        read: &WaitingRead,
    ) -> Result<ReadStatus, StateDamaged> {
        if read.awaits > local.data.committed {
            return Ok(ReadStatus::Uncommitted);
        }
        let keys = read.kind.keys();
        // P22 (lock lifetime): the locks count at the moment when the state is read.
        if keys.iter().any(|key| self.transactions.locks.hides(key)) {
            return Ok(ReadStatus::Locked);
        }
        // P31 (expired keys).
        let ttl = self.expire_for_reader(local, state, keys, None)?.map_or(Ttl::Running, |(_, ttl)| ttl);
        let answer = match &read.kind {
            _ if ttl == Ttl::Over => return Ok(ReadStatus::Locked),
            _ if ttl == Ttl::InDoubt => Answer::Error(ErrorCode::Unavailable),
            ReadKind::Key(_) | ReadKind::Keys(_)
                if read.handle.is_some_and(|handle| !state.has_room_for_answer(handle)) =>
            {
                Answer::Error(ErrorCode::Overloaded)
            }
            ReadKind::Key(key) => read_key(local, state, key)?,
            ReadKind::Keys(keys) => self.read_keys(local, state, keys)?,
            ReadKind::Page(query) => {
                if let Some(handle) = read.handle {
                    self.scans.begin(local, handle, Scan::new((**query).clone()));
                }
                return Ok(ReadStatus::Answered);
            }
            ReadKind::Check(listed, snapshot) => {
                let Some(answer) = self.check_range(local, listed) else { return Ok(ReadStatus::Locked) };
                snapshot.map_or(answer.clone(), |id| self.on_snapshot_checked(local, id, answer))
            }
            ReadKind::Open(opening) => {
                self.range_snapshots.openings.push((**opening).clone());
                return Ok(ReadStatus::Answered);
            }
            ReadKind::Answer { seen, .. } | ReadKind::Message { seen, .. } | ReadKind::KeysGone { seen, .. }
                if *seen > local.data.committed =>
            {
                return Ok(ReadStatus::Uncommitted);
            }
            ReadKind::Answer { answer, .. } => answer.clone(),
            ReadKind::KeysGone { lease, .. } => {
                self.ended_leases.remove(lease);
                local.outbox.push(Effect::ReportKeysGone { lease: *lease });
                return Ok(ReadStatus::Answered);
            }
            ReadKind::Message { attempt, body, .. } => {
                self.send_final(local, attempt.home, *attempt, body.clone());
                return Ok(ReadStatus::Answered);
            }
        };
        if let Some(handle) = read.handle {
            local.outbox.reply(handle, answer);
        }
        Ok(ReadStatus::Answered)
    }

    /// P75 (lists): whether a range has changed. `None` while that is open.
    pub(super) fn check_range(&self, local: &LocalReplica, listed: &ListedRange) -> Option<Answer> {
        match local.data.first_change(std::slice::from_ref(listed), local.data.committed) {
            Some(_) => Some(Answer::ConditionFailed { version: None }),
            // Its home may have decided, so the change may have happened already.
            None if self.transactions.locks.hidden().any(|key| listed.range.contains(key)) => None,
            None => Some(Answer::Page(local.data.empty_page(None))),
        }
    }

    fn read_keys(&self, local: &LocalReplica, state: &dyn State, keys: &[Bytes]) -> Result<Answer, StateDamaged> {
        let mut found = Vec::with_capacity(keys.len());
        let mut bytes = 0;
        for key in keys {
            let name = RecordKey::user(key.clone());
            let record = local.data.committed_record(&name, state)?;
            bytes += record.as_ref().map_or(0, |record| record.value.len());
            if bytes > TRANSACTION_READ_BYTES_MAX {
                return Ok(Answer::Error(ErrorCode::Invalid));
            }
            let absent = || KeyVersion::Absent {
                since: self.transactions.recent_deletes.absent_since(key, local.data.committed),
            };
            found.push(record.map_or_else(absent, KeyVersion::Found));
        }
        Ok(Answer::Keys(found))
    }

    /// The driver has read the state for a page.
    pub(super) fn on_scanned(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        handle: RequestHandle,
        read: Stored,
    ) -> Result<(), StateDamaged> {
        let page = self.scans.on_scanned(
            local,
            (&self.transactions.locks, &self.range_snapshots.open, state),
            handle,
            read,
        )?;
        let Some((scan, page)) = page else { return Ok(()) };
        if handle == RequestHandle::own(self.term, RecordKind::Fence) {
            return self.on_fence_records(local, state, page);
        }
        if handle == RequestHandle::own(self.term, RecordKind::User) {
            self.on_page_of_names(local, page);
            return Ok(());
        }
        if scan.query.snapshot.is_some() {
            return self.answer_page_of_snapshot(local, state, handle, scan, page);
        }
        // P102 (drafts): its transaction will find the keys that have expired.
        if scan.query.is_draft {
            local.outbox.reply(handle, Answer::Page(page));
            return Ok(());
        }
        if scan.query.kind == RecordKind::User && (scan.query.purpose == RangePurpose::Count || page.items.is_empty()) {
            self.wish_for_names(local);
        }
        if scan.query.purpose == RangePurpose::Count {
            return self.answer_page_to_count(local, state, handle, page);
        }
        if handle != RequestHandle::own(self.term, RecordKind::Expiry) {
            return self.answer_page(local, state, handle, scan, page);
        }
        let resume = page.resume.clone();
        self.key_expiry.start_timers(local, state, page)?;
        match resume {
            Some(after) => self.scans.begin_own(local, self.term, RecordKind::Expiry, &after),
            None => self.key_expiry.on_listed(),
        }
        Ok(())
    }

    /// P31 (expired keys): a page ends before the first key whose TTL is over. If that is its first key, or the page is
    /// for a list, it waits. A list waits only for the keys that had expired at its first wait, because others may keep following.
    fn answer_page(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        handle: RequestHandle,
        mut scan: Scan,
        mut page: Page,
    ) -> Result<(), StateDamaged> {
        let keys = page.items.iter().map(|item| &item.name).filter(|_| scan.query.kind == RecordKind::User);
        let expired = self.expire_for_reader(local, state, keys, scan.first_wait_ms);
        // The request is in no queue any more, so the end of the term would not answer it.
        let expired = expired.inspect_err(|_| local.outbox.reply(handle, Answer::Error(ErrorCode::Damaged)))?;
        match expired.map(|(first, ttl)| (if scan.may_end_early() { first } else { 0 }, ttl)) {
            None => local.outbox.reply(handle, Answer::Page(page)),
            Some((0, Ttl::InDoubt)) => local.outbox.reply(handle, Answer::Error(ErrorCode::Unavailable)),
            Some((0, _)) => {
                if !scan.may_end_early() {
                    scan.first_wait_ms.get_or_insert_with(|| over_before_ms(state.time()));
                }
                self.scans.await_commit(handle, scan, page.at);
            }
            Some((first, _)) => {
                page.items.truncate(first);
                page.resume = page.items.last().map(|item| item.name.clone());
                local.outbox.reply(handle, Answer::Page(page));
            }
        }
        Ok(())
    }

    /// P31 (expired keys): a count leaves out the keys whose TTL is over. Deleting them all could take minutes.
    fn answer_page_to_count(
        &self,
        local: &mut LocalReplica,
        state: &dyn State,
        handle: RequestHandle,
        mut page: Page,
    ) -> Result<(), StateDamaged> {
        let ttls = page.items.iter().map(|item| self.committed_ttl(local, state, &item.name));
        let ttls: Result<Vec<Ttl>, StateDamaged> = ttls.collect();
        let ttls = ttls.inspect_err(|_| local.outbox.reply(handle, Answer::Error(ErrorCode::Damaged)))?;
        let answer = if ttls.contains(&Ttl::InDoubt) {
            Answer::Error(ErrorCode::Unavailable)
        } else {
            let mut ttls = ttls.into_iter();
            page.items.retain(|_| ttls.next() == Some(Ttl::Running));
            Answer::Page(page)
        };
        local.outbox.reply(handle, answer);
        Ok(())
    }

    /// Reads which keys have lifetimes, page by page. This primary has just begun to serve.
    pub(super) fn list_expiring_keys(&mut self, local: &mut LocalReplica) {
        self.scans.begin_own(local, self.term, RecordKind::Expiry, b"");
    }
}

/// Whether a majority has confirmed this round. The replica's own promise needs no question: if it had risen, this
/// primary would no longer exist.
fn is_confirmed(followers: &[FollowerProgress], round: u64) -> bool {
    let voters = || followers.iter().filter(|follower| follower.votes);
    let confirmed = 1 + voters().filter(|follower| follower.confirmed_round >= round).count();
    2 * confirmed > 1 + voters().count()
}
