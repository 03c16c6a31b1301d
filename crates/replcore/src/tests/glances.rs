//! P100 (glances) and P101 (index of names) in a partition with one replica. The simulator has the confirmations.

use super::alone::Alone;
use crate::{Event, Glances, NodeRounds, RequestHandle, Settings, State, StateDamaged};
use bytes::Bytes;
use std::collections::BTreeSet;
use types::{
    Generation, KeyRange, ProtocolLevel, RangePart, RangePurpose, RangeQuery, Record, RecordKey, RecordKind, Seq,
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
    glances.take(&mut alone.replica, &Unread, Seq(0), &mut NodeRounds::default())?;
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
