//! The state machine by itself. `tests/processes/e2e` compares its answers with those of a real etcd.

use super::{Audience, Change, Draft, Replay, State, Step, Watchers};
use crate::api::request_op::Request;
use crate::api::watch_request::RequestUnion;
use crate::api::*;
use crate::refusal::Refusal;
use proptest::prelude::*;

fn draft() -> Draft {
    Draft::new(State::default(), u64::MAX, 0)
}

fn put(key: &str, bytes: usize) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: vec![0; bytes].into(), ..PutRequest::default() }
}

fn delete_from(key: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.to_owned().into(), range_end: vec![0].into(), prev_kv: false }
}

fn transaction(requests: impl IntoIterator<Item = Request>) -> TxnRequest {
    TxnRequest {
        success: requests.into_iter().map(|it| RequestOp { request: Some(it) }).collect(),
        ..Default::default()
    }
}

fn write(draft: &mut Draft, key: &str, bytes: usize) {
    draft.run(|draft| draft.put(&put(key, bytes))).unwrap();
}

fn request(request: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(request) }
}

fn all_from(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        start_revision,
        prev_kv: true,
        ..Default::default()
    }
}

/// The watchers of a stream, with an audience of their own.
#[derive(Default)]
struct Stream {
    watchers: Watchers,
    audience: Audience,
}

impl Stream {
    fn handle(&mut self, request: WatchRequest, state: &State) {
        self.watchers.handle(request, state);
    }

    /// Returns whether the stream is woken.
    fn announce(&mut self, state: &State) -> bool {
        let next = self.audience.revision() + 1;
        if next < state.keys.events_from() {
            self.audience.announce_anything();
        }
        state.keys.changes_since(next).for_each(|(key, revision)| self.audience.announce(key, revision));
        !self.audience.reach(state.revision).is_empty()
    }

    fn step(&mut self, state: &State, allows_large: bool) -> Step {
        self.announce(state);
        match self.watchers.step(state, allows_large) {
            Step::Idle if self.watchers.begin_round(&mut self.audience, 1) => self.step(state, allows_large),
            step => step,
        }
    }
}

fn watchers(create: WatchCreateRequest, state: &State) -> Stream {
    let mut watchers = Stream::default();
    watchers.handle(request(RequestUnion::CreateRequest(create)), state);
    assert!(matches!(watchers.step(state, true), Step::Send(response) if response.created));
    watchers
}

fn responses(watchers: &mut Stream, state: &State) -> Vec<WatchResponse> {
    let steps = std::iter::repeat_with(|| watchers.step(state, true)).take_while(|step| *step != Step::Idle);
    steps.filter_map(|step| if let Step::Send(response) = step { Some(response) } else { None }).collect()
}

/// All that clients can find out.
fn observe(state: &State) -> String {
    let mut draft = Draft::new(state.clone(), 0, 0);
    let at = |revision| RangeRequest { key: vec![0].into(), range_end: vec![0].into(), revision, ..Default::default() };
    let reads: Vec<_> = (1..=state.revision).map(|revision| draft.range(&at(revision))).collect();
    let leases = [1, 2].map(|id| draft.time_to_live(LeaseTimeToLiveRequest { id, keys: true }));
    let events = responses(&mut watchers(all_from(state.keys.compacted().max(1)), state), state);
    format!("{reads:?} {leases:?} {events:?} {}", state.bytes())
}

fn replayed(log: &[u8], piece_bytes: usize) -> State {
    let mut replay = Replay::new(State::default());
    log.chunks(piece_bytes).for_each(|piece| replay.feed(piece, 0).unwrap());
    replay.finish().unwrap()
}

proptest! {
    /// Guards against a front that differs from another one because it has read the log, or a checkpoint.
    #[test]
    fn log_and_checkpoint_give_the_same_state(
        steps in proptest::collection::vec((0..9u8, "[a-d]", 0..3i64), 0..60),
        piece_bytes in 1..200usize,
    ) {
        let mut draft = draft();
        for (kind, key, number) in steps {
            let put = PutRequest { lease: number, ..put(&key, 200) };
            let write = Request::RequestPut(put.clone());
            let delete = Request::RequestDeleteRange(delete_from("b"));
            let _refused = draft.run(|draft| match kind {
                0 => draft.grant(number + 1, 9).map(drop),
                1 => draft.revoke(number).map(drop),
                2 => draft.compact(draft.state.revision - number).map(drop),
                3 => draft.delete(&delete_from(&key)).map(drop),
                4 => draft.transact(&transaction([write, delete])).map(drop),
                5 => draft.transact(&transaction([delete, write, Request::RequestPut(PutRequest { ignore_lease: true, ..self::put("d", 1) })])).map(drop),
                _ => draft.put(&put).map(drop),
            });
            draft.state.keys.forget_events(draft.state.revision - number);
            draft.state.keys.prune(number as usize);
        }
        let mut checkpoint = Vec::new();
        Change::checkpoint(&draft.state, None).for_each(|change| change.append_to(&mut checkpoint));
        prop_assert_eq!(observe(&replayed(&draft.log, piece_bytes)), observe(&draft.state));
        prop_assert_eq!(observe(&replayed(&checkpoint, piece_bytes)), observe(&draft.state));

        for _ in 0..2 {
            draft.state.keys.forget_events(i64::MAX);
            draft.state.keys.prune(usize::MAX);
            prop_assert_eq!(draft.state.keys.bytes(), draft.state.keys.resident_bytes());
            draft.run(|draft| draft.delete(&delete_from("a"))).unwrap();
            draft.state.keys.compact(draft.state.revision);
        }
        prop_assert_eq!(draft.state.keys.bytes(), 0);
    }

    /// Guards against a watcher that sleeps through a change of its keys, and against waking it for others.
    #[test]
    fn a_watcher_is_woken_just_for_its_keys(
        ranges in proptest::collection::vec(("[ab]{1,3}", "[abc\\x00]{0,3}"), 1..4),
        keys in proptest::collection::vec("[abc]{1,3}", 1..20),
    ) {
        let mut draft = draft();
        let mut stream = Stream::default();
        for (key, end) in ranges.clone() {
            let create = WatchCreateRequest { key: key.into(), range_end: end.into(), ..Default::default() };
            stream.handle(request(RequestUnion::CreateRequest(create)), &draft.state);
        }
        responses(&mut stream, &draft.state);
        for key in keys {
            let has_it = |(first, end): &&(String, String)| match &end[..] {
                "" => key == *first,
                _ => key >= *first && (end == "\0" || key < *end),
            };
            let concerned = ranges.iter().filter(has_it).count();
            write(&mut draft, &key, 0);
            prop_assert_eq!(stream.announce(&draft.state), concerned > 0);
            prop_assert_eq!(responses(&mut stream, &draft.state).len(), concerned);
        }
    }
}

/// Guards against a change of the stored format.
#[test]
fn a_log_of_the_first_format_is_read() {
    let log = b"\x08\x08\x01\x22\x04\x08\x09\x10\x01\
                \x12\x08\x02\x3a\x0e\x0a\x01v\x10\x02\x18\x02\x20\x05\x2a\x01x\x30\x01\
                \x04\x08\x02\x40\x02\
                \x0a\x08\x03\x12\x06\x0a\x01a\x12\x01y\
                \x07\x08\x04\x12\x03\x0a\x01b\
                \x07\x08\x05\x1a\x03\x0a\x01b\
                \x04\x08\x06\x28\x01\
                \x04\x08\x06\x30\x05";
    let mut draft = Draft::new(replayed(log, 7), 0, 0);
    let mut keys_at = |revision| {
        let all =
            draft.range(&RangeRequest { key: "a".into(), range_end: "z".into(), revision, ..Default::default() })?;
        Ok(all.kvs.into_iter().map(|it| (it.key, it.value, it.version)).collect::<Vec<_>>())
    };
    assert_eq!(keys_at(4), Err(Refusal::Compacted));
    assert_eq!(keys_at(5), Ok(vec![("a".into(), "y".into(), 1), ("v".into(), "x".into(), 5)]));
    assert_eq!(keys_at(6), Ok(vec![("a".into(), "y".into(), 1)]));
}

#[test]
fn a_transaction_cannot_multiply_values_past_the_quota() {
    let mut draft = Draft::new(State::default(), 11 << 20, 0);
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];
    keys.iter().for_each(|key| write(&mut draft, key, 1 << 20));
    let again = transaction(keys.map(|key| Request::RequestPut(PutRequest { ignore_value: true, ..put(key, 0) })));
    assert_eq!(draft.run(|draft| draft.transact(&again)), Err(Refusal::NoSpace));
    assert_eq!(draft.state.revision, 11);
}

#[test]
fn a_renewal_postpones_the_end_of_a_lease() {
    let at = |draft: Draft, now_ms| Draft::new(draft.state, u64::MAX, now_ms);
    let mut draft = draft();
    draft.grant(1, 5).unwrap();
    draft.run(|draft| draft.put(&PutRequest { lease: 1, ..put("a", 0) })).unwrap();
    draft = at(draft, 4_000);
    assert_eq!(draft.renew(1).ttl, 5);
    for (now_ms, revision) in [(8_999, 2), (9_000, 3)] {
        draft = at(draft, now_ms);
        draft.expire();
        assert_eq!(draft.state.revision, revision);
    }
}

/// Guards against a client that resumes after the reported revision, and so skips events.
#[test]
fn progress_comes_after_all_events() {
    let mut draft = draft();
    (0..5).for_each(|_| write(&mut draft, "a", 30_000));
    let mut watchers = watchers(all_from(1), &draft.state);
    watchers.handle(request(RequestUnion::ProgressRequest(WatchProgressRequest {})), &draft.state);
    assert!(matches!(watchers.step(&draft.state, true), Step::Send(response) if response.events.len() == 2));
    // This one begins while the first is still catching up.
    watchers.handle(request(RequestUnion::CreateRequest(all_from(5))), &draft.state);
    let mut rest = responses(&mut watchers, &draft.state);
    let progress = rest.pop().unwrap();
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, 6));
    assert_eq!(rest.iter().map(|response| response.events.len()).sum::<usize>(), 3 + 2);
}

/// Guards against a watcher that seems up to date while it catches up.
#[test]
fn events_come_with_the_newest_revision() {
    let mut draft = draft();
    (0..4).for_each(|_| write(&mut draft, "a", 100_000));
    let responses = responses(&mut watchers(all_from(1), &draft.state), &draft.state);
    assert_eq!(Vec::from_iter(responses.iter().map(|response| response.header.unwrap().revision)), [5; 4]);
}

#[test]
fn only_quiet_watchers_are_notified() {
    let mut draft = draft();
    let mut watchers = watchers(WatchCreateRequest { progress_notify: true, ..all_from(0) }, &draft.state);
    write(&mut draft, "a", 0);
    assert_eq!(responses(&mut watchers, &draft.state).len(), 1);
    for notifications in [0, 1, 1] {
        watchers.watchers.tick();
        assert_eq!(responses(&mut watchers, &draft.state).len(), notifications);
    }
}

/// Guards against cancelling a watcher because a write and a compaction were committed together.
#[test]
fn a_compaction_cancels_only_watchers_that_stay_behind() {
    let mut draft = draft();
    let [mut quick, mut slow] = [(); 2].map(|()| watchers(all_from(0), &draft.state));
    write(&mut draft, "a", 1);
    draft.run(|draft| draft.delete(&delete_from("a"))).unwrap();
    draft.compact(3).unwrap();
    assert!(responses(&mut quick, &draft.state)[0].events[1].prev_kv.is_some());
    draft.state.keys.forget_events(3);
    assert_eq!(responses(&mut slow, &draft.state)[0].compact_revision, 3);
    let deletion = &responses(&mut watchers(all_from(3), &draft.state), &draft.state)[0].events[0];
    assert_eq!((deletion.r#type(), &deletion.prev_kv), (event::EventType::Delete, &None));
}

#[test]
fn a_revision_is_divided_only_into_fragments() {
    let mut draft = draft();
    ["a", "b", "c"].iter().for_each(|key| write(&mut draft, key, 1 << 20));
    draft.run(|draft| draft.delete(&delete_from("a"))).unwrap();
    for (fragment, expected) in [(false, vec![(3, false)]), (true, vec![(1, true), (1, true), (1, false)])] {
        let all = responses(&mut watchers(WatchCreateRequest { fragment, ..all_from(5) }, &draft.state), &draft.state);
        assert_eq!(all.iter().map(|it| (it.events.len(), it.fragment)).collect::<Vec<_>>(), expected);
    }
}

/// Guards against thousands of streams that each build a huge response at once.
#[test]
fn a_large_revision_waits_for_permission() {
    let mut draft = draft();
    (0..300).for_each(|number| write(&mut draft, &format!("k{number}"), 0));
    draft.run(|draft| draft.delete(&delete_from("a"))).unwrap();
    let mut watchers = watchers(all_from(301), &draft.state);
    assert!(matches!(watchers.step(&draft.state, false), Step::Send(response) if response.events.len() == 1));
    assert_eq!(watchers.step(&draft.state, false), Step::Large);
    assert!(matches!(watchers.step(&draft.state, true), Step::Send(response) if response.events.len() == 300));
}

/// Guards against cancelling a watcher whose position is old only because nothing has concerned it.
#[test]
fn a_quiet_watcher_outlives_compactions() {
    let mut draft = draft();
    let mut quiet = watchers(WatchCreateRequest { key: "quiet".into(), ..Default::default() }, &draft.state);
    for _ in 0..3 {
        assert_eq!(responses(&mut quiet, &draft.state), []);
        draft.state.keys.forget_events(draft.state.revision);
        write(&mut draft, "busy", 0);
        draft.compact(draft.state.revision).unwrap();
    }
    write(&mut draft, "quiet", 0);
    assert_eq!(responses(&mut quiet, &draft.state)[0].events.len(), 1);
}

/// 3,000 keys on the lease 1, which ends at 5 s, and the lease 2.
fn many_keys() -> State {
    let mut draft = draft();
    draft.grant(1, 5).unwrap();
    draft.grant(2, 9).unwrap();
    for number in 0..3000 {
        draft.run(|draft| draft.put(&PutRequest { lease: 1, ..put(&format!("k{number}"), 0) })).unwrap();
    }
    draft.state
}

/// Guards against long work that races for the head, and against a compaction that takes long.
#[test]
fn a_quick_draft_stops_before_long_work() {
    let state = many_keys();
    let is_long = |work: &dyn Fn(&mut Draft)| {
        let mut draft = Draft::new(state.clone(), u64::MAX, 5_000).quick();
        work(&mut draft);
        assert_eq!(draft.log.is_empty(), draft.has_met_long_work());
        draft.has_met_long_work()
    };
    assert!(is_long(&|draft| drop(draft.run(|draft| draft.delete(&delete_from("k"))))));
    assert!(is_long(&|draft| drop(draft.run(|draft| draft.revoke(1)))));
    assert!(is_long(&Draft::expire));
    assert!(!is_long(&|draft| drop(draft.run(|draft| draft.delete(&delete_from("k9"))))));
    assert!(!is_long(&|draft| drop(draft.run(|draft| draft.compact(3000)))));
}

/// Guards against a long write that undoes a renewal, ends a renewed lease, or overlooks another write.
#[test]
fn only_renewals_may_overtake_a_draft() {
    let state = many_keys();
    let deadline_after = |other: &dyn Fn(&mut Draft)| {
        let mut long = Draft::new(state.clone(), 0, 5_000);
        let mut overtaking = Draft::new(state.clone(), u64::MAX, 6_000);
        long.expire();
        other(&mut overtaking);
        long.rebase(&overtaking.state, 6_000).then(|| long.state.next_deadline_ms())
    };
    assert_eq!(deadline_after(&|other| assert!(other.renew(2).ttl > 0)), Some(Some(15_000)));
    assert_eq!(deadline_after(&|other| assert!(other.renew(1).ttl > 0)), None);
    assert_eq!(deadline_after(&|other| drop(other.grant(3, 9))), None);
    assert_eq!(deadline_after(&|other| write(other, "a", 0)), None);
}
