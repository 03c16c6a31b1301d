//! Searches for an order that explains all answers. The algorithm is that of Wing and Gong, with Lowe's cache of failed
//! attempts (Testing for linearizability, 2017), on the linked list that Porcupine uses.
//!
//! Calls and answers are in a list by time. The search executes any operation whose call comes before the first answer,
//! and removes both from the list. If none is possible, it goes back. It never tries the same combination of executed
//! operations and state twice. The executed operations are known by a sum of random 128-bit numbers, so a collision is
//! practically impossible.
//!
//! Operations without an answer are in a list of their own. They are tried last, and only if they make a difference. An
//! operation is left out if the next one gives the same result without it. It waits if the next one only reads and is
//! possible before it. Without this rule, each unknown write would double the time.

use super::super::{Operation, Response};
use super::{Registers, Unexplained};
use crate::random::Random;
use rustc_hash::FxHashSet;

pub(in super::super) enum Failure {
    /// The search reached its limit.
    Undecided,
    Impossible(Unexplained),
}

const NONE: usize = usize::MAX;
/// The heads of the two lists: answered operations, and calls without an answer.
const ANSWERED: usize = 0;
const OPEN: usize = 1;
/// How many operations of the explained part to show.
const SHOWN_MAX: usize = 8;

/// Calls and answers as linked lists. The number of a node is its position in time.
struct List {
    next: Vec<usize>,
    previous: Vec<usize>,
    /// The operation, and whether this is its call.
    node: Vec<(usize, bool)>,
    /// By operation: the node of its answer.
    answer: Vec<usize>,
}

impl List {
    fn new(operations: &[&Operation]) -> List {
        // At the same time, calls come first, because such operations may overlap.
        let mut events: Vec<(u64, bool, usize)> = Vec::with_capacity(operations.len() * 2);
        for (index, operation) in operations.iter().enumerate() {
            events.push((operation.called_at, false, index));
            if operation.response != Response::Unknown {
                events.push((operation.answered_at.max(operation.called_at), true, index));
            }
        }
        events.sort_unstable();
        let mut list = List {
            next: vec![NONE; events.len() + 2],
            previous: vec![NONE; events.len() + 2],
            node: vec![(NONE, false); 2],
            answer: vec![NONE; operations.len()],
        };
        let mut ends = [ANSWERED, OPEN];
        for (at, (_, is_answer, index)) in (2..).zip(events) {
            let which = if operations[index].response == Response::Unknown { OPEN } else { ANSWERED };
            list.node.push((index, !is_answer));
            list.previous[at] = ends[which];
            list.next[ends[which]] = at;
            ends[which] = at;
            if is_answer {
                list.answer[index] = at;
            }
        }
        list
    }

    /// Remaining operations that were called before the node `end`.
    fn calls_before(&self, end: usize) -> Vec<usize> {
        let walk =
            |head: usize| std::iter::successors(Some(head), |at| Some(self.next[*at]).filter(|next| *next < end));
        [OPEN, ANSWERED].into_iter().flat_map(walk).filter(|at| self.node[*at].1).map(|at| self.node[at].0).collect()
    }

    fn take_out(&mut self, at: usize) {
        let (before, after) = (self.previous[at], self.next[at]);
        self.next[before] = after;
        if after != NONE {
            self.previous[after] = before;
        }
    }

    fn put_back(&mut self, at: usize) {
        let (before, after) = (self.previous[at], self.next[at]);
        self.next[before] = at;
        if after != NONE {
            self.previous[after] = at;
        }
    }
}

/// An executed operation.
struct Step {
    call: usize,
    before: Registers,
    /// For an operation without an answer: the first answer in the list.
    limit: Option<usize>,
    /// Whether no alternative needs to be tried, because the operation only read.
    only_choice: bool,
}

/// The number of steps that the search took.
pub(in super::super) fn search(operations: &[&Operation], steps_max: u64) -> Result<u64, Failure> {
    let mut list = List::new(operations);
    let mut random = Random::new(0);
    let names: Vec<u128> =
        operations.iter().map(|_| u128::from(random.number()) << 64 | u128::from(random.number())).collect();
    let mut tried: FxHashSet<(u128, Registers, Option<Registers>)> = FxHashSet::default();
    let mut registers = Registers::default();
    let mut happened = 0u128;
    let mut remaining = list.answer.iter().filter(|answer| **answer != NONE).count();
    let mut steps: Vec<Step> = Vec::new();
    let mut longest = Longest { remaining: remaining + 1, unexplained: Unexplained::default() };
    let mut taken = 0;
    let mut at = list.next[ANSWERED];
    // The first answer in the list, while the search tries operations without an answer.
    let mut limit = None;
    while remaining > 0 {
        taken += 1;
        if taken > steps_max {
            return Err(Failure::Undecided);
        }
        if limit.is_none() && !list.node[at].1 {
            if remaining < longest.remaining {
                longest = Longest::new(remaining, &steps, &registers, &list, at);
            }
            limit = Some(at);
            at = list.next[OPEN];
        }
        // If an answer is impossible after this operation, it stays impossible.
        let is_dead = limit.is_none() && registers.is_past(operations[list.node[at].0]);
        if !is_dead && at < limit.unwrap_or(NONE) {
            let index = list.node[at].0;
            let after = registers.after(operations, index).filter(|after| {
                let only_looks = *after == registers;
                let is_needless = |last: &Step| {
                    let without = last.before.after(operations, index);
                    without.as_ref() == Some(after) || only_looks && without.as_ref() == Some(&last.before)
                };
                let last_open = steps.last().filter(|last| last.limit.is_some());
                let sum = happened.wrapping_add(names[index]);
                !last_open.is_some_and(is_needless)
                    && tried.insert((sum, after.clone(), limit.map(|_| registers.clone())))
            });
            let Some(after) = after else {
                at = list.next[at];
                continue;
            };
            let only_choice = limit.is_none() && after == registers;
            let before = std::mem::replace(&mut registers, after);
            steps.push(Step { call: at, before, limit, only_choice });
            happened = happened.wrapping_add(names[index]);
            list.take_out(at);
            if limit.is_none() {
                remaining -= 1;
                list.take_out(list.answer[index]);
            }
            (at, limit) = (list.next[ANSWERED], None);
            continue;
        }
        // Nothing is possible before the first answer: go back to the last choice.
        loop {
            let Some(step) = steps.pop() else { return Err(Failure::Impossible(longest.unexplained)) };
            let (index, _) = list.node[step.call];
            if step.limit.is_none() {
                remaining += 1;
                list.put_back(list.answer[index]);
            }
            list.put_back(step.call);
            registers = step.before;
            happened = happened.wrapping_sub(names[index]);
            (at, limit) = (list.next[step.call], step.limit);
            if !step.only_choice {
                break;
            }
        }
    }
    Ok(taken)
}

/// The longest part that could be explained.
#[derive(Default)]
struct Longest {
    remaining: usize,
    unexplained: Unexplained,
}

impl Longest {
    fn new(remaining: usize, steps: &[Step], registers: &Registers, list: &List, blocked: usize) -> Longest {
        let shown = &steps[steps.len().saturating_sub(SHOWN_MAX)..];
        let index = list.node[blocked].0;
        let waiting = list.calls_before(blocked).into_iter().filter(|waiting| *waiting != index);
        let unexplained = Unexplained {
            explained: steps.len(),
            last: shown.iter().map(|step| list.node[step.call].0).collect(),
            registers: registers.clone(),
            blocked: Some(index),
            waiting: waiting.collect(),
        };
        Longest { remaining, unexplained }
    }
}
