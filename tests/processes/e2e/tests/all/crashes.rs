//! Processes are killed under load. No acknowledged write may be lost.

use anyhow::{Context, Result, ensure};
use client::{Client, Options};
use e2e::{Load, Playground, Process, Role, await_health, playground};
use std::process::{Command, Output, Stdio};

async fn client(playground: &Playground) -> Result<Client> {
    Ok(Client::connect(&playground.leaders()?, Options::default()).await?)
}

/// Small log segments, so that logs are trimmed often.
const SMALL_SEGMENTS: &[(&str, &str)] = &[("DHT_SEGMENT_SIZE", "512KiB")];

/// Guards against losing anything in a crash: log entries, promises, views, votes or request IDs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn twenty_crashes_lose_nothing() -> Result<()> {
    let playground = Playground::start(&["--restart"], SMALL_SEGMENTS)?;
    let result = kill_twenty_times(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn kill_twenty_times(playground: &Playground) -> Result<()> {
    let client = client(playground).await?;
    let mut load = Load::start(&client, 16);
    for round in 0..20 {
        load.progress(300).await?;
        let role = if round % 2 == 0 { Role::Storaged } else { Role::Viewleader };
        let candidates = playground.of(role)?;
        let victim: &Process = &candidates[round / 2 % candidates.len()];
        playground.kill(victim)?;
        load.progress(100).await.with_context(|| format!("after {} was killed", victim.name))?;
        playground.await_restart(victim)?;
        await_health(&client).await.with_context(|| format!("after the restart of {}", victim.name))?;
    }
    load.stop_and_check(&client).await?;
    Ok(())
}

/// Guards against answers that were only in memory: all processes die at the same time, twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_crash_of_all_processes_loses_nothing() -> Result<()> {
    let playground = Playground::start(&["--restart"], SMALL_SEGMENTS)?;
    let result = kill_everything(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn kill_everything(playground: &Playground) -> Result<()> {
    let client = client(playground).await?;
    let mut load = Load::start(&client, 16);
    for _ in 0..2 {
        load.progress(2_000).await?;
        let everything = playground.processes()?;
        for process in &everything {
            playground::signal(process.pid, "KILL")?;
        }
        for process in &everything {
            playground.await_restart(process)?;
        }
        load.progress(100).await.context("after all processes were killed")?;
        await_health(&client).await?;
    }
    load.stop_and_check(&client).await?;
    Ok(())
}

/// Guards against reads and writes that need a viewleader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn reads_and_writes_continue_without_viewleaders() -> Result<()> {
    let playground = Playground::start(&[], &[])?;
    let result = kill_all_viewleaders(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn kill_all_viewleaders(playground: &Playground) -> Result<()> {
    let client = client(playground).await?;
    let mut load = Load::start(&client, 8);
    load.progress(500).await?;
    for viewleader in playground.of(Role::Viewleader)? {
        playground.kill(&viewleader)?;
    }
    load.progress(5_000).await.context("after all viewleaders were killed")?;
    load.stop_and_check(&client).await?;
    Ok(())
}

/// Guards against programs that can't start while all viewleaders are down, although every storage node knows the view.
#[test]
#[ignore = "slow"]
fn new_programs_start_while_all_viewleaders_are_down() -> Result<()> {
    let playground = Playground::start(&[], &[])?;
    start_without_viewleaders(&playground).with_context(|| playground.log_tails())
}

fn start_without_viewleaders(playground: &Playground) -> Result<()> {
    let cache = tempfile::tempdir()?;
    let run = |leaders: &str, line: &str| -> Result<Output> {
        let mut command = Command::new(playground::dhtctl());
        command.args(line.split_whitespace()).env("DHT_LEADERS", leaders).env("XDG_CACHE_HOME", cache.path());
        Ok(command.stdin(Stdio::null()).output()?)
    };
    let expect = |leaders: &str, line: &str, code: i32, words: &str| -> Result<()> {
        let output = run(leaders, line)?;
        let (printed, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        let is_expected = output.status.code() == Some(code) && (printed.contains(words) || errors.contains(words));
        ensure!(is_expected, "dhtctl {line}: {:?}: {printed}{errors}", output.status);
        Ok(())
    };
    let leaders = playground.leaders()?.join(",");
    expect(&leaders, "setr key before", 0, "stored key")?;
    let mut viewleaders = playground.of(Role::Viewleader)?;
    let last = viewleaders.remove(0);
    for viewleader in viewleaders {
        playground.kill(&viewleader)?;
    }
    // The last one may believe for a moment that it leads.
    while run(&leaders, "status")?.status.success() {}
    expect(&leaders, "status", 3, "unreachable")?;
    playground.kill(&last)?;
    expect(&leaders, "setr key after", 0, "stored key")?;
    expect(&leaders, "getr key", 0, "after")?;
    // Any node's address works, also one that was never used before.
    let node = playground.of(Role::Storaged)?.remove(0);
    expect(&node.grpc, "getr key", 0, "after")?;
    expect(&leaders, "status", 3, "no viewleader answers")?;
    expect(&leaders, "lock_get jobs ann --timeout 1s", 3, "no viewleader answers")
}
