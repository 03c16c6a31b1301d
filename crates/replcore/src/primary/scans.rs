//! Pages of many records, exactly as they were at one instant.
//!
//! A page waits for its round like any read. Then the driver reads the state. That takes a while, and other events
//! happen meanwhile. When the records arrive, committed changes that the state did not contain yet are added from the
//! overlay:
//!
//! ```text
//! state as of `applied`  +  changes in the overlay after `applied` up to `committed`  =  partition as of `committed`
//! ```
//!
//! The overlay drops a change once the state contains it. If that happened after the state was read, the state is read
//! again.
//!
//! P22 (lock lifetime): a page ends before the first locked key. If that is the first key of the page, the page waits
//! until the key is unlocked. It keeps its records, because the next transaction would be faster than another read.

use super::transactions::LockTable;
use crate::effect::{Answer, Effect, RequestHandle};
use crate::local_replica::LocalReplica;
use crate::outbox::Outbox;
use crate::partition_data::PartitionData;
use crate::primary::key_expiry;
use crate::state::{State, StateDamaged};
use bytes::Bytes;
use rustc_hash::FxHashSet;
use std::collections::BTreeMap;
use types::{ErrorCode, Page, PageItem, PageQuery, Record, RecordKey, RecordKind, Seq, Term};

/// The size of a record on a page, in addition to its name and value.
pub const ITEM_BYTES: usize = 16;

/// The size of the pages in which a primary reads hidden records.
const OWN_PAGE_RECORDS: usize = 512;
const OWN_PAGE_BYTES: usize = 256 << 10;

/// A page that somebody has asked for.
#[derive(Clone, Hash, Debug)]
pub(super) struct Scan {
    pub(super) query: PageQuery,
    /// P31 (expired keys): the page leaves them out, and doesn't wait until they are deleted.
    pub(super) is_for_count: bool,
}

/// Pages whose round is confirmed.
#[derive(Clone, Hash, Debug, Default)]
pub(super) struct Scans {
    /// The driver is reading the state for them.
    reading: BTreeMap<RequestHandle, Scan>,
    /// Their first key can't be shown yet.
    locked: BTreeMap<RequestHandle, (Scan, Awaited)>,
}

/// What a page waits for.
#[derive(Clone, Hash, Debug)]
enum Awaited {
    Unlock(Bytes, ReadState),
    CommitAfter(Seq),
}

/// What the driver has read: the state's last entry, the records, and whether there are no more.
pub(super) type ReadState = (Seq, Vec<(Bytes, Record)>, bool);

impl Scans {
    pub(super) fn len(&self) -> usize {
        self.reading.len() + self.locked.len()
    }

    /// Begins to read a page.
    pub(super) fn begin(&mut self, local: &mut LocalReplica, handle: RequestHandle, scan: Scan) {
        let query = scan.query.clone();
        if query.records_max == 0 {
            let page = Page { items: Vec::new(), at: local.data.committed, resume: Some(query.after) };
            return local.outbox.reply(handle, Answer::Page(page));
        }
        self.reading.insert(handle, scan);
        local.outbox.push(Effect::ScanState { handle, generation: local.data.generation, query });
    }

    /// Begins to read a page of hidden records for the primary itself.
    pub(super) fn begin_own(&mut self, local: &mut LocalReplica, term: Term, kind: RecordKind, after: Bytes) {
        let query = PageQuery {
            kind,
            prefix: Bytes::new(),
            after,
            records_max: OWN_PAGE_RECORDS,
            bytes_max: OWN_PAGE_BYTES,
            names_only: false,
            with_lifetimes: false,
        };
        self.begin(local, RequestHandle::own(term, kind), Scan { query, is_for_count: false });
    }

    /// The driver has read the state as of `applied`. Returns the page with its query if it is complete.
    pub(super) fn on_scanned(
        &mut self,
        local: &mut LocalReplica,
        (locks, state): (&LockTable, &dyn State),
        handle: RequestHandle,
        (applied, records, ended): ReadState,
    ) -> Result<Option<(Scan, Page)>, StateDamaged> {
        // `None`: the request has timed out, or it belongs to an earlier term.
        let Some(scan) = self.reading.remove(&handle) else { return Ok(None) };
        if applied < local.data.applied.seq {
            self.begin(local, handle, scan);
            return Ok(None);
        }
        let query = &scan.query;
        let mut page = complete(&local.data, query, applied, &records, ended);
        if let Some(key) = first_locked(locks, query, &page) {
            page.items.retain(|item| item.name < key);
            let Some(last) = page.items.last() else {
                self.locked.insert(handle, (scan, Awaited::Unlock(key, (applied, records, ended))));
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
    pub(super) fn resume(&mut self, local: &mut LocalReplica, locks: &LockTable) -> Vec<(RequestHandle, ReadState)> {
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
        let own = [RecordKind::Expiry, RecordKind::Fence].map(|kind| RequestHandle::own(term, kind));
        handles.filter(|handle| !own.contains(handle)).for_each(|handle| outbox.reply(handle, refusal.clone()));
    }
}

/// The first key of the page whose readers must wait.
fn first_locked(locks: &LockTable, query: &PageQuery, page: &Page) -> Option<Bytes> {
    if query.kind != RecordKind::User {
        return None;
    }
    let is_on_page = |name: &&Bytes| query.covers(name) && page.resume.as_ref().is_none_or(|end| *name <= end);
    locks.hidden().filter(is_on_page).min().cloned()
}

/// Turns the records of a state as of `applied` into a page as of the last committed entry.
fn complete(data: &PartitionData, query: &PageQuery, applied: Seq, records: &[(Bytes, Record)], ended: bool) -> Page {
    let at = data.committed;
    // The driver has read the state up to this name.
    let end = if ended { None } else { records.last().map(|(name, _)| name.clone()) };
    let is_covered = |name: &Bytes| query.covers(name) && end.as_ref().is_none_or(|end| name <= end);
    let mut names: BTreeMap<Bytes, Record> = BTreeMap::new();
    for (name, record) in records.iter().cloned() {
        let key = RecordKey { kind: query.kind, name };
        match data.overlay.newest_at(&key, at).filter(|version| version.seq > applied) {
            None => drop(names.insert(key.name, record)),
            Some(version) => {
                let value = version.value.clone();
                names.extend(value.map(|value| (key.name, Record { seq: version.seq, value })));
            }
        }
    }
    let (written, has_all) = data.overlay.written_between(query.kind, is_covered, applied, at, query.records_max);
    names.extend(written);
    let mut items = Vec::new();
    let mut bytes = 0;
    let mut is_cut = !has_all;
    for (name, Record { seq, value }) in names {
        let with_value = !query.names_only && value.len() <= query.bytes_max;
        let value = with_value.then_some(value);
        bytes += name.len() + value.as_ref().map_or(0, Bytes::len) + ITEM_BYTES;
        if items.len() == query.records_max || (bytes > query.bytes_max && !items.is_empty()) {
            is_cut = true;
            break;
        }
        items.push(PageItem { name, seq, value, lifetime: None });
    }
    let resume = if is_cut { items.last().map(|item| item.name.clone()) } else { end };
    Page { items, at, resume }
}
