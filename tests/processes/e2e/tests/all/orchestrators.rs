//! What orchestrators, load balancers, monitors and browsers rely on while servers come and go.

use anyhow::{Context, Result, ensure};
use e2e::dhtctl_commands::exit_code::UNAVAILABLE;
use e2e::dhtctl_commands::{command, run};
use e2e::http_client::ask;
use e2e::playground::{await_condition, signal};
use e2e::{Playground, Process, Role, Server, free_address};
use std::time::{Duration, Instant};

const PARTITIONS: (&str, &str) = ("DHT_PARTITIONS", "4");

async fn await_status(process: &Process, path: &str, status: u16) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let answer = ask(&process.http, "GET", path, &[], "").await;
        if answer.as_ref().is_ok_and(|answer| answer.status == status) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "{path} of {} is not {status}: {answer:?}", process.name);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn ensure_readiness_stays(process: &Process, status: u16) -> Result<()> {
    await_status(process, "/livez", 200).await?;
    for _ in 0..40 {
        let answer = ask(&process.http, "GET", "/readyz", &[], "").await?;
        ensure!(answer.status == status, "{}: {answer:?}", process.name);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_viewleader_is_ready_only_with_a_majority() -> Result<()> {
    let playground = Playground::start(&["--storage", "1"], &[PARTITIONS])?;
    let (leaders, members) = (playground.leaders()?, playground.kill_all(Role::Viewleader)?);
    // One of them has led, and the others remember it as their leader.
    for (place, member) in members.iter().enumerate() {
        let _alone = Server::start(member, &leaders, &[])?;
        ensure_readiness_stays(member, 503).await?;
        let second = Server::start(&members[(place + 1) % 3], &leaders, &[])?;
        await_status(member, "/readyz", 200).await?;
        drop(second);
        await_status(member, "/readyz", 503).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_storage_node_is_ready_once_it_has_caught_up() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], &[PARTITIONS])?;
    let (leaders, nodes) = (playground.leaders()?, playground.of(Role::Storaged)?);
    playground.kill(&nodes[0])?;
    run(&leaders, "range_insert 100", 0)?;
    let signal_others = |name| nodes[1..].iter().try_for_each(|node| signal(node.pid, name));
    signal_others("STOP")?;
    let _behind = Server::start(&nodes[0], &leaders, &[])?;
    let while_behind = ensure_readiness_stays(&nodes[0], 503).await;
    signal_others("CONT")?;
    while_behind?;
    await_status(&nodes[0], "/readyz", 200).await?;
    playground.kill_all(Role::Viewleader)?;
    playground.kill_all(Role::Storaged)?;
    ensure_readiness_stays(&nodes[0], 200).await
}

/// Starts a server whose viewleaders or peers are not running.
async fn start_alone(role: Role, directory: &tempfile::TempDir) -> Result<(Process, Server)> {
    let (grpc, http, data_dir) = (free_address()?, free_address()?, directory.path().join(format!("{role:?}")));
    let leaders = match role {
        Role::Viewleader => vec![grpc.clone(), free_address()?, free_address()?],
        Role::Storaged | Role::Etcd => vec![free_address()?],
    };
    let process = Process {
        name: format!("{role:?}"),
        role,
        pid: 0,
        grpc,
        http,
        redis: None,
        tenants: None,
        metrics: None,
        data_dir,
    };
    let server = Server::start(&process, &leaders, &[])?;
    await_status(&process, "/livez", 200).await?;
    Ok((process, server))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn documented_metrics_exist_from_the_start() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let documented =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/metrics.md"))?;
    let sections: Vec<&str> = documented.split("\n## ").collect();
    for (role, title) in [(Role::Viewleader, "Viewleaders"), (Role::Storaged, "Storage nodes")] {
        let (process, _server) = start_alone(role, &directory).await?;
        let page = String::from_utf8(ask(&process.http, "GET", "/metrics", &[], "").await?.body.to_vec())?;
        let own = sections.iter().filter(|section| section.starts_with(title) || section.starts_with("Every server"));
        let rows =
            own.flat_map(|section| section.lines()).map(|line| line.split('|').map(str::trim).collect::<Vec<_>>());
        let rows = rows.filter(|row| row.len() > 3 && ["gauge", "counter", "histogram", "summary"].contains(&row[2]));
        let always = rows.filter(|row| !row[3].contains("with encryption") && !row[3].starts_with("only while"));
        let names: Vec<&str> = always.flat_map(|row| row[1].split('`').skip(1).step_by(2)).collect();
        let missing: Vec<_> = names.iter().filter(|name| !page.contains(&format!("# TYPE {name} "))).collect();
        ensure!(names.len() > 20 && missing.is_empty(), "{role:?} lacks {missing:?}");
        let shown = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
        let unexplained: Vec<_> = shown.filter(|name| !page.contains(&format!("# HELP {name} "))).collect();
        ensure!(unexplained.is_empty(), "{role:?} has no help text for {unexplained:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_starting_node_tells_a_browser_to_watch_again() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (node, _server) = start_alone(Role::Storaged, &directory).await?;
    let to_browser = ask(&node.http, "GET", "/kvs/watch?key=k", &[("accept", "text/event-stream")], "").await?;
    ensure!(to_browser.status == 200 && to_browser.headers["content-type"] == "text/event-stream", "{to_browser:?}");
    ensure!(std::str::from_utf8(&to_browser.body)?.contains("\nretry: "), "{to_browser:?}");
    ensure!(ask(&node.http, "GET", "/kvs/watch?key=k", &[], "").await?.status == 503);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_failed_look_up_ends_a_server_so_that_it_is_started_again() -> Result<()> {
    let directory = tempfile::tempdir()?;
    // No resolver is asked for a name with an empty label.
    let (grpc, http, data_dir) = ("no..name:38000".to_owned(), free_address()?, directory.path().to_owned());
    let process = Process {
        name: "s1".into(),
        role: Role::Storaged,
        pid: 0,
        grpc,
        http,
        redis: None,
        tenants: None,
        metrics: None,
        data_dir,
    };
    let server = Server::start(&process, &[free_address()?], &[("DHT_INSECURE", "true")])?;
    server.ensure_refused(UNAVAILABLE, &["no..name"])
}

#[test]
#[ignore = "needs curl"]
fn certificates_have_the_names_of_load_balancers() -> Result<()> {
    let variables = [PARTITIONS, ("DHT_HTTP_ALLOW_HOST", "balancer.example")];
    let playground = Playground::start(&["--secure", "--leaders", "1", "--storage", "1"], &variables)?;
    let authority = playground.directory().join("identity/authorities.pem");
    for process in playground.processes()? {
        let is_trusted_as = |name: &str| {
            let mut curl = std::process::Command::new("curl");
            curl.args(["--fail", "--noproxy", "*", "--connect-to", &format!("::{}", process.http), "--cacert"]);
            curl.arg(&authority).arg(format!("https://{name}/livez")).output().map(|ended| ended.status.success())
        };
        ensure!(is_trusted_as("balancer.example")? && !is_trusted_as("other.example")?, "{}", process.name);
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn the_restart_command_of_the_status_keeps_all_settings() -> Result<()> {
    let variables = [PARTITIONS, ("DHT_MEMORY", "300MiB"), ("DHT_PREFERRED_PRIMARY", "true")];
    let playground = Playground::start(&["--leaders", "1"], &variables)?;
    let (leaders, node) = (playground.leaders()?, playground.of(Role::Storaged)?.remove(0));
    playground.kill(&node)?;
    let mut status = String::new();
    await_condition("the status names a command", || {
        status = String::from_utf8(command(&leaders, "status").output()?.stdout)?;
        Ok(status.contains("dhtctl storaged"))
    })?;
    let words: Vec<&str> = status.split(['=', ' ', '\n']).collect();
    for expected in
        [&["--redis", &node.redis.context("a Redis port")?][..], &["--memory", "300MiB"], &["--preferred-primary"]]
    {
        ensure!(words.windows(expected.len()).any(|window| window == expected), "{expected:?} is missing: {status}");
    }
    Ok(())
}
