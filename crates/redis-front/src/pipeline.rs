//! P92 (pipelines): carries out a *run*, the reads or the writes that a client has sent in a row, in their order.
//!
//! Commands can always go one by one. Several at the front of the run take effect at one instant instead, if that is faster:
//!
//! | | in one partition | in several |
//! | --- | --- | --- |
//! | reads | one request | two rounds; the commands before the first changed key are answered |
//! | writes | one entry in the log | one transaction, after a probe of its partitions |
//!
//! Such an attempt is never repeated. If it has done nothing, the commands go one by one, and each gets its own reply.

use crate::execution;
use crate::gateway::{Answer, Gateway, no_answer_from};
use crate::plan::Plan;
use crate::reply::Reply;
use crate::run_queue::{Access, Queued, RunQueue};
use crate::steps::inspected;
use crate::traffic::Traffic;
use dispatcher::memory::Held;
use futures::stream::{self, BoxStream, StreamExt};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::PartitionId;

/// Values of more bytes are not worth reading twice.
const READ_TWICE_BYTES_MAX: usize = 256 << 10;
/// How often the number of commands doubles that go one by one after a setback.
const DOUBLINGS_MAX: u32 = 5;

/// What a connection remembers from one run to the next.
pub(crate) struct Pipeline {
    traffic: Arc<Traffic>,
    setbacks: Mutex<Setbacks>,
}

/// Attempts that fail cost time. So they become rarer while they keep failing.
#[derive(Default)]
struct Setbacks {
    recent: u32,
    /// So many commands go one by one before the next attempt.
    one_by_one: usize,
}

impl Pipeline {
    pub(crate) fn new(traffic: Arc<Traffic>) -> Pipeline {
        Pipeline { traffic, setbacks: Mutex::default() }
    }

    /// The replies to these commands. Nothing happens while the stream is not polled.
    pub(crate) fn run(self: Arc<Self>, gateway: Arc<Gateway>, plans: Vec<Plan>) -> BoxStream<'static, Answer> {
        let queue = RunQueue::new(plans, gateway.partition_count().ok(), &self.traffic);
        let run = Run { pipeline: self, gateway, queue };
        stream::unfold(run, |mut run| async move { run.answer_first().await.map(|answer| (answer, run)) }).boxed()
    }
}

struct Run {
    pipeline: Arc<Pipeline>,
    gateway: Arc<Gateway>,
    queue: RunQueue,
}

/// The result of an attempt.
#[derive(Default)]
struct Attempted {
    /// For the first commands. The others have done nothing.
    replies: Vec<Reply>,
    memory: Vec<Held>,
    was_wasteful: bool,
}

impl Run {
    /// Carries out one or more commands. `None` at the end of the run.
    async fn answer_first(&mut self) -> Option<Answer> {
        if let Some(answer) = self.answer_several().await {
            return Some(answer);
        }
        let plan = self.queue.pop()?;
        Some(execution::run(&self.gateway, plan).await.unwrap_or_else(Answer::from))
    }

    async fn answer_several(&mut self) -> Option<Answer> {
        {
            let mut setbacks = self.pipeline.setbacks.lock();
            if setbacks.one_by_one > 0 {
                setbacks.one_by_one -= 1;
                return None;
            }
        }
        let (access, commands) = self.queue.sharing(&self.pipeline.traffic)?;
        let count = commands.len();
        let Attempted { replies, memory, was_wasteful } = Box::pin(attempt(&self.gateway, access, commands)).await;
        let mut setbacks = self.pipeline.setbacks.lock();
        if was_wasteful || replies.len() < count {
            setbacks.one_by_one = count << setbacks.recent;
            setbacks.recent = DOUBLINGS_MAX.min(setbacks.recent + 1);
        } else {
            setbacks.recent = setbacks.recent.saturating_sub(1);
        }
        self.queue.remove_first(replies.len());
        (!replies.is_empty()).then_some(Answer { reply: Reply::Several(replies), memory })
    }
}

/// Commands whose partition doesn't answer are refused, and the others carried out together.
async fn attempt(gateway: &Gateway, access: Access, commands: &[Queued]) -> Attempted {
    let partitions: BTreeSet<PartitionId> = commands.iter().flat_map(|it| it.partitions.iter().copied()).collect();
    let is_spread = partitions.len() > 1;
    let silent = match access {
        // A transaction whose home can't commit would leave its keys locked in all other partitions.
        Access::Write if is_spread => gateway.waits().probe(gateway.principal(), &partitions).await,
        _ => gateway.waits().silent_among(&partitions).await,
    };
    let silent_partition = |command: &Queued| command.partitions.iter().copied().find(|it| silent.contains(it));
    let plans: Vec<&Plan> = commands.iter().filter(|it| silent_partition(it).is_none()).map(|it| &it.plan).collect();
    let mut attempted = match access {
        _ if plans.is_empty() => Attempted::default(),
        Access::Read => read(gateway, &plans, is_spread).await,
        Access::Write => write(gateway, &plans).await,
    };
    let mut replies = attempted.replies.into_iter();
    let reply = |command: &Queued| silent_partition(command).map(no_answer_from).or_else(|| replies.next());
    attempted.replies = commands.iter().map_while(reply).collect();
    attempted
}

async fn read(gateway: &Gateway, plans: &[&Plan], is_spread: bool) -> Attempted {
    let keys: Vec<_> = plans.iter().flat_map(|plan| &plan.steps).map(|step| step.key().clone()).collect();
    let Ok((found, memory)) = gateway.read_unchanged(&keys).await else { return Attempted::default() };
    let reply = |plan: &&Plan| {
        let results: Option<Vec<_>> = plan.steps.iter().map(|step| found.get(step.key()).map(inspected)).collect();
        results.map(&plan.reply)
    };
    let replies: Vec<Reply> = plans.iter().map_while(reply).collect();
    let bytes: usize = found.values().map(|key| inspected(key).value_bytes()).sum();
    Attempted { replies, memory, was_wasteful: is_spread && bytes > READ_TWICE_BYTES_MAX }
}

async fn write(gateway: &Gateway, plans: &[&Plan]) -> Attempted {
    let steps = plans.iter().flat_map(|plan| plan.steps.iter().cloned()).collect();
    match gateway.try_to_write(steps).await {
        Ok((results, memory)) => {
            let mut results = results.into_iter();
            let replies = plans.iter().map(|plan| (plan.reply)(results.by_ref().take(plan.steps.len()).collect()));
            Attempted { replies: replies.collect(), memory, was_wasteful: false }
        }
        // P29 (honest outcomes): the commands may have taken effect, so they must not run again.
        Err(error) if error.is_unknown() => {
            Attempted { replies: vec![error; plans.len()], memory: Vec::new(), was_wasteful: true }
        }
        Err(_) => Attempted::default(),
    }
}
