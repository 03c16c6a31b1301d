//! Fencing: a write is rejected if the partition has seen a newer fencing token of the same lock.
//!
//! The partition keeps the newest token of each lock in a hidden record. Like any record, it is part of the log and of
//! snapshots. P12 (conditions see appended entries) applies to tokens, too. A newer token is kept in the same entry as
//! the write that brought it. If that write does nothing, because its condition fails or there is nothing to delete,
//! the token gets an entry of its own: its sender has learned something about the key that an older holder must no
//! longer change.
//!
//! This protects each partition separately, and needs no viewleader. From protocol level 0.8 on, a write must also pass the check in
//! `transactions/grant_checks.rs`, which protects all partitions.
//!
//! The partition believes every token. So the driver must only pass on tokens that the viewleaders have issued, or that
//! the partition has seen before ([`Replica::has_seen_fence`](crate::Replica::has_seen_fence)). A partition that had
//! seen an invented token would reject all later holders of the lock. The other partitions of a transaction rely on its
//! home.
//!
//! # Locks that are not used any more
//!
//! Many applications create a lock for each job, and never use its name again. So that the partition does not keep a
//! record of every such lock, the primary deletes old ones:
//!
//! 1. When there are many records, it asks the viewleaders which grants have ended ([`Effect::WantEndedGrants`]).
//! 2. It keeps the answer ([`EndedGrants`]) in the record without a name.
//! 3. Then it deletes the records of ended grants, page by page.
//!
//! From then on, a write whose grant has ended is rejected, whether its lock still has a record or not. A client that
//! holds a lock is not affected, however old its token is. If no viewleader can be reached, the records stay until one
//! answers.

use super::Primary;
use super::fence_records::Stage;
use crate::effect::Effect;
use crate::local_replica::LocalReplica;
use crate::partition_data::PartitionData;
use crate::state::{State, StateDamaged};
use bytes::{Bytes, BytesMut};
use types::encoding::{put_varint, take_varint};
use types::{Batch, Change, EndedGrants, Fence, FencingToken, Page, RecordKey, RecordKind, Seq};

/// A record takes about as much space as this many held tokens in a statement.
const HELD_PER_RECORD: usize = 32;

/// How a write's token compares with the newest one.
pub(super) enum FenceCheck {
    /// Older, or its grant has ended: the write is rejected. This depends on the log up to `seen`.
    Outdated { newest: FencingToken, seen: Seq },
    /// The same, since the entry `seen`.
    Current { seen: Seq },
    /// Newer: it must be kept, whatever becomes of the write.
    Newer(Change),
}

fn record_of(lock: Bytes) -> RecordKey {
    RecordKey { kind: RecordKind::Fence, name: lock }
}

fn decode(mut value: Bytes) -> Result<FencingToken, StateDamaged> {
    take_varint(&mut value).map(FencingToken).map_err(|_| StateDamaged)
}

fn encode(token: FencingToken) -> Bytes {
    let mut out = BytesMut::with_capacity(10);
    put_varint(&mut out, token.0);
    out.freeze()
}

/// The grants that the partition knows to have ended, and the entry that says so.
fn ended_grants(data: &PartitionData, state: &dyn State) -> Result<(EndedGrants, Seq), StateDamaged> {
    let nameless = record_of(Bytes::new());
    let (record, seen) = data.newest(&nameless, state)?;
    let ended = record.map(|record| EndedGrants::decode(record.value)).transpose();
    Ok((ended.map_err(|_| StateDamaged)?.unwrap_or_default(), seen))
}

/// Whether the partition knows that this token was issued, because it has seen it or a newer one.
pub(crate) fn has_seen(data: &PartitionData, state: &dyn State, fence: &Fence) -> Result<bool, StateDamaged> {
    let (record, _) = data.newest(&record_of(fence.name.clone()), state)?;
    let newest = record.map(|record| decode(record.value)).transpose()?;
    Ok(newest.is_some_and(|newest| fence.token <= newest) || fence.token <= ended_grants(data, state)?.0.through())
}

impl Primary {
    /// Compares a write's token with the newest one that the partition has seen.
    pub(super) fn check_fence(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        fence: &Fence,
    ) -> Result<FenceCheck, StateDamaged> {
        let data = &local.data;
        let key = record_of(fence.name.clone());
        let (record, seen) = data.newest(&key, state)?;
        let is_first = record.is_none();
        let newest = record.map_or(Ok(FencingToken(0)), |record| decode(record.value))?;
        if fence.token < newest {
            return Ok(FenceCheck::Outdated { newest, seen });
        }
        if fence.token == newest {
            return Ok(FenceCheck::Current { seen });
        }
        if self.fence_records.ended_through.is_none_or(|through| fence.token <= through) {
            let (ended, seen) = ended_grants(data, state)?;
            self.fence_records.ended_through = Some(ended.through());
            if ended.contains(fence.token) {
                return Ok(FenceCheck::Outdated { newest: ended.through(), seen });
            }
        }
        if is_first {
            self.count_fence_record(local);
        }
        Ok(FenceCheck::Newer(Change { key, value: Some(encode(fence.token)) }))
    }

    /// A lock is about to get its first record.
    fn count_fence_record(&mut self, local: &mut LocalReplica) {
        if self.fence_records.stage == Stage::Uncounted {
            self.read_fence_records(local, Stage::Counting);
        }
        self.fence_records.count += 1;
        self.ask_for_ended_grants(local);
    }

    fn ask_for_ended_grants(&mut self, local: &mut LocalReplica) {
        let records = &mut self.fence_records;
        if records.stage == Stage::Counted && records.count > records.count_max {
            records.stage = Stage::Asking;
            local.outbox.push(Effect::WantEndedGrants);
        }
    }

    /// The viewleaders say which grants have ended.
    pub(super) fn on_grants_ended(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        ended: &EndedGrants,
    ) -> Result<(), StateDamaged> {
        if self.fence_records.stage != Stage::Asking {
            return Ok(());
        }
        let (known, _) = ended_grants(&local.data, state)?;
        let ended = known.union(&ended.clone().at_level(local.level));
        self.fence_records.ended_through = Some(ended.through());
        if ended != known {
            // This entry precedes those that delete records. So a replica that lacks a record has this statement
            // instead.
            let change = Change { key: record_of(Bytes::new()), value: Some(ended.encode()) };
            self.append(local, Batch { changes: vec![change], ..Batch::default() });
        }
        self.read_fence_records(local, Stage::Deleting);
        Ok(())
    }

    fn read_fence_records(&mut self, local: &mut LocalReplica, stage: Stage) {
        self.fence_records.stage = stage;
        self.fence_records.count = 0;
        self.scans.begin_own(local, self.term, RecordKind::Fence, b"");
    }

    /// Deletes the records of ended grants on this page, and counts the others.
    pub(super) fn on_fence_records(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        page: Page,
    ) -> Result<(), StateDamaged> {
        let (ended, _) = ended_grants(&local.data, state)?;
        let mut changes = Vec::new();
        for item in page.items.into_iter().filter(|item| !item.name.is_empty()) {
            let key = record_of(item.name);
            // P12 (conditions see appended entries): the page contains only what is committed.
            let appended = local.data.overlay.newest(&key).map(|version| version.value.clone());
            let Some(value) = appended.unwrap_or(item.value) else { continue };
            if ended.contains(decode(value)?) {
                changes.push(Change { key, value: None });
            } else {
                self.fence_records.count += 1;
            }
        }
        if !changes.is_empty() {
            self.append(local, Batch { changes, ..Batch::default() });
        }
        // An overloaded primary leaves the rest for the next time.
        if let Some(after) = page.resume.filter(|_| !self.has_too_much_uncommitted(local)) {
            self.scans.begin_own(local, self.term, RecordKind::Fence, &after);
            return Ok(());
        }
        let records = &mut self.fence_records;
        if records.stage == Stage::Deleting {
            // The remaining locks are held, so to ask again soon would not help. And a long statement must pay for itself.
            let worthwhile = (2 * records.count).max(ended.held().len() / HELD_PER_RECORD);
            records.count_max = local.settings.fence_records_max.max(worthwhile);
        }
        records.stage = Stage::Counted;
        self.ask_for_ended_grants(local);
        Ok(())
    }
}
