//! P41 (continuous backup), and restoring to a time. `etcd::undo` has the namespaces, and `tests/foreign/bucket` a real bucket.

use crate::etcd::memory_mib;
use anyhow::{Context, Result, ensure};
use e2e::browser::Browser;
use e2e::dhtctl_commands::exit_code::{DENIED, NOT_FOUND, UNAVAILABLE, USAGE};
use e2e::dhtctl_commands::{command, feed, json, run, run_refused};
use e2e::http_client::ask;
use e2e::playground::{await_condition, signal};
use e2e::status::{ALL_RIGHT, await_status, await_verdict, status};
use e2e::{Playground, Process, Role, Server};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime};

/// `dhtctl backup --follow`. It is killed when this is dropped.
pub(crate) struct Archiver(Child);

impl Archiver {
    pub(crate) fn start(leaders: &[String], target: &str) -> Result<Archiver> {
        Ok(Archiver(
            command(leaders, &format!("backup --follow --every 200ms {target}")).stderr(Stdio::null()).spawn()?,
        ))
    }
}

impl Drop for Archiver {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Waits for a point that has everything up to now, and returns its time. It writes a key, because an idle cluster gets few points.
pub(crate) fn point(leaders: &[String], target: &str) -> Result<String> {
    let now = SystemTime::now() + Duration::from_millis(5);
    let mut last = None;
    await_condition("the backup has a new point", || {
        run(leaders, "setr tick x", 0)?;
        let listed = command(&[], &format!("restore --list --output raw {target}")).env("TZ", "UTC").output()?.stdout;
        last = String::from_utf8(listed)?.lines().last().map(str::to_owned);
        Ok(last.as_ref().is_some_and(|time| humantime::parse_rfc3339(time).is_ok_and(|time| time > now)))
    })?;
    last.context("no point")
}

fn cluster() -> Result<(Playground, Vec<String>, String)> {
    let arguments = ["--leaders", "1", "--storage", "1"];
    let playground = Playground::start(&arguments, &[("DHT_REPLICATION", "1"), ("DHT_PARTITIONS", "4")])?;
    let (leaders, target) = (playground.leaders()?, playground.directory().join("archive").display().to_string());
    Ok((playground, leaders, target))
}

fn change(leaders: &[String], lines: &[&str]) -> Result<()> {
    lines.iter().try_for_each(|line| run(leaders, line, 0).map(drop))
}

/// All keys with this prefix, as `KEY=VALUE`.
fn contents(leaders: &[String], prefix: &str) -> Result<String> {
    let exported = String::from_utf8(run(leaders, &format!("export --prefix {prefix}"), 0)?.stdout)?;
    let mut pairs = Vec::new();
    for line in exported.lines().map(serde_json::from_str::<serde_json::Value>) {
        let line = line?;
        pairs.extend(line["key"].as_str().zip(line["value"].as_str()).map(|(key, value)| format!("{key}={value}")));
    }
    pairs.sort();
    Ok(pairs.join(" "))
}

fn objects(target: &str) -> Result<Vec<PathBuf>> {
    let mut paths: Vec<_> = std::fs::read_dir(target)?.map(|file| Ok(file?.path())).collect::<Result<_>>()?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "pack"));
    paths.sort();
    Ok(paths)
}

#[test]
#[ignore = "slow"]
fn a_prefix_comes_back_and_other_keys_stay_as_they_are() -> Result<()> {
    let (playground, leaders, target) = cluster()?;
    change(&leaders, &["setr u/same 1", "setr u/changed 1", "setr u/deleted 1 --ttl 1h", "setr other 1"])?;
    let _archiver = Archiver::start(&leaders, &target)?;
    let (then, single) = (point(&leaders, &target)?, playground.directory().join("single").display().to_string());
    change(
        &leaders,
        &[&format!("backup {single}"), "setr u/changed 2", "delr u/deleted", "setr u/new 2", "setr other 2"],
    )?;
    point(&leaders, &target)?;
    let versions = || {
        Ok::<_, anyhow::Error>(
            ["u/same", "other", "u/changed"]
                .map(|key| json(&leaders, &format!("getr {key}")).ok()?["version"].as_u64()),
        )
    };
    let (before, line) = (versions()?, format!("restore {target} --at {then} --prefix u/"));

    let plan = String::from_utf8(run(&leaders, &line, USAGE)?.stderr)?;
    for words in ["the point is", "bring back 1 key: u/deleted", "change 1 key: u/changed", "keep 1 key", "add --yes"] {
        ensure!(plan.contains(words), "{words:?} is missing in: {plan}");
    }
    let rehearsed = json(&leaders, &format!("{line} --dry-run --yes"))?;
    ensure!(rehearsed["restored"] == 2 && rehearsed["kept"] == 1 && rehearsed["dry_run"] == true, "{rehearsed}");
    ensure!(versions()? == before, "it has not waited for the answer");

    change(&leaders, &[&format!("{line} --yes")])?;
    ensure!(contents(&leaders, "u/")? == "u/changed=1 u/deleted=1 u/new=2 u/same=1");
    let after = versions()?;
    ensure!(after[..2] == before[..2] && after[2] > before[2], "{before:?} {after:?}");
    ensure!(String::from_utf8(run(&leaders, "export --prefix u/deleted", 0)?.stdout)?.contains("ttl"));
    ensure!(json(&leaders, &format!("restore {single} --prefix u/ --delete --yes"))?["deleted"] == 1);
    ensure!(contents(&leaders, "u/")? == "u/changed=1 u/deleted=1 u/same=1" && contents(&leaders, "o")? == "other=2");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_new_cluster_gets_any_point_although_archivers_were_killed() -> Result<()> {
    let (playground, leaders, directory) = cluster()?;
    let key = playground.directory().join("key");
    std::fs::write(&key, "0123456789abcdef".repeat(4) + "\n")?;
    let target = format!("{directory} --key-file {}", key.display());
    let mut archivers = vec![Archiver::start(&leaders, &target)?, Archiver::start(&leaders, &target)?];
    change(&leaders, &["setr k/a top-secret", "setr k/b 1"])?;
    let first = point(&leaders, &target)?;
    archivers.clear();
    change(&leaders, &["delr k/a", "setr k/b 2"])?;
    archivers.push(Archiver::start(&leaders, &target)?);
    point(&leaders, &target)?;
    let version = json(&leaders, "getr k/b")?["version"].as_u64();
    archivers.clear();
    ensure!(json(&[], &format!("restore --check {target}"))?["points"].as_u64() >= Some(2));
    for path in objects(&directory)? {
        ensure!(!String::from_utf8_lossy(&std::fs::read(path)?).contains("top-secret"));
    }

    for (at, expected) in [(format!("--at {first}"), "k/a=top-secret k/b=1"), (String::new(), "k/b=2")] {
        let (_new, new_leaders, _) = cluster()?;
        let rehearsed = json(&new_leaders, &format!("restore {target} {at} --dry-run"))?;
        ensure!(contents(&new_leaders, "k/")?.is_empty());
        ensure!(json(&new_leaders, &format!("restore {target} {at}"))?["restored"] == rehearsed["restored"]);
        ensure!(contents(&new_leaders, "k/")? == expected);
        ensure!(json(&new_leaders, "getr k/b")?["version"].as_u64() > version);
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn bad_input_changes_nothing_and_damage_costs_only_its_points() -> Result<()> {
    let ((playground, leaders, target), (_other, other_leaders, encrypted)) = (cluster()?, cluster()?);
    let archiver = Archiver::start(&leaders, &target)?;
    let early = run(&leaders, "setr k/a 1", 0).and_then(|_| point(&leaders, &target))?;
    let late = run(&leaders, "setr k/a 2", 0).and_then(|_| point(&leaders, &target))?;
    drop(archiver);
    let [key, wrong, short] = [("key", 32), ("wrong", 33), ("short", 8)].map(|(name, bytes)| {
        let path = playground.directory().join(name);
        std::fs::write(&path, "k".repeat(bytes)).map(|()| path.display().to_string()).unwrap_or_default()
    });
    change(&leaders, &["setr k/a 3", &format!("backup {encrypted} --key-file {key}")])?;
    let (before, home) = (objects(&target)?, playground.directory().display());
    for (line, code, words) in [
        (format!("restore {target} --prefix k/ --yes --at 2020-01-01T00:00:00Z"), USAGE, "its first is"),
        (format!("restore {target} --prefix k/ --yes --at 2120-01-01T00:00:00Z"), USAGE, "its last is"),
        (format!("restore {target} --prefix k/ --yes --at now --exact"), USAGE, "no point dated"),
        (format!("restore {target} --prefix k/ --yes --key-file {key}"), USAGE, "not encrypted"),
        (format!("restore {encrypted} --prefix k/ --yes"), USAGE, "--key-file"),
        (format!("restore {encrypted} --prefix k/ --yes --key-file {wrong}"), USAGE, "another key"),
        (format!("restore {encrypted} --prefix k/ --yes --key-file {short}"), USAGE, "cannot use the key"),
        (format!("backup --follow {encrypted} --key-file {wrong}"), USAGE, "another key"),
        (format!("backup --follow {home}"), USAGE, "not empty"),
        ("backup s3:/bucket/prod".to_owned(), USAGE, "s3://BUCKET/PREFIX"),
        ("backup --follow ftp://host/path".to_owned(), USAGE, "s3://BUCKET/PREFIX"),
    ] {
        run_refused(&leaders, &line, code, &[words])?;
    }
    run_refused(&other_leaders, &format!("backup --follow {target}"), USAGE, &["another cluster"])?;
    run(&leaders, &format!("restore {target}"), DENIED)?;
    ensure!(objects(&target)? == before && contents(&leaders, "k/")? == "k/a=3");

    // The object with the later point is cut off.
    let has_late =
        || json(&[], &format!("restore --list {target}")).map(|it| it["points"].to_string().contains(&late[17..23]));
    let mut name = String::new();
    for path in before.iter().rev() {
        if has_late()? {
            let bytes = std::fs::read(path)?;
            std::fs::write(path, &bytes[..bytes.len() / 2])?;
            name = path.file_name().context("no name")?.to_string_lossy().into_owned();
        }
    }
    run_refused(&[], &format!("restore --check {target}"), UNAVAILABLE, &[&name, "damaged", "can be restored"])?;
    change(&leaders, &[&format!("restore {target} --at {early} --prefix k/ --yes")])?;
    ensure!(contents(&leaders, "k/")? == "k/a=1");
    Ok(())
}

#[tokio::test]
#[ignore = "waits a minute, and needs a browser"]
async fn all_can_see_a_backup_that_falls_behind() -> Result<()> {
    let (playground, leaders, target) = cluster()?;
    let archiver = Archiver::start(&leaders, &target)?;
    await_status(&leaders, "the backup is current", |it| {
        it["backups"][0]["age_ms"].as_u64().is_some_and(|ms| ms < 5_000)
    })?;
    let idle = objects(&target)?.len();
    tokio::time::sleep(Duration::from_secs(8)).await;
    ensure!(objects(&target)?.len() <= idle + 1, "an idle cluster writes");
    ensure!(status(&leaders)?["backups"][0]["age_ms"].as_u64().is_some_and(|ms| ms < 7_000));

    drop(archiver);
    tokio::time::sleep(Duration::from_secs(55)).await;
    let complains = |it: &serde_json::Value| it["verdict"].to_string().contains("was last current 1 min ago");
    await_status(&leaders, "status complains", complains)?;
    let http = &playground.of(Role::Viewleader)?[0].http;
    let page = String::from_utf8(ask(http, "GET", "/metrics", &[], "").await?.body.to_vec())?;
    let age = page
        .lines()
        .find(|line| line.starts_with("viewleader_backup_age_seconds{"))
        .and_then(|it| it.rsplit(' ').next());
    ensure!(age.context("no metric")?.parse::<f64>()? > 50.0);
    let browser = Browser::start()?;
    browser.open(&format!("http://{http}/"))?;
    browser.await_text("#backup-rows", |text| text.contains(&target) && text.contains("1 min"))?;
    browser.await_text("body", |text| text.contains("was last current"))?;

    run_refused(&leaders, "backup --forget /elsewhere", NOT_FOUND, &["knows no backup"])?;
    change(&leaders, &[&format!("backup --forget {target}")])?;
    await_verdict(&leaders, ALL_RIGHT).map(drop)
}

/// Guards against points that mix two histories, whose positions have the same numbers.
#[test]
#[ignore = "slow"]
fn a_backup_goes_on_after_a_recovery_that_lost_writes() -> Result<()> {
    let (playground, leaders, target) = cluster()?;
    let resumed = format!("{target}-resumed");
    let (_running, stopped) = (Archiver::start(&leaders, &target)?, Archiver::start(&leaders, &resumed)?);
    run(&leaders, "setr k/kept 1", 0).and_then(|_| point(&leaders, &target))?;
    let node = playground.kill_all(Role::Storaged)?.remove(0);
    let old = Process { data_dir: playground.directory().join("old"), ..node.clone() };
    ensure!(Command::new("cp").arg("-a").args([&node.data_dir, &old.data_dir]).status()?.success());
    let restarted = Server::start(&node, &leaders, &[])?;
    let put = |line| await_condition("it is written", || Ok(command(&leaders, line).output()?.status.success()));
    let before = put("setr k/lost 1").and_then(|()| point(&leaders, &target))?;
    point(&leaders, &resumed)?;
    drop((stopped, restarted));

    let new =
        Process { data_dir: playground.directory().join("new"), ..playground.kill_all(Role::Viewleader)?.remove(0) };
    let (directory, from) = (new.data_dir.display(), old.data_dir.display());
    // It starts while no viewleader runs.
    let other = format!("{target}-2");
    let _early = Archiver::start(&leaders, &format!("{other} --timeout 500ms"))?;
    std::thread::sleep(Duration::from_secs(1));
    change(&leaders, &[&format!("recover --new-viewleader {directory} --advertise {} --from {from} --yes", new.grpc)])?;
    let _servers = [Server::start(&new, &[], &[])?, Server::start(&old, &leaders, &[])?];
    let after = put("setr k/new 1").and_then(|()| point(&leaders, &target))?;
    point(&leaders, &other)?;
    // By then, all partitions are past their old positions.
    run(&leaders, "range_insert 2000", 0)?;
    let _resumed = Archiver::start(&leaders, &resumed)?;
    let (old, new) = ("k/kept=1 k/lost=1", "k/kept=1 k/new=1");
    for (target, at, expected) in
        [(&resumed, point(&leaders, &resumed)?, new), (&target, before, old), (&target, after, new)]
    {
        change(&leaders, &[&format!("restore {target} --at {at} --prefix k/ --delete --yes")])?;
        ensure!(contents(&leaders, "k/")? == expected);
    }
    Ok(())
}

/// Guards against points that mix the history before a cold copy was put back with the one after it.
#[test]
#[ignore = "slow"]
fn a_backup_goes_on_after_a_cold_copy_was_put_back() -> Result<()> {
    let (playground, leaders, target) = cluster()?;
    let servers = [playground.kill_all(Role::Storaged)?.remove(0), playground.kill_all(Role::Viewleader)?.remove(0)];
    let copies = servers.clone().map(|server| Process { data_dir: server.data_dir.with_extension("copy"), ..server });
    for (server, copy) in servers.iter().zip(&copies) {
        ensure!(Command::new("cp").arg("-a").args([&server.data_dir, &copy.data_dir]).status()?.success());
    }
    let start = |[node, leader]: &[Process; 2], line: &str| {
        let running = [Server::start(leader, &[], &[])?, Server::start(node, &leaders, &[])?];
        await_condition("it is written", || Ok(command(&leaders, line).output()?.status.success()))?;
        Ok::<_, anyhow::Error>(running)
    };
    let (running, archiver) = (start(&servers, "setr k/undone 1")?, Archiver::start(&leaders, &target)?);
    point(&leaders, &target)?;
    drop((archiver, running));

    // Its positions and its epoch pass those that the archive has.
    drop(start(&copies, "setr k/new 1")?);
    let _running = start(&copies, "range_insert 2000")?;
    let _archiver = Archiver::start(&leaders, &target)?;
    change(&leaders, &[&format!("restore {target} --at {} --prefix k/ --delete --yes", point(&leaders, &target)?)])?;
    ensure!(contents(&leaders, "k/")? == "k/new=1");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn an_archiver_writes_a_last_point_when_it_is_stopped() -> Result<()> {
    let (_playground, leaders, target) = cluster()?;
    let line = format!("backup --follow --every 30s {target}");
    let mut archiver = Archiver(command(&leaders, &line).stderr(Stdio::null()).spawn()?);
    await_status(&leaders, "the backup is current", |it| it["backups"][0]["age_ms"].is_u64())?;
    change(&leaders, &["setr k/last 1"])?;
    signal(archiver.0.id().cast_signed(), "TERM")?;
    ensure!(archiver.0.wait()?.success());
    change(&leaders, &["delr k/last", &format!("restore {target} --prefix k/ --yes")])?;
    ensure!(contents(&leaders, "k/")? == "k/last=1");
    let error = String::from_utf8(run(&leaders, &format!("restore {target} --prefix typo/"), NOT_FOUND)?.stderr)?;
    ensure!(error.contains("no key began with"), "{error}");
    Ok(())
}

/// Guards against an error whose advice takes another point, because `--at` counts from now.
#[test]
#[ignore = "slow"]
fn the_error_of_a_restore_has_the_command_that_finishes_it() -> Result<()> {
    let (playground, leaders, target) = cluster()?;
    let _archiver = Archiver::start(&leaders, &target)?;
    change(&leaders, &["setr k/a good", "setr k/b good"])?;
    point(&leaders, &target)?;
    let add_user = |flags: &str, name: &str, allowed: &str| {
        let path = playground.directory().join(name);
        std::fs::write(
            &path,
            run(&leaders, &format!("{flags} user add {name} --allow {allowed} --output raw"), 0)?.stdout,
        )?;
        Ok::<_, anyhow::Error>(format!("--token-file {}", path.display()))
    };
    // From now on, the archiver is refused. So the archive stays as it is.
    let admin = add_user("", "admin", "read,write,watch,lock,operate")?;
    let reader = add_user(&admin, "reader", "read")?;
    change(&leaders, &[&format!("{admin} delr --prefix k/")])?;

    let line = format!("{reader} restore {target} --at now --prefix k/ --yes");
    let error = String::from_utf8(run(&leaders, &line, DENIED)?.stderr)?;
    let (_, advice) = error.split_once("to finish it, run: ").context(error.clone())?;
    let (_program, arguments) = advice.trim().split_once(' ').context("no arguments")?;
    let (_, printed_point) =
        error.lines().next().and_then(|line| line.split_once("the point is ")).context("no point")?;
    ensure!(arguments.ends_with(&format!("--prefix k/ --yes --exact --at {printed_point}")), "{error}");
    ensure!(json(&leaders, &arguments.replace(&reader, &admin))?["restored"] == 2);
    Ok(())
}

/// Guards against buffers that stay with the allocator, because another thread has freed them.
#[test]
#[ignore = "writes 400 MB"]
fn an_archivers_memory_does_not_grow_with_the_data() -> Result<()> {
    let (_playground, leaders, target) = cluster()?;
    let value = "x".repeat(500_000);
    let lines: Vec<_> = (0..800).map(|key| format!(r#"{{"key":"k{key}","value":"{value}"}}"#)).collect();
    feed(&leaders, "import", lines.join("\n"), 0)?;
    let archiver = Archiver::start(&leaders, &target)?;
    point(&leaders, &target)?;
    let peak_mib = memory_mib(archiver.0.id(), "VmHWM:")?;
    ensure!(peak_mib < 250, "{peak_mib} MiB");
    Ok(())
}

/// P67 (damage is healed), in the root of a volume.
#[test]
#[ignore = "slow"]
fn an_archiver_that_starts_heals_a_flipped_bit() -> Result<()> {
    let (_playground, leaders, target) = cluster()?;
    std::fs::create_dir_all(format!("{target}/lost+found"))?;
    run(&leaders, "setr cold/key never-changes", 0)?;
    let archiver = Archiver::start(&leaders, &target)?;
    point(&leaders, &target)?;
    drop(archiver);
    for file in std::fs::read_dir(&target)? {
        let path = file?.path();
        let Ok(mut bytes) = std::fs::read(&path) else { continue };
        if let Some(at) = bytes.windows(13).position(|value| value == b"never-changes") {
            bytes[at] ^= 1;
            std::fs::write(path, bytes)?;
        }
    }
    run_refused(&[], &format!("restore {target} --check"), UNAVAILABLE, &["start or restart"])?;

    std::fs::write(format!("{target}/._a.pack"), "of a desktop")?;
    let _archiver = Archiver::start(&leaders, &target)?;
    let rehearsal = format!("restore {target} --prefix cold/ --dry-run");
    await_condition("the newest point can be restored", || {
        Ok(command(&leaders, &rehearsal).output()?.status.success())
    })?;
    let warning = String::from_utf8(command(&[], &format!("restore {target} --check")).output()?.stderr)?;
    ensure!(warning.contains("new points are not affected") && !warning.contains("._a"), "{warning}");
    Ok(())
}
