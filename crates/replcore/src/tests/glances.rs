//! P100 (glances) and P101 (index of names). The simulator adds locks, expiry and faults.

use super::alone::Alone;
use super::single_replica::SingleReplica;
use crate::{Body, Event, Glances, Message, NodeRounds, PromiseCount, RequestHandle, Settings, State, StateDamaged};
use bytes::Bytes;
use std::collections::BTreeSet;
use types::{
    Generation, KeyRange, NodeId, PartitionId, ProtocolLevel, RangePart, RangePurpose, RangeQuery, Record, RecordKey,
    RecordKind, Seq, Term,
};

/// Has no timers, and must not be read.
struct Unread;

impl State for Unread {
    fn get(&self, _: Generation, key: &RecordKey) -> Result<Option<Record>, StateDamaged> {
        panic!("a glance reads {key:?}")
    }

    fn list(&self, _: Generation, kind: RecordKind) -> Result<Vec<(Bytes, Record)>, StateDamaged> {
        panic!("a glance lists {kind:?}")
    }

    fn may_have_expired(&self, _: &Bytes) -> bool {
        false
    }
}

fn with_room_for(names_bytes_max: usize) -> Alone {
    Alone::with(ProtocolLevel::V0_8, Settings { names_bytes_max, ..Settings::default() })
}

fn key(number: u64) -> Bytes {
    format!("k{number:04}").into()
}

fn count(prefix: &'static str) -> RangeQuery {
    RangeQuery::new(KeyRange::of_prefix(prefix.into()), RangePurpose::Count)
}

fn glance(alone: &mut Alone, query: RangeQuery) -> Option<RangePart> {
    let mut glances = Glances::new(query);
    glances.take(&mut alone.replica, &Unread, Seq(0), None, &mut NodeRounds::default())?;
    glances.take_confirmed().pop()
}

fn count_in_the_usual_way(alone: &mut Alone, times: usize) {
    for _ in 0..times {
        assert!(glance(alone, count("none")).is_none());
        alone.step(Event::read_range(RequestHandle(0), count("none"), Seq(0)));
    }
}

/// Guards against an index that lacks what the state lacks, or that misses a later change.
#[test]
fn a_count_from_memory_follows_the_keys() {
    let (mut alone, mut keys) = (with_room_for(1 << 20), BTreeSet::new());
    for step in 0..4_000_u64 {
        let name = key(step * 7_919 % 1_499);
        if step % 5 == 0 && keys.remove(&name) {
            alone.delete(name);
        } else {
            keys.insert(name.clone());
            alone.put(name);
        }
        match step {
            1_200 | 3_000 => alone.apply(),
            1_700 => count_in_the_usual_way(&mut alone, 4),
            _ => {}
        }
        let prefix = ["", "k0", "k14", "k0007", "l"][step as usize % 7 % 5];
        let expected = keys.iter().filter(|key| key.starts_with(prefix.as_bytes())).count() as u64;
        let counted = glance(&mut alone, count(prefix)).map(|part| (part.count, part.page.resume));
        assert_eq!(counted, (step >= 1_700).then_some((expected, None)), "{prefix:?} after step {step}");
    }
    let first = glance(&mut alone, RangeQuery { records_max: 2, ..count("") }).unwrap();
    assert_eq!((first.count, first.page.resume.as_ref()), (8, keys.iter().nth(7)));
    let list = |prefix| RangeQuery { purpose: RangePurpose::List, ..count(prefix) };
    assert!(glance(&mut alone, list("l")).is_some() && glance(&mut alone, list("k")).is_none());
}

/// Guards against an index that outgrows its memory, is loaded again and again, or stays without readers.
#[test]
fn an_index_ends_when_it_is_too_large_or_unused() {
    let mut alone = with_room_for(1_000);
    (0..10).for_each(|number| alone.put(key(number)));
    count_in_the_usual_way(&mut alone, 3);
    assert_eq!(alone.replica.memory_use().names, 0, "few counts need none");
    count_in_the_usual_way(&mut alone, 1);
    assert!(glance(&mut alone, count("k")).is_some());

    (10..20).for_each(|number| alone.put(key(number)));
    (10..20).for_each(|number| alone.delete(key(number)));
    count_in_the_usual_way(&mut alone, 10);
    assert!(glance(&mut alone, count("k")).is_none() && alone.replica.memory_use().names == 0);

    (0..60).for_each(|_| drop(alone.step(Event::Age)));
    count_in_the_usual_way(&mut alone, 4);
    assert_eq!(glance(&mut alone, count("k")).map(|part| part.count), Some(10));
    (0..12).for_each(|_| drop(alone.step(Event::Age)));
    assert!(!alone.replica.keeps_for_readers() && alone.replica.memory_use().names == 0);
}

/// Guards against a deposed primary that answers from its memory.
#[test]
fn a_glance_needs_a_later_count_that_is_unchanged() {
    let (mut node, mut rounds) = (SingleReplica::serving(None), NodeRounds::default());
    let mut take = |rounds: &mut NodeRounds| {
        let mut glances = Glances::new(RangeQuery::position());
        glances.take(&mut node.replica, &Unread, Seq(0), None, rounds)?;
        assert_eq!(rounds.begin().count(), 2, "both followers are asked");
        Some(glances)
    };
    for (term, is_known) in [(1, false), (2, true)] {
        let confirmed = Message { term: Term(term), body: Body::Confirmed { nonce: 1, promises: PromiseCount(7) } };
        [2, 3].into_iter().for_each(|peer| rounds.on_receive(NodeId(peer), PartitionId(0), &confirmed));
        assert_eq!(take(&mut rounds).is_some(), is_known, "the followers have confirmed term {term}");
    }
    for (round, promises, doubtful) in [(2, 7, vec![]), (3, 8, vec![PartitionId(0)])] {
        let mut glances = take(&mut rounds).unwrap();
        for (peer, round) in [(2, round - 1), (2, round + 1), (4, round)] {
            assert_eq!(glances.on_counted(NodeId(peer), round, PromiseCount(7), &rounds), []);
            assert_eq!(glances.take_confirmed(), [], "after round {round} of n{peer}");
        }
        assert_eq!(glances.on_counted(NodeId(3), round, PromiseCount(promises), &rounds), doubtful);
        assert_eq!(glances.take_confirmed().len(), 1 - doubtful.len());
    }
}

/// P17 (confirmed reads). Guards against a glance that asks although a follower has vouched, and against one that takes its word for
/// another term.
#[test]
fn a_glance_is_confirmed_at_once_only_in_the_vouched_term() {
    let mut node = SingleReplica::serving(None);
    let confirmed = |term| {
        let mut glances = Glances::new(RangeQuery::position());
        glances.take(&mut node.replica, &Unread, Seq(0), Some(Term(term)), &mut NodeRounds::default());
        glances.take_confirmed().len()
    };
    assert_eq!([1, 2, 3].map(confirmed), [0, 1, 0]);
}
