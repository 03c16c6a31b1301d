//! Tests that a replica's work and records follow its live data, and not its history.

use super::cluster::Memory;
use crate::{Answer, Effect, Event, Proposal, Recovered, Replica, RequestDigest, RequestHandle, Settings};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use types::{
    BootId, Condition, Configuration, EndedGrants, Epoch, Fence, FencingToken, GrantAnswer, KeyRange, Mutation,
    MutationKind, NodeId, PartitionId, ProtocolLevel, RangePurpose, RangeQuery, Record, RecordKind, RequestId, Stamp,
    Term,
};

/// The only replica of a partition, with a driver that does everything at once. Changes reach the state only with `apply`.
struct Alone {
    replica: Replica,
    state: Memory,
    requests: u64,
    /// Records that pages have read from the state.
    scanned: usize,
    /// What the viewleaders say if they are asked.
    ended: EndedGrants,
}

impl Alone {
    fn new(level: ProtocolLevel) -> Alone {
        let replica = Replica::new(NodeId(1), PartitionId(0), Epoch(1), Settings::default(), Recovered::default());
        let (replica, ended) = (replica.unwrap(), EndedGrants::default());
        let mut alone = Alone { replica, state: Memory::default(), requests: 0, scanned: 0, ended };
        alone.replica.set_boot(BootId(1), level);
        let configuration = Configuration { term: Term(2), replicas: vec![NodeId(1)], ..Configuration::default() };
        alone.step(Event::View { epoch: Epoch(2), configuration: Arc::new(configuration) });
        alone
    }

    /// Returns the last answer to a client.
    fn step(&mut self, event: Event) -> Option<Answer> {
        let (mut events, mut answered) = (VecDeque::from([event]), None);
        while let Some(event) = events.pop_front() {
            let mut effects = Vec::new();
            self.replica.step(event, &self.state, &mut effects);
            self.replica.step(Event::Flush, &self.state, &mut effects);
            for effect in effects {
                match effect {
                    Effect::Persist { index, .. } => events.push_back(Event::Persisted { through: index }),
                    Effect::Reply { answer, .. } => answered = Some(answer),
                    Effect::ScanState { handle, query, .. } => events.push_back(self.scan(handle, &query)),
                    Effect::WantEndedGrants => {
                        events.push_back(Event::GrantsEnded { ended: self.ended.clone().into() })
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

    fn apply(&mut self) {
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

    fn write(&mut self, key: Bytes, kind: MutationKind, fence: Option<Fence>) -> Option<Answer> {
        self.requests += 1;
        let mutation = Mutation { key, kind, condition: Condition::None, fence };
        let (id, digest) = (RequestId { client: 1, counter: self.requests }, RequestDigest::of_mutation(&mutation));
        let proposal = Proposal { id, digest, stamp: Stamp(100_000), mutation, forget_before: Stamp(0) };
        self.step(Event::Mutate { handle: RequestHandle(self.requests), proposal })
    }

    fn put(&mut self, key: Bytes) {
        assert!(matches!(self.write(key, MutationKind::Put("v".into()), None), Some(Answer::Written { .. })));
    }

    fn delete(&mut self, key: Bytes) {
        assert!(matches!(self.write(key, MutationKind::Delete, None), Some(Answer::Written { .. })));
    }

    /// The first or the last job.
    fn head(&mut self, descending: bool) -> Option<Bytes> {
        let query = RangeQuery::new(KeyRange::of_prefix("jobs/".into()), RangePurpose::List);
        let query = RangeQuery { records_max: 1, descending, ..query };
        match self.step(Event::ReadPage { handle: RequestHandle(0), query }) {
            Some(Answer::Page(page)) => page.items.first().map(|item| item.name.clone()),
            other => panic!("{other:?}"),
        }
    }

    fn with_jobs(count: usize) -> Alone {
        let mut alone = Alone::new(ProtocolLevel::NEWEST);
        (0..count).for_each(|number| alone.put(job(number)));
        alone.apply();
        alone
    }
}

fn job(number: usize) -> Bytes {
    format!("jobs/{number:05}").into()
}

/// Guards against a worker whose lists read all jobs that it has finished since the state last took changes.
#[test]
fn the_head_of_a_queue_costs_the_same_after_many_finished_jobs() {
    for descending in [false, true] {
        let mut alone = Alone::with_jobs(600);
        for done in 0..600 {
            let (expected, before) = (job(if descending { 599 - done } else { done }), alone.scanned);
            assert_eq!(alone.head(descending), Some(expected.clone()));
            assert!(alone.scanned - before <= 9, "{} records after {done} jobs", alone.scanned - before);
            alone.delete(expected);
        }
        assert_eq!(alone.head(descending), None);
    }
}

/// Guards against a list that misses a key which was put among deleted ones, before or after the state has it.
#[test]
fn a_gap_ends_with_its_state() {
    let mut alone = Alone::with_jobs(10);
    (0..5).for_each(|number| alone.delete(job(number)));
    assert_eq!(alone.head(false), Some(job(5)));
    alone.put(job(2));
    assert_eq!(alone.head(false), Some(job(2)));
    alone.apply();
    assert_eq!(alone.head(false), Some(job(2)));
}

/// Guards against records of ended grants that stay while many other locks are held, and against a statement about them that
/// release 0.7 can't read.
#[test]
fn the_records_of_ended_grants_go_however_many_locks_are_held() {
    const HELD: u64 = 5_000;
    let records_after_jobs = |level| {
        let mut alone = Alone::new(level);
        let write = |alone: &mut Alone, token| {
            let fence = Fence::new(format!("lock-{token}"), FencingToken(token));
            alone.write(job(0), MutationKind::Put("v".into()), Some(fence))
        };
        for token in HELD + 1..=HELD + 1_000 {
            alone.ended = EndedGrants::new(FencingToken(token - 1), (1..=HELD).map(FencingToken));
            assert!(matches!(write(&mut alone, token), Some(Answer::Written { .. })));
        }
        assert!(matches!(write(&mut alone, HELD), Some(Answer::Written { .. })), "that lock is still held");
        let is_refused = matches!(write(&mut alone, HELD + 1), Some(Answer::Fenced { .. }));
        alone.apply();
        (alone.state.0.keys().filter(|key| key.kind == RecordKind::Fence).count(), is_refused)
    };
    let (records, is_refused) = records_after_jobs(ProtocolLevel::V0_8);
    assert!(records <= Settings::default().fence_records_max + 1 && is_refused, "{records} records");
    assert_eq!(records_after_jobs(ProtocolLevel::V0_7), (1_002, false));
}
