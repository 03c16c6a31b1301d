//! Commands that have to read before they know what to write, such as `RENAME`, alone or in a transaction.
//!
//! 1. Read the keys on which these commands depend, with their versions.
//! 2. Play all commands through on copies of those keys, with the code that the primary uses. This decides the steps.
//! 3. Send the steps as one transaction, on the condition that the versions are the same. Otherwise begin again.

use crate::gateway::{ANSWER_MAX, Gateway, failure};
use crate::plan::{Plan, inspect};
use crate::reply::Reply;
use bytes::Bytes;
use dispatcher::memory::Held;
use dispatcher::{Backoff, KeyState};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;
use types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_READ_BYTES_MAX};
use types::{Condition, ErrorCode, Excerpt, OperationResult, TransactionOperation};

pub(crate) type Copies = BTreeMap<Bytes, KeyState>;

/// What a command does in one attempt.
pub(crate) struct Decision {
    pub(crate) steps: Vec<TransactionOperation>,
    /// `None` if the plan makes the reply from the results of the steps.
    pub(crate) reply: Option<Reply>,
}

/// Returns a reply for each plan, or `None` if a watched key has changed.
pub(crate) async fn run(
    gateway: &Gateway,
    watched: Vec<(Bytes, Condition)>,
    plans: &[Plan],
) -> Result<(Option<Vec<Reply>>, Vec<Held>), Reply> {
    let keys = keys_to_read(plans);
    let mut backoff = Backoff::until(Instant::now() + ANSWER_MAX);
    loop {
        let Some(copies) = read(gateway, watched.clone(), &keys).await? else { return Ok((None, Vec::new())) };
        let mut conditions = watched.clone();
        conditions.extend(copies.iter().map(|(key, copy)| (key.clone(), unchanged(copy))));
        let decisions = decide(plans, copies, gateway.now_ms())?;
        let steps: Vec<_> = decisions.iter().flat_map(|decision| decision.steps.iter().cloned()).collect();
        let (results, memory) = match steps.is_empty() {
            true => (Some(Vec::new()), Vec::new()),
            false => gateway.transact(conditions, steps).await?,
        };
        if let Some(results) = results {
            let mut results = results.into_iter();
            let replies = plans.iter().zip(decisions).map(|(plan, decision)| {
                let own = results.by_ref().take(decision.steps.len()).collect();
                decision.reply.unwrap_or_else(|| (plan.reply)(own))
            });
            return Ok((Some(replies.collect()), memory));
        }
        if !backoff.pause().await {
            return Err(failure(ErrorCode::Conflict, "other clients keep changing the keys"));
        }
    }
}

/// The condition that a key is still as it was read.
pub(crate) fn unchanged(copy: &KeyState) -> Condition {
    copy.record.as_ref().map_or(Condition::Absent, |record| Condition::Version(record.seq))
}

fn keys_to_read(plans: &[Plan]) -> BTreeSet<Bytes> {
    let steps = plans.iter().filter(|plan| plan.reads_first()).flat_map(|plan| &plan.steps);
    steps.map(|step| step.key().clone()).collect()
}

/// Reads the keys at one instant. Returns `None` if a watched key has changed.
pub(crate) async fn read(
    gateway: &Gateway,
    watched: Vec<(Bytes, Condition)>,
    keys: &BTreeSet<Bytes>,
) -> Result<Option<Copies>, Reply> {
    let steps =
        keys.iter().flat_map(|key| [TransactionOperation::Get { key: key.clone() }, inspect(key.clone())]).collect();
    let (Some(results), _memory) = gateway.transact(watched, steps).await? else { return Ok(None) };
    let copies = results.chunks(2).map(|pair| match pair {
        [OperationResult::Found(record), OperationResult::Inspected { lifetime, .. }] => {
            KeyState { record: Some(record.clone()), lifetime: *lifetime }
        }
        _ => KeyState::default(),
    });
    Ok(Some(keys.iter().cloned().zip(copies).collect()))
}

/// # Errors
/// If the steps or the copies grow too large.
fn decide(plans: &[Plan], mut copies: Copies, now_ms: u64) -> Result<Vec<Decision>, Reply> {
    let (mut decisions, mut step_bytes) = (Vec::with_capacity(plans.len()), 0);
    let mut copied_bytes: usize = copies.values().map(KeyState::length).sum();
    let last_reader = plans.iter().rposition(Plan::reads_first).unwrap_or(0);
    for (index, plan) in plans.iter().enumerate() {
        let mut decision = decide_one(plan, &copies);
        for step in decision.steps.iter_mut().filter(|_| index < last_reader) {
            let Some(copy) = copies.get_mut(step.key()) else { continue };
            copied_bytes -= copy.length();
            apply(step, copy, now_ms);
            copied_bytes += copy.length();
        }
        step_bytes += decision.steps.iter().map(TransactionOperation::value_bytes).sum::<usize>();
        if step_bytes > TRANSACTION_BYTES_MAX || copied_bytes > TRANSACTION_READ_BYTES_MAX {
            return Err(Reply::error("ERR the transaction's values are too large; split it"));
        }
        decisions.push(decision);
    }
    Ok(decisions)
}

pub(crate) fn decide_one(plan: &Plan, copies: &Copies) -> Decision {
    let copy = |key: &Bytes| copies.get(key).cloned().unwrap_or_default();
    if let Some(rewrite) = &plan.rewrite {
        let (steps, reply) = rewrite(plan.steps.iter().map(|step| copy(step.key()).inspect(&Excerpt::Whole)).collect());
        Decision { steps, reply: Some(reply) }
    } else if plan.conditions.iter().all(|(key, condition)| copy(key).satisfies(condition)) {
        Decision { steps: plan.steps.clone(), reply: None }
    } else {
        Decision { steps: Vec::new(), reply: Some(Reply::Integer(0)) }
    }
}

/// Does to the copy what the primary would do to the key. Commands only inspect and edit.
pub(crate) fn apply(step: &mut TransactionOperation, copy: &mut KeyState, now_ms: u64) -> OperationResult {
    match step {
        TransactionOperation::Edit { condition, edit, .. } => {
            // The primary has to arrive at the same expiry time.
            if let Some(lifetime) = edit.lifetime_mut() {
                lifetime.begin(now_ms);
            }
            copy.edit(condition, edit)
        }
        TransactionOperation::Inspect { value, .. } => copy.inspect(value),
        _ => OperationResult::Skipped,
    }
}
