//! What viewleaders send to each other. The first byte says which message it is.

use crate::Target;
use group_types::{GroupTypes, LogId, Members, Membership, Meta, Vote, log_id};
use member_list::MemberNode;
use message_checks::{Known, commit_within};
use messages::{Answer, AppendReply, Candidacy, Envelope, Hello, PreVote, SnapshotChunk};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use viewcore::Command;

#[expect(dead_code, reason = "only the decoders are used here")]
#[path = "../../../../../crates/viewleader/src/raft/codec.rs"]
mod codec;
#[expect(dead_code, reason = "only the decoders are used here")]
#[path = "../../../../../crates/viewleader/src/raft/group_types.rs"]
mod group_types;
#[expect(dead_code, reason = "only the decoders are used here")]
#[path = "../../../../../crates/viewleader/src/raft/member_list.rs"]
mod member_list;
#[path = "../../../../../crates/viewleader/src/raft/message_checks.rs"]
mod message_checks;
#[expect(dead_code, reason = "only the decoders are used here")]
#[path = "../../../../../crates/viewleader/src/raft/messages.rs"]
mod messages;

pub(super) const TARGET: Target = Target { name: "raft_messages", seeds, check };

const SENDER: u64 = 2;

fn id(term: u64, index: u64) -> LogId {
    log_id(term, 1, index)
}

fn seeds() -> Vec<Vec<u8>> {
    let vote = Vote::new_committed(6, SENDER);
    let nodes: BTreeMap<u64, MemberNode> = (1..=3).map(|id| (id, MemberNode::founder("host:1"))).collect();
    let membership = Members::new(vec![[1, 2].into(), [1, 2, 3].into()], nodes).expect("all voters have addresses");
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(Command::Activate(Vec::new()).into()),
        EntryPayload::Membership(membership.clone()),
    ];
    let entry = |(index, payload)| openraft::Entry { log_id: id(6, index), payload };
    let append = AppendEntriesRequest::<GroupTypes> {
        vote,
        prev_log_id: Some(id(4, 9)),
        entries: (10..).zip(payloads).map(entry).collect(),
        leader_commit: Some(id(4, 8)),
    };
    let meta = Meta { last_log_id: Some(id(5, 90)), last_membership: Membership::new(Some(id(1, 0)), membership) };
    let snapshot = SnapshotChunk { vote, label: meta.into(), offset: 0, data: vec![1, 2, 3], is_last: true };
    let candidate = Candidacy { vote: Vote::new(6, SENDER), last_log: Some(id(4, 9)) };
    vec![
        message(0, append),
        message(1, candidate),
        message(2, snapshot),
        message(3, PreVote { last_log: Some(id(4, 9)) }),
        message(4, Hello { peers: vec!["host:1".into()] }),
        message(5, Answer::Ok(AppendReply::HigherVote(vote))),
    ]
}

fn message(kind: u8, content: impl Serialize) -> Vec<u8> {
    let envelope = Envelope { from: SENDER, directory: 7, to: 1, content };
    let mut message = codec::encode(&envelope).expect("it can be encoded");
    message.insert(0, kind);
    message
}

/// Decodes a message, and checks that encoding it and decoding it again changes nothing.
fn decoded<T: Serialize + for<'de> Deserialize<'de>>(input: &[u8]) -> Option<T> {
    let envelope: Envelope<T> = codec::decode(input).ok()?;
    let encoded = codec::encode(&envelope).expect("what was decoded can be encoded");
    let again: Envelope<T> = codec::decode(&encoded).expect("what was encoded can be decoded");
    assert_eq!(codec::encode(&again), Ok(encoded));
    Some(envelope.split().1)
}

fn check(input: &[u8]) {
    // A follower in term 5 with entries up to 9, of which 7 are committed.
    let known = Known { vote: Vote::new_committed(5, 1), committed: Some(id(4, 7)), last_log: Some(id(4, 9)) };
    match input.split_first() {
        Some((0, input)) => {
            let Some(append) = decoded::<AppendEntriesRequest<GroupTypes>>(input) else { return };
            if known.check_append(SENDER, &append).is_ok() && append.vote >= known.vote {
                let committed = commit_within(&append, |index| (index <= 9).then(|| id(4, index)));
                let last = append.entries.last().map(|entry| entry.log_id).or(append.prev_log_id);
                assert!(
                    committed <= last.max(known.last_log),
                    "{committed:?} is committed, but {last:?} is the last entry"
                );
            }
        }
        Some((1, input)) => {
            let _checked = decoded(input).map(|vote| known.check_vote(SENDER, &vote));
        }
        Some((2, input)) => {
            let _checked = decoded(input).map(|snapshot| known.check_snapshot(SENDER, &snapshot));
        }
        Some((3, input)) => drop(decoded::<PreVote>(input)),
        Some((4, input)) => drop(decoded::<Hello>(input)),
        Some((5, input)) => drop(decoded::<Answer<AppendReply>>(input)),
        _ => {}
    }
}
