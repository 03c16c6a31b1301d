//! The check `leader` of `/readyz`.

use super::Introductions;
use super::known_member::KnownMember;
use wire::v1;

impl Introductions {
    /// Checks that this member has caught up with a leader that has a majority. Only then may a rollout stop the next member.
    pub(crate) fn check_leader(&self) -> Result<(), &'static str> {
        if self.leader.borrow().is_some() {
            return Ok(());
        }
        let (known, own) = (self.known.borrow(), self.group.describe_itself());
        let leads = |member: &&KnownMember| {
            let v1::Introduction { lacks_majority, raft_term, .. } = member.introduction;
            member.role().is_leader() && !lacks_majority && raft_term >= own.raft_term
        };
        let mut others =
            known.values().filter(|member| member.address != self.group.address() && member.is_reachable());
        match others.find(leads) {
            None => Err("the group has no leader with a majority"),
            Some(leader) if own.last_applied < leader.applied_before => {
                Err("this member has not caught up with the leader")
            }
            Some(_) => Ok(()),
        }
    }
}
