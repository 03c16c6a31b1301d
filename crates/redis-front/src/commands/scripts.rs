//! Scripts: only those with which common libraries take, extend and release locks. There is no Lua here.
//!
//! A script is recognised by its text without spaces, comments and capital letters, so that new versions of a library still
//! work if only the layout has changed.

use super::lifetimes::{self, MILLISECONDS, SECONDS, Unit};
use crate::arguments::{Arguments, NOT_AN_INTEGER, Refusal, unknown_subcommand};
use crate::plan::{Plan, edit, has_changed, read};
use crate::reply::Reply;
use bytes::Bytes;
use sha1::{Digest, Sha1};
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use types::limits::TTL_MAX;
use types::{Condition, Edit, Lifetime, NewLifetime, OnlyIf, OperationResult, TransactionOperation};

/// Does what a script does, with its keys and arguments.
type Run = fn(Vec<Bytes>, Arguments) -> Result<Plan, Refusal>;

/// The SHA-1 of each script's short form.
const SCRIPTS: &[(&str, Run)] = &[
    // From the documentation of Redis. Many programs have copied it.
    ("436c6eb9061c0fd6bb5eb9f0ccd80873a070bd03", release),
    ("176c4cdf6099774baa754c4892167064ec752ab7", extend_by_milliseconds),
    ("8d5c9bebd5f6232ded2ce04f4dc330203dcbadc8", extend_by_seconds),
    // redis-py: release, extend, reacquire; the last two have another form since version 8.
    ("1f37489385113287b5c4277ce97ce91eee27e161", release),
    ("549c5774470b9ecc1a0f48a2fea86a36eb945186", prolong),
    ("4ef8b6a426f51c2967f283605724f93d3c63631e", prolong),
    ("add55a5216bb8b2ac89d381b43cab17e01074ac9", extend_by_milliseconds),
    ("505b4fd89e892e83b7df5eab3edc6b6e7050197c", reacquire),
    // redlock for Node.js: acquire, extend, release.
    ("f14c4d39c6b54ea9c8eaf1a2b46e290282b7ba79", take_all),
    ("436aef7398e1893f2610b38d7ecb472d92f1fdd8", extend_all),
    ("fc85e1c73468e80dd838916e38400e59d4687047", release_all),
    // redsync for Go: release. Its script that extends is the one above.
    ("08e2de7fbde503fa8f7733707d5ece3d6d804efd", release_or_missing),
];

/// The scripts that clients have sent, by the SHA-1 of their text.
static LOADED: Mutex<BTreeMap<String, Run>> = Mutex::new(BTreeMap::new());
/// The same script can be written in many ways.
const LOADED_MAX: usize = 256;

const UNKNOWN: &str =
    "ERR there are no scripts here, except those of known libraries for locks; use transactions instead";

fn digest(text: &[u8]) -> String {
    Sha1::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}

fn short_form(script: &[u8]) -> String {
    let script = String::from_utf8_lossy(script);
    let code = script.lines().filter_map(|line| line.split("--").next());
    let words: String = code.flat_map(str::split_whitespace).collect();
    words.replace('\'', "\"").to_lowercase()
}

/// Returns the script's digest, by which clients call it from then on.
fn load(script: &[u8]) -> Result<(String, Run), Refusal> {
    let short = digest(short_form(script).as_bytes());
    let (_, run) = SCRIPTS.iter().find(|(known, _)| *known == short).ok_or(UNKNOWN)?;
    let digest = digest(script);
    // Nothing that runs under the lock leaves the map half-changed.
    let mut loaded = LOADED.lock().unwrap_or_else(PoisonError::into_inner);
    if loaded.len() >= LOADED_MAX {
        loaded.clear();
    }
    loaded.insert(digest.clone(), *run);
    Ok((digest, *run))
}

fn loaded(digest: &[u8]) -> Option<Run> {
    let digest = String::from_utf8_lossy(digest).to_lowercase();
    LOADED.lock().unwrap_or_else(PoisonError::into_inner).get(&digest).copied()
}

/// `SCRIPT LOAD script`, `SCRIPT EXISTS digest …`, `SCRIPT FLUSH`
pub(crate) fn manage(mut arguments: Arguments) -> Result<Reply, Refusal> {
    let word = arguments.option().unwrap_or_default();
    Ok(match word.as_str() {
        "LOAD" => Reply::text(load(&arguments.word()?)?.0),
        "EXISTS" => {
            let mut known = Vec::with_capacity(arguments.len());
            while !arguments.is_empty() {
                known.push(Reply::Integer(loaded(&arguments.word()?).is_some().into()));
            }
            Reply::List(known)
        }
        "FLUSH" => Reply::OK,
        _ => return Err(unknown_subcommand(&word, "SCRIPT")),
    })
}

/// `EVAL script count key … argument …`
pub(super) fn evaluate(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let (_, run) = load(&arguments.word()?)?;
    begin(run, arguments)
}

/// `EVALSHA digest count key … argument …`
pub(super) fn evaluate_known(mut arguments: Arguments) -> Result<Plan, Refusal> {
    let run = loaded(&arguments.word()?).ok_or("NOSCRIPT No matching script. Please use EVAL.")?;
    begin(run, arguments)
}

fn begin(run: Run, mut arguments: Arguments) -> Result<Plan, Refusal> {
    let count = usize::try_from(arguments.integer()?).map_err(|_| Refusal(NOT_AN_INTEGER.into()))?;
    if count > arguments.len() {
        return Err("ERR Number of keys can't be greater than number of args".into());
    }
    if count == 0 {
        return Err("ERR this script needs a key".into());
    }
    let mut keys = Vec::with_capacity(count);
    for _ in 0..count {
        keys.push(arguments.key()?);
    }
    run(keys, arguments)
}

fn edit_if(key: Bytes, condition: Condition, edit: Edit) -> TransactionOperation {
    TransactionOperation::Edit { key, condition, edit }
}

/// The script's only key.
fn only(keys: Vec<Bytes>) -> Result<Bytes, Refusal> {
    match <[Bytes; 1]>::try_from(keys) {
        Ok([key]) => Ok(key),
        Err(_) => Err("ERR this script has one key".into()),
    }
}

/// Deletes the key if it has this value.
fn release(keys: Vec<Bytes>, mut arguments: Arguments) -> Result<Plan, Refusal> {
    let holder = Condition::Value(arguments.value()?);
    Ok(Plan::of_one(edit_if(only(keys)?, holder, Edit::Delete), has_changed))
}

/// As [`release`], but replies -1 if there is no key.
fn release_or_missing(keys: Vec<Bytes>, mut arguments: Arguments) -> Result<Plan, Refusal> {
    let (key, holder) = (only(keys)?, arguments.value()?);
    Ok(Plan::of_rewrite(vec![read(key.clone())], move |results| match results.first() {
        Some(OperationResult::Inspected { value: Some(value), .. }) if *value == holder => {
            (vec![edit(key.clone(), Edit::Delete)], Reply::Integer(1))
        }
        Some(OperationResult::Inspected { .. }) => (Vec::new(), Reply::Integer(0)),
        _ => (Vec::new(), Reply::Integer(-1)),
    }))
}

/// Gives the key another lifetime if it has this value.
fn extend(keys: Vec<Bytes>, mut arguments: Arguments, unit: Unit) -> Result<Plan, Refusal> {
    let holder = Condition::Value(arguments.value()?);
    let change = match lifetimes::lifetime(&mut arguments, unit)? {
        Some(lifetime) => Edit::Expire { lifetime, only: OnlyIf::Always },
        None => Edit::Delete,
    };
    Ok(Plan::of_one(edit_if(only(keys)?, holder, change), has_changed))
}

fn extend_by_milliseconds(keys: Vec<Bytes>, arguments: Arguments) -> Result<Plan, Refusal> {
    extend(keys, arguments, MILLISECONDS)
}

fn extend_by_seconds(keys: Vec<Bytes>, arguments: Arguments) -> Result<Plan, Refusal> {
    extend(keys, arguments, SECONDS)
}

/// As [`extend_by_milliseconds`], but a time of 0 changes nothing.
fn reacquire(keys: Vec<Bytes>, mut arguments: Arguments) -> Result<Plan, Refusal> {
    let (key, holder, ttl_ms) = (only(keys)?, arguments.value()?, arguments.integer()?);
    Ok(Plan::of_rewrite(vec![read(key.clone())], move |results| match held(results.first(), &holder) {
        Some(_) => (expire_in(&key, ttl_ms), Reply::Integer(1)),
        None => (Vec::new(), Reply::Integer(0)),
    }))
}

/// Adds to the lifetime of the key if it has this value, or replaces it if the last argument is not 0.
fn prolong(keys: Vec<Bytes>, mut arguments: Arguments) -> Result<Plan, Refusal> {
    let (key, now_ms) = (only(keys)?, arguments.now_ms);
    let (holder, more_ms) = (arguments.value()?, arguments.integer()?);
    let replaces = arguments.word()?[..] != *b"0";
    Ok(Plan::of_rewrite(vec![read(key.clone())], move |results| {
        let left_ms = match held(results.first(), &holder) {
            Some(Some(Lifetime::Until(end_ms))) => end_ms.saturating_sub(now_ms),
            Some(Some(Lifetime::Milliseconds(left_ms))) => left_ms,
            _ => return (Vec::new(), Reply::Integer(0)),
        };
        let left_ms = if replaces { 0 } else { i64::try_from(left_ms).unwrap_or(i64::MAX) };
        (expire_in(&key, more_ms.saturating_add(left_ms)), Reply::Integer(1))
    }))
}

/// The lifetime of a key if it has this value.
fn held(result: Option<&OperationResult>, holder: &Bytes) -> Option<Option<Lifetime>> {
    match result {
        Some(OperationResult::Inspected { value: Some(value), lifetime, .. }) if value == holder => Some(*lifetime),
        _ => None,
    }
}

/// Nothing if the time is over already.
fn expire_in(key: &Bytes, ttl_ms: i64) -> Vec<TransactionOperation> {
    let ttl_ms = u64::try_from(ttl_ms).unwrap_or(0).min(TTL_MAX.as_millis() as u64);
    let expire = Edit::Expire { lifetime: Lifetime::Milliseconds(ttl_ms), only: OnlyIf::Always };
    if ttl_ms == 0 { Vec::new() } else { vec![edit(key.clone(), expire)] }
}

/// Sets all keys to the same value for some time, if all of them fulfil the condition.
fn set_all(
    keys: Vec<Bytes>,
    mut arguments: Arguments,
    condition: impl Fn(&Bytes) -> Condition,
) -> Result<Plan, Refusal> {
    let value = arguments.value()?;
    let lifetime = lifetimes::lifetime_of_value(&mut arguments, MILLISECONDS)?;
    let lifetime = NewLifetime::Begins(lifetime.ok_or_else(|| arguments.invalid_lifetime())?);
    let conditions = keys.iter().map(|key| (key.clone(), condition(&value))).collect();
    let set = |key| edit(key, Edit::Set { value: value.clone(), lifetime });
    let steps: Vec<_> = keys.into_iter().map(set).collect();
    let count = Reply::Integer(steps.len() as i64);
    Ok(Plan { conditions, ..Plan::new(steps, |_| count) })
}

fn take_all(keys: Vec<Bytes>, arguments: Arguments) -> Result<Plan, Refusal> {
    set_all(keys, arguments, |_| Condition::Absent)
}

fn extend_all(keys: Vec<Bytes>, arguments: Arguments) -> Result<Plan, Refusal> {
    set_all(keys, arguments, |holder| Condition::Value(holder.clone()))
}

/// Deletes the keys that have this value, and replies how many.
fn release_all(keys: Vec<Bytes>, mut arguments: Arguments) -> Result<Plan, Refusal> {
    let holder = Condition::Value(arguments.value()?);
    let steps = keys.into_iter().map(|key| edit_if(key, holder.clone(), Edit::Delete)).collect();
    Ok(Plan::new(steps, |results| Reply::Integer(results.iter().filter(|result| result.has_changed()).count() as i64)))
}
