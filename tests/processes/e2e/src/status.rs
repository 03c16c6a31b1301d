//! What `dhtctl status` says.

use crate::Process;
use crate::dhtctl_commands::{command, json};
use crate::playground::await_condition;
use anyhow::{Context, Result};
use serde_json::Value;

/// The sentence that allows an operator to restart the next server.
pub const ALL_RIGHT: &str = "Everything is all right.";

/// The status as JSON, whatever the exit code is. It is null if the command prints none.
///
/// # Errors
/// If `dhtctl` can't be started.
pub fn status(leaders: &[String]) -> Result<Value> {
    Ok(serde_json::from_slice(&command(leaders, "status --output json").output()?.stdout).unwrap_or_default())
}

/// Returns the first status for which `holds` is true.
///
/// # Errors
/// As [`await_condition`].
pub fn await_status(leaders: &[String], what: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
    let mut last = Value::Null;
    let awaited = await_condition(what, || {
        last = status(leaders)?;
        Ok(holds(&last))
    });
    awaited.with_context(|| last.to_string()).map(|()| last)
}

/// Returns the first status whose verdict begins with these words.
///
/// # Errors
/// As [`await_condition`].
pub fn await_verdict(leaders: &[String], words: &str) -> Result<Value> {
    await_status(leaders, words, |it| it["verdict"]["sentence"].as_str().is_some_and(|said| said.starts_with(words)))
}

/// A node's ID as people see it, for example `n3`.
///
/// # Errors
/// If the cluster doesn't know the node.
pub fn node_name(leaders: &[String], process: &Process) -> Result<String> {
    let nodes = json(leaders, "nodes")?;
    let node = nodes.as_array().into_iter().flatten().find(|node| node["address"] == process.grpc.as_str());
    Ok(format!("n{}", node.context("the node is registered")?["node"]))
}
