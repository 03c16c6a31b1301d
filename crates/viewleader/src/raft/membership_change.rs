//! Adding and removing members of the group. Only the leader does that, one change at a time.
//!
//! A new member gets an ID that no member had before, and starts as a learner. [`super::member_upkeep`] lets it vote
//! once it has caught up. If a member has lost its data directory, the new member at the same address replaces it in
//! the change that lets it vote. So the group never needs a larger majority in between.
//!
//! # Invariants
//!
//! - A change begins when the previous one is committed and applied here.
//! - A new member learns its ID after the change that contains it is committed.
//! - A change is refused if too few members would answer, and have the log, to form a majority.
//! - Every request can be repeated. If the change is already done, the answer is the same.

use super::Group;
use super::group_types::{LogId, Members};
use super::member_list::{MemberList, MemberNode};
use super::proposals::{self, WriteError};
use crate::config::MEMBERS_MAX;
use crate::connection_probe::is_refused;
use crate::identity::{DirectoryId, MemberId};
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

/// How long a change waits for the previous one.
const SETTLE_WAIT_MAX: Duration = Duration::from_secs(3);
/// How long a change waits for members that it needs, and that lack committed entries.
const CATCH_UP_WAIT_MAX: Duration = Duration::from_secs(2);
const HELLO_TIMEOUT: Duration = Duration::from_millis(500);

/// Why the members were not changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum NotChanged {
    #[error("this member does not lead the group")]
    NotLeader,
    /// The change is not possible, and nothing has happened.
    #[error("{0}")]
    Refused(String),
    /// The change is not possible at the moment. The request may be repeated.
    #[error("{0}; try again")]
    Busy(String),
}

impl From<WriteError> for NotChanged {
    fn from(error: WriteError) -> NotChanged {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_)) => {
                NotChanged::NotLeader
            }
            error => NotChanged::Busy(format!("the members could not be changed: {error}")),
        }
    }
}

impl Group {
    /// Admits a data directory at this address as a learner, and returns its member ID. The same directory gets the
    /// same ID again.
    ///
    /// # Errors
    /// [`NotChanged`].
    pub(crate) async fn admit_member(&self, directory: DirectoryId, address: &str) -> Result<MemberId, NotChanged> {
        let _one_at_a_time = self.changing_members.lock().await;
        let (raft_term, mut list) = self.settled_members().await?;
        if let Some((id, node)) = list.members.iter().find(|(_, node)| node.directory == Some(directory)) {
            if node.address == address {
                return Ok(*id);
            }
            let known = &node.address;
            return Err(NotChanged::Refused(format!(
                "this data directory already is member {id} at {known}; start it with --advertise {known}"
            )));
        }
        for old in list.members.iter().filter(|(_, node)| node.address == address).map(|(id, _)| *id) {
            if self.answers(&list, old).await {
                return Err(NotChanged::Refused(format!(
                    "member {old} is running at {address}; use another --advertise for the new member, or stop the old one \
                     and remove it (dhtctl leaders remove {old})"
                )));
            }
        }
        let same_address = |id: &MemberId| list.members.get(id).is_some_and(|node| node.address == address);
        // An old learner at this address never voted, so it can simply be removed.
        let old_learners: BTreeSet<_> = list.learners().map(|(id, _)| id).filter(same_address).collect();
        let replaces = list.voters.iter().find(|id| same_address(id)).copied();
        let staying = list.members.len() - old_learners.len() - usize::from(replaces.is_some());
        if staying >= MEMBERS_MAX {
            return Err(NotChanged::Refused(format!(
                "the group already has {staying} members, the maximum: {}; remove one first (dhtctl leaders remove ID)",
                list.describe(list.members.keys().copied())
            )));
        }
        if is_refused(&**self.network(), address).await {
            return Err(NotChanged::Refused(format!(
                "no server listens at {address}, where the other members have to reach the new one; check --advertise and \
                 --listen"
            )));
        }
        if !old_learners.is_empty() {
            self.change_members(ChangeMembers::RemoveNodes(old_learners)).await?;
            list = self.settled_members().await?.1;
        }
        let id = list.highest_id + 1;
        let node = MemberNode { address: address.to_owned(), directory: Some(directory) };
        let (log_id, membership) = self.change_members(ChangeMembers::AddNodes([(id, node.clone())].into())).await?;
        // If another member has led in between, it may have given the same ID to another directory.
        if log_id.leader_id.term != raft_term || membership.get_node(&id) != Some(&node) {
            if membership.get_node(&id) == Some(&node) {
                self.change_members(ChangeMembers::RemoveNodes([id].into())).await?;
            }
            return Err(NotChanged::Busy("the group has elected another leader in the meantime".into()));
        }
        tracing::info!(member = id, address, ?replaces, "admitted a viewleader; it will vote once it has caught up");
        Ok(id)
    }

    /// Removes a member from the group. If it is this one, this process ends afterwards.
    ///
    /// # Errors
    /// [`NotChanged`].
    pub(crate) async fn remove_member(&self, member: MemberId) -> Result<(), NotChanged> {
        let _one_at_a_time = self.changing_members.lock().await;
        let (_, list) = self.settled_members().await?;
        let Some(node) = list.members.get(&member) else {
            if list.was_removed(member) {
                return Ok(());
            }
            let known = list.describe(list.members.keys().copied());
            return Err(NotChanged::Refused(format!("there is no member {member}; the members are {known}")));
        };
        if list.voters.contains(&member) {
            let rest: BTreeSet<_> = list.voters.iter().copied().filter(|id| *id != member).collect();
            if rest.is_empty() {
                return Err(NotChanged::Refused(format!(
                    "member {member} at {} is the only one that votes; start another one with --join first",
                    node.address
                )));
            }
            self.check_majority(&list, &rest, &format!("without member {member}")).await?;
            match self.change_members(ChangeMembers::RemoveVoters([member].into())).await {
                // This member has removed itself, and stops before it gets the answer.
                Err(_) if self.member_list.borrow().was_removed(member) => {}
                outcome => drop(outcome?),
            }
        } else {
            self.change_members(ChangeMembers::RemoveNodes([member].into())).await?;
        }
        tracing::info!(member, address = %node.address, "removed a viewleader");
        Ok(())
    }

    /// Checks that a majority of these voters answers, and is not behind. `when` describes the change, for the error.
    pub(super) async fn check_majority(
        &self,
        list: &Arc<MemberList>,
        voters: &BTreeSet<MemberId>,
        when: &str,
    ) -> Result<(), NotChanged> {
        let silent = self.silent(list, voters).await;
        let (running, needed) = (voters.len() - silent.len(), voters.len() / 2 + 1);
        if running >= needed {
            let running = voters.iter().copied().filter(|id| !silent.contains(id)).collect();
            return self.await_log_on(needed, running).await.map_err(|behind| {
                let behind = list.describe(behind);
                NotChanged::Busy(format!("{when}, the group would have no majority until {behind} has caught up"))
            });
        }
        Err(NotChanged::Refused(format!(
            "{when}, the group would have no majority: {needed} of {} have to run, but only {running} {}; start {} first",
            list.describe(voters.iter().copied()),
            if running == 1 { "does" } else { "do" },
            list.describe(silent),
        )))
    }

    /// Waits a moment until `needed` of these members have all entries that are applied here. Fails with the members that lack some.
    async fn await_log_on(&self, needed: usize, members: Vec<MemberId>) -> Result<(), Vec<MemberId>> {
        let mut metrics = self.raft.metrics();
        let applied = metrics.borrow_watched().last_applied;
        let deadline = Instant::now() + CATCH_UP_WAIT_MAX;
        loop {
            let matched = metrics.borrow_and_update().replication.clone().unwrap_or_default();
            let lacks = |id: &MemberId| *id != self.identity.member() && matched.get(id).copied().flatten() < applied;
            let behind: Vec<MemberId> = members.iter().copied().filter(lacks).collect();
            if members.len() - behind.len() >= needed {
                return Ok(());
            }
            if !matches!(timeout_at(deadline, metrics.changed()).await, Ok(Ok(()))) {
                return Err(behind);
            }
        }
    }

    async fn silent(&self, list: &Arc<MemberList>, voters: &BTreeSet<MemberId>) -> Vec<MemberId> {
        let mut asking = JoinSet::new();
        for id in voters.iter().copied() {
            let (group, list) = (self.clone(), list.clone());
            asking.spawn(async move { (!group.answers(&list, id).await).then_some(id) });
        }
        let mut silent: Vec<_> = asking.join_all().await.into_iter().flatten().collect();
        silent.sort_unstable();
        silent
    }

    /// Whether a member is running, takes part in the group, and still has the data directory that is known for it.
    pub(super) async fn answers(&self, list: &MemberList, member: MemberId) -> bool {
        if member == self.identity.member() {
            return true;
        }
        let Some(node) = list.members.get(&member) else { return false };
        match self.peer_clients.client(member, &node.address).hello(HELLO_TIMEOUT).await {
            Ok((directory, hello)) => {
                let known = node.directory.or_else(|| self.identity.met(member));
                hello.initialized && known.is_none_or(|known| known == directory)
            }
            Err(error) => {
                tracing::debug!(member, address = %node.address, %error, "a viewleader does not answer");
                false
            }
        }
    }

    /// Waits until no change of the members is in progress. Returns the Raft term in which this member leads, and the
    /// members.
    ///
    /// If another leader has left a change half done, this finishes it. The caller must hold
    /// [`Group::changing_members`].
    pub(super) async fn settled_members(&self) -> Result<(u64, Arc<MemberList>), NotChanged> {
        let mut metrics = self.raft.metrics();
        let settled = async {
            loop {
                match self.applied_members()? {
                    Some((_, list)) if list.is_changing => {
                        tracing::info!("finishing a change of the viewleaders that was interrupted");
                        self.change_members(ChangeMembers::ReplaceAllVoters(list.voters.clone())).await?;
                        continue;
                    }
                    Some(settled) => return Ok(settled),
                    None => {}
                }
                if metrics.changed().await.is_err() {
                    return Err(NotChanged::NotLeader);
                }
            }
        };
        let busy = || NotChanged::Busy("another change of the members is in progress".into());
        timeout(SETTLE_WAIT_MAX, settled).await.unwrap_or_else(|_| Err(busy()))
    }

    /// The Raft term in which this member leads, and the members; `None` if their last change is not committed and
    /// applied yet.
    fn applied_members(&self) -> Result<Option<(u64, Arc<MemberList>)>, NotChanged> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.current_leader != Some(self.identity.member()) {
            return Err(NotChanged::NotLeader);
        }
        let list = self.member_list.borrow().clone();
        let is_applied = *metrics.membership_config.log_id() == list.log_id;
        Ok(is_applied.then_some((metrics.current_term, list)))
    }

    /// Makes one change, including its second step if it has two. If the leadership ends before, the next leader finishes it.
    pub(super) async fn change_members(
        &self,
        change: ChangeMembers<u64, MemberNode>,
    ) -> Result<(LogId, Members), NotChanged> {
        let written = proposals::commit(&self.leadership, || self.raft.change_membership(change.clone(), false)).await;
        let written = written.map_err(|_| NotChanged::NotLeader)??;
        let missing = || NotChanged::Busy("the change of the members has no outcome".into());
        Ok((written.log_id, written.membership.ok_or_else(missing)?))
    }
}
