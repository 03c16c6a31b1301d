//! Questions to the leader about fencing tokens that this node doesn't know.
//!
//! A client has its token before it writes. So a token was never issued if the answer to a later question doesn't include it.

use std::sync::{Mutex, MutexGuard, PoisonError};
use types::FencingToken;

#[derive(Debug, Default)]
pub(crate) struct TokenQuestions(Mutex<Numbers>);

#[derive(Debug, Default)]
struct Numbers {
    asked: u64,
    answered: u64,
    /// The highest token of the open questions.
    highest: u64,
}

impl TokenQuestions {
    fn lock(&self) -> MutexGuard<'_, Numbers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number of the question.
    pub(super) fn ask(&self, token: FencingToken) -> u64 {
        let mut numbers = self.lock();
        numbers.highest = if numbers.asked > numbers.answered { numbers.highest.max(token.0) } else { token.0 };
        numbers.asked += 1;
        numbers.asked
    }

    /// For a heartbeat: the last question and the highest token, unless all are answered.
    pub(crate) fn open(&self) -> Option<(u64, u64)> {
        let numbers = self.lock();
        (numbers.asked > numbers.answered).then_some((numbers.asked, numbers.highest))
    }

    /// The leader has answered all questions up to this one. Returns whether that is news.
    pub(crate) fn learn_answer(&self, question: u64) -> bool {
        let mut numbers = self.lock();
        let is_news = (numbers.answered + 1..=numbers.asked).contains(&question);
        if is_news {
            numbers.answered = question;
        }
        is_news
    }

    pub(crate) fn is_answered(&self, question: Option<u64>) -> bool {
        question.is_some_and(|question| question <= self.lock().answered)
    }
}
