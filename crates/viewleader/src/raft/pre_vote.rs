//! Whether this member would vote for a candidate: the answer to a *pre-vote*.
//!
//! With Raft's timers alone, every member that hears no leader starts an election and raises the term. If such a member
//! can send but not receive, it deposes every leader that the others elect, for as long as the fault lasts. With
//! pre-votes, a member first asks the others whether they would vote for it. They refuse while they hear a leader, so
//! nothing happens. (D. Ongaro, *Consensus: Bridging Theory and Practice*, section 9.6.)

use super::group_types::LogId;
use super::leadership::since_majority_answered;
use super::log_store::LogStore;
use super::state_machine::Raft;
use crate::raft::timing::LEADER_HEARD;
use openraft::Instant;
use openraft::async_runtime::WatchReceiver;
use std::time::Duration;

/// What decides this member's answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct PreVoteState {
    /// The time since this member last heard from a leader or took part in an election. For a leader: how long it has had no
    /// answers from a majority.
    pub(super) silence: Duration,
    pub(super) last_log: Option<LogId>,
}

impl PreVoteState {
    /// # Errors
    /// One line, if openraft has stopped.
    pub(super) async fn now(raft: &Raft, log: &LogStore) -> Result<PreVoteState, String> {
        let since_vote = raft.with_raft_state(|state| state.vote_last_modified().map(|at| at.elapsed()));
        // `None`: nothing has happened since this member was started.
        let since_vote = since_vote.await.map_err(|error| error.to_string())?.unwrap_or(Duration::MAX);
        let since_answers = since_majority_answered(&raft.metrics().borrow_watched());
        let silence = since_answers.map_or(since_vote, |since| since.min(since_vote));
        Ok(PreVoteState { silence, last_log: log.last_id() })
    }

    /// Whether this member would vote for a candidate whose log ends with this entry. Saying so does not bind it.
    pub(super) fn would_vote_for(&self, candidates_last_log: Option<LogId>) -> bool {
        self.silence >= LEADER_HEARD && self.last_log <= candidates_last_log
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::group_types::log_id;

    fn id(term: u64, index: u64) -> Option<LogId> {
        Some(log_id(term, 1, index))
    }

    /// Guards against deposing a leader that the others hear, and against electing a candidate that lacks committed
    /// entries.
    #[test]
    fn a_pre_vote_needs_silence_and_an_up_to_date_log() {
        let silent = PreVoteState { silence: LEADER_HEARD, last_log: id(2, 7) };
        assert!(silent.would_vote_for(id(2, 7)));
        assert!(silent.would_vote_for(id(3, 1)), "the later term counts, not the length");
        assert!(!silent.would_vote_for(id(2, 6)));
        assert!(!silent.would_vote_for(id(1, 9)));
        assert!(!silent.would_vote_for(None));
        let hears_leader = PreVoteState { silence: LEADER_HEARD - Duration::from_millis(1), last_log: id(2, 7) };
        assert!(!hears_leader.would_vote_for(id(9, 9)));
    }
}
