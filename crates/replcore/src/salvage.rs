//! What a cluster would contain after its next start, worked out from the disks of stopped nodes.
//!
//! The commit index on disk lags behind acknowledged writes. So each partition adopts a whole log, as a takeover does, which may
//! include a write whose client never got an answer. Then prepared transactions follow the decisions of their homes.

use crate::primary::transactions::settlement::settled_changes;
use crate::recovery::Recovered;
use crate::wal_record::MalformedRecord;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use types::{AttemptId, Batch, Configuration, EntryId, Expiry, NodeId, PartitionId, Record, RecordKey, RecordKind};

impl Recovered {
    /// P15 (adopting the log): the end of the log. Among a majority, the greatest one has everything that is committed.
    pub fn last(&self) -> EntryId {
        self.log.last().map_or(self.meta.trim, |entry| entry.id)
    }
}

/// P14 (sealing a majority): whether these nodes have every committed entry. An activation may be on no disk, so the prior
/// members and the new ones both need a majority.
pub fn has_all_committed(configuration: &Configuration, is_readable: impl Fn(NodeId) -> bool) -> bool {
    let has_majority = |members: &[NodeId]| {
        members.iter().filter(|node| is_readable(**node)).count() >= Configuration::majority_of(members)
    };
    has_majority(&configuration.replicas) && (configuration.is_activated() || has_majority(&configuration.prior))
}

/// The records in which an adopted log differs from the state of its replica. `None` is a deleted one.
#[derive(Clone, Debug, Default)]
pub struct AdoptedLog(BTreeMap<RecordKey, Option<Record>>);

impl AdoptedLog {
    /// The kinds of records that [`AdoptedLog::new`] needs from the state.
    pub const KINDS: [RecordKind; 2] = [RecordKind::Prepared, RecordKind::Decision];

    /// # Errors
    /// [`MalformedRecord`] if an entry does not decode.
    pub fn new(recovered: &Recovered, stored: Vec<(RecordKey, Record)>) -> Result<AdoptedLog, MalformedRecord> {
        let mut records: BTreeMap<_, _> = stored.into_iter().map(|(key, record)| (key, Some(record))).collect();
        for entry in recovered.log.iter().filter(|entry| entry.id.seq > recovered.applied.seq) {
            for change in Batch::decode(&entry.payload)?.changes {
                records.insert(change.key, change.value.map(|value| Record { seq: entry.id.seq, value }));
            }
        }
        Ok(AdoptedLog(records))
    }

    /// The outer `None`: the state has the answer.
    pub fn get(&self, key: &RecordKey) -> Option<Option<&Record>> {
        self.0.get(key).map(Option::as_ref)
    }

    /// The records of one kind whose names follow `after`, in order.
    pub fn of_kind(
        &self,
        kind: RecordKind,
        after: &Bytes,
    ) -> impl Iterator<Item = (&Bytes, Option<&Record>)> + use<'_> {
        let following = self.0.range((Bound::Excluded(RecordKey { kind, name: after.clone() }), Bound::Unbounded));
        following.take_while(move |(key, _)| key.kind == kind).map(|(key, record)| (&key.name, record.as_ref()))
    }

    /// Writes the prepared transactions that their homes have decided. A partition that waits for the decision of a home in
    /// `doubtful` is added to it.
    ///
    /// # Errors
    /// [`MalformedRecord`] if the record of a transaction does not decode.
    pub fn settle(
        logs: &mut BTreeMap<PartitionId, AdoptedLog>,
        doubtful: &mut BTreeSet<PartitionId>,
    ) -> Result<(), MalformedRecord> {
        let (mut written, mut waiting) = (Vec::new(), Vec::new());
        for (partition, log) in logs.iter() {
            for (name, prepared) in
                log.of_kind(RecordKind::Prepared, &Bytes::new()).filter_map(|(name, it)| Some((name, it?)))
            {
                let attempt = AttemptId::from_name(name).ok_or_else(|| MalformedRecord("an attempt's name".into()))?;
                let key = RecordKey { kind: RecordKind::Decision, name: name.clone() };
                let decision = logs.get(&attempt.home).and_then(|home| home.get(&key)?);
                waiting.extend((decision.is_none() && doubtful.contains(&attempt.home)).then_some(*partition));
                written.push((*partition, prepared.seq, settled_changes(*partition, prepared, decision)?));
            }
        }
        doubtful.extend(waiting);
        // The keys are locked since their attempt was prepared, so that entry can stand for their version.
        for (partition, seq, changes) in written {
            for mut change in changes {
                if let Some(value) = change.value.as_mut().filter(|_| change.key.kind == RecordKind::Expiry) {
                    *value = Expiry { version: seq, ..Expiry::decode(value)? }.encode();
                }
                logs.entry(partition)
                    .or_default()
                    .0
                    .insert(change.key, change.value.map(|value| Record { seq, value }));
            }
        }
        Ok(())
    }
}
