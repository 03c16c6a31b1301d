//! `range_insert` and `range_search`: writes the keys 0 to N, each with itself as its value, and checks that they are there.
//! This shows quickly whether a cluster keeps everything while its servers change.

use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{counted, print};
use crate::terminal::waiting;
use clap::Args;
use client::{Client, Error};
use daemon::{Exit, Failure};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use tokio::task::JoinSet;
use types::Condition;

/// Requests that are under way at once.
const CLIENTS: u64 = 64;
/// Keys that a summary names.
const NAMED_MAX: usize = 10;

#[derive(Clone, Debug, Args)]
pub(crate) struct RangeFlags {
    /// The last key. The first one is 0.
    #[arg(value_name = "N")]
    last: u64,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn insert(globals: &GlobalFlags, flags: RangeFlags) -> Result<Exit, Failure> {
    let client = globals.connect_for_keys(&flags.cluster).await?;
    let write = |client: Client, number: u64| async move {
        let text = number.to_string();
        client.put(text.clone(), text, Condition::None).await.map(|_| State::Right)
    };
    for_each(&client, flags.last, write).await?;
    let count = flags.last.saturating_add(1);
    print(
        globals.output,
        || format!("stored {count} keys, 0 to {}", flags.last),
        || json!({ "stored": count }),
        || vec![count.to_string()],
    )
}

pub(crate) async fn search(globals: &GlobalFlags, flags: RangeFlags) -> Result<Exit, Failure> {
    let client = globals.connect_for_keys(&flags.cluster).await?;
    let read = |client: Client, number: u64| async move {
        Ok(match client.get(number.to_string()).await? {
            None => State::Missing,
            Some(found) if found.value == number.to_string() => State::Right,
            Some(_) => State::Wrong,
        })
    };
    let Found { right, mut missing, mut wrong } = for_each(&client, flags.last, read).await?;
    missing.sort_unstable();
    wrong.sort_unstable();
    print(
        globals.output,
        || summary(right, &missing, &wrong),
        || json!({ "found": right, "missing": missing, "wrong": wrong }),
        || missing.iter().chain(&wrong).map(u64::to_string).collect(),
    )?;
    Ok(if missing.is_empty() && wrong.is_empty() { Exit::Done } else { Exit::NotFound })
}

/// What is found at a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Right,
    Missing,
    Wrong,
}

#[derive(Default)]
struct Found {
    right: u64,
    missing: Vec<u64>,
    wrong: Vec<u64>,
}

/// Carries out a request for each key, with a progress bar. Ends at the first failure.
async fn for_each<F>(client: &Client, last: u64, request: impl Fn(Client, u64) -> F) -> Result<Found, Failure>
where
    F: Future<Output = Result<State, Error>> + Send + 'static,
{
    let bar = waiting::take_terminal().then(|| {
        let style = ProgressStyle::with_template("{wide_bar} {pos} of {len} keys, {per_sec}, {eta} left");
        ProgressBar::new(last.saturating_add(1)).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
    });
    let mut found = Found::default();
    let mut running = JoinSet::new();
    let mut numbers = 0..=last;
    loop {
        while running.len() < CLIENTS as usize
            && let Some(number) = numbers.next()
        {
            let request = request(client.clone(), number);
            running.spawn(async move { (number, request.await) });
        }
        let Some(ended) = running.join_next().await else { break };
        let (number, state) = ended.map_err(|error| Failure::bug(format!("a request ended early: {error}")))?;
        match state.map_err(|error| at_key(number, error))? {
            State::Right => found.right += 1,
            State::Missing => found.missing.push(number),
            State::Wrong => found.wrong.push(number),
        }
        bar.iter().for_each(|bar| bar.inc(1));
    }
    bar.iter().for_each(ProgressBar::finish_and_clear);
    Ok(found)
}

fn at_key(number: u64, error: Error) -> Failure {
    let Failure { exit, message } = to_failure(error);
    Failure::new(exit, format!("key {number}: {message}"))
}

fn summary(right: u64, missing: &[u64], wrong: &[u64]) -> String {
    let mut text = format!("found {}", counted(right as usize, "key"));
    for (what, numbers) in [("missing", missing), ("with another value", wrong)] {
        if !numbers.is_empty() {
            let named: Vec<String> = numbers.iter().take(NAMED_MAX).map(u64::to_string).collect();
            let more = if numbers.len() > NAMED_MAX { ", …" } else { "" };
            text.push_str(&format!("; {} {what}: {}{more}", numbers.len(), named.join(", ")));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a summary that hides a loss.
    #[test]
    fn the_summary_names_what_is_not_there() {
        assert_eq!(summary(301, &[], &[]), "found 301 keys");
        assert_eq!(summary(298, &[3, 7], &[9]), "found 298 keys; 2 missing: 3, 7; 1 with another value: 9");
        let many: Vec<u64> = (0..12).collect();
        assert_eq!(summary(1, &many, &[]), "found 1 key; 12 missing: 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, …");
    }
}
