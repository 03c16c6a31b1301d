//! Starts elections. openraft's own timers are off, so this is the only place where an election begins.
//!
//! A member that hears from no leader waits for a random time of 0.3 to 0.5 s. It waits longer if it has started elections
//! lately, because the machines may just be slow. Then it asks the others for pre-votes, and starts an election only if a
//! majority would vote for it: see [`super::pre_vote`].

use super::Group;
use super::group_types::LogId;
use super::messages::{PreVote, PreVoteReply};
use super::pre_vote::PreVoteState;
use super::timing::{LEADER_HEARD, SILENCE_MS};
use crate::identity::MemberId;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;
use tokio::sync::MutexGuard;
use tokio::task::JoinSet;
use tokio::time::Instant;
use viewcore::dialling::Standing;

/// Each earlier election that a member has started within this time doubles its wait, up to four times the normal wait.
const RECENT: Duration = Duration::from_secs(30);
/// P110 (dialling): a member that can't be dialled waits this much longer, so that any other member wins first.
const UNDIALABLE_WAIT: Duration = Duration::from_secs(2);
/// The pause after refused pre-votes. They have no side effects, so they may be repeated soon.
const RETRY_PAUSE_MS: Range<u64> = 50..150;
const PRE_VOTE_TIMEOUT: Duration = Duration::from_millis(300);
/// How often a member that leads or can't vote checks whether this is still so.
const IDLE_PAUSE: Duration = Duration::from_millis(250);
/// openraft's own pre-vote is off, because this module has already won a pre-vote.
const OPENRAFTS_PRE_VOTE: bool = false;

/// Starts an election whenever there is no leader and this member can win. Returns when openraft has stopped.
pub(super) async fn run_elections(group: Group) {
    let mut required_silence = Duration::ZERO;
    let mut started: Vec<Instant> = Vec::new();
    while let Ok(state) = PreVoteState::now(&group.raft, &group.log).await {
        let quorums = quorums(&group);
        let own = group.identity.member();
        let leads = group.raft.metrics().borrow_watched().state == ServerState::Leader;
        let extra = if group.standing() == Standing::Dialable { Duration::ZERO } else { UNDIALABLE_WAIT };
        let pause = if leads || group.check_works().is_err() || !quorums.iter().any(|voters| voters.contains(&own)) {
            IDLE_PAUSE
        } else if let Some(left) = (required_silence + extra).checked_sub(state.silence).filter(|left| !left.is_zero())
        {
            left
        } else if let Some(_voting) = win_pre_vote(&group, &quorums, state.last_log).await {
            tracing::info!("there is no leader, and a majority would vote for this member: starting an election");
            if group.raft.trigger().elect(OPENRAFTS_PRE_VOTE).await.is_err() {
                return;
            }
            started.retain(|at| at.elapsed() < RECENT);
            required_silence = random_duration(&group, SILENCE_MS) * (1 << started.len().min(2));
            started.push(Instant::now());
            // The election itself ends the silence, but openraft may record that a moment later.
            LEADER_HEARD
        } else {
            required_silence = random_duration(&group, SILENCE_MS);
            random_duration(&group, RETRY_PAUSE_MS)
        };
        tokio::time::sleep(pause).await;
    }
}

/// The sets of voters. Each of them needs a majority. There are two sets while the members change, otherwise one.
fn quorums(group: &Group) -> Vec<BTreeSet<MemberId>> {
    group.raft.metrics().borrow_watched().membership_config.membership().get_joint_config().clone()
}

fn is_quorum(quorums: &[BTreeSet<MemberId>], granted: &BTreeSet<MemberId>) -> bool {
    quorums.iter().all(|voters| voters.intersection(granted).count() > voters.len() / 2)
}

/// Asks all voters at the same time, until a majority has agreed or all have answered.
///
/// The answers don't count if this member has voted or heard from a leader meanwhile, because its election would depose the
/// winner. The member casts no vote while the returned guard lives.
async fn win_pre_vote<'a>(
    group: &'a Group,
    quorums: &[BTreeSet<MemberId>],
    last_log: Option<LogId>,
) -> Option<MutexGuard<'a, ()>> {
    let asked = Instant::now();
    let own = group.identity.member();
    let mut granted = BTreeSet::from([own]);
    let addresses = group.addresses();
    let mut asking = JoinSet::new();
    let voters: BTreeSet<MemberId> = quorums.iter().flatten().copied().filter(|voter| *voter != own).collect();
    for (member, address) in voters.into_iter().filter_map(|voter| Some((voter, addresses.get(&voter)?))) {
        let mut client = group.peer_clients.client(member, address);
        asking.spawn(async move { (member, client.pre_vote(PreVote { last_log }, PRE_VOTE_TIMEOUT).await) });
    }
    while !is_quorum(quorums, &granted) {
        match asking.join_next().await {
            Some(Ok((member, Ok(PreVoteReply { granted: true })))) => {
                granted.insert(member);
            }
            Some(Ok((member, Err(error)))) => tracing::debug!(member, %error, "no answer to the pre-vote"),
            Some(_) => {}
            None => return None,
        }
    }
    let voting = group.voting.lock().await;
    let waited = asked.elapsed();
    let state = PreVoteState::now(&group.raft, &group.log).await.ok()?;
    (state.silence >= waited).then_some(voting)
}

fn random_duration(group: &Group, range_ms: Range<u64>) -> Duration {
    let width = range_ms.end - range_ms.start;
    // Without random numbers, every member waits for the longest time. Elections take longer then, but still succeed.
    let within = group.network().random().map_or(width, |random| random % width);
    Duration::from_millis(range_ms.start + within)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against an election during a change of the members that only the old or only the new members decide.
    #[test]
    fn every_set_of_voters_needs_a_majority() {
        let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<MemberId>>();
        assert!(is_quorum(&[set(&[1])], &set(&[1])));
        assert!(!is_quorum(&[set(&[1, 2])], &set(&[1])));
        assert!(is_quorum(&[set(&[1, 2, 3])], &set(&[1, 3])));
        assert!(!is_quorum(&[set(&[1, 2, 3]), set(&[1, 4, 5])], &set(&[1, 2, 3])));
        assert!(is_quorum(&[set(&[1, 2, 3]), set(&[1, 4, 5])], &set(&[1, 2, 4])));
        assert!(!is_quorum(&[set(&[1, 2, 3])], &set(&[1, 9, 8])), "only members count");
    }
}
