//! Commands for keys, whatever their values are.

use crate::arguments::{Arguments, Refusal, SYNTAX, stored_key};
use crate::plan::{Plan, edit, has_changed, inspect, read, read_header, type_of};
use crate::reply::Reply;
use bytes::Bytes;
use types::{Condition, Edit, NewLifetime, OperationResult, TransactionOperation};

pub(super) fn delete(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let steps = arguments.keys()?.into_iter().map(|key| edit(key, Edit::Delete)).collect();
    let count = |results: Vec<OperationResult>| results.iter().filter(|result| result.has_changed()).count();
    Ok(Plan::new(steps, move |results| Reply::Integer(count(results) as i64)).divisible())
}

/// `DELEX key [IFEQ value]`
pub(super) fn delete_if(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let key = arguments.key()?;
    let condition = match arguments.option().as_deref() {
        None => Condition::None,
        Some("IFEQ") => Condition::Value(arguments.value()?),
        Some(_) => return Err(SYNTAX.into()),
    };
    Ok(Plan::of_one(TransactionOperation::Edit { key, condition, edit: Edit::Delete }, has_changed))
}

/// A key that is named twice counts twice.
pub(super) fn exist(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let steps = arguments.keys()?.into_iter().map(inspect).collect();
    let exists = |result: &OperationResult| matches!(result, OperationResult::Inspected { .. });
    let reply = move |results: Vec<_>| Reply::Integer(results.iter().filter(|result| exists(result)).count() as i64);
    Ok(Plan::new(steps, reply).divisible())
}

pub(super) fn kind(mut arguments: Arguments) -> Result<Plan, Refusal> {
    Ok(Plan::of_one(read_header(arguments.key()?), |result| Reply::Simple(type_of(&result))))
}

/// Sets `key` to what a step has read, with the same lifetime. Returns `None` if that step has found nothing.
fn copy_of(result: Option<&OperationResult>, key: &Bytes) -> Option<TransactionOperation> {
    let Some(OperationResult::Inspected { value: Some(value), lifetime, .. }) = result else { return None };
    let lifetime = lifetime.map_or(NewLifetime::Unlimited, NewLifetime::Begins);
    Some(edit(key.clone(), Edit::Set { value: value.clone(), lifetime }))
}

fn is_found(result: Option<&OperationResult>) -> bool {
    matches!(result, Some(OperationResult::Inspected { .. }))
}

/// `COPY source destination [DB number] [REPLACE]`
pub(super) fn copy(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let (from, to) = (arguments.key()?, arguments.word()?);
    let (mut database, mut replaces) = (arguments.database, false);
    while let Some(option) = arguments.option() {
        match option.as_str() {
            "REPLACE" => replaces = true,
            "DB" => database = arguments.database_number()?,
            _ => return Err(SYNTAX.into()),
        }
    }
    let to = stored_key(database, to)?;
    if from == to {
        return Err("ERR source and destination objects are the same".into());
    }
    Ok(Plan::of_rewrite(vec![read(from), inspect(to.clone())], move |results| match copy_of(results.first(), &to) {
        Some(copy) if replaces || !is_found(results.get(1)) => (vec![copy], Reply::Integer(1)),
        _ => (Vec::new(), Reply::Integer(0)),
    }))
}

pub(super) fn rename(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let (from, to) = (arguments.key()?, arguments.key()?);
    Ok(Plan::of_rewrite(vec![read(from.clone()), inspect(to.clone())], move |results| {
        match copy_of(results.first(), &to) {
            None => (Vec::new(), NO_SUCH_KEY),
            Some(_) if from == to => (Vec::new(), Reply::OK),
            Some(copy) => (vec![copy, edit(from.clone(), Edit::Delete)], Reply::OK),
        }
    }))
}

pub(super) fn rename_if_absent(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let (from, to) = (arguments.key()?, arguments.key()?);
    let mut reads = vec![read(from.clone())];
    reads.extend((from != to).then(|| inspect(to.clone())));
    Ok(Plan::of_rewrite(reads, move |results| match copy_of(results.first(), &to) {
        None => (Vec::new(), NO_SUCH_KEY),
        Some(_) if from == to || is_found(results.get(1)) => (Vec::new(), Reply::Integer(0)),
        Some(copy) => (vec![copy, edit(from.clone(), Edit::Delete)], Reply::Integer(1)),
    }))
}

const NO_SUCH_KEY: Reply = Reply::Error(std::borrow::Cow::Borrowed("ERR no such key"));
