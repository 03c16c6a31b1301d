//! Background work that keeps the membership up to date. The leader promotes learners and finishes interrupted changes. Every
//! member stores the addresses of the others, and checks that it still belongs to the group.

use super::membership_change::NotChanged;
use super::{Group, new_addresses};
use crate::Error;
use crate::identity::MemberId;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use std::collections::BTreeSet;
use std::time::Duration;
use types::ClusterId;
use viewcore::Refusal;

/// How often the leader checks for learners that could vote.
const PROMOTE_INTERVAL: Duration = Duration::from_millis(200);
/// A learner that lacks no more entries than this has caught up. It gets the rest with the next messages.
const LAG_MAX: u64 = 100;
/// How often a follower asks another member whether it still belongs to the group.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

/// While this member leads, lets learners vote once they have caught up, and finishes changes that another leader has
/// begun.
pub(super) async fn promote_learners(group: Group) {
    let mut leadership = group.leadership();
    while leadership.wait_for(|now| now.leads).await.is_ok() {
        match promote_one(&group).await {
            Ok(()) | Err(NotChanged::NotLeader) => {}
            Err(why) => tracing::warn!(%why, "can't change the members of the group"),
        }
        tokio::time::sleep(PROMOTE_INTERVAL).await;
    }
}

async fn promote_one(group: &Group) -> Result<(), NotChanged> {
    let Ok(_one_at_a_time) = group.changing_members.try_lock() else { return Ok(()) };
    let (_, list) = group.settled_members().await?;
    let moved = new_addresses::corrections(group, &list);
    if moved.is_new_place {
        // A new leader's log may hold registrations that it has not applied yet.
        group.read_barrier().await.map_err(|_| NotChanged::NotLeader)?;
        let commands = group.state().borrow().forgetting_addresses();
        for command in commands {
            match group.propose(command).await.map_err(|_| NotChanged::NotLeader)? {
                // The storage nodes' old addresses must be forgotten before the members' new ones are recorded.
                Err(Refusal::Halted(_) | Refusal::LevelTooLow { .. }) => return Ok(()),
                outcome => tracing::debug!(?outcome, "forgot the address of a storage node"),
            }
        }
    }
    if !moved.members.is_empty() {
        tracing::info!(moved = ?moved.members, "recording new addresses of viewleaders");
        // Every message names its sender and receiver, so a wrong address can't make one member vote for two.
        return group.change_members(ChangeMembers::SetNodes(moved.members)).await.map(drop);
    }
    for (learner, node) in list.learners() {
        if !has_caught_up(group, learner) || !group.answers(&list, learner).await {
            continue;
        }
        // A member with the same address has lost its data directory. The learner replaces it in the same change.
        let is_replaced = |id: &MemberId| list.members.get(id).is_some_and(|other| other.address == node.address);
        let voters: BTreeSet<_> = list.voters.iter().copied().filter(|id| !is_replaced(id)).chain([learner]).collect();
        match group.check_majority(&list, &voters, &format!("with member {learner}")).await {
            Ok(()) => {}
            Err(why) => {
                tracing::debug!(learner, %why, "a learner can't vote yet");
                continue;
            }
        }
        group.change_members(ChangeMembers::ReplaceAllVoters(voters)).await?;
        tracing::info!(member = learner, address = %node.address, "a new viewleader has caught up and votes now");
        return Ok(());
    }
    Ok(())
}

fn has_caught_up(group: &Group, learner: MemberId) -> bool {
    let metrics = group.raft.metrics();
    let metrics = metrics.borrow_watched();
    let matched = metrics.replication.as_ref().and_then(|all| all.get(&learner).copied().flatten());
    matched.is_some_and(|matched| matched.index + LAG_MAX >= metrics.last_log_index.unwrap_or_default())
}

/// Resolves when this member can't continue: its log failed, the group has removed it, its identity can't be written,
/// or openraft has stopped.
pub(crate) async fn ended(group: &Group) -> Error {
    tokio::select! {
        biased;
        error = group.log_failed() => error,
        error = removed(group) => error,
        error = write_members(group) => error,
        error = group.raft_stopped() => error,
    }
}

/// Resolves when the group has removed this member.
async fn removed(group: &Group) -> Error {
    let own = group.identity.member();
    let mut removed_by = group.peer_clients.removed_by.subscribe();
    let mut list = group.member_list();
    let reporter = tokio::select! {
        () = ask_others(group) => None,
        told = removed_by.wait_for(Option::is_some) => told.ok().and_then(|told| told.clone()),
        applied = list.wait_for(|list| list.was_removed(own)) => applied.ok().map(|_| "its own log".to_owned()),
    };
    // Without a report, openraft has stopped. `raft_stopped` reports that.
    let Some(reporter) = reporter else { return std::future::pending().await };
    match group.identity.set_removed() {
        Ok(()) => Error::Removed { member: own, reporter },
        Err(error) => error,
    }
}

/// Asks the other members in turn, because a removed member gets no messages any more. [`super::peer_client`] records an answer
/// that reports the removal.
async fn ask_others(group: &Group) {
    let own = group.identity.member();
    for index in 0usize.. {
        tokio::time::sleep(ASK_INTERVAL).await;
        if group.leadership().borrow().leads {
            continue;
        }
        let others: Vec<_> = group.addresses().into_iter().filter(|(member, _)| *member != own).collect();
        if let Some((member, address)) = others.get(index % others.len().max(1)) {
            let asked = group.peer_clients.client(*member, address).hello(ASK_TIMEOUT).await;
            if let Err(error) = asked {
                tracing::debug!(member, %error, "a viewleader does not say whether this member still belongs to the group");
            }
        }
    }
}

/// Keeps the identity file up to date: the cluster, and the addresses of all members. Resolves only if that fails.
async fn write_members(group: &Group) -> Error {
    let (mut state, mut list) = (group.state(), group.member_list());
    loop {
        let cluster = state.borrow_and_update().cluster();
        let members = list.borrow_and_update().addresses();
        let written = match cluster {
            ClusterId::NONE => Ok(()),
            cluster => group.identity.set_cluster(cluster),
        };
        let written = written.and_then(|()| match members.is_empty() {
            true => Ok(()),
            false => group.identity.set_members(members),
        });
        if let Err(error) = written {
            return error;
        }
        let continues = tokio::select! {
            changed = state.changed(), if cluster == ClusterId::NONE => changed.is_ok(),
            changed = list.changed() => changed.is_ok(),
        };
        if !continues {
            return std::future::pending().await;
        }
    }
}
