//! The log and the checkpoints of an etcd namespace. Whatever a front accepts, it must be able to serve.

use crate::Target;
use crate::api::watch_request::RequestUnion;
use crate::api::{
    DeleteRangeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, User, WatchCreateRequest, WatchRequest,
};
use crate::machine::{Audience, Change, Draft, Management, Replay, State, Step, Watchers};
use bytes::Bytes;

pub(super) const TARGET: Target = Target { name: "etcd_logs", seeds, check };

const ALL: Bytes = Bytes::from_static(&[0]);

/// Has every kind of change.
pub(super) fn sample() -> Draft {
    let mut draft = Draft::new(State::default(), u64::MAX, 0);
    draft.jump_to(100);
    let root = User { name: "root".into(), roles: vec!["root".into()], ..User::default() };
    for change in [Management::AddRole("root".into()), Management::AddUser(root), Management::Switch(true)] {
        draft.manage(&change).expect("it is valid");
    }
    write_some(&mut draft);
    draft
}

fn seeds() -> Vec<Vec<u8>> {
    let draft = sample();
    vec![checkpoint(&draft.state), draft.log]
}

fn checkpoint(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    Change::checkpoint(state, None).for_each(|change| change.append_to(&mut bytes));
    bytes
}

fn write_some(draft: &mut Draft) {
    for (key, lease) in [("a", 1), ("b", 0), ("a", 2), ("c", 1)] {
        let put = PutRequest { key: key.into(), value: "value".into(), lease, ..PutRequest::default() };
        let _refused = (draft.run(|draft| draft.grant(lease + 1, 9)), draft.run(|draft| draft.put(&put)));
    }
    let delete = DeleteRangeRequest { key: "b".into(), range_end: "c".into(), prev_kv: true };
    let _refused = (draft.run(|draft| draft.delete(&delete)), draft.run(|draft| draft.revoke(1)));
    draft.keep_only(2);
}

fn check(input: &[u8]) {
    let mut replay = Replay::new(State::default());
    let Some(state) = input.chunks(7).try_for_each(|piece| replay.feed(piece, 0)).ok().and(replay.finish()) else {
        return;
    };
    let mut draft = Draft::new(state, u64::MAX, 5_000);
    for _ in 0..2 {
        read_everything(&mut draft);
        write_some(&mut draft);
        draft.state.keys.forget_events(i64::MAX);
        draft.state.keys.prune(3);
        draft.expire();
    }
}

pub(super) fn read_everything(draft: &mut Draft) {
    let oldest = draft.state.keys.compacted();
    for revision in [0, oldest] {
        let _refused = draft.range(&RangeRequest { key: ALL, range_end: ALL, revision, ..RangeRequest::default() });
    }
    for lease in draft.leases().leases {
        draft.time_to_live(LeaseTimeToLiveRequest { id: lease.id, keys: true });
    }
    std::hint::black_box((draft.state.bytes(), checkpoint(&draft.state)));
    let create = WatchCreateRequest {
        key: ALL,
        range_end: ALL,
        start_revision: oldest.max(1),
        prev_kv: true,
        ..Default::default()
    };
    let (mut watchers, mut audience) = (Watchers::default(), Audience::default());
    watchers.handle(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }, &draft.state);
    audience.reach(draft.state.revision);
    watchers.begin_round(&mut audience, 1);
    let has_ended = (0..100_000).any(|_| watchers.step(&draft.state, true) == Step::Idle);
    assert!(has_ended, "a watcher never reaches the end");
}
