//! Carries out plans: a single command, or all commands of a transaction.

use crate::gateway::{Answer, Gateway};
use crate::optimistic;
use crate::plan::Plan;
use crate::reply::{ErrorKind, Reply};
use crate::scripts::{self, Work};
use crate::steps::REPLY_TOO_LARGE;
use crate::watched_keys::{Conditions, WatchedKeys};
use types::limits::{TRANSACTION_KEYS_MAX, TRANSACTION_READ_BYTES_MAX};
use types::{Excerpt, OperationResult, TransactionOperation};

/// Carries out a single command.
pub(crate) async fn run(gateway: &Gateway, plan: Plan) -> Result<Answer, Reply> {
    if plan.steps.is_empty() {
        return Ok((plan.reply)(Vec::new()).into());
    }
    if plan.rewrite.is_some() {
        let (replies, memory) = Box::pin(optimistic::run(gateway, Vec::new(), &[plan])).await?;
        return Ok(Answer { reply: replies.and_then(|mut replies| replies.pop()).unwrap_or(Reply::Null), memory });
    }
    if returns_values_and_writes(&plan.steps) {
        let Answer { reply, memory } = Box::pin(run_plans(gateway, Vec::new(), vec![plan])).await?;
        let reply = if let Reply::List(mut replies) = reply { replies.pop().unwrap_or(Reply::Null) } else { reply };
        return Ok(Answer { reply, memory });
    }
    let Plan { conditions, steps, is_divisible, reply, .. } = plan;
    if !conditions.is_empty() {
        let (results, memory) = Box::pin(gateway.transact(conditions, steps)).await?;
        return Ok(Answer { reply: results.map_or(Reply::Integer(0), reply), memory });
    }
    let (mut results, mut memory, mut bytes) = (Vec::with_capacity(steps.len()), Vec::new(), 0);
    let parts = match is_divisible && steps.len() > TRANSACTION_KEYS_MAX {
        true => steps.chunks(TRANSACTION_KEYS_MAX).map(<[_]>::to_vec).collect(),
        false => vec![steps],
    };
    for part in parts {
        let (more, held) = match gateway.carry_out(part).await {
            // P29 (honest outcomes): every other error would mean that nothing was done.
            Err(Reply::Error(why)) if results.iter().any(OperationResult::has_changed) => {
                return Err(Reply::error(format!("UNKNOWN some keys were deleted; for the others: {why}")));
            }
            other => other?,
        };
        bytes += more.iter().map(OperationResult::value_bytes).sum::<usize>();
        if bytes > TRANSACTION_READ_BYTES_MAX {
            return Err(Reply::error(REPLY_TOO_LARGE));
        }
        results.extend(more);
        memory.extend(held);
    }
    Ok(Answer { reply: reply(results), memory })
}

/// Carries out the commands of a transaction together, if the watched keys have not changed.
pub(crate) async fn run_together(gateway: &Gateway, watched: WatchedKeys, works: Vec<Work>) -> Result<Answer, Reply> {
    let Some(watched) = watched.into_conditions(gateway).await? else { return Ok(Reply::NullList.into()) };
    if works.iter().any(Work::is_script) {
        return Ok(scripts::run_transaction(gateway, watched, works).await);
    }
    run_plans(gateway, watched, works.into_iter().filter_map(Work::into_plan).collect()).await
}

fn returns_values_and_writes<'a>(steps: impl IntoIterator<Item = &'a TransactionOperation> + Clone) -> bool {
    let returns_value = |step: &TransactionOperation| {
        matches!(step, TransactionOperation::Inspect { value: Excerpt::Whole | Excerpt::Fields(_), .. })
    };
    steps.clone().into_iter().any(returns_value) && steps.into_iter().any(TransactionOperation::writes)
}

/// P28 (request IDs) stores the answer to a write, so a primary refuses one that is long. Then the commands run as a script would:
/// they read first, and write on the condition that nothing has changed.
async fn run_plans(gateway: &Gateway, watched: Conditions, plans: Vec<Plan>) -> Result<Answer, Reply> {
    match run_at_primaries(gateway, watched.clone(), &plans).await {
        Err(Reply::Error(why))
            if ErrorKind::of(&why) == ErrorKind::TooLarge
                && returns_values_and_writes(plans.iter().flat_map(|it| &it.steps)) =>
        {
            Ok(scripts::run_transaction(gateway, watched, plans.into_iter().map(Work::Command).collect()).await)
        }
        outcome => outcome,
    }
}

async fn run_at_primaries(gateway: &Gateway, watched: Conditions, plans: &[Plan]) -> Result<Answer, Reply> {
    if plans.iter().any(Plan::reads_first) {
        let (replies, memory) = optimistic::run(gateway, watched, plans).await?;
        return Ok(Answer { reply: replies.map_or(Reply::NullList, Reply::List), memory });
    }
    let steps: Vec<_> = plans.iter().flat_map(|plan| plan.steps.iter().cloned()).collect();
    if steps.is_empty() && watched.is_empty() {
        return Ok(Reply::List(plans.iter().map(|plan| (plan.reply)(Vec::new())).collect()).into());
    }
    let (Some(results), memory) = gateway.transact(watched, steps).await? else { return Ok(Reply::NullList.into()) };
    let mut results = results.into_iter();
    let replies = plans.iter().map(|plan| (plan.reply)(results.by_ref().take(plan.steps.len()).collect()));
    Ok(Answer { reply: Reply::List(replies.collect()), memory })
}
