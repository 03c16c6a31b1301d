//! Checks what members claim in their messages, before openraft acts on it.
//!
//! openraft trusts every message. One with the highest possible term, for example, would prevent all later elections,
//! and entries that don't follow each other would end the process. These checks stop mistakes, damage, and anonymous clients that
//! can reach the port. They can't stop an attacker who imitates a member perfectly.
//!
//! A message from an earlier term needs no check: openraft answers it with the present term, and does nothing else.

use super::group_types::{GroupTypes, LogId, Members, Vote};
use super::messages::{Candidacy, SnapshotChunk};
use crate::identity::MemberId;
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use std::collections::BTreeSet;

/// A member may be behind the others by this many elections. A group that elects a leader every second needs a century
/// for them.
const TERM_JUMP_MAX: u64 = 1 << 32;
/// A member may be behind the others by this many log entries. A group that commits 1,000 a second needs 30 years for
/// them.
const INDEX_JUMP_MAX: u64 = 1 << 40;

/// What this member knows when a message arrives.
#[derive(Clone, Copy, Debug)]
pub(super) struct Known {
    pub(super) vote: Vote,
    pub(super) committed: Option<LogId>,
    pub(super) last_log: Option<LogId>,
}

/// Why a message can't come from a working member.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("implausible message from member {from}: {what}")]
pub(super) struct Implausible {
    from: MemberId,
    what: String,
}

impl Known {
    pub(super) fn check_vote(&self, from: MemberId, request: &Candidacy) -> Result<(), Implausible> {
        self.check(from, &request.vote, false, |checks| checks.log_id(request.last_log))
    }

    pub(super) fn check_append(
        &self,
        from: MemberId,
        request: &AppendEntriesRequest<GroupTypes>,
    ) -> Result<(), Implausible> {
        self.check(from, &request.vote, true, |checks| {
            checks.log_id(request.prev_log_id)?;
            checks.log_id(request.leader_commit)?;
            checks.committed(request.prev_log_id)?;
            let mut before = request.prev_log_id;
            for entry in &request.entries {
                let expected = before.map_or(0, |before| before.index + 1);
                if entry.log_id.index != expected {
                    return Err(format!("entry {} stands where entry {expected} belongs", entry.log_id.index));
                }
                if Some(entry.log_id) < before {
                    return Err(format!("entry {} is from an earlier term than the one before", entry.log_id));
                }
                checks.log_id(Some(entry.log_id))?;
                checks.committed(Some(entry.log_id))?;
                if let EntryPayload::Membership(membership) = &entry.payload {
                    check_membership(membership)?;
                }
                before = Some(entry.log_id);
            }
            Ok(())
        })
    }

    pub(super) fn check_snapshot(&self, from: MemberId, request: &SnapshotChunk) -> Result<(), Implausible> {
        self.check(from, &request.vote, true, |checks| {
            let (last, members) = (request.label.last_log, &request.label.membership);
            if last.is_none() || *members.log_id() > last {
                return Err("the snapshot does not say which entries it contains".into());
            }
            checks.log_id(last)?;
            checks.committed(last)?;
            check_membership(members.membership())
        })
    }

    fn check(
        &self,
        from: MemberId,
        vote: &Vote,
        is_leader: bool,
        rest: impl FnOnce(&Checks<'_>) -> Result<(), String>,
    ) -> Result<(), Implausible> {
        if *vote < self.vote {
            return Ok(());
        }
        let checked = || {
            if vote.leader_id.node_id != from {
                return Err(format!("it speaks for member {}", vote.leader_id.node_id));
            }
            if vote.committed != is_leader {
                return Err("a candidate claims to lead, or a leader to be a candidate".into());
            }
            let (term, own_term) = (vote.leader_id.term, self.vote.leader_id.term);
            if term - own_term > TERM_JUMP_MAX {
                return Err(format!("term {term} is too far ahead of {own_term}"));
            }
            rest(&Checks { known: self, vote })
        };
        checked().map_err(|what| Implausible { from, what })
    }
}

struct Checks<'a> {
    known: &'a Known,
    /// The sender's vote. It is at least as high as this member's.
    vote: &'a Vote,
}

impl Checks<'_> {
    fn log_id(&self, id: Option<LogId>) -> Result<(), String> {
        let Some(id) = id else { return Ok(()) };
        let own_index = self.known.last_log.map_or(0, |last| last.index);
        if id.index.saturating_sub(own_index) > INDEX_JUMP_MAX {
            return Err(format!("entry {id} is too far ahead of entry {own_index}"));
        }
        if id.leader_id > self.vote.leader_id {
            return Err(format!("entry {id} is from a later leader than its sender"));
        }
        Ok(())
    }

    /// P7 (log matching): every later leader has all committed entries. So an entry that it sends is either one of them or comes
    /// after them, by index as well as by term.
    fn committed(&self, id: Option<LogId>) -> Result<(), String> {
        let (Some(id), Some(committed)) = (id, self.known.committed) else { return Ok(()) };
        if (id.index <= committed.index) != (id <= committed) {
            return Err(format!("entry {id} contradicts the committed entry {committed}"));
        }
        Ok(())
    }
}

/// openraft panics without voters. A voter without an address needs no check here, because it can't be decoded.
fn check_membership(members: &Members) -> Result<(), String> {
    let configs = members.get_joint_config();
    if configs.is_empty() || configs.iter().any(BTreeSet::is_empty) {
        return Err("it names no voters".into());
    }
    Ok(())
}

/// The entry that openraft may count as committed after it has accepted this message. The ID comes from the entries themselves,
/// because openraft would look for every entry up to the ID that the message claims. `own` finds this member's entries.
///
/// As in Raft's original description, the result is never beyond the message's last entry. It is `None` if the message does not
/// continue this member's log: openraft trusts the ID even then, and the member's own entries may be those of a deposed leader.
pub(super) fn commit_within(
    request: &AppendEntriesRequest<GroupTypes>,
    own: impl Fn(u64) -> Option<LogId>,
) -> Option<LogId> {
    let claimed = request.leader_commit?.index;
    if request.prev_log_id.is_some_and(|previous| own(previous.index) != Some(previous)) {
        return None;
    }
    let last = request.last_log_id()?;
    if claimed >= last.index {
        return Some(last);
    }
    let sent = request.entries.iter().find(|entry| entry.log_id.index == claimed).map(|entry| entry.log_id);
    sent.or_else(|| own(claimed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::group_types::{Entry, Membership, Meta, log_id};
    use crate::raft::member_list::MemberNode;

    fn id(term: u64, index: u64) -> LogId {
        log_id(term, 1, index)
    }

    fn entry(term: u64, index: u64) -> Entry {
        Entry { log_id: id(term, index), payload: EntryPayload::Blank }
    }

    /// A follower in term 5 with entries up to 9, of which 7 are committed.
    fn follower() -> Known {
        Known { vote: Vote::new_committed(5, 1), committed: Some(id(4, 7)), last_log: Some(id(4, 9)) }
    }

    fn append(term: u64, prev: Option<LogId>, entries: Vec<Entry>) -> AppendEntriesRequest<GroupTypes> {
        AppendEntriesRequest { vote: Vote::new_committed(term, 2), prev_log_id: prev, entries, leader_commit: None }
    }

    /// Members as they arrive in a message.
    fn membership(voters: &[u64], nodes: &[u64]) -> Result<Members, crate::raft::codec::CodecError> {
        let nodes: Vec<_> = nodes.iter().map(|id| (*id, MemberNode::founder("a:1"))).collect();
        crate::raft::codec::decode(&crate::raft::codec::encode(&(vec![voters], nodes)).unwrap())
    }

    /// Guards against a term so high that no later election is possible, and against members that speak for others.
    #[test]
    fn a_vote_must_be_the_senders_own_and_its_term_near() {
        let vote = |term, node, committed| Candidacy {
            vote: if committed { Vote::new_committed(term, node) } else { Vote::new(term, node) },
            last_log: Some(id(4, 9)),
        };
        let known = follower();
        known.check_vote(2, &vote(6, 2, false)).unwrap();
        known.check_vote(2, &vote(5 + TERM_JUMP_MAX, 2, false)).unwrap();
        for forged in [vote(u64::MAX, 2, false), vote(6 + TERM_JUMP_MAX, 2, false), vote(6, 3, false), vote(6, 2, true)]
        {
            known.check_vote(2, &forged).unwrap_err();
        }
        // The answer tells a deposed leader about the present term.
        known.check_append(2, &append(3, Some(id(3, 8)), vec![])).unwrap();
    }

    /// Guards against entries that leave gaps in the log, contradict committed ones, or come from the future.
    #[test]
    fn entries_must_continue_the_log() {
        let known = follower();
        for honest in [
            append(6, None, vec![]),
            append(6, Some(id(4, 9)), vec![entry(6, 10), entry(6, 11)]),
            append(6, Some(id(4, 7)), vec![entry(5, 8)]),
            append(6, Some(id(5, 5000)), vec![]),
            append(6, None, vec![entry(1, 0), entry(1, 1)]),
        ] {
            known.check_append(2, &honest).unwrap();
        }
        for forged in [
            append(6, Some(id(4, 9)), vec![entry(6, 11)]),
            append(6, Some(id(4, 9)), vec![entry(6, 10), entry(6, 10)]),
            append(6, Some(id(4, 9)), vec![entry(3, 10)]),
            append(6, Some(id(4, 9)), vec![entry(7, 10)]),
            append(6, None, vec![entry(6, 1)]),
            append(6, Some(id(5, 3)), vec![]),
            append(6, Some(id(3, 8)), vec![]),
            append(6, Some(id(5, u64::MAX)), vec![entry(6, 0)]),
            AppendEntriesRequest { leader_commit: Some(id(5, u64::MAX)), ..append(6, None, vec![]) },
        ] {
            known.check_append(2, &forged).unwrap_err();
        }
    }

    /// Guards against members without an address, and groups without voters: openraft would panic.
    #[test]
    fn members_must_have_voters_with_addresses() {
        check_membership(&membership(&[1, 2], &[1, 2, 3]).unwrap()).unwrap();
        membership(&[1, 2], &[1]).unwrap_err();
        for forged in [membership(&[], &[1]).unwrap(), Members::default()] {
            check_membership(&forged).unwrap_err();
            let entry = Entry { log_id: id(6, 10), payload: EntryPayload::Membership(forged) };
            follower().check_append(2, &append(6, Some(id(4, 9)), vec![entry])).unwrap_err();
        }
    }

    /// Guards against a snapshot that takes this member back behind what it has committed.
    #[test]
    fn a_snapshot_must_continue_the_committed_entries() {
        let members = Membership::new(Some(id(1, 0)), membership(&[1], &[1]).unwrap());
        let snapshot = |last| SnapshotChunk {
            vote: Vote::new_committed(6, 2),
            label: Meta { last_log_id: last, last_membership: members.clone() }.into(),
            offset: 0,
            data: Vec::new(),
            is_last: true,
        };
        follower().check_snapshot(2, &snapshot(Some(id(5, 90)))).unwrap();
        for forged in [None, Some(id(6, 3)), Some(id(5, u64::MAX)), Some(id(7, 90)), Some(log_id(6, 3, 90))] {
            follower().check_snapshot(2, &snapshot(forged)).unwrap_err();
        }
    }

    /// Guards against applying entries that this member does not have.
    #[test]
    fn only_entries_of_the_message_or_the_log_count_as_committed() {
        let commit = |claimed, prev, entries| {
            let request = AppendEntriesRequest { leader_commit: Some(claimed), ..append(6, prev, entries) };
            commit_within(&request, |index| (index <= 9).then(|| id(4, index)))
        };
        assert_eq!(commit(id(1, 1000), Some(id(4, 9)), vec![entry(6, 10)]), Some(id(6, 10)));
        assert_eq!(commit(id(6, 10), Some(id(4, 9)), vec![entry(6, 10), entry(6, 11)]), Some(id(6, 10)));
        assert_eq!(commit(id(6, 8), Some(id(4, 9)), vec![]), Some(id(4, 8)));
        assert_eq!(commit(id(6, 8), None, vec![]), None);
        // This member's entries 8 and 9 may not be the leader's.
        assert_eq!(commit(id(5, 8), Some(id(5, 9)), vec![]), None);
        assert_eq!(commit(id(5, 8), Some(id(5, 20)), vec![entry(6, 21)]), None);
    }
}
