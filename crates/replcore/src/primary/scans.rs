//! Pages of many records, exactly as they were at one instant.
//!
//! A page waits for its round like any read. Then the driver reads the state. That takes a while, and other events
//! happen meanwhile. When the records arrive, committed changes that the state did not contain yet are added from the
//! overlay (`pages.rs`). The overlay drops a change once the state contains it. If that happened after the state was read, the
//! state is read again.
//!
//! P22 (lock lifetime): a page ends before the first locked key. If that is the first key of the page, the page waits
//! until the key is unlocked. It keeps its records, because the next transaction would be faster than another read.
//!
//! P75 (lists): the page of a list never ends early. It waits for all its locked keys, and reads on past deleted ones.
//!
//! P96 (snapshots of ranges): the page of a snapshot needs no round, and waits for no lock.

use super::gaps::Gaps;
use super::pages::Stored;
use super::range_snapshots::OpenSnapshots;
use super::transactions::LockTable;
use crate::answer::Answer;
use crate::effect::{Effect, RequestHandle};
use crate::local_replica::LocalReplica;
use crate::outbox::Outbox;
use crate::primary::key_expiry;
use crate::state::{State, StateDamaged};
use bytes::Bytes;
use rustc_hash::FxHashSet;
use std::collections::BTreeMap;
use types::limits::PAGE_RECORDS_MAX;
use types::{ErrorCode, KeyRange, Page, RangePurpose, RangeQuery, RecordKind, Seq, Term};

/// The size of the pages in which a primary reads hidden records.
const OWN_PAGE_RECORDS: usize = 512;
const OWN_PAGE_BYTES: usize = 256 << 10;

/// A page that somebody has asked for.
#[derive(Clone, Hash, Debug)]
pub(super) struct Scan {
    pub(super) query: RangeQuery,
    /// The position that the reader expects the query's snapshot to have.
    pub(super) at: Seq,
    /// P31 (expired keys): when a list has first met an expired key. It doesn't wait for keys that expire later.
    pub(super) first_wait_ms: Option<u64>,
    /// How often it has waited for a locked key.
    waits: u32,
    /// What the driver has read so far, and how many records it reads next.
    begun: Option<(Stored, usize)>,
}

impl Scan {
    pub(super) fn new(query: RangeQuery) -> Scan {
        Scan::at(query, Seq(0))
    }

    pub(super) fn at(query: RangeQuery, at: Seq) -> Scan {
        Scan { query, at, first_wait_ms: None, waits: 0, begun: None }
    }

    pub(super) fn may_end_early(&self) -> bool {
        self.query.purpose != RangePurpose::List
    }
}

/// Pages whose round is confirmed.
#[derive(Clone, Hash, Debug, Default)]
pub(super) struct Scans {
    /// The driver is reading the state for them.
    reading: BTreeMap<RequestHandle, Scan>,
    /// Their first key can't be shown yet.
    locked: BTreeMap<RequestHandle, (Scan, Awaited)>,
    gaps: Gaps,
}

/// What a page waits for.
#[derive(Clone, Hash, Debug)]
enum Awaited {
    Unlock(Bytes, Stored),
    CommitAfter(Seq),
}

impl Scans {
    pub(super) fn len(&self) -> usize {
        self.reading.len() + self.locked.len()
    }

    /// P75 (lists): whether the key belongs to a list that one transaction after the other keeps waiting.
    pub(super) fn is_starved_at(&self, key: &Bytes) -> bool {
        let mut scans = self.reading.values().chain(self.locked.values().map(|(scan, _)| scan));
        scans.any(|scan| scan.waits > 1 && !scan.may_end_early() && scan.query.range.contains(key))
    }

    /// Begins to read a page, or begins again.
    pub(super) fn begin(&mut self, local: &mut LocalReplica, handle: RequestHandle, scan: Scan) {
        let mut query = scan.query.clone();
        if query.records_max == 0 {
            let resume = Some(query.range.begins_after());
            return local.outbox.reply(handle, Answer::Page(local.data.empty_page(resume)));
        }
        let mut begun = None;
        if let Some((applied, last)) = self.gaps.of(&query) {
            query = query.continued(last);
            begun = Some((Stored { applied, records: Vec::new(), end: Some(last.clone()) }, query.records_max));
        }
        self.reading.insert(handle, Scan { begun, ..scan });
        local.outbox.push(Effect::ScanState { handle, generation: local.data.generation, query });
    }

    /// Begins to read a page for the primary itself: of hidden records, or of the names of keys.
    pub(super) fn begin_own(&mut self, local: &mut LocalReplica, term: Term, kind: RecordKind, after: &[u8]) {
        let query = RangeQuery::new(KeyRange::default().after(after), RangePurpose::Scan);
        let query = RangeQuery {
            kind,
            records_max: OWN_PAGE_RECORDS,
            bytes_max: OWN_PAGE_BYTES,
            names_only: kind == RecordKind::User,
            ..query
        };
        self.begin(local, RequestHandle::own(term, kind), Scan::new(query));
    }

    /// The driver has read the state. Returns the page with its query if it is complete.
    pub(super) fn on_scanned(
        &mut self,
        local: &mut LocalReplica,
        (locks, snapshots, state): (&LockTable, &OpenSnapshots, &dyn State),
        handle: RequestHandle,
        mut stored: Stored,
    ) -> Result<Option<(Scan, Page)>, StateDamaged> {
        // `None`: the request has timed out, or it belongs to an earlier term.
        let Some(mut scan) = self.reading.remove(&handle) else { return Ok(None) };
        let snapshot = snapshots.of(&scan.query, scan.at);
        if snapshot.is_none() && scan.query.snapshot.is_some() {
            local.outbox.reply(handle, Answer::Error(ErrorCode::SnapshotLost));
            return Ok(None);
        }
        let (applied, begun) = (stored.applied, scan.begun.take());
        self.gaps.on_state(applied);
        if applied < local.data.applied.seq || begun.as_ref().is_some_and(|(earlier, _)| earlier.applied != applied) {
            self.begin(local, handle, scan);
            return Ok(None);
        }
        let (query, mut step) = (&scan.query, scan.query.records_max);
        if let Some((earlier, last_step)) = begun {
            stored.records.splice(..0, earlier.records);
            step = last_step;
        }
        if let Some(last) = stored.drop_outdated(&local.data, query).filter(|_| !query.is_draft) {
            self.gaps.note(applied, query, &last);
        }
        let (mut page, is_full) = stored.page(&mut local.data, query, snapshot);
        if let Some(end) = &stored.end
            && !(is_full || scan.may_end_early() || stored.bytes() >= query.bytes_max)
        {
            // The head of a queue may consist of thousands of deleted keys.
            let mut query = query.continued(end);
            query.records_max = (8 * step).min(PAGE_RECORDS_MAX);
            self.reading.insert(handle, Scan { begun: Some((stored, query.records_max)), ..scan });
            local.outbox.push(Effect::ScanState { handle, generation: local.data.generation, query });
            return Ok(None);
        }
        if snapshot.is_some() {
            return Ok(Some((scan, page)));
        }
        if let Some(key) = first_locked(locks, query, &page) {
            page.items.retain(|item| scan.may_end_early() && query.order(&item.name, &key).is_lt());
            let Some(last) = page.items.last() else {
                self.locked.insert(handle, (Scan { waits: scan.waits + 1, ..scan }, Awaited::Unlock(key, stored)));
                return Ok(None);
            };
            page.resume = Some(last.name.clone());
        }
        if query.with_lifetimes && query.kind == RecordKind::User {
            for item in &mut page.items {
                // The request is in no queue any more, so the end of the term would not answer it.
                item.lifetime = key_expiry::committed_lifetime(&local.data, state, &item.name, item.seq)
                    .inspect_err(|_| local.outbox.reply(handle, Answer::Error(ErrorCode::Damaged)))?;
            }
        }
        Ok(Some((scan, page)))
    }

    /// Reads the page again once an entry after `at` is committed.
    pub(super) fn await_commit(&mut self, handle: RequestHandle, scan: Scan, at: Seq) {
        self.locked.insert(handle, (scan, Awaited::CommitAfter(at)));
    }

    /// Continues the pages whose wait is over. Returns those that are ready for [`Scans::on_scanned`].
    pub(super) fn resume(&mut self, local: &mut LocalReplica, locks: &LockTable) -> Vec<(RequestHandle, Stored)> {
        self.gaps.on_state(local.data.applied.seq);
        let mut ready = Vec::new();
        if self.locked.is_empty() {
            return ready;
        }
        let over = self.locked.extract_if(.., |_, (_, awaited)| match awaited {
            Awaited::Unlock(key, _) => !locks.hides(key),
            Awaited::CommitAfter(seq) => local.data.committed > *seq,
        });
        for (handle, (scan, awaited)) in over.collect::<Vec<_>>() {
            match awaited {
                Awaited::Unlock(_, read) => {
                    self.reading.insert(handle, scan);
                    ready.push((handle, read));
                }
                Awaited::CommitAfter(_) => self.begin(local, handle, scan),
            }
        }
        ready
    }

    /// Answers the pages whose clients wait no longer.
    pub(super) fn time_out(&mut self, handles: &FxHashSet<RequestHandle>, outbox: &mut Outbox) {
        let reading = self.reading.extract_if(.., |handle, _| handles.contains(handle)).map(|(handle, _)| handle);
        let locked = self.locked.extract_if(.., |handle, _| handles.contains(handle)).map(|(handle, _)| handle);
        for handle in reading.chain(locked) {
            outbox.reply(handle, Answer::Error(ErrorCode::DeadlineExceeded));
        }
    }

    /// The term is over.
    pub(super) fn refuse_all(self, term: Term, refusal: &Answer, outbox: &mut Outbox) {
        let handles = self.reading.into_keys().chain(self.locked.into_keys());
        let own = [RecordKind::Expiry, RecordKind::Fence, RecordKind::User].map(|kind| RequestHandle::own(term, kind));
        handles.filter(|handle| !own.contains(handle)).for_each(|handle| outbox.reply(handle, refusal.clone()));
    }
}

/// The first key of the page whose readers must wait.
fn first_locked(locks: &LockTable, query: &RangeQuery, page: &Page) -> Option<Bytes> {
    if query.kind != RecordKind::User {
        return None;
    }
    let is_before_end = |name: &Bytes| page.resume.as_ref().is_none_or(|end| query.order(name, end).is_le());
    let on_page = locks.hidden().filter(|name| query.range.contains(name) && is_before_end(name));
    on_page.min_by(|one, other| query.order(one, other)).cloned()
}
