//! Runs `dhtctl` commands and checks how they end.

use crate::playground::{await_condition, dhtctl};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::io::Write;
use std::process::{Command, Output, Stdio};

/// Exit codes of `dhtctl`.
pub mod exit_code {
    pub const NOT_FOUND: i32 = 1;
    pub const USAGE: i32 = 2;
    pub const UNAVAILABLE: i32 = 3;
    pub const UNKNOWN: i32 = 4;
    pub const DENIED: i32 = 5;
}

/// `dhtctl` with the arguments in `line`.
pub fn command(leaders: &[String], line: &str) -> Command {
    let mut command = Command::new(dhtctl());
    command.args(line.split_whitespace()).env("DHT_LEADERS", leaders.join(",")).stdin(Stdio::null());
    command
}

/// Runs a command that must end with this exit code.
///
/// # Errors
/// If it ends with another one.
pub fn run(leaders: &[String], line: &str, code: i32) -> Result<Output> {
    let output = command(leaders, line).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(code), "dhtctl {line}: {:?}, expected {code}: {errors}", output.status);
    Ok(output)
}

/// Runs `node drain` with these arguments. It is refused while another node counts as dead, as one may on a busy machine.
///
/// # Errors
/// If it fails for another reason, or is refused for too long.
pub fn drain(leaders: &[String], arguments: &str) -> Result<Value> {
    let mut printed = Vec::new();
    await_condition("enough nodes are alive for a drain", || {
        let output = command(leaders, &format!("node drain {arguments} --output json")).output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() || errors.contains("can't leave"), "dhtctl node drain {arguments}: {errors}");
        printed = output.stdout;
        Ok(output.status.success())
    })?;
    Ok(serde_json::from_slice(&printed)?)
}

/// As [`run`], with these bytes piped into standard input. Returns all that the command has printed.
///
/// # Errors
/// As [`run`].
pub fn feed(leaders: &[String], line: &str, input: impl AsRef<[u8]>, code: i32) -> Result<String> {
    let mut child =
        command(leaders, line).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (mut pipe, input) = (child.stdin.take().context("a pipe is missing")?, input.as_ref().to_vec());
    // The command may end before it has read everything.
    std::thread::spawn(move || pipe.write_all(&input));
    let output = child.wait_with_output()?;
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.code() == Some(code), "dhtctl {line}: {:?}, expected {code}: {said}", output.status);
    Ok(said)
}

/// Runs a command that must fail, with an error of one line that contains all of `words`.
///
/// # Errors
/// If it does anything else.
pub fn run_refused(leaders: &[String], line: &str, code: i32, words: &[&str]) -> Result<()> {
    let output = run(leaders, line, code)?;
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.stdout.is_empty() && error.lines().count() == 1, "dhtctl {line}: expected one line: {error}");
    for word in words {
        ensure!(error.contains(word), "dhtctl {line}: {word:?} is missing in: {error}");
    }
    Ok(())
}

/// The JSON output of a command that must succeed.
///
/// # Errors
/// If it fails.
pub fn json(leaders: &[String], line: &str) -> Result<Value> {
    Ok(serde_json::from_slice(&run(leaders, &format!("{line} --output json"), 0)?.stdout)?)
}
