//! P96 (snapshots of ranges) and P97 (pauses): what one partition keeps, and for how long. The simulator judges the instants.

use super::alone::Alone;
use crate::{Answer, Event, RequestHandle};
use types::{
    ErrorCode, KeyRange, Lifetime, MutationKind, ProtocolLevel, RangePurpose, RangeQuery, RangeSnapshotId, Seq,
};

const LOST: Result<String, ErrorCode> = Err(ErrorCode::SnapshotLost);
const NOW_MS: u64 = 2_000_000_000_000;

fn query(purpose: RangePurpose, range: KeyRange) -> RangeQuery {
    RangeQuery { snapshot: Some(RangeSnapshotId(7)), ..RangeQuery::new(range, purpose) }
}

fn after(key: &str) -> KeyRange {
    KeyRange::default().after(key.as_bytes())
}

impl Alone {
    fn with_keys(keys: &str) -> Alone {
        let mut alone = Alone::new(ProtocolLevel::NEWEST);
        keys.chars().for_each(|key| alone.put(key.to_string().into()));
        alone
    }

    fn ask(&mut self, query: RangeQuery, at: Seq) -> Option<Answer> {
        self.step(Event::read_range(RequestHandle(0), query, at))
    }

    fn open(&mut self, pause_ticks: u32) -> Seq {
        match self.ask(RangeQuery { pause_ticks, ..query(RangePurpose::Open, KeyRange::default()) }, Seq(0)) {
            Some(Answer::Page(page)) => page.at,
            other => panic!("{other:?}"),
        }
    }

    /// Reads the range in pages of two keys.
    fn keys(&mut self, range: KeyRange, at: Seq, descending: bool) -> Result<String, ErrorCode> {
        let (mut next, mut keys) =
            (RangeQuery { records_max: 2, descending, ..query(RangePurpose::Scan, range) }, String::new());
        loop {
            let page = match self.ask(next.clone(), at) {
                Some(Answer::Page(page)) => page,
                Some(Answer::Error(code)) => return Err(code),
                other => panic!("{other:?}"),
            };
            assert!(page.items.iter().all(|item| item.seq <= at && item.value.as_deref() == Some(b"v")), "{page:?}");
            keys.extend(page.items.iter().map(|item| char::from(item.name[0])));
            let Some(resume) = page.resume else { return Ok(keys) };
            next = next.continued(&resume);
        }
    }

    fn overwrite(&mut self, key: char) -> Option<Answer> {
        self.write(key.to_string().into(), MutationKind::Put("new".into()), None)
    }
}

/// Guards against a page that takes a key from the present, whether the state has the old value, the new one, or neither.
#[test]
fn a_snapshot_shows_its_position_wherever_the_records_are() {
    for applies in 0..4 {
        let mut alone = Alone::with_keys("bdfhj");
        if applies & 1 == 1 {
            alone.apply();
        }
        let at = alone.open(0);
        "bd".chars().for_each(|key| alone.delete(key.to_string().into()));
        "acdefgik".chars().for_each(|key| drop(alone.overwrite(key)));
        if applies & 2 == 2 {
            alone.apply();
        }
        assert_eq!(alone.keys(after(""), at, false).unwrap(), "bdfhj");
        assert_eq!(alone.keys(after(""), at, true).unwrap(), "jhfdb");
        assert_eq!(alone.keys(after(""), at.next(), false), LOST, "another position");
    }
}

/// Guards against old values for keys that a scan has passed, and against a page that needs them all the same.
#[test]
fn a_snapshot_keeps_nothing_that_its_reader_has_passed() {
    let mut alone = Alone::with_keys("abcd");
    let at = alone.open(0);
    let at_first = alone.replica.memory_use().snapshots;
    alone.overwrite('a');
    assert!(alone.replica.memory_use().snapshots > at_first + 100);
    for passed in ["b", "a"] {
        alone.ask(query(RangePurpose::Keep, after(passed)), Seq(0));
    }
    alone.overwrite('b');
    assert!(alone.replica.memory_use().snapshots < at_first + 100);
    assert_eq!([alone.keys(after("b"), at, false), alone.keys(after("a"), at, false)], [Ok("cd".into()), LOST]);
}

/// Guards against a snapshot that outlives its reader, and against one that ends while its reader is alive.
#[test]
fn a_snapshot_ends_with_its_reader() {
    let mut alone = Alone::with_keys("a");
    let at = alone.open(0);
    for _ in 0..3 {
        (0..6).for_each(|_| drop(alone.step(Event::Age)));
        assert_eq!(alone.keys(after(""), at, false).unwrap(), "a");
        alone.ask(query(RangePurpose::Keep, after("")), Seq(0));
    }
    (0..7).for_each(|_| drop(alone.step(Event::Age)));
    assert_eq!((alone.keys(after(""), at, false), alone.replica.memory_use().snapshots), (LOST, 0));
}

/// Guards against writers that wait for a reader who has vanished, and against a check that passes after its pause has lapsed.
#[test]
fn a_pause_ends_with_its_check_or_its_time() {
    let check = query(RangePurpose::Check, after(""));
    let mut alone = Alone::with_keys("a");
    let at = alone.open(3);
    assert_eq!(alone.overwrite('a'), None);
    assert!(matches!(alone.ask(check.clone(), at), Some(Answer::Written { .. })), "the write follows the check");

    let mut alone = Alone::with_keys("a");
    let at = alone.open(3);
    assert_eq!([alone.overwrite('a'), alone.step(Event::Tick), alone.step(Event::Tick)], [None, None, None]);
    assert!(matches!(alone.step(Event::Tick), Some(Answer::Written { .. })));
    assert_eq!(alone.ask(check, at), Some(Answer::ConditionFailed { version: None }));
}

/// P31 (expired keys). Guards against a snapshot that has a key whose timer is late, or that loses a key which expires meanwhile.
#[test]
fn a_snapshot_judges_ttls_by_the_time_of_its_opening() {
    let mut alone = Alone::with_keys("a");
    for (key, ttl_ms) in [("b", 10), ("c", 30)] {
        alone.write(
            key.into(),
            MutationKind::PutExpiring { value: "v".into(), lifetime: Lifetime::Until(NOW_MS + ttl_ms) },
            None,
        );
    }
    alone.now_ms = NOW_MS + 20;
    let at = alone.open(0);
    alone.now_ms = NOW_MS + 40;
    assert_eq!(alone.keys(after(""), at, false).unwrap(), "ac");
    assert_eq!(alone.step(Event::Read { handle: RequestHandle(0), key: "c".into() }), Some(Answer::NotFound));
    alone.now_ms = NOW_MS;
    assert_eq!(alone.keys(after(""), at, false).unwrap(), "ac", "the clock has gone back");
}
