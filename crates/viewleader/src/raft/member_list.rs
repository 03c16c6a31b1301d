//! The members of the group, as of the last applied change.
//!
//! Member IDs are never reused. The highest ID that ever existed is remembered forever, also in snapshots. So a lower
//! ID that is not in the list belongs to a member that was removed for good.

use crate::identity::{DirectoryId, MemberId};
use openraft::{Membership, StoredMembership};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A term, and a member that leads in it or is a candidate. These IDs are ordered by term, then by member. Members of all
/// releases must agree on that order.
pub(super) type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, MemberId>;

/// What openraft stores about a member.
///
/// It is encoded as one string: the address, and for admitted members a space and the data directory's ID. Groups that
/// began before members could be admitted have stored the address alone.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct MemberNode {
    /// `host:port`.
    pub(crate) address: String,
    /// The data directory that was admitted; `None` for members that the group began with.
    pub(crate) directory: Option<DirectoryId>,
}

impl MemberNode {
    /// A member that the group begins with.
    pub(crate) fn founder(address: &str) -> MemberNode {
        MemberNode { address: address.to_owned(), directory: None }
    }
}

impl From<MemberNode> for String {
    fn from(node: MemberNode) -> String {
        match node.directory {
            None => node.address,
            Some(directory) => format!("{} {directory:016x}", node.address),
        }
    }
}

impl TryFrom<String> for MemberNode {
    type Error = String;

    fn try_from(text: String) -> Result<MemberNode, String> {
        let Some((address, directory)) = text.split_once(' ') else {
            return Ok(MemberNode { address: text, directory: None });
        };
        let directory = DirectoryId::from_str_radix(directory, 16).map_err(|_| format!("invalid member {text:?}"))?;
        Ok(MemberNode { address: address.to_owned(), directory: Some(directory) })
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct MemberList {
    /// The log entry that contains the last change.
    pub(super) log_id: Option<openraft::LogId<LeaderId>>,
    /// All members, voters and learners.
    pub(crate) members: BTreeMap<MemberId, MemberNode>,
    /// The members that vote. During a change with two steps, the voters after the second step.
    pub(crate) voters: BTreeSet<MemberId>,
    /// The members that vote both before and after a change in progress.
    pub(crate) steady_voters: BTreeSet<MemberId>,
    /// Whether the second step of a change is still missing.
    pub(crate) is_changing: bool,
    /// The highest member ID that ever existed.
    pub(crate) highest_id: MemberId,
}

impl MemberList {
    /// `highest_id` is the highest member ID that was known before.
    pub(super) fn new(
        membership: &StoredMembership<LeaderId, Membership<MemberId, MemberNode>>,
        highest_id: MemberId,
    ) -> MemberList {
        let configs = membership.membership().get_joint_config();
        let members: BTreeMap<_, _> = membership.nodes().map(|(id, node)| (*id, node.clone())).collect();
        MemberList {
            log_id: *membership.log_id(),
            voters: configs.last().cloned().unwrap_or_default(),
            steady_voters: configs.iter().cloned().reduce(|all, config| &all & &config).unwrap_or_default(),
            is_changing: configs.len() > 1,
            highest_id: members.keys().next_back().map_or(highest_id, |highest| highest_id.max(*highest)),
            members,
        }
    }

    pub(crate) fn was_removed(&self, member: MemberId) -> bool {
        (1..=self.highest_id).contains(&member) && !self.members.contains_key(&member)
    }

    pub(crate) fn learners(&self) -> impl Iterator<Item = (MemberId, &MemberNode)> {
        self.members.iter().filter(|(id, _)| !self.voters.contains(id)).map(|(id, node)| (*id, node))
    }

    pub(crate) fn addresses(&self) -> BTreeMap<MemberId, String> {
        self.members.iter().map(|(id, node)| (*id, node.address.clone())).collect()
    }

    /// Members for an error message: `1 at a:1, 2 at b:2`.
    pub(crate) fn describe(&self, ids: impl IntoIterator<Item = MemberId>) -> String {
        let describe = |id: MemberId| match self.members.get(&id) {
            Some(node) => format!("{id} at {}", node.address),
            None => id.to_string(),
        };
        ids.into_iter().map(describe).collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::codec;
    use openraft::BasicNode;

    fn stored(ids: &[u64]) -> StoredMembership<LeaderId, Membership<MemberId, MemberNode>> {
        let nodes: BTreeMap<_, _> = ids.iter().map(|id| (*id, MemberNode::founder("a:1"))).collect();
        StoredMembership::new(None, Membership::new(vec![ids.iter().copied().collect()], nodes).unwrap())
    }

    /// Guards against reusing the highest ID after its member was removed.
    #[test]
    fn the_highest_id_is_remembered() {
        let before = MemberList::new(&stored(&[1, 2, 7]), 0);
        let after = MemberList::new(&stored(&[1, 2]), before.highest_id);
        assert_eq!(after.highest_id, 7);
        assert!(after.was_removed(7) && after.was_removed(5));
        assert!(!after.was_removed(1) && !after.was_removed(8) && !after.was_removed(0));
    }

    /// Guards against showing a member as a voter while the group still needs the previous majority.
    #[test]
    fn during_a_change_only_voters_of_both_steps_are_steady() {
        let nodes: BTreeMap<_, _> = (1..=3u64).map(|id| (id, MemberNode::founder("a:1"))).collect();
        let configs = vec![[1, 2].into(), [1, 2, 3].into()];
        let changing = MemberList::new(&StoredMembership::new(None, Membership::new(configs, nodes).unwrap()), 0);
        assert!(changing.is_changing);
        assert_eq!((changing.steady_voters, changing.voters), ([1, 2].into(), [1, 2, 3].into()));
        let after = MemberList::new(&stored(&[1, 2, 3]), 3);
        assert!(!after.is_changing);
        assert_eq!(after.steady_voters, after.voters);
    }

    /// Guards against logs that can't be read any more, because their groups began before members could be admitted.
    #[test]
    fn the_encoding_of_a_founder_stays_the_same() {
        let old = codec::encode(&BasicNode::new("a:1")).unwrap();
        assert_eq!(codec::decode(&old), Ok(MemberNode::founder("a:1")));
        assert_eq!(codec::encode(&MemberNode::founder("a:1")).unwrap(), old);
        let admitted = MemberNode { address: "a:1".into(), directory: Some(u64::MAX - 1) };
        assert_eq!(codec::decode(&codec::encode(&admitted).unwrap()), Ok(admitted));
        assert!(codec::decode::<MemberNode>(&codec::encode(&"a:1 xyz".to_owned()).unwrap()).is_err());
    }
}
