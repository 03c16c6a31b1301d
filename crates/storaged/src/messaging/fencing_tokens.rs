//! What this node knows about fencing tokens, and its questions to the viewleader about them.
//!
//! A client has its token before it writes. So a token was never issued if the answer to a later question doesn't include it.

use std::sync::{Mutex, MutexGuard, PoisonError};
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
    /// The numbers of questions.
    asked: u64,
    answered: u64,
    /// The highest token of the open questions.
    highest: u64,
    wants_ended_grants: bool,
}

impl FencingTokens {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_issued(&self, token: FencingToken) -> bool {
        let state = self.lock();
        (state.retired + 1..=state.issued).contains(&token.0)
    }

    /// The next heartbeat asks whether the token was issued. Returns the number of the question.
    pub(crate) fn ask(&self, token: FencingToken) -> u64 {
        let mut state = self.lock();
        state.highest = if state.asked > state.answered { state.highest.max(token.0) } else { token.0 };
        state.asked += 1;
        state.asked
    }

    /// For a heartbeat: the last question and the highest token, unless all are answered.
    pub(crate) fn open_question(&self) -> Option<(u64, u64)> {
        let state = self.lock();
        (state.asked > state.answered).then_some((state.asked, state.highest))
    }

    /// Takes the viewleader's answer to all questions up to this one, together with the tokens. Returns whether any of it is news.
    pub(crate) fn learn(&self, retired: FencingToken, issued: FencingToken, question: u64) -> bool {
        let mut state = self.lock();
        let (is_answer, are_new) = ((state.answered + 1..=state.asked).contains(&question), issued.0 > state.issued);
        (state.retired, state.issued) = (state.retired.max(retired.0), state.issued.max(issued.0));
        if is_answer {
            state.answered = question;
        }
        is_answer || are_new
    }

    /// Ask this before [`FencingTokens::is_issued`]: the answer may arrive between the two calls.
    pub(crate) fn is_answered(&self, question: Option<u64>) -> bool {
        question.is_some_and(|question| question <= self.lock().answered)
    }

    /// A partition wants to know which grants of locks have ended, or the viewleader has said it.
    pub(crate) fn set_wants_ended_grants(&self, wants: bool) {
        self.lock().wants_ended_grants = wants;
    }

    pub(crate) fn wants_ended_grants(&self) -> bool {
        self.lock().wants_ended_grants
    }
}
