//! P86 (exact fences): how the partitions of a node share their questions to the leading viewleader.
//!
//! A *check* belongs to one partition, and holds keys. One question serves all checks that wait, but only those that began before it was
//! sent. The answer to an earlier question may be older than the hold.
//!
//! Readers wait for a check. So if an answer is late, its checks fail. Until that answer comes or the session ends, new checks fail at
//! once. The time only decides who waits, never which write takes effect.

use std::collections::{BTreeMap, VecDeque};
use types::{AttemptId, GrantQuestion};

/// While so many questions are on their way, checks gather for the next one.
const OPEN_MAX: usize = 2;
/// The same while answers are slow. Waiting for one would then cost more than another question.
const OPEN_WHEN_SLOW_MAX: usize = 32;
/// Answers are slow if for this long each has taken more than [`SLOW_AFTER_MS`]. A busy leader nearby still gives some quick ones.
const SLOW_FOR_MS: u64 = 5_000;
const SLOW_AFTER_MS: u64 = 2;
/// An answer is late after the first of these times, plus three times as long as the last answer took, and after the second at most.
const PATIENCE_MIN_MS: u64 = 250;
const PATIENCE_MAX_MS: u64 = 3_000;

/// The questions of one node.
#[derive(Debug, Default)]
pub struct GrantQuestions {
    has_session: bool,
    waiting: VecDeque<(AttemptId, GrantQuestion)>,
    /// By their numbers.
    open: BTreeMap<u64, Open>,
    last_number: u64,
    last_answer_ms: u64,
    /// When the last quick answer came.
    quick_at_ms: Option<u64>,
    is_slow: bool,
}

#[derive(Debug)]
struct Open {
    sent_ms: u64,
    /// Empty once the answer is late.
    checks: Vec<AttemptId>,
}

impl GrantQuestions {
    /// A replica has asked for a check.
    pub fn add(&mut self, check: AttemptId, question: GrantQuestion) {
        self.waiting.push_back((check, question));
    }

    /// A session with a leader begins or ends. Returns the checks whose questions are lost with the one before.
    pub fn set_session(&mut self, has_session: bool) -> Vec<AttemptId> {
        self.has_session = has_session;
        std::mem::take(&mut self.open).into_values().flat_map(|open| open.checks).collect()
    }

    /// Returns the checks that fail, because no leader answers in time. Call it before [`GrantQuestions::next_question`].
    pub fn give_up(&mut self, now_ms: u64) -> Vec<AttemptId> {
        let patience_ms = self.patience_ms();
        let late = self.open.values_mut().filter(|open| open.sent_ms + patience_ms <= now_ms);
        let mut failed: Vec<AttemptId> = late.flat_map(|open| std::mem::take(&mut open.checks)).collect();
        if !self.has_session || self.open.values().any(|open| open.checks.is_empty()) {
            failed.extend(self.waiting.drain(..).map(|(check, _)| check));
        }
        failed
    }

    /// When [`GrantQuestions::give_up`] has more, unless an answer comes first.
    pub fn due_ms(&self) -> Option<u64> {
        self.open.values().find(|open| !open.checks.is_empty()).map(|open| open.sent_ms + self.patience_ms())
    }

    /// A question to send now, with its number.
    pub fn next_question(&mut self, now_ms: u64) -> Option<(u64, GrantQuestion)> {
        let open_max = if self.is_slow() { OPEN_WHEN_SLOW_MAX } else { OPEN_MAX };
        if self.waiting.is_empty() || self.open.len() >= open_max {
            return None;
        }
        let (mut all, mut checks) = (GrantQuestion::default(), Vec::new());
        while let Some((check, question)) = self.waiting.pop_front_if(|_| all.len() < GrantQuestion::FULL) {
            all.add(&question);
            checks.push(check);
        }
        self.last_number += 1;
        self.open.insert(self.last_number, Open { sent_ms: now_ms, checks });
        Some((self.last_number, all))
    }

    /// The leader has answered this question. Returns the checks for which the answer counts.
    pub fn on_answer(&mut self, number: u64, now_ms: u64) -> Vec<AttemptId> {
        let Some(open) = self.open.remove(&number) else { return Vec::new() };
        self.last_answer_ms = now_ms - open.sent_ms;
        if self.last_answer_ms <= SLOW_AFTER_MS {
            self.quick_at_ms = Some(now_ms);
        }
        self.is_slow = self.quick_at_ms.is_none_or(|at_ms| at_ms + SLOW_FOR_MS <= now_ms);
        open.checks
    }

    /// The question was not sent, or the leader can't answer it. Returns the checks that fail.
    pub fn on_failure(&mut self, number: u64) -> Vec<AttemptId> {
        self.open.remove(&number).map(|open| open.checks).unwrap_or_default()
    }

    /// Whether answers take so long that the leader or its majority may be in another zone.
    pub fn is_slow(&self) -> bool {
        self.is_slow
    }

    fn patience_ms(&self) -> u64 {
        (PATIENCE_MIN_MS + 3 * self.last_answer_ms).min(PATIENCE_MAX_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{FencingToken, PartitionId, Term};

    fn check(counter: u64) -> AttemptId {
        AttemptId { home: PartitionId(0), term: Term(1), counter }
    }

    fn add(questions: &mut GrantQuestions, counter: u64) {
        questions.add(check(counter), GrantQuestion { tokens: [FencingToken(counter)].into(), ..Default::default() });
    }

    fn ask(questions: &mut GrantQuestions, now_ms: u64) -> Option<(u64, Vec<u64>)> {
        let (number, question) = questions.next_question(now_ms)?;
        Some((number, question.tokens.iter().map(|token| token.0).collect()))
    }

    /// Guards against an answer that counts for a hold that began after its question, and against a question for each check.
    #[test]
    fn a_question_serves_the_checks_that_began_before_it() {
        let mut questions = GrantQuestions::default();
        questions.set_session(true);
        let asked = [1, 2, 3, 4].map(|counter| {
            add(&mut questions, counter);
            ask(&mut questions, 0)
        });
        assert_eq!(asked, [Some((1, vec![1])), Some((2, vec![2])), None, None]);
        assert_eq!(questions.on_answer(1, 1), [check(1)]);
        assert_eq!(ask(&mut questions, 1), Some((3, vec![3, 4])));
        assert_eq!(questions.set_session(true), [check(2), check(3), check(4)]);
        assert_eq!(questions.on_answer(3, 2), [], "its checks have failed");
    }

    /// Guards against losing the shared questions whenever a near leader is busy.
    #[test]
    fn one_slow_answer_does_not_make_a_leader_distant() {
        let mut questions = GrantQuestions::default();
        let is_slow = [(0, 1), (10, 30), (6_000, 6_020), (6_100, 6_101)].map(|(sent_ms, answered_ms)| {
            add(&mut questions, sent_ms);
            let (number, _) = ask(&mut questions, sent_ms).unwrap();
            questions.on_answer(number, answered_ms);
            questions.is_slow()
        });
        assert_eq!(is_slow, [false, false, true, false]);
    }

    #[test]
    fn questions_to_a_distant_leader_do_not_wait_for_each_other() {
        let mut questions = GrantQuestions::default();
        questions.set_session(true);
        add(&mut questions, 1);
        ask(&mut questions, 0);
        questions.on_answer(1, 20);
        for counter in 2..18 {
            add(&mut questions, counter);
            assert_eq!(ask(&mut questions, 20), Some((counter, vec![counter])));
        }
    }

    /// Guards against readers that wait for a silent leader again and again, and against a far leader whose answers are always late.
    #[test]
    fn checks_fail_at_once_while_an_answer_is_late() {
        let mut questions = GrantQuestions::default();
        add(&mut questions, 1);
        assert_eq!(questions.give_up(0), [check(1)], "there is no session");
        questions.set_session(true);
        add(&mut questions, 2);
        ask(&mut questions, 0);
        assert_eq!((questions.give_up(249), questions.due_ms()), (vec![], Some(250)));
        assert_eq!((questions.give_up(250), questions.due_ms()), (vec![check(2)], None));
        add(&mut questions, 3);
        assert_eq!(questions.give_up(251), [check(3)]);
        assert_eq!(questions.on_answer(1, 600), []);
        add(&mut questions, 4);
        ask(&mut questions, 600);
        assert_eq!((questions.give_up(1_200), questions.on_answer(2, 1_200)), (vec![], vec![check(4)]));
    }
}
