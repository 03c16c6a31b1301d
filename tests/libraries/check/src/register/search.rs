//! Searches for an order that explains all answers. The algorithm is that of Wing and Gong, with Lowe's cache of failed
//! attempts (Testing for linearizability, 2017).
//!
//! Each step executes one operation, and so leads from one state of the register to the next. An operation can be next
//! if it was called before the first answer among the remaining operations. [`VersionOrder`] has already ordered most
//! of them, which leaves three kinds of steps:
//!
//! * An answer that the key has no value is placed as early as possible. It changes nothing, so that never hurts.
//! * The next operation with a fixed place.
//! * An unanswered request without a visible effect, but only if it makes a difference. It is left out if the next
//!   operation gives the same result without it. It waits if the next operation only reads and is possible before it.
//!   Every history that can be explained has an order of this form.
//!
//! If a state leads nowhere, the search remembers it: the position in the order, the register, and what else was
//! executed. The latter is known by a sum of random 128-bit numbers, so a collision is practically impossible. A
//! correct history is processed in one pass, and nothing is remembered.

use super::Operation;
use super::model::Register;
use super::unexplained::{SHOWN_MAX, Unexplained};
use super::version_order::{Class, VersionOrder};
use crate::random::Random;
use rustc_hash::FxHashSet;

pub(super) enum Failure {
    /// The search reached its limit.
    Undecided,
    Impossible(Unexplained),
}

/// A list of the numbers 1 to n. Numbers can be removed, and put back in reverse order. 0 is the head.
struct List {
    next: Vec<usize>,
    previous: Vec<usize>,
}

impl List {
    fn new(length: usize) -> List {
        let next = (1..=length).chain([0]).collect();
        List { next, previous: [length].into_iter().chain(0..length).collect() }
    }

    fn first(&self) -> Option<usize> {
        Some(self.next[0]).filter(|number| *number != 0)
    }

    fn take_out(&mut self, number: usize) {
        let (before, after) = (self.previous[number], self.next[number]);
        (self.next[before], self.previous[after]) = (after, before);
    }

    fn put_back(&mut self, number: usize) {
        let (before, after) = (self.previous[number], self.next[number]);
        (self.next[before], self.previous[after]) = (number, number);
    }
}

#[derive(Clone, Copy)]
enum Taken {
    /// The next operation with a fixed place.
    Next,
    /// This answer that the key has no value.
    Looker(usize),
    /// An unanswered request of this class.
    Open(usize),
}

/// An executed operation.
struct Step {
    taken: Taken,
    before: Register,
    /// The state before the previous step, if that was an unanswered request.
    before_open: Option<Register>,
    /// The class to try next, if this step leads nowhere.
    choice: usize,
}

pub(super) struct Search<'a> {
    pub(super) operations: &'a [&'a Operation],
    pub(super) order: VersionOrder,
    /// The position in `order`.
    pub(super) at: usize,
    pub(super) register: Register,
    /// The number of executed answers that the key has no value.
    pub(super) looked: usize,
    before_open: Option<Register>,
    /// Answers that the key has no value and that were not executed yet, by call and by answer. Both lists contain
    /// ranks plus one.
    by_call: List,
    by_answer: List,
    /// By rank of the answer: its time and operation. By rank of the call: the rank of the answer.
    answers: Vec<(u64, usize)>,
    answer_rank: Vec<usize>,
    /// The number of executed requests of each class.
    used: Vec<usize>,
    /// The sum of these numbers says what was executed apart from the operations with a fixed place.
    names: Vec<u128>,
    happened: u128,
    steps: Vec<Step>,
}

type Node = (usize, [u64; 2], Register, Option<Register>);

/// The number of steps that the search took.
pub(super) fn search(operations: &[&Operation], steps_max: u64) -> Result<u64, Failure> {
    let mut search = Search::new(operations);
    if let Some(unexplained) = Unexplained::settled(&search.order, operations) {
        return Err(Failure::Impossible(unexplained));
    }
    let mut hopeless: FxHashSet<Node> = FxHashSet::default();
    let mut unexplained = Unexplained::default();
    let mut taken = 0;
    // The class to try next in this state; `None` if nothing was tried yet.
    let mut choice = None;
    loop {
        taken += 1;
        if taken > steps_max {
            return Err(Failure::Undecided);
        }
        let mut is_hopeless = false;
        if choice.is_none() {
            if search.look() {
                continue;
            }
            if search.is_done() {
                return Ok(taken);
            }
            is_hopeless = hopeless.contains(&search.node());
            if !is_hopeless && search.take_next() {
                continue;
            }
            if search.progress() > unexplained.progress {
                unexplained = search.unexplained();
            }
        }
        if !is_hopeless {
            if search.take_open(choice.unwrap_or(0), &mut taken) {
                choice = None;
                continue;
            }
            hopeless.insert(search.node());
        }
        match search.back() {
            Some(next_choice) => choice = Some(next_choice),
            None => return Err(Failure::Impossible(unexplained)),
        }
    }
}

impl<'a> Search<'a> {
    fn new(operations: &'a [&'a Operation]) -> Search<'a> {
        let order = VersionOrder::new(operations);
        let lookers = order.lookers.len();
        let mut ranked: Vec<(u64, usize, usize)> = (order.lookers.iter().enumerate())
            .map(|(rank, index)| (operations[*index].answer().unwrap_or(u64::MAX), *index, rank))
            .collect();
        ranked.sort_unstable();
        let mut answer_rank = vec![0; lookers];
        for (rank, (_, _, by_call)) in ranked.iter().enumerate() {
            answer_rank[*by_call] = rank;
        }
        let mut random = Random::new(0);
        let names = (0..lookers + order.classes.len())
            .map(|_| u128::from(random.number()) << 64 | u128::from(random.number()))
            .collect();
        Search {
            operations,
            at: 0,
            looked: 0,
            register: Register::default(),
            before_open: None,
            by_call: List::new(lookers),
            by_answer: List::new(lookers),
            answers: ranked.into_iter().map(|(answer, index, _)| (answer, index)).collect(),
            answer_rank,
            used: vec![0; order.classes.len()],
            names,
            happened: 0,
            steps: Vec::new(),
            order,
        }
    }

    fn is_done(&self) -> bool {
        self.at == self.order.places.len() && self.by_call.first().is_none()
    }

    fn node(&self) -> Node {
        (self.at, [(self.happened >> 64) as u64, self.happened as u64], self.register, self.before_open)
    }

    /// The first answer among the remaining operations, and its operation. The next operation must have been called
    /// before.
    pub(super) fn first_answer(&self) -> (u64, usize) {
        let looker = self.by_answer.first().map(|number| self.answers[number - 1]);
        looker.unwrap_or((u64::MAX, usize::MAX)).min(self.order.first_answer[self.at])
    }

    /// One more than the number of explained answers.
    fn progress(&self) -> usize {
        self.at + self.looked + 1
    }

    /// What was explained so far, and the operation that can't follow.
    fn unexplained(&self) -> Unexplained {
        let (first_answer, first) = self.first_answer();
        let next = self.order.places.get(self.at).map(|placed| placed.index);
        let is_late = |next: &usize| self.operations[*next].called_at > first_answer;
        Unexplained {
            progress: self.progress(),
            last: self.last(SHOWN_MAX),
            register: self.register,
            blocked: next.filter(|next| !is_late(next)).or((first != usize::MAX).then_some(first)),
            late: None,
        }
    }

    /// The last `count` executed operations, oldest first.
    pub(super) fn last(&self, count: usize) -> Vec<usize> {
        let mut at = self.at;
        let mut last: Vec<usize> = (self.steps.iter().rev().take(count))
            .map(|step| match step.taken {
                Taken::Looker(number) => self.order.lookers[number - 1],
                Taken::Open(class) => self.order.classes[class].index,
                Taken::Next => {
                    at -= 1;
                    self.order.places[at].index
                }
            })
            .collect();
        last.reverse();
        last
    }

    fn push(&mut self, taken: Taken, after: Register, choice: usize) {
        self.steps.push(Step { taken, before: self.register, before_open: self.before_open, choice });
        self.before_open = matches!(taken, Taken::Open(_)).then_some(self.register);
        self.register = after;
    }

    /// Executes the first answer that the key has no value, if that is true.
    fn look(&mut self) -> bool {
        if !self.register.is_absent() {
            return false;
        }
        let Some(number) = self.by_call.first() else { return false };
        let index = self.order.lookers[number - 1];
        let is_called = self.operations[index].called_at <= self.first_answer().0;
        if !is_called || self.register.after(self.operations, index).is_none() {
            return false;
        }
        self.push(Taken::Looker(number), self.register, usize::MAX);
        self.looked += 1;
        self.by_call.take_out(number);
        self.by_answer.take_out(self.answer_rank[number - 1] + 1);
        self.happened = self.happened.wrapping_add(self.names[number - 1]);
        true
    }

    /// The state after the next operation with a fixed place, regardless of time.
    fn after_next(&self, register: Register) -> Option<Register> {
        let next = self.order.places.get(self.at)?;
        let after = register.after(self.operations, next.index)?;
        if next.is_found_out { after.bind(next.version) } else { Some(after) }
    }

    /// Executes the next operation with a fixed place, if possible.
    fn take_next(&mut self) -> bool {
        let Some(next) = self.order.places.get(self.at) else { return false };
        if self.operations[next.index].called_at > self.first_answer().0 {
            return false;
        }
        let Some(after) = self.after_next(self.register) else { return false };
        if let Some(before) = self.before_open {
            let without = self.after_next(before);
            let only_looks = after == self.register;
            if without == Some(after) || only_looks && without == Some(before) {
                return false;
            }
        }
        self.push(Taken::Next, after, 0);
        self.at += 1;
        true
    }

    /// Executes an unanswered request, starting with the choice `first`.
    fn take_open(&mut self, first: usize, tried: &mut u64) -> bool {
        let last_call = self.first_answer().0;
        let classes = self.order.classes_for(&self.register, self.operations, self.at);
        for (choice, class) in classes.iter().copied().enumerate().skip(first) {
            *tried += 1;
            let Some(after) = self.after_open(class, last_call) else { continue };
            // A request with a condition and the same effect goes first. The other one can take its place anywhere.
            let is_conditional = |class: usize| self.order.classes[class].is_conditional;
            let does_same = |other: usize| is_conditional(other) && self.after_open(other, last_call) == Some(after);
            let is_spared = !is_conditional(class) && classes[..choice].iter().any(|other| does_same(*other));
            if is_spared || !self.is_useful(class, after, last_call) {
                continue;
            }
            self.push(Taken::Open(class), after, choice + 1);
            self.used[class] += 1;
            self.happened = self.happened.wrapping_add(self.names[self.order.lookers.len() + class]);
            return true;
        }
        false
    }

    fn after_open(&self, class: usize, last_call: u64) -> Option<Register> {
        let Class { called_at, is_conditional, .. } = &self.order.classes[class];
        called_at.get(self.used[class]).filter(|called_at| **called_at <= last_call)?;
        let after_it = |register| self.order.after(class, register, self.operations);
        let after = after_it(self.register)?;
        if let Some(before) = self.before_open {
            let is_pointless = !is_conditional || after == before || after_it(before) == Some(after);
            (!is_pointless).then_some(())?;
        }
        // If the next operation is impossible after this, it stays impossible.
        let is_past = self.order.places.get(self.at).is_some_and(|next| match next.is_found_out {
            true => next.version <= after.last_version(),
            false => after.is_past(self.operations[next.index]),
        });
        (!is_past).then_some(after)
    }

    /// Whether this request makes anything possible: an answer that the key has no value, the next operation with a
    /// fixed place, or another unanswered request with a condition.
    fn is_useful(&self, class: usize, after: Register, last_call: u64) -> bool {
        let called = |index: usize| self.operations[index].called_at <= last_call;
        if after.is_absent() && self.by_call.first().is_some_and(|number| called(self.order.lookers[number - 1])) {
            return true;
        }
        let is_next = self.order.places.get(self.at).is_some_and(|next| {
            called(next.index)
                && self.after_next(after).is_some_and(|then| Some(then) != self.after_next(self.register))
        });
        is_next
            || self.order.classes_for(&after, self.operations, self.at).into_iter().any(|other| {
                let Class { called_at, is_conditional, .. } = &self.order.classes[other];
                let used = self.used[other] + usize::from(other == class);
                let is_there = called_at.get(used).is_some_and(|called_at| *called_at <= last_call);
                let without = self.order.after(other, self.register, self.operations);
                let then = || self.order.after(other, after, self.operations);
                *is_conditional && is_there && then().is_some_and(|then| Some(then) != without && then != self.register)
            })
    }

    /// Undoes steps up to the last choice, and returns what to try next there.
    fn back(&mut self) -> Option<usize> {
        loop {
            let step = self.steps.pop()?;
            (self.register, self.before_open) = (step.before, step.before_open);
            match step.taken {
                Taken::Looker(number) => {
                    self.looked -= 1;
                    self.by_answer.put_back(self.answer_rank[number - 1] + 1);
                    self.by_call.put_back(number);
                    self.happened = self.happened.wrapping_sub(self.names[number - 1]);
                }
                Taken::Next => {
                    self.at -= 1;
                    return Some(step.choice);
                }
                Taken::Open(class) => {
                    self.used[class] -= 1;
                    self.happened = self.happened.wrapping_sub(self.names[self.order.lookers.len() + class]);
                    return Some(step.choice);
                }
            }
        }
    }
}
