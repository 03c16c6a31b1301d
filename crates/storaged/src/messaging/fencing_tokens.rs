//! What this node knows about fencing tokens, and its questions to the viewleader about them.
//!
//! A client gets its token before it writes. So if the node asks after the write has arrived, and the answer doesn't include the
//! token, the token was never issued.

use parking_lot::Mutex;
use types::FencingToken;

#[derive(Debug, Default)]
pub(crate) struct FencingTokens {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The viewleaders have issued all tokens after `retired`, up to `issued`.
    retired: u64,
    issued: u64,
    /// The numbers of the last question that was asked, and of the last one that was answered.
    asked: u64,
    answered: u64,
    /// The highest token of the open questions.
    highest: u64,
    wants_ended_grants: bool,
}

impl FencingTokens {
    pub(crate) fn is_issued(&self, token: FencingToken) -> bool {
        let state = self.state.lock();
        (state.retired + 1..=state.issued).contains(&token.0)
    }

    /// The next heartbeat asks whether the token was issued. Returns the number of the question.
    pub(crate) fn ask(&self, token: FencingToken) -> u64 {
        let mut state = self.state.lock();
        state.highest = if state.asked > state.answered { state.highest.max(token.0) } else { token.0 };
        state.asked += 1;
        state.asked
    }

    /// The number of the last question and the highest token in question, for a heartbeat. `None` if all questions are answered.
    pub(crate) fn open_question(&self) -> Option<(u64, u64)> {
        let state = self.state.lock();
        (state.asked > state.answered).then_some((state.asked, state.highest))
    }

    /// Records which tokens the viewleaders have issued, as their answer to all questions up to `question`. Returns whether this
    /// answers an open question or adds tokens.
    pub(crate) fn learn(&self, retired: FencingToken, issued: FencingToken, question: u64) -> bool {
        let mut state = self.state.lock();
        let (is_answer, are_new) = ((state.answered + 1..=state.asked).contains(&question), issued.0 > state.issued);
        (state.retired, state.issued) = (state.retired.max(retired.0), state.issued.max(issued.0));
        if is_answer {
            state.answered = question;
        }
        is_answer || are_new
    }

    /// P34 (versions after a restore): a restore has retired tokens, and only the next heartbeat's answer says which. Until then, each
    /// token is asked about.
    pub(crate) fn forget_issued(&self) {
        self.state.lock().issued = 0;
    }

    /// Call this before [`FencingTokens::is_issued`]: the answer may arrive between the two calls.
    pub(crate) fn is_answered(&self, question: Option<u64>) -> bool {
        question.is_some_and(|question| question <= self.state.lock().answered)
    }

    /// Set when a partition wants to know which grants of locks have ended, and cleared when the viewleader has answered.
    pub(crate) fn set_wants_ended_grants(&self, wants: bool) {
        self.state.lock().wants_ended_grants = wants;
    }

    pub(crate) fn wants_ended_grants(&self) -> bool {
        self.state.lock().wants_ended_grants
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a token of the old cluster that passes for the token of the restore's own lock.
    #[test]
    fn no_earlier_token_counts_once_a_restore_has_begun() {
        let tokens = FencingTokens::default();
        tokens.learn(FencingToken(0), FencingToken(1), 0);
        assert!(tokens.is_issued(FencingToken(1)));
        tokens.forget_issued();
        assert!(!tokens.is_issued(FencingToken(1)));
        assert!(tokens.learn(FencingToken(500), FencingToken(501), 0));
        assert_eq!([1, 501].map(|token| tokens.is_issued(FencingToken(token))), [false, true]);
    }
}
