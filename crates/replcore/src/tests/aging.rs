//! Tests that a replica's work and records follow its live data, and not its history.

use super::alone::Alone;
use crate::{Answer, Event, RequestHandle, Settings};
use bytes::Bytes;
use types::{
    EndedGrants, Fence, FencingToken, KeyRange, MutationKind, ProtocolLevel, RangePurpose, RangeQuery, RecordKind,
};

impl Alone {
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
