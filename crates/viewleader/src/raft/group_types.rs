//! openraft's types, filled in for this group.

use super::member_list;
use viewcore::{Command, Outcome};

openraft::declare_raft_types!(
    pub(crate) GroupTypes:
        D = Command,
        R = Option<Outcome>,
        NodeId = u64,
        Node = member_list::MemberNode,
        SnapshotData = std::io::Cursor<Vec<u8>>,
);

pub(super) type Entry = openraft::Entry<GroupTypes>;
pub(super) type LogId = openraft::LogId<u64>;
pub(super) type Vote = openraft::Vote<u64>;
pub(super) type Membership = openraft::StoredMembership<u64, member_list::MemberNode>;
pub(super) type StorageError = openraft::StorageError<u64>;
pub(super) type Raft = openraft::Raft<GroupTypes>;
