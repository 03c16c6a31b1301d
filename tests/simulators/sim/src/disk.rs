//! A node's disk, and what a crash leaves of it.
//!
//! The log is one list of records for all partitions. A crash keeps everything that was synced, and a random part of
//! what was written after that. Likewise, the engine keeps its last checkpoint and a random part of the later changes.
//!
//! The disk also tracks the content of each partition's log, as written and as synced. The invariants use this rather
//! than the replica's own view.

use crate::disk_space::DiskSpace;
use crate::event_queue::Micros;
use crate::random::Random;
use bytes::Bytes;
use replcore::{Apply, MalformedRecord, Membership, PersistIndex, PersistRecord, Recovered, Recovery, ReplicaMeta};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use types::{
    Entry, EntryId, Generation, NodeId, PartitionId, RangeQuery, Record, RecordKey, RecordKind, Seq, Term, View,
};
use viewcore::heartbeats::PartitionSize;

/// The content of a partition's log. Keeps entries that the replica has trimmed.
#[derive(Clone, Debug, Default)]
pub(crate) struct PartitionLog {
    pub(crate) meta: ReplicaMeta,
    pub(crate) promised: Term,
    /// The entry before the first of `entries`.
    start: EntryId,
    entries: Vec<Entry>,
}

impl PartitionLog {
    fn add(&mut self, record: &PersistRecord) {
        match record {
            PersistRecord::Meta(meta) => self.set_base(*meta),
            PersistRecord::Reset(meta) => {
                self.entries.clear();
                self.start = meta.trim;
                self.set_base(*meta);
            }
            PersistRecord::Promise(term) => self.promised = self.promised.max(*term),
            PersistRecord::Append { entries, .. } => {
                let Some(first) = entries.first() else { return };
                let keep = first.id.seq.0.saturating_sub(self.start.seq.0 + 1) as usize;
                self.entries.truncate(keep);
                self.entries.extend(entries.iter().cloned());
            }
        }
    }

    fn set_base(&mut self, meta: ReplicaMeta) {
        self.meta = meta;
        self.promised = self.promised.max(meta.promised);
    }

    pub(crate) fn get(&self, seq: Seq) -> Option<&Entry> {
        self.entries.get(seq.0.checked_sub(self.start.seq.0 + 1)? as usize)
    }

    pub(crate) fn last(&self) -> EntryId {
        self.entries.last().map_or(self.start, |entry| entry.id)
    }

    pub(crate) fn start(&self) -> EntryId {
        self.start
    }

    /// Everything before the start came with a snapshot, so it is committed.
    pub(crate) fn holds(&self, id: EntryId) -> bool {
        id == self.start || id.seq < self.start.seq || self.get(id.seq).is_some_and(|entry| entry.id == id)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct PartitionLogs {
    pub(crate) written: PartitionLog,
    pub(crate) durable: PartitionLog,
}

/// The engine's records for one generation of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PartitionData {
    pub(crate) applied: EntryId,
    pub(crate) records: BTreeMap<RecordKey, Record>,
}

type Store = BTreeMap<(PartitionId, Generation), PartitionData>;

#[derive(Debug)]
struct Logged {
    partition: PartitionId,
    index: PersistIndex,
    record: PersistRecord,
}

#[derive(Debug)]
pub(crate) struct Disk {
    /// The node's ID, once the viewleaders have assigned it.
    pub(crate) id: Option<NodeId>,
    /// How often a process was started here.
    pub(crate) starts: u64,
    /// The newest view on disk.
    pub(crate) view: Option<Arc<View>>,
    /// `None` if the disk never fills up.
    pub(crate) space: Option<DiskSpace>,
    /// Partitions whose data can't be read.
    damaged: BTreeMap<PartitionId, Generation>,
    records: VecDeque<Logged>,
    /// The position of the first record in `records`.
    first: u64,
    /// Everything before this position is synced.
    durable: u64,
    logs: Vec<PartitionLogs>,
    live: Store,
    saved: Store,
    unsaved: VecDeque<(PartitionId, Apply)>,
}

impl Disk {
    pub(crate) fn new(partitions: u32) -> Disk {
        Disk {
            id: None,
            starts: 0,
            view: None,
            space: None,
            damaged: BTreeMap::new(),
            records: VecDeque::new(),
            first: 0,
            durable: 0,
            logs: vec![PartitionLogs::default(); partitions as usize],
            live: Store::new(),
            saved: Store::new(),
            unsaved: VecDeque::new(),
        }
    }

    pub(crate) fn logs(&self, partition: PartitionId) -> &PartitionLogs {
        &self.logs[partition.0 as usize]
    }

    pub(crate) fn highest_promised(&self) -> Term {
        self.logs.iter().map(|logs| logs.durable.promised).max().unwrap_or_default()
    }

    pub(crate) fn append(&mut self, partition: PartitionId, index: PersistIndex, record: PersistRecord) {
        self.logs[partition.0 as usize].written.add(&record);
        self.records.push_back(Logged { partition, index, record });
    }

    /// The position after the last record.
    pub(crate) fn end(&self) -> u64 {
        self.first + self.records.len() as u64
    }

    /// The first position that is not synced.
    pub(crate) fn synced(&self) -> u64 {
        self.durable
    }

    /// Everything before `end` is on disk now. Returns the highest index that this covers in each partition.
    pub(crate) fn sync(&mut self, end: u64) -> BTreeMap<PartitionId, PersistIndex> {
        let mut covered = BTreeMap::new();
        let done = (self.durable.max(self.first) - self.first) as usize;
        for logged in self.records.range(done..(end - self.first) as usize) {
            self.logs[logged.partition.0 as usize].durable.add(&logged.record);
            covered.insert(logged.partition, logged.index);
        }
        self.durable = end;
        covered
    }

    /// The process dies. Returns the number of records lost.
    pub(crate) fn crash(&mut self, random: &mut Random) -> u64 {
        let kept = random.between(self.durable, self.end());
        let lost = self.end() - kept;
        self.sync(kept);
        self.records.truncate((kept - self.first) as usize);
        for logs in &mut self.logs {
            logs.written = logs.durable.clone();
        }
        let survives = random.between(0, self.unsaved.len() as u64) as usize;
        self.save(survives);
        self.unsaved.clear();
        self.live = self.saved.clone();
        lost
    }

    /// What a replica finds when it starts.
    pub(crate) fn recover(&self, partition: PartitionId) -> Result<Recovered, MalformedRecord> {
        let mut recovery = Recovery::default();
        for logged in self.records.iter().filter(|logged| logged.partition == partition) {
            let mut bytes = bytes::BytesMut::new();
            logged.record.encode(partition, &mut bytes);
            let (read, record) = PersistRecord::decode(bytes.freeze())?;
            if read != partition || record != logged.record {
                return Err(MalformedRecord(format!("{:?} is read back as {record:?} of {read}", logged.record)));
            }
            recovery.replay(record)?;
        }
        let kept = self.saved.get(&(partition, recovery.meta().generation)).cloned().unwrap_or_default();
        let requests = kept.records.into_iter().filter(|(key, _)| key.kind == RecordKind::Requests);
        let recovered = recovery.finish(kept.applied, requests.map(|(key, r)| (key.name, r.value)).collect())?;
        let log = &self.logs(partition).durable;
        let end = recovered.log.last().map_or(recovered.meta.trim, |entry| entry.id);
        // A replica that is no member has no log, whatever the crash left.
        let takes_part = recovered.meta.membership == Membership::Member;
        let same = recovered.meta.promised == log.promised
            && (end == log.last() || !takes_part)
            && recovered.log.iter().all(|entry| log.get(entry.id.seq) == Some(entry));
        if !same {
            return Err(MalformedRecord(format!(
                "what is read back promises {} and ends at {end:?}; written were {} and {:?}",
                recovered.meta.promised,
                log.promised,
                log.last()
            )));
        }
        Ok(recovered)
    }

    /// Applies changes to the engine.
    pub(crate) fn apply(&mut self, partition: PartitionId, apply: Apply) {
        take_in(&mut self.live, partition, &apply);
        self.unsaved.push_back((partition, apply));
    }

    /// The number of changes that are not on disk.
    pub(crate) fn unsaved(&self) -> usize {
        self.unsaved.len()
    }

    /// The oldest `count` changes are on disk now.
    pub(crate) fn save(&mut self, count: usize) {
        let count = count.min(self.unsaved.len());
        for (partition, apply) in self.unsaved.drain(..count) {
            take_in(&mut self.saved, partition, &apply);
        }
    }

    /// The partition's current generation, and how much of it is on disk.
    pub(crate) fn saved_through(&self, partition: PartitionId) -> (Generation, Seq) {
        let generation = self.logs(partition).written.meta.generation;
        (generation, self.saved.get(&(partition, generation)).map_or(Seq(0), |kept| kept.applied.seq))
    }

    pub(crate) fn live(&self, partition: PartitionId, generation: Generation) -> Option<&PartitionData> {
        self.live.get(&(partition, generation))
    }

    /// The data of the partition's current generation.
    pub(crate) fn live_now(&self, partition: PartitionId) -> Option<&PartitionData> {
        self.live(partition, self.logs(partition).written.meta.generation)
    }

    /// The users' keys of each partition. Of an old generation and its replacement, only the larger one counts.
    pub(crate) fn sizes(&self) -> Vec<PartitionSize> {
        let mut sizes = vec![PartitionSize::default(); self.logs.len()];
        for ((partition, _), kept) in &self.live {
            let records = || kept.records.iter().filter(|(key, _)| key.kind == RecordKind::User);
            let bytes = records().map(|(key, record)| (key.name.len() + record.value.len()) as u64).sum();
            if bytes > sizes[partition.0 as usize].bytes {
                sizes[partition.0 as usize] = PartitionSize { keys: records().count() as u64, bytes };
            }
        }
        sizes
    }

    /// Brings [`Disk::space`] up to date.
    pub(crate) fn measure(&mut self, now: Micros) {
        if let Some(mut space) = self.space.take() {
            let configuration = |partition| self.view.as_ref()?.configuration(partition);
            let is_assigned = |partition| configuration(partition).zip(self.id).is_some_and(|(it, id)| it.names(id));
            space.measure(now, self.sizes(), is_assigned);
            self.space = Some(space);
        }
    }

    pub(crate) fn delete(&mut self, partition: PartitionId, generation: Generation) {
        self.live.remove(&(partition, generation));
        self.saved.remove(&(partition, generation));
        self.unsaved.retain(|(p, apply)| *p != partition || apply.generation != generation);
    }

    /// A page of records for a snapshot. Request IDs are not part of it.
    pub(crate) fn page(
        &self,
        partition: PartitionId,
        generation: Generation,
        after: Option<&RecordKey>,
        bytes_max: usize,
    ) -> Vec<(RecordKey, Record)> {
        let Some(kept) = self.live(partition, generation) else { return Vec::new() };
        let first = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut bytes = 0;
        kept.records
            .range((first, Bound::Unbounded))
            .filter(|(key, _)| key.kind != RecordKind::Requests)
            .take_while(|(key, record)| {
                let fits = bytes < bytes_max;
                bytes += key.name.len() + record.value.len();
                fits
            })
            .map(|(key, record)| (key.clone(), record.clone()))
            .collect()
    }

    /// A page of records for a scan: the last applied entry, the records, and whether there are no more.
    pub(crate) fn scan(
        &self,
        partition: PartitionId,
        generation: Generation,
        query: &RangeQuery,
    ) -> (Seq, Vec<(Bytes, Record)>, bool) {
        let Some(kept) = self.live(partition, generation) else { return (Seq(0), Vec::new(), true) };
        let mut records =
            kept.records.iter().filter(|(key, _)| key.kind == query.kind && query.range.contains(&key.name));
        let mut bytes = 0;
        let mut page = Vec::new();
        while page.len() < query.records_max && (bytes < query.bytes_max || page.is_empty()) {
            let next = if query.descending { records.next_back() } else { records.next() };
            let Some((key, record)) = next else { return (kept.applied.seq, page, true) };
            bytes += key.name.len() + record.value.len();
            page.push((key.name.clone(), record.clone()));
        }
        (kept.applied.seq, page, false)
    }

    /// Deletes what a crash left of other generations (P4, removed replicas).
    pub(crate) fn forget_other_generations(&mut self) {
        let logs = &self.logs;
        let present = |partition: PartitionId| logs[partition.0 as usize].durable.meta.generation;
        self.live.retain(|(partition, generation), _| *generation == present(*partition));
        self.saved.retain(|(partition, generation), _| *generation == present(*partition));
    }

    /// A partition whose data should have been deleted.
    pub(crate) fn surplus(&self, is_named: impl Fn(PartitionId) -> bool) -> Option<PartitionId> {
        let present = |partition: PartitionId| self.logs(partition).written.meta.generation;
        let needless = |(partition, generation): &&(PartitionId, Generation)| {
            *generation != present(*partition) || !is_named(*partition)
        };
        self.live.keys().find(needless).map(|(partition, _)| *partition)
    }

    /// The partition's current data can't be read from now on.
    pub(crate) fn damage(&mut self, partition: PartitionId) {
        let generation = self.logs(partition).written.meta.generation;
        self.damaged.insert(partition, generation);
    }

    pub(crate) fn is_damaged(&self, partition: PartitionId) -> bool {
        self.damaged.get(&partition).is_some_and(|damaged| *damaged == self.logs(partition).written.meta.generation)
    }

    pub(crate) fn damaged(&self) -> Vec<PartitionId> {
        self.damaged.keys().copied().filter(|partition| self.is_damaged(*partition)).collect()
    }

    /// The position up to which no partition needs the log. `first_kept` is by partition.
    pub(crate) fn needless(&self, first_kept: &[Seq]) -> u64 {
        let needed = |logged: &Logged| match &logged.record {
            PersistRecord::Append { entries, .. } => {
                entries.last().is_some_and(|last| last.id.seq >= first_kept[logged.partition.0 as usize])
            }
            _ => false,
        };
        let place = self.records.iter().position(needed).unwrap_or(self.records.len());
        (self.first + place as u64).min(self.durable)
    }

    /// Deletes the records before this position.
    pub(crate) fn cut(&mut self, place: u64) {
        while self.first < place && self.records.pop_front().is_some() {
            self.first += 1;
        }
    }

    /// Whether the replica is damaged, and therefore does not vote (P3, damage).
    pub(crate) fn is_out_of_service(&self, partition: PartitionId) -> bool {
        self.is_damaged(partition)
            || matches!(self.logs(partition).written.meta.membership, Membership::OutOfService(_))
    }
}

fn take_in(store: &mut Store, partition: PartitionId, apply: &Apply) {
    let kept = store.entry((partition, apply.generation)).or_default();
    kept.applied = apply.through;
    for (key, value, seq) in &apply.changes {
        match value {
            Some(value) => drop(kept.records.insert(key.clone(), Record { seq: *seq, value: value.clone() })),
            None => drop(kept.records.remove(key)),
        }
    }
}
