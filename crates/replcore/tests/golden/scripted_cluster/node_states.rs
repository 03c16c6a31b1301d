//! The states on a node's disk, one for each generation, and the tasks that the replica has for them.

use super::display;
use bytes::Bytes;
use replcore::{Apply, Effect, Event, Forwarder, RequestHandle, SnapshotId, State, StateDamaged, Ticket};
use std::collections::BTreeMap;
use std::ops::Bound;
use types::{EntryId, Generation, NodeId, PartitionId, RangeQuery, Record, RecordKey, RecordKind, Time};

/// The states of one partition on one node.
#[derive(Default)]
pub(super) struct States {
    generations: BTreeMap<Generation, Memory>,
    /// The time of day at the node.
    pub(super) now_ms: u64,
    /// The requests that distant nodes have forwarded, and the distant node that leads all other partitions.
    pub(super) forwarders: BTreeMap<RequestHandle, NodeId>,
    pub(super) distant_home: Option<NodeId>,
}

#[derive(Default)]
struct Memory {
    applied: EntryId,
    records: BTreeMap<RecordKey, Record>,
}

/// A task for the state. Tasks are done in order.
pub(super) enum Job {
    Read {
        to: NodeId,
        snapshot: SnapshotId,
        generation: Generation,
        after: Option<RecordKey>,
        bytes_max: usize,
    },
    Install {
        generation: Generation,
        number: u64,
        records: Vec<(RecordKey, Record)>,
        deleted: Vec<RecordKey>,
        start: Option<EntryId>,
    },
    Delete {
        generation: Generation,
    },
    Scan {
        handle: RequestHandle,
        generation: Generation,
        query: RangeQuery,
    },
    /// Pass on what was read before.
    HandOver(Option<Event>),
}

impl Job {
    pub(super) fn of(effect: &Effect) -> Option<Job> {
        Some(match effect.clone() {
            Effect::ReadState { to, snapshot, generation, after, bytes_max, .. } => {
                Job::Read { to, snapshot, generation, after, bytes_max }
            }
            Effect::Install { generation, number, records, deleted, start } => {
                Job::Install { generation, number, records, deleted, start }
            }
            Effect::ScanState { handle, generation, query } => Job::Scan { handle, generation, query },
            Effect::DeleteData { generation } => Job::Delete { generation },
            _ => return None,
        })
    }
}

impl State for States {
    fn get(&self, generation: Generation, key: &RecordKey) -> Result<Option<Record>, StateDamaged> {
        Ok(self.generations.get(&generation).and_then(|memory| memory.records.get(key)).cloned())
    }

    fn forwarder(&self, request: RequestHandle) -> Option<Forwarder> {
        Some(Forwarder { node: *self.forwarders.get(&request)?, ticket: Ticket(request.0) })
    }

    fn distant_primary(&self, _: PartitionId) -> Option<NodeId> {
        self.distant_home
    }

    fn may_have_expired(&self, _: &Bytes) -> bool {
        self.now_ms > 0
    }

    fn time(&self) -> Time {
        Time::exactly(self.now_ms)
    }

    fn list(&self, generation: Generation, kind: RecordKind) -> Result<Vec<(Bytes, Record)>, StateDamaged> {
        let records = self.generations.get(&generation).into_iter().flat_map(|memory| &memory.records);
        let of_kind = records.filter(|(key, _)| key.kind == kind);
        Ok(of_kind.map(|(key, record)| (key.name.clone(), record.clone())).collect())
    }
}

impl States {
    pub(super) fn applied(&self, generation: Generation) -> EntryId {
        self.generations.get(&generation).map(|memory| memory.applied).unwrap_or_default()
    }

    /// The records of remembered requests, with their names.
    pub(super) fn requests(&self, generation: Generation) -> Vec<(Bytes, Bytes)> {
        let records = self.generations.get(&generation).into_iter().flat_map(|memory| &memory.records);
        let requests = records.filter(|(key, _)| key.kind == RecordKind::Requests);
        requests.map(|(key, record)| (key.name.clone(), record.value.clone())).collect()
    }

    /// Deletes all other generations.
    pub(super) fn retain(&mut self, generation: Generation) {
        self.generations.retain(|kept, _| *kept == generation);
    }

    pub(super) fn apply(&mut self, apply: Apply) {
        let memory = self.generations.entry(apply.generation).or_default();
        for (key, value, seq) in apply.changes {
            match value {
                Some(value) => drop(memory.records.insert(key, Record { seq, value })),
                None => drop(memory.records.remove(&key)),
            }
        }
        memory.applied = apply.through;
    }

    /// Does a task. Returns the event that reports it to the replica, if there is one.
    pub(super) fn carry_out(&mut self, job: Job) -> Option<Event> {
        match job {
            Job::Read { to, snapshot, generation, after, bytes_max } => {
                let records = self.page(generation, after.as_ref(), bytes_max);
                Some(Event::StateRead { to, snapshot, applied: self.applied(generation).seq, records })
            }
            Job::Install { generation, number, records, deleted, start } => {
                let memory = self.generations.entry(generation).or_default();
                memory.records.extend(records);
                memory.records.retain(|key, _| !deleted.contains(key));
                memory.applied = start.unwrap_or_default();
                Some(Event::Installed { generation, number })
            }
            Job::Scan { handle, generation, query } => {
                let applied = self.applied(generation).seq;
                let records = self.generations.get(&generation).into_iter().flat_map(|memory| &memory.records);
                let wanted = records.filter(|(key, _)| key.kind == query.kind && query.range.contains(&key.name));
                let mut wanted: Vec<_> = wanted.map(|(key, record)| (key.name.clone(), record.clone())).collect();
                wanted.sort_by(|one, other| query.order(&one.0, &other.0));
                let mut wanted = wanted.into_iter();
                let records: Vec<_> = wanted.by_ref().take(query.records_max).collect();
                Some(Event::Scanned { handle, applied, records, ended: wanted.next().is_none() })
            }
            Job::HandOver(event) => event,
            Job::Delete { generation } => {
                self.generations.remove(&generation);
                None
            }
        }
    }

    fn page(&self, generation: Generation, after: Option<&RecordKey>, bytes_max: usize) -> Vec<(RecordKey, Record)> {
        let Some(memory) = self.generations.get(&generation) else { return Vec::new() };
        let first = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut bytes = 0;
        memory
            .records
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

    pub(super) fn show(&self) -> String {
        let one = |(generation, memory): (&Generation, &Memory)| {
            let users = memory.records.iter().filter(|(key, _)| key.kind != RecordKind::Requests);
            let records: Vec<_> = users.map(|(key, record)| display::record(key, record)).collect();
            format!("{generation} applied through {:?} [{}]", memory.applied, records.join(", "))
        };
        if self.generations.is_empty() {
            "none".into()
        } else {
            self.generations.iter().map(one).collect::<Vec<_>>().join("; ")
        }
    }
}
