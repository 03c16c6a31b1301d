//! The bytes on disk and between members, as release 0.5 encodes them with openraft 0.9.25. They must never change: stored logs
//! contain them, and members of different releases work in one group. `viewcore`'s tests have the bytes of a snapshot's content.

use super::codec;
use super::group_types::{Entry, GroupTypes, Members, Membership, Meta, Vote, log_id};
use super::log_store::Record;
use super::member_list::MemberNode;
use super::messages::{Answer, AppendReply, Candidacy, ChunkError, Declined, PreVote, SnapshotChunk, SnapshotLabel};
use super::snapshot_store::Stored;
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, VoteResponse};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use viewcore::Command;

/// The encoding of [`members`].
const MEMBERS: &str = "02020102020204030103613a310203623a320414633a332030303030303030303030303030616263";

fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

/// Checks both encoding and decoding.
#[track_caller]
fn check<T: Serialize + DeserializeOwned>(value: &T, hex: &str) {
    let released = bytes(hex);
    assert_eq!(codec::encode(value).unwrap(), released);
    assert_eq!(codec::encode(&codec::decode::<T>(&released).unwrap()).unwrap(), released);
}

fn members() -> Members {
    let admitted = MemberNode { address: "c:3".into(), directory: Some(0xabc) };
    let nodes = BTreeMap::from([(1, MemberNode::founder("a:1")), (2, MemberNode::founder("b:2")), (4, admitted)]);
    Members::new(vec![[1, 2].into(), [2, 4].into()], nodes).unwrap()
}

fn entries() -> [Entry; 3] {
    [
        Entry { log_id: log_id(6, 2, 300), payload: EntryPayload::Blank },
        Entry { log_id: log_id(6, 2, 301), payload: EntryPayload::Normal(Command::Halt("why".into()).into()) },
        Entry { log_id: log_id(6, 2, 302), payload: EntryPayload::Membership(members()) },
    ]
}

fn label() -> SnapshotLabel {
    let last_membership = Membership::new(Some(log_id(3, 4, 17)), members());
    Meta { last_log_id: Some(log_id(5, 1, 299)), last_membership }.into()
}

#[test]
fn the_log_and_the_snapshot_keep_their_bytes() {
    let [blank, command, membership] = entries();
    check(&Record::Vote(Vote::new_committed(6, 2)), "0100060201");
    check(&Record::Entry(blank), "01010602ac0200");
    check(&Record::Entry(command), "01010602ad02010903776879");
    check(&Record::Entry(membership), &format!("01010602ae0202{MEMBERS}"));
    check(&Record::Truncated(300), "0102ac02");
    check(&Record::Purged(log_id(5, 1, 299)), "01030501ab02");
    check(&Record::Committed(log_id(5, 1, 299)), "01040501ab02");
    check(
        &Stored { label: label(), data: vec![7, 8, 200] },
        &format!("01010501ab0201030411{MEMBERS}05352d323939030708c8"),
    );
}

#[test]
fn entries_and_their_answers_keep_their_bytes() {
    let append = AppendEntriesRequest::<GroupTypes> {
        vote: Vote::new_committed(6, 2),
        prev_log_id: Some(log_id(5, 1, 299)),
        entries: entries().into(),
        leader_commit: Some(log_id(3, 4, 17)),
    };
    let entries = format!("030602ac02000602ad020109037768790602ae0202{MEMBERS}");
    check(&append, &format!("01060201010501ab02{entries}01030411"));
    check(&Answer::Ok(AppendReply::Stored), "010000");
    check(&Answer::Ok(AppendReply::Conflict), "010002");
    check(&Answer::Ok(AppendReply::HigherVote(Vote::new(7, 4))), "010003070400");
}

#[test]
fn votes_keep_their_bytes() {
    let (vote, last_log) = (Vote::new(7, 4), Some(log_id(5, 1, 299)));
    check(&PreVote { last_log }, "01010501ab02");
    check(&Candidacy { vote, last_log }, "01070400010501ab02");
    check(&Answer::Ok(VoteResponse::<GroupTypes>::new(vote, Some(log_id(3, 4, 17)), true)), "01000704000101030411");
}

#[test]
fn chunks_and_their_answers_keep_their_bytes() {
    let vote = Vote::new_committed(6, 2);
    let chunk = SnapshotChunk { vote, label: label(), offset: 1 << 20, data: vec![7, 8, 200], is_last: true };
    check(&chunk, &format!("01060201010501ab0201030411{MEMBERS}05352d323939808040030708c801"));
    check(&Answer::Ok(vote), "0100060201");
    let out_of_order = ChunkError::OutOfOrder { expected: ("5-299".into(), 0), got: ("5-299".into(), 1 << 20) };
    check(&Answer::<Vote>::Err(Declined::Chunk(out_of_order)), "0101000005352d3239390005352d323939808040");
}
