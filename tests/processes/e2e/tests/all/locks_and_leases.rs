//! Leases, locks and fencing tokens, while lock holders are paused and processes are killed.

use anyhow::{Context, Result, ensure};
use client::{Client, Coordination, Error, Lease, LockRequest, Options};
use e2e::dhtctl_commands::exit_code::{DENIED, NOT_FOUND, UNAVAILABLE};
use e2e::dhtctl_commands::{command, json, run, run_refused};
use e2e::playground::{await_condition, dhtctl, signal};
use e2e::storage_node::StorageNode;
use e2e::{Playground, Role, await_health, is_long_run};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use types::{Condition, Fence, FencingToken};

const PATIENCE: Duration = Duration::from_secs(30);

fn coordination(playground: &Playground) -> Result<Coordination> {
    Ok(Coordination::new(&playground.leaders()?, PATIENCE)?)
}

/// The address of the leading viewleader and its Raft term; `None` during an election.
fn leader(leaders: &[String]) -> Result<Option<(String, u64)>> {
    let output = command(leaders, "leaders --output json").output()?;
    let members: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let leads = members.as_array().and_then(|all| all.iter().find(|member| member["role"] == "leader"));
    Ok(leads.and_then(|member| Some((member["address"].as_str()?.to_owned(), member["raft_term"].as_u64()?))))
}

fn await_leader(leaders: &[String]) -> Result<(String, u64)> {
    let mut found = None;
    await_condition("there is a leader", || {
        found = leader(leaders)?;
        Ok(found.is_some())
    })?;
    found.context("just found")
}

/// A client that takes the lock again and again, and what it has printed. It is killed when the test ends.
struct Holder {
    name: String,
    child: Child,
    told: Arc<Mutex<Vec<String>>>,
}

impl Drop for Holder {
    fn drop(&mut self) {
        if self.child.kill().is_ok() {
            // The process is gone either way.
            let _status = self.child.wait();
        }
    }
}

impl Holder {
    fn start(leaders: &[String], name: &str, keys: &str) -> Result<Holder> {
        let mut child = Command::new(dhtctl())
            .args(["hold-lock", &leaders.join(","), "jobs", name, "1000", keys])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()?;
        let (told, lines) = (Arc::new(Mutex::new(Vec::new())), child.stdout.take().context("stdout is piped")?);
        let telling = told.clone();
        std::thread::spawn(move || {
            for line in BufReader::new(lines).lines().map_while(Result::ok) {
                telling.lock().push(line);
            }
        });
        Ok(Holder { name: name.to_owned(), child, told })
    }

    fn told(&self) -> Vec<String> {
        self.told.lock().clone()
    }

    fn signal(&self, name: &str) -> Result<()> {
        signal(i32::try_from(self.child.id())?, name)
    }

    /// The last token that it has written with.
    fn newest(&self) -> Option<u64> {
        let told = self.told();
        let last = told.iter().rev().find(|line| line.starts_with("wrote"))?;
        last.rsplit(' ').next()?.parse().ok()
    }
}

/// Guards against a write with an outdated token. Lock holders are paused for longer than their lease, while storage
/// nodes and viewleaders die.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn an_outdated_lock_holder_cannot_write() -> Result<()> {
    let playground = Playground::start(&["--restart"], e2e::FEW_PARTITIONS)?;
    let result = let_holders_sleep(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn let_holders_sleep(playground: &Playground) -> Result<()> {
    let leaders = playground.leaders()?;
    let client = Client::connect(&leaders, Options::default()).await?;
    let names = ["ann", "bob", "cid"];
    let holders = names.map(|name| Holder::start(&leaders, name, "k1,k2,k3,k4,k5"));
    let holders = holders.into_iter().collect::<Result<Vec<_>>>()?;
    for round in 0..if is_long_run() { 30 } else { 3 } {
        let mut asleep = None;
        await_condition("a client holds the lock and writes", || {
            let newest = holders.iter().max_by_key(|holder| holder.newest());
            asleep = newest.filter(|holder| holder.newest().is_some_and(|token| token as usize > round));
            Ok(asleep.is_some())
        })?;
        let asleep = asleep.context("just found")?;
        let token = asleep.newest().context("it has written")?;
        asleep.signal("STOP")?;
        // Fences must survive this.
        let killed = match round % 3 {
            1 => Some(playground.of(Role::Storaged)?.remove(round % 2)),
            2 => Some(playground.of(Role::Viewleader)?.remove(round % 2)),
            _ => None,
        };
        if let Some(killed) = &killed {
            playground.kill(killed)?;
        }
        await_condition("another client has written", || {
            Ok(holders.iter().any(|holder| holder.name != asleep.name && holder.newest() > Some(token)))
        })?;
        asleep.signal("CONT")?;
        await_condition("the paused client is refused", || Ok(asleep.told().contains(&format!("fenced {token}"))))?;
        if let Some(killed) = &killed {
            playground.await_restart(killed)?;
            await_health(&client).await?;
        }
    }
    // The versions show the order in which writes to a key were accepted.
    let mut writes: BTreeMap<String, BTreeMap<u64, u64>> = BTreeMap::new();
    for line in holders.iter().flat_map(Holder::told).filter(|line| line.starts_with("wrote")) {
        let [_, key, version, token] = line.split(' ').collect::<Vec<_>>()[..] else { anyhow::bail!("{line}") };
        let before = writes.entry(key.to_owned()).or_default().insert(version.parse()?, token.parse()?);
        ensure!(before.is_none(), "two writes of {key} have version {version}");
    }
    for (key, accepted) in writes {
        let tokens: Vec<u64> = accepted.values().copied().collect();
        ensure!(tokens.is_sorted(), "{key} was written with an older token after a newer one: {tokens:?}");
    }
    Ok(())
}

/// Guards against fences that are lost when a partition moves to a new node, or when all nodes restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn fences_move_with_their_partitions() -> Result<()> {
    let playground = Playground::start(&["--restart", "--leaders", "1"], &[("DHT_SEGMENT_SIZE", "512KiB")])?;
    let result = move_fences(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn move_fences(playground: &Playground) -> Result<()> {
    let leaders = playground.leaders()?;
    let client = Client::connect(&leaders, Options::default()).await?;
    let fence = |token| Some(Fence::new("jobs", FencingToken(token)));
    // Partitions believe only tokens that were issued: here, 1 to 8.
    for job in 1..=8 {
        run(&leaders, &format!("lock_get job-{job} ann"), 0)?;
    }
    let keys: Vec<String> = (0..64).map(|key| format!("key-{key}")).collect();
    for key in &keys {
        client.put_fenced(key.clone(), "7", Condition::None, fence(7)).await?;
    }
    let directory = tempfile::tempdir()?;
    let _fourth = StorageNode::start(&leaders, directory.path().join("fourth"), &[])?;
    await_condition("the fourth node has its share", || {
        let nodes = json(&leaders, "nodes")?;
        let holding = nodes.as_array().context("a list")?.iter().filter(|node| node["partitions"] != 0).count();
        Ok(holding == 4 && json(&leaders, "rebalance status")?["complete"] == true)
    })?;
    let leaving = playground.of(Role::Storaged)?.remove(0);
    e2e::dhtctl_commands::drain(&leaders, &format!("{} --wait --timeout 60s", leaving.grpc))?;
    for process in playground.of(Role::Storaged)? {
        signal(process.pid, "KILL")?;
        playground.await_restart(&process)?;
    }
    for key in &keys {
        let refused = client.put_fenced(key.clone(), "6", Condition::None, fence(6)).await;
        let newest = FencingToken(7);
        ensure!(refused == Err(Error::Fenced { token: FencingToken(6), newest }), "{key}: {refused:?}");
        let refused = client.delete_fenced(key.clone(), Condition::None, fence(6)).await;
        ensure!(refused == Err(Error::Fenced { token: FencingToken(6), newest }), "{key}: {refused:?}");
        client.put_fenced(key.clone(), "7", Condition::None, fence(7)).await?;
    }
    // The command line refuses an old token too.
    run_refused(&leaders, "setr key-1 6 --fence jobs:6", DENIED, &["token is 7"])?;
    run(&leaders, "setr key-1 8 --fence jobs:8", 0)?;
    run(&leaders, "delr key-1 --fence jobs:7", DENIED)?;
    Ok(())
}

/// Guards against leases that end because of an election, or because a paused leader wakes up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn leases_survive_elections() -> Result<()> {
    let playground = Playground::start(&["--restart"], e2e::FEW_PARTITIONS)?;
    let result = change_leaders(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn change_leaders(playground: &Playground) -> Result<()> {
    let leaders = playground.leaders()?;
    let coordination = coordination(playground)?;
    let mut leases: Vec<Lease> = Vec::new();
    for _ in 0..20 {
        leases.push(coordination.grant(Duration::from_secs(10)).await?);
    }
    let held = LockRequest { client: "ann".to_owned(), ends_with_lease: true, value: "here".into(), wait: None };
    let guard = coordination.lock("jobs", &leases[0], held).await?;
    let unkept = coordination.grant_without_renewal(Duration::from_secs(2)).await?;
    for stopped in [false, true] {
        let (address, term) = await_leader(&leaders)?;
        let old = playground.of(Role::Viewleader)?.into_iter().find(|member| member.grpc == address);
        let old = old.context("the leader is one of the playground's")?;
        if stopped {
            signal(old.pid, "STOP")?;
            let others: Vec<String> = leaders.iter().filter(|other| **other != address).cloned().collect();
            await_condition("there is a new leader", || Ok(leader(&others)?.is_some_and(|(_, newer)| newer > term)))?;
        } else {
            playground.kill(&old)?;
            playground.await_restart(&old)?;
            await_leader(&leaders)?;
        }
        for lease in &leases {
            let status = coordination.lease(lease.id()).await?;
            ensure!(status.is_some() && lease.is_held(), "lease {} was lost with the leader", lease.id());
        }
        if stopped {
            signal(old.pid, "CONT")?;
        }
    }
    let lock = coordination.lock_status("jobs").await?.context("it is held")?;
    ensure!((lock.token, lock.client.as_str()) == (guard.token, "ann"), "{lock:?}");
    // A lease that no client renews must end, whoever leads.
    let began = std::time::Instant::now();
    while coordination.lease(unkept).await?.is_some() {
        ensure!(began.elapsed() < PATIENCE, "a lease without renewal does not end");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    for lease in &leases {
        ensure!(lease.is_held() && coordination.lease(lease.id()).await?.is_some(), "lease {} was lost", lease.id());
    }
    Ok(())
}

/// Guards against a queue in the wrong order, a place in the queue that outlives its client, releasing another client's
/// lock, and wrong exit codes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn locks_are_granted_in_order() -> Result<()> {
    let playground = Playground::start(&[], e2e::FEW_PARTITIONS)?;
    let result = stand_in_line(&playground);
    result.with_context(|| playground.log_tails())
}

fn stand_in_line(playground: &Playground) -> Result<()> {
    let leaders = playground.leaders()?;
    let first = json(&leaders, "lock_get jobs ann")?["token"].as_u64().context("a token")?;
    ensure!(json(&leaders, "lock_get jobs ann")?["token"] == first, "the same client got another token");
    run(&leaders, "lock_get jobs bob --try", NOT_FOUND)?;
    run(&leaders, "lock_get jobs bob --wait 100ms", NOT_FOUND)?;
    run(&leaders, "lock_release jobs bob", DENIED)?;
    run(&leaders, "lock_release nothing bob", NOT_FOUND)?;
    let mut waiting = Vec::new();
    for (place, client) in ["bob", "cid", "dan", "eve"].into_iter().enumerate() {
        let mut line = command(&leaders, &format!("lock_get jobs {client} --output raw"));
        waiting.push((client, line.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?));
        await_condition(
            "the client is in the queue",
            || Ok(json(&leaders, "locks")?[0]["waiting_count"] == place + 1),
        )?;
    }
    ensure!(json(&leaders, "locks")?[0]["waiting"] == serde_json::json!(["bob", "cid", "dan", "eve"]), "wrong queue");
    // An interrupted client loses its place.
    let (_, mut gone) = waiting.remove(1);
    signal(i32::try_from(gone.id())?, "INT")?;
    ensure!(gone.wait()?.code() == Some(NOT_FOUND), "interrupted");
    await_condition("the interrupted client has left the queue", || {
        Ok(json(&leaders, "locks")?[0]["waiting_count"] == 3)
    })?;
    let mut holder = "ann";
    let mut token = first;
    for (client, child) in waiting {
        run(&leaders, &format!("lock_release jobs {holder}"), 0)?;
        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "{client}: {}", String::from_utf8_lossy(&output.stderr));
        let granted: u64 = String::from_utf8_lossy(&output.stdout).trim().parse()?;
        ensure!(granted > token, "{client} got token {granted} after {token}");
        ensure!(json(&leaders, "locks")?[0]["client"] == client, "{client} does not hold the lock");
        (holder, token) = (client, granted);
    }
    run(&leaders, &format!("lock_release jobs {holder}"), 0)?;
    ensure!(json(&leaders, "locks")? == serde_json::json!([]), "a lock is left over");
    Ok(())
}

/// Guards against a command that continues without its lock, leaves processes behind, or changes the exit code.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_command_ends_with_its_lock() -> Result<()> {
    let playground = Playground::start(&[], e2e::FEW_PARTITIONS)?;
    let result = hold_while_running(&playground).await;
    result.with_context(|| playground.log_tails())
}

/// Guards against a command for keys that writes without the fence of the lock around it.
fn commands_for_keys_inherit_the_fence(leaders: &[String]) -> Result<()> {
    let inner = format!("{} lock inner -- printenv DHT_LOCK_FENCES", dhtctl().display());
    let fences_of = |line: &str| anyhow::Ok(serde_json::from_slice::<Value>(&run(leaders, line, 0)?.stdout)?);
    let (nested, only_inner) =
        (fences_of(&format!("lock outer -- {inner}"))?, fences_of(&format!("lock outer --no-fence -- {inner}"))?);
    ensure!(nested[0]["name"] == "outer" && nested[1]["name"] == "inner", "{nested}");
    ensure!(only_inner[0]["name"] == "inner" && only_inner[1].is_null(), "{only_inner}");

    // The next holder writes the key, and then a process that the former one has left behind.
    run(leaders, &format!("lock inner -- {} setr 0 1", dhtctl().display()), 0)?;
    let late = |fences: &Value, line: &str, input: &str, code: i32| {
        let mut late = command(leaders, line);
        let mut child = late
            .env("DHT_LOCK_FENCES", fences.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        child.stdin.take().context("stdin is piped")?.write_all(input.as_bytes())?;
        let output = child.wait_with_output()?;
        ensure!(output.status.code() == Some(code), "{line}: {output:?}");
        Ok(())
    };
    for line in ["setr 0 late", "delr 0", "delr --prefix 0", "incr 0", "ttl 0 1ms", "range_insert 0"] {
        late(&nested, line, "", DENIED)?;
    }
    for (line, input) in
        [("txn -", "set 0 late"), ("batch -", "set 0 late"), ("import -", r#"{"key":"0","value":"late"}"#)]
    {
        late(&nested, line, input, DENIED)?;
    }
    late(&nested, "incr 0 --no-fence", "", 0)?;
    late(&serde_json::json!([{"cluster": "another", "name": "inner", "token": 1}]), "incr 0", "", 0)?;
    ensure!(run(leaders, "getr 0", 0)?.stdout == b"3\n");
    Ok(())
}

async fn hold_while_running(playground: &Playground) -> Result<()> {
    let leaders = playground.leaders()?;
    let coordination = coordination(playground)?;
    let shell = |line: &str, script: &str| {
        let mut command = command(&leaders, line);
        command.args(["--", "sh", "-c", script]).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    };
    let output = shell("lock cron", "echo $DHT_LOCK_NAME $DHT_LOCK_TOKEN; exit 7").output()?;
    ensure!(output.status.code() == Some(7), "{output:?}");
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(said.starts_with("cron ") && said.trim().len() > 5, "{said}");
    ensure!(coordination.locks().await?.is_empty(), "the lock was not released");
    commands_for_keys_inherit_the_fence(&leaders)?;

    // End the lease. The command ignores SIGTERM and has a child.
    for by_hand in [true, false] {
        let mut child =
            shell("lock cron --ttl 5s --grace 200ms", "trap '' TERM; sleep 1000 & echo $$ $!; wait").spawn()?;
        let mut pids = String::new();
        BufReader::new(child.stdout.take().context("stdout is piped")?).read_line(&mut pids)?;
        let pids = pids.split_whitespace().map(str::parse).collect::<Result<Vec<i32>, _>>()?;
        ensure!(pids.len() == 2, "{pids:?}");
        let lock = coordination.lock_status("cron").await?.context("it is held")?;
        let viewleaders = playground.of(Role::Viewleader)?;
        if by_hand {
            coordination.revoke(lock.lease.context("on a lease")?).await?;
        } else {
            viewleaders.iter().try_for_each(|member| signal(member.pid, "STOP"))?;
        }
        let output = child.wait_with_output()?;
        if !by_hand {
            viewleaders.iter().try_for_each(|member| signal(member.pid, "CONT"))?;
        }
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(output.status.code() == Some(UNAVAILABLE) && said.contains("cron is lost"), "{output:?}");
        await_condition("the command and its child are gone", || {
            Ok(pids.iter().all(|pid| !std::path::Path::new(&format!("/proc/{pid}")).exists()))
        })?;
    }
    Ok(())
}

/// Writes a line to the file `$1` when SIGTERM arrives, and goes on. It has a child that ignores SIGTERM, and an orphan. Prints
/// the IDs of the guard and of these three.
const STUBBORN_JOB: &str = r#"
    trap '' TERM; sleep 60 & child=$!; orphan=$(sleep 60 >/dev/null & echo $!)
    trap 'echo warned >> "$1"' TERM; echo $PPID $$ $child $orphan; wait; wait"#;

/// Guards against two jobs under one lock, however the first holder ends, and against a job that gets no grace period.
#[test]
#[ignore = "slow"]
fn a_job_has_ended_before_the_next_one_begins() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], e2e::FEW_PARTITIONS)?;
    let (leaders, directory) = (playground.leaders()?, playground.directory());
    let endings = ["TERM", "HUP", "QUIT", "KILL", "STOP", "guard", "namesake"];
    std::thread::scope(|scope| {
        let start = |(ending, on_terminal)| {
            let (leaders, name) = (&leaders, format!("{ending}-{on_terminal}"));
            scope.spawn(move || hand_over(leaders, directory, &name, ending, on_terminal).context(name))
        };
        [false, true].into_iter().try_for_each(|on_terminal| {
            let trials = endings.map(|ending| start((ending, on_terminal)));
            trials.into_iter().try_for_each(|trial| trial.join().ok().context("a trial has panicked")?)
        })
    })
}

fn hand_over(leaders: &[String], directory: &Path, name: &str, ending: &str, on_terminal: bool) -> Result<()> {
    let warned = directory.join(name);
    // With the longest grace period, a killed holder's job runs until just before the lease ends.
    let line = format!(
        "lock {name} --ttl 6s --grace {} --client",
        if matches!(ending, "KILL" | "STOP") { "1h" } else { "1s" }
    );
    // The test itself may run with some signals ignored.
    let mut first = Command::new("env");
    first.arg("--default-signal").arg(dhtctl()).args(line.split(' ')).args(["ann", "--leaders", &leaders.join(",")]);
    first.args(["--", "sh", "-c", STUBBORN_JOB, "sh"]).arg(&warned).current_dir(directory).stdout(Stdio::piped());
    first.stdin(std::fs::File::open(if on_terminal { "/dev/ptmx" } else { "/dev/null" })?);
    let mut first = Holder { name: name.to_owned(), child: first.spawn()?, told: Arc::default() };
    let mut pids = String::new();
    BufReader::new(first.child.stdout.take().context("stdout is piped")?).read_line(&mut pids)?;
    let (guard, job) = pids.trim().split_once(' ').context("the job did not start")?;
    match ending {
        "guard" => signal(guard.parse()?, "KILL")?,
        "namesake" => first.signal("KILL")?,
        signal => first.signal(signal)?,
    }
    let mut second = command(leaders, &format!("{line} {}", if ending == "namesake" { "ann" } else { "bob" }));
    let survivors = format!("for pid in {job}; do if [ -e /proc/$pid ]; then echo $pid; fi; done");
    let output = second.args(["--", "sh", "-c", &survivors]).output()?;
    ensure!(output.status.success() && output.stdout.is_empty(), "processes of the first job are left: {output:?}");
    ensure!(std::fs::read_to_string(&warned).context("the job got no SIGTERM")? == "warned\n", "too many signals");
    Ok(())
}

/// Guards against a job that goes on after an operator has released its lock.
#[test]
#[ignore = "slow"]
fn a_job_ends_when_its_lock_is_taken_away() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], e2e::FEW_PARTITIONS)?;
    let leaders = playground.leaders()?;
    let mut holder = command(&leaders, "lock cron --ttl 1h --grace 1h --client ann");
    holder.args(["--", "sh", "-c", "trap '' TERM; echo began; sleep 20; echo survived"]);
    let mut holder = holder.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut said = BufReader::new(holder.stdout.take().context("stdout is piped")?).lines();
    ensure!(said.next().transpose()?.as_deref() == Some("began"), "the job did not start");
    run(&leaders, "lock_release cron ann", 0)?;
    ensure!(said.next().is_none(), "the job has survived");
    let output = holder.wait_with_output()?;
    let is_explained = String::from_utf8_lossy(&output.stderr).contains("cron is lost");
    ensure!(output.status.code() == Some(UNAVAILABLE) && is_explained, "{output:?}");
    Ok(())
}

/// Guards against a job that can't read its terminal, against children that outlive a finished job, and against ending a daemon
/// that it has started.
#[test]
#[ignore = "slow: needs script and setsid"]
fn a_job_uses_the_terminal_and_leaves_only_daemons_behind() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], e2e::FEW_PARTITIONS)?;
    let directory = playground.directory();
    let job = r#"
        (trap '' HUP; exec sleep 60) & echo $! > child
        setsid sh -c 'echo $$ > daemon; exec sleep 60' & until [ -s daemon ]; do sleep 0.05; done
        read code < /dev/tty; exit $code"#;
    std::fs::write(directory.join("job.sh"), job)?;
    let line = format!("{} lock cron --leaders {} -- sh job.sh", dhtctl().display(), playground.leaders()?.join(","));
    let mut terminal = Command::new("script");
    terminal.args(["-qec", &line, "/dev/null"]).current_dir(directory).stdin(Stdio::piped()).stdout(Stdio::null());
    let mut terminal = terminal.spawn()?;
    terminal.stdin.as_mut().context("stdin is piped")?.write_all(b"7\n")?;
    await_condition("the job has read its terminal", || Ok(terminal.try_wait()?.is_some()))?;
    ensure!(terminal.wait()?.code() == Some(7), "the job's exit code is lost");
    let pid = |name| Ok::<i32, anyhow::Error>(std::fs::read_to_string(directory.join(name))?.trim().parse()?);
    signal(pid("daemon")?, "KILL").context("the daemon was ended")?;
    ensure!(!Path::new(&format!("/proc/{}", pid("child")?)).exists(), "the child is left");
    Ok(())
}

/// Guards against two winners of an election, and observers that miss one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn observers_follow_an_election() -> Result<()> {
    let playground = Playground::start(&["--restart"], e2e::FEW_PARTITIONS)?;
    let result = elect(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn elect(playground: &Playground) -> Result<()> {
    let coordination = coordination(playground)?;
    let mut observed = coordination.observe("boss").await?;
    ensure!(
        tokio::time::timeout(PATIENCE, observed.next()).await??.is_none(),
        "an election without candidates has a winner"
    );
    let candidate = |value: &'static str| LockRequest {
        client: value.to_owned(),
        ends_with_lease: true,
        value: value.into(),
        wait: None,
    };
    let first = coordination.grant(Duration::from_secs(10)).await?;
    coordination.lock("boss", &first, candidate("ann")).await?;
    let second = coordination.grant(Duration::from_secs(10)).await?;
    let waiting = tokio::spawn({
        let coordination = coordination.clone();
        async move {
            let guard = coordination.lock("boss", &second, candidate("bob")).await;
            (guard, second)
        }
    });
    let elected = tokio::time::timeout(PATIENCE, observed.next()).await??.context("no winner")?;
    ensure!(elected.value == "ann", "{elected:?}");
    while coordination.lock_status("boss").await?.is_none_or(|lock| lock.waiting_count == 0) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // Kill the leading viewleader. Candidates and observers continue with the next one.
    let (address, _) = await_leader(&playground.leaders()?)?;
    let old = playground.of(Role::Viewleader)?.into_iter().find(|member| member.grpc == address);
    playground.kill(&old.context("one of the playground's")?)?;
    first.revoke().await?;
    let next = tokio::time::timeout(PATIENCE, observed.next()).await??.context("no winner")?;
    ensure!(next.value == "bob" && next.token > elected.token, "{next:?}");
    let (guard, _lease) = tokio::time::timeout(PATIENCE, waiting).await??;
    ensure!(guard?.token == next.token, "the winner has another token");
    Ok(())
}
