//! The commands of a run that are still to be carried out, and which of them should share a request.

use crate::plan::Plan;
use crate::traffic::{Counted, Traffic};
use bytes::Bytes;
use rustc_hash::FxHashMap;
use std::collections::VecDeque;
use std::sync::Arc;
use types::limits::SMALL_TRANSACTION_KEYS_MAX;
use types::{Excerpt, PartitionCount, PartitionId, TransactionOperation};

/// Most bytes in the keys and values of a shared request. A transaction logs its values twice.
const SHARED_BYTES_MAX: usize = 64 << 10;
/// An attempt over several partitions takes up to three rounds. So it must replace at least this many requests.
const REPLACED_REQUESTS_MIN: usize = 4;
/// It also sends more messages, and the single requests of many runs travel in batches anyway. So the more runs a node has, the
/// more requests an attempt must replace.
const RUNS_PER_REPLACED_REQUEST: usize = 4;

/// What a command does that can share a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    /// It needs nothing but the values of its keys.
    Read,
    /// It returns no value, and needs no read before it.
    Write,
}

pub(crate) struct Queued {
    pub(crate) plan: Plan,
    /// One for each step. Empty if the command needs a request of its own.
    pub(crate) partitions: Vec<PartitionId>,
    access: Option<Access>,
    /// How many commands earlier one of its keys was last named; 0 if it names a key twice itself.
    repeats_after: usize,
}

pub(crate) struct RunQueue {
    commands: VecDeque<Queued>,
    _counted: Counted,
}

fn access_of(plan: &Plan) -> Option<Access> {
    let reads_value = |step: &TransactionOperation| {
        matches!(step, TransactionOperation::Inspect { value: Excerpt::Whole | Excerpt::Fields(_), .. })
    };
    if plan.reads_first() || !(1..=SMALL_TRANSACTION_KEYS_MAX).contains(&plan.steps.len()) {
        None
    } else if plan.steps.iter().all(TransactionOperation::writes) {
        Some(Access::Write)
    } else {
        plan.steps.iter().all(reads_value).then_some(Access::Read)
    }
}

impl RunQueue {
    /// Without the number of partitions, all commands go one by one.
    pub(crate) fn new(plans: Vec<Plan>, count: Option<PartitionCount>, traffic: &Arc<Traffic>) -> RunQueue {
        let written = plans.iter().flat_map(|plan| &plan.steps).filter(|step| step.writes());
        let counted = traffic.count(written.map(TransactionOperation::key));
        let mut last_named: FxHashMap<Bytes, usize> = FxHashMap::default();
        let queued = |(place, plan): (usize, Plan)| {
            let access = count.and(access_of(&plan));
            let keys = || plan.steps.iter().map(TransactionOperation::key).filter(|_| access.is_some());
            let partitions = keys().filter_map(|key| Some(count?.partition_of(key))).collect();
            let named = keys().filter_map(|key| last_named.insert(key.clone(), place)).max();
            Queued { partitions, access, repeats_after: named.map_or(usize::MAX, |earlier| place - earlier), plan }
        };
        RunQueue { commands: plans.into_iter().enumerate().map(queued).collect(), _counted: counted }
    }

    pub(crate) fn pop(&mut self) -> Option<Plan> {
        self.commands.pop_front().map(|first| first.plan)
    }

    pub(crate) fn remove_first(&mut self, count: usize) {
        self.commands.drain(..count);
    }

    /// The first commands, if it is faster to carry them out together.
    pub(crate) fn sharing(&mut self, traffic: &Traffic) -> Option<(Access, &[Queued])> {
        let commands = &*self.commands.make_contiguous();
        let first = commands.first()?;
        let (access, home) = (first.access?, *first.partitions.first()?);
        let (mut steps, mut bytes) = (0, 0);
        let fits = |(place, command): &(usize, &Queued)| {
            steps += command.plan.steps.len();
            bytes += command.plan.steps.iter().map(|step| step.key().len() + step.value_bytes()).sum::<usize>();
            // Watchers would see only the last of several writes of a key.
            let has_own_keys = command.repeats_after > *place;
            command.access == Some(access)
                && has_own_keys
                && steps <= SMALL_TRANSACTION_KEYS_MAX
                && bytes <= SHARED_BYTES_MAX
        };
        let fitting = &commands[..commands.iter().enumerate().take_while(fits).count()];
        let neighbours = fitting.iter().take_while(|it| it.partitions.iter().all(|other| *other == home)).count();
        let count = spread(fitting, traffic).unwrap_or(neighbours);
        (count > 1).then_some((access, &fitting[..count]))
    }
}

/// How many of these commands should share an attempt over several partitions, if that pays.
fn spread(commands: &[Queued], traffic: &Traffic) -> Option<usize> {
    let counts = traffic.counts();
    let requests_min = REPLACED_REQUESTS_MIN.max(counts.runs / RUNS_PER_REPLACED_REQUEST);
    if commands.len() < requests_min {
        return None;
    }
    // Runs would queue for the lock of a key that they all write. Single writes of it share their commits.
    let is_free = |command: &&Queued| !command.plan.steps.iter().any(|step| counts.is_contended(step.key()));
    let free = &commands[..commands.iter().take_while(is_free).count()];
    let requests = free.chunk_by(|one, next| one.partitions.last() == next.partitions.first()).count();
    (requests >= requests_min).then_some(free.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arguments::Arguments;
    use crate::commands::{self, Task};
    use dispatcher::Database;

    fn queue(commands: &str, traffic: &Arc<Traffic>) -> RunQueue {
        let plan = |command: &str| {
            let words: Vec<Bytes> = command.split(' ').map(|word| word.to_owned().into()).collect();
            let command = commands::find(&words[0]).unwrap();
            let Task::Keys(plan) = command.task else { panic!("{} names no keys", command.name) };
            plan(Arguments::new(words, command.name, 1, Database::default())).unwrap()
        };
        let count = PartitionCount::new(256).unwrap().with_hash_tags();
        RunQueue::new(commands.split(", ").map(plan).collect(), Some(count), traffic)
    }

    /// The number of commands in each request.
    fn requests(commands: &str, traffic: &Arc<Traffic>) -> Vec<usize> {
        let (mut queue, mut requests) = (queue(commands, traffic), Vec::new());
        while !queue.commands.is_empty() {
            let count = queue.sharing(traffic).map_or(1, |(_, commands)| commands.len());
            queue.remove_first(count);
            requests.push(count);
        }
        requests
    }

    /// Guards against writes that watchers miss, and against requests that are too large or slower than single commands.
    #[test]
    fn commands_share_a_request_only_if_that_is_safe_and_pays() {
        let long = "v".repeat(30 << 10);
        for (commands, expected) in [
            ("SET a 1, INCR b, DEL c, HSET d f 1, MSET e 1 f 1", &[5][..]),
            ("GET a, HGET b f, MGET c d, GET e", &[4]),
            ("SET a 1, SET b 1, SET c 1", &[1, 1, 1]),
            ("SET {t}a 1, SET {t}b 1, SET c 1", &[2, 1]),
            ("SET {t}a 1, SET {t}b 1, DEL {t}a, DEL {t}c", &[2, 2]),
            ("MGET {t}a {t}a, GET {t}b", &[1, 1]),
            ("GET {t}a, TTL {t}b, GET {t}c", &[1, 1, 1]),
            ("SET {t}a 1, GETSET {t}b 1, RENAME {t}c {t}d, MSETNX {t}e 1, DEL {t}f", &[1; 5]),
            (&format!("SET {{t}}a {long}, SET {{t}}b {long}, SET {{t}}c {long}"), &[2, 1]),
        ] {
            assert_eq!(requests(commands, &Arc::default()), expected, "{commands:.80}");
        }
    }

    /// Guards against pipelines that queue for the lock of one key, or that add work to a busy node.
    #[test]
    fn other_runs_keep_a_run_from_locking() {
        let (traffic, commands) = (Arc::default(), "SET a 1, INCR hot, SET b 1, SET c 1, SET d 1, SET e 1");
        let other = queue("INCR hot", &traffic);
        assert_eq!(requests(commands, &traffic), [1, 1, 4]);
        drop(other);
        assert_eq!(requests(commands, &traffic), [6]);
        let _others: Vec<_> = (0..32).map(|_| queue("GET x", &traffic)).collect();
        assert_eq!(requests(commands, &traffic), [1; 6]);
    }
}
