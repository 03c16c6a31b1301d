//! How the leader makes sure that it still leads, before it answers a read.
//!
//! A majority must have followed it at some time after the read began. The leader has three ways to learn that, and the first to succeed counts:
//!
//! - **openraft's heartbeats.** A member gets one at a time, so a read may have to wait for the one before its own.
//! - **Heartbeats of this module,** which wait for nothing. They are sent while confirmations are slow.
//! - **[Vouchers](super::vouchers)** that a storage node has fetched from the members near it.
//!
//! Only the first way can fail a read.

use super::group_types::{GroupTypes, Membership, Vote};
use super::leadership::{Leadership, while_leading};
use super::peer_client::{PeerClient, PeerClients};
use super::state_machine::Raft;
use super::timing::HEARTBEAT_TIMEOUT;
use crate::identity::MemberId;
use crate::rounds::{Rounds, SLOW_AFTER};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::errors::RaftError;
use openraft::raft::linearizable_read::Linearizer;
use openraft::{LinearizerOption, ReadPolicy};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// The most reads that wait for a round.
const WAITING_MAX: usize = 1024;

#[derive(Clone, Debug)]
pub(super) enum Unconfirmed {
    NotLeader,
    /// openraft has stopped, for this reason.
    Stopped(String),
}

/// Takes the reads that wait for a confirmation.
pub(super) type Barriers = mpsc::Sender<oneshot::Sender<Result<(), Unconfirmed>>>;

/// Starts the task that confirms the leadership. All reads that wait share a round. The task ends with the last sender.
pub(super) fn start(raft: Raft, peers: PeerClients, leadership: watch::Receiver<Leadership>) -> Barriers {
    let (barriers, mut waiting): (Barriers, _) = mpsc::channel(WAITING_MAX);
    let confirmer = Arc::new(Confirmer { raft, peers, leadership, was_slow: AtomicBool::new(false) });
    tokio::spawn(async move {
        let (mut rounds, mut reads) = (Rounds::default(), Vec::new());
        while waiting.recv_many(&mut reads, WAITING_MAX).await > 0 {
            let (confirmer, reads) = (confirmer.clone(), std::mem::take(&mut reads));
            rounds.begin(async move {
                let outcome = confirmer.confirm().await;
                // A read may have been cancelled meanwhile.
                reads.into_iter().for_each(|answer| drop(answer.send(outcome.clone())));
            });
            rounds.ready().await;
        }
    });
    barriers
}

struct Confirmer {
    raft: Raft,
    peers: PeerClients,
    leadership: watch::Receiver<Leadership>,
    /// Whether the last round was slow.
    was_slow: AtomicBool,
}

impl Confirmer {
    async fn confirm(&self) -> Result<(), Unconfirmed> {
        let began = Instant::now();
        let confirming = async {
            tokio::select! {
                biased;
                confirmed = self.through_openraft() => confirmed,
                Some(()) = self.with_own_heartbeats(), if self.was_slow.load(Ordering::Relaxed) => Ok(()),
            }
        };
        let outcome = while_leading(&self.leadership, confirming).await.unwrap_or(Err(Unconfirmed::NotLeader));
        self.was_slow.store(began.elapsed() > SLOW_AFTER, Ordering::Relaxed);
        outcome
    }

    async fn through_openraft(&self) -> Result<(), Unconfirmed> {
        let by_heartbeats = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(2 * HEARTBEAT_TIMEOUT);
        match self.raft.ensure_linearizable(by_heartbeats).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(_)) => Err(Unconfirmed::NotLeader),
            Err(error) => Err(Unconfirmed::Stopped(error.to_string())),
        }
    }

    async fn with_own_heartbeats(&self) -> Option<()> {
        let read = Read::begin(&self.raft).await?;
        let (vote, mut followers) = (read.vote, BTreeSet::new());
        // Calls would pile up at a member that doesn't answer.
        let heard = read.members.nodes().filter(|(member, _)| self.peers.levels.heard(**member).is_some());
        let ask = |(member, mut client): (MemberId, PeerClient)| {
            // A task finishes its call also after the round. A server closes a connection on which many calls are cancelled.
            tokio::spawn(async move { client.follows(vote).await.then_some(member) })
        };
        let clients = heard.map(|(member, node)| (*member, self.peers.client(*member, &node.address)));
        let mut answers: FuturesUnordered<_> = clients.map(ask).collect();
        while !read.is_confirmed_by(&followers) {
            followers.extend(answers.next().await?.ok()?);
        }
        read.catch_up(&self.raft).await
    }
}

/// What the leader knew when a read began.
pub(super) struct Read {
    pub(super) vote: Vote,
    members: Arc<Membership>,
    linearizer: Linearizer<GroupTypes>,
}

impl Read {
    /// `None` if this member doesn't lead.
    pub(super) async fn begin(raft: &Raft) -> Option<Read> {
        // This only finds the entry that has to be applied. openraft's lease confirms nothing here, because it rests on clocks.
        let linearizer = raft.get_read_linearizer(LinearizerOption::new(None, false)).await.ok()?;
        let state = raft.with_raft_state(|state| (*state.vote_ref(), state.membership_state.effective().clone()));
        let (vote, members) = state.await.ok()?;
        (vote.leader_id == linearizer.read_log_id().log_id().leader_id).then_some(Read { vote, members, linearizer })
    }

    pub(super) fn is_confirmed_by(&self, followers: &BTreeSet<MemberId>) -> bool {
        let voters = self.members.membership().get_joint_config();
        are_majorities(voters, |member| member == self.vote.leader_id.node_id || followers.contains(&member))
    }

    /// Waits until everything that was committed before the read is applied.
    pub(super) async fn catch_up(self, raft: &Raft) -> Option<()> {
        self.linearizer.await_ready(raft).await.ok().map(drop)
    }
}

/// While the members change, there are two sets of voters, and each needs a majority.
fn are_majorities(voters: &[BTreeSet<MemberId>], counts: impl Fn(MemberId) -> bool) -> bool {
    voters.iter().all(|voters| voters.iter().filter(|member| counts(**member)).count() > voters.len() / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against counting learners, half of the voters, or only the old or the new voters.
    #[test]
    fn each_set_of_voters_needs_a_majority() {
        let voters = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 2, 3, 4])];
        let confirm = |members: &[MemberId]| are_majorities(&voters, |member| members.contains(&member));
        assert_eq!([&[1, 2][..], &[1, 2, 5], &[1, 2, 4]].map(confirm), [false, false, true]);
    }
}
