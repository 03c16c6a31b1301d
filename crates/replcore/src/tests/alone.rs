//! A partition with one replica.

use super::cluster::Memory;
use crate::{
    Answer, Effect, Event, Proposal, Recovered, Replica, RequestDigest, RequestHandle, Settings, State, StateDamaged,
};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use types::{
    BootId, Condition, Configuration, EndedGrants, Epoch, Fence, FencingToken, Generation, GrantAnswer, Mutation,
    MutationKind, NodeId, PartitionId, ProtocolLevel, RangeQuery, Record, RecordKey, RecordKind, RequestId, Stamp,
    Term, Time,
};

/// A state at a time of day.
struct At<'a>(&'a Memory, u64);

impl State for At<'_> {
    fn get(&self, generation: Generation, key: &RecordKey) -> Result<Option<Record>, StateDamaged> {
        self.0.get(generation, key)
    }

    fn list(&self, generation: Generation, kind: RecordKind) -> Result<Vec<(Bytes, Record)>, StateDamaged> {
        self.0.list(generation, kind)
    }

    fn time(&self) -> Time {
        Time::exactly(self.1)
    }
}

/// The only replica of a partition, with a driver that does everything at once. Changes reach the state only with `apply`.
pub(super) struct Alone {
    pub(super) replica: Replica,
    pub(super) state: Memory,
    requests: u64,
    /// The time of day.
    pub(super) now_ms: u64,
    /// Records that pages have read from the state.
    pub(super) scanned: usize,
    /// What the viewleaders say if they are asked.
    pub(super) ended: EndedGrants,
}

impl Alone {
    pub(super) fn new(level: ProtocolLevel) -> Alone {
        Alone::with(level, Settings::default())
    }

    pub(super) fn with(level: ProtocolLevel, settings: Settings) -> Alone {
        let replica = Replica::new(NodeId(1), PartitionId(0), Epoch(1), settings, Recovered::default());
        let (replica, ended) = (replica.unwrap(), EndedGrants::default());
        let mut alone = Alone { replica, state: Memory::default(), requests: 0, now_ms: 0, scanned: 0, ended };
        alone.replica.set_boot(BootId(1), level);
        let configuration = Configuration { term: Term(2), replicas: vec![NodeId(1)], ..Configuration::default() };
        alone.step(Event::View { epoch: Epoch(2), configuration: Arc::new(configuration) });
        alone
    }

    /// Returns the last answer to a client.
    pub(super) fn step(&mut self, event: Event) -> Option<Answer> {
        let (mut events, mut answered) = (VecDeque::from([event]), None);
        while let Some(event) = events.pop_front() {
            let mut effects = Vec::new();
            let state = At(&self.state, self.now_ms);
            self.replica.step(event, &state, &mut effects);
            self.replica.step(Event::Flush, &state, &mut effects);
            for effect in effects {
                match effect {
                    Effect::Persist { index, .. } => events.push_back(Event::Persisted { through: index }),
                    Effect::Reply { answer, .. } => answered = Some(answer),
                    Effect::ScanState { handle, query, .. } => events.push_back(self.scan(handle, &query)),
                    Effect::WantEndedGrants => {
                        events.push_back(Event::GrantsEnded { ended: self.ended.clone().into() });
                    }
                    Effect::CheckGrants { check, .. } => {
                        let answer = GrantAnswer { newest_token: FencingToken(u64::MAX), ..GrantAnswer::default() };
                        events.push_back(Event::GrantsChecked { check, answer: Some(answer.into()) });
                    }
                    _ => {}
                }
            }
        }
        answered
    }

    fn scan(&mut self, handle: RequestHandle, query: &RangeQuery) -> Event {
        let within = self.state.0.iter().filter(|(key, _)| key.kind == query.kind && query.range.contains(&key.name));
        let mut records: Vec<_> = within.map(|(key, record)| (key.name.clone(), record.clone())).collect();
        records.sort_by(|one, other| query.order(&one.0, &other.0));
        let ended = records.len() < query.records_max;
        records.truncate(query.records_max);
        self.scanned += records.len();
        Event::Scanned { handle, applied: self.replica.applied().seq, records, ended }
    }

    pub(super) fn apply(&mut self) {
        while let Some(apply) = self.replica.take_apply() {
            for (key, value, seq) in apply.changes {
                match value {
                    Some(value) => self.state.0.insert(key, Record { seq, value }),
                    None => self.state.0.remove(&key),
                };
            }
            self.step(Event::Applied { generation: apply.generation, through: apply.through });
        }
    }

    pub(super) fn write(&mut self, key: Bytes, kind: MutationKind, fence: Option<Fence>) -> Option<Answer> {
        self.requests += 1;
        let mutation = Mutation { key, kind, condition: Condition::None, fence };
        let (id, digest) = (RequestId { client: 1, counter: self.requests }, RequestDigest::of_mutation(&mutation));
        let proposal = Proposal { id, digest, stamp: Stamp(100_000), mutation, forget_before: Stamp(0) };
        self.step(Event::Mutate { handle: RequestHandle(self.requests), proposal })
    }

    pub(super) fn put(&mut self, key: Bytes) {
        assert!(matches!(self.write(key, MutationKind::Put("v".into()), None), Some(Answer::Written { .. })));
    }

    pub(super) fn delete(&mut self, key: Bytes) {
        assert!(matches!(self.write(key, MutationKind::Delete, None), Some(Answer::Written { .. })));
    }
}
