//! openraft's types, filled in for this group.

use super::member_list::{LeaderId, MemberNode};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use viewcore::{Command, Outcome};

openraft::declare_raft_types!(
    pub(crate) GroupTypes:
        D = Proposal,
        R = Option<Outcome>,
        NodeId = u64,
        Node = MemberNode,
        LeaderId = LeaderId,
);

pub(super) type Members = openraft::Membership<u64, MemberNode>;
pub(super) type Entry = openraft::Entry<LeaderId, openraft::EntryPayload<Proposal, Members>>;
pub(super) type LogId = openraft::LogId<LeaderId>;
pub(super) type Vote = openraft::Vote<LeaderId>;
pub(super) type Membership = openraft::StoredMembership<LeaderId, Members>;
pub(super) type Meta = openraft::SnapshotMeta<LeaderId, Members>;
pub(super) type Snapshot = openraft::Snapshot<LeaderId, Members, Vec<u8>>;

/// The ID of the entry that `member` has appended at `index` while it led in `term`.
pub(super) fn log_id(term: u64, member: u64, index: u64) -> LogId {
    LogId::new(LeaderId { term, node_id: member }, index)
}

/// A command in the log. Clones share it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Proposal(pub(super) Arc<Command>);

impl From<Command> for Proposal {
    fn from(command: Command) -> Proposal {
        Proposal(Arc::new(command))
    }
}

/// For openraft's log lines. It leaves out the content, which may contain private keys.
impl fmt::Display for Proposal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("command")
    }
}
