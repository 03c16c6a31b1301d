//! P37 (sick servers): what `status`, `/readyz` and the metrics say about servers that live but don't work.
//!
//! Hanging disks, lost packets and blocked logs are faults of the chaos harness.

use anyhow::{Context, Result, ensure};
use e2e::dhtctl_commands::exit_code::{DENIED, UNAVAILABLE};
use e2e::dhtctl_commands::{command, run, run_refused};
use e2e::http_client::ask;
use e2e::playground::{await_condition, signal};
use e2e::status::{ALL_RIGHT, await_verdict, node_name, status};
use e2e::{Playground, Role, Server, free_address};

fn start() -> Result<Playground> {
    let variables = [("DHT_PARTITIONS", "8"), ("DHT_VERIFY_EVERY", "1s")];
    let playground = Playground::start(&["--leaders", "1"], &variables)?;
    await_verdict(&playground.leaders()?, ALL_RIGHT)?;
    Ok(playground)
}

/// A server that runs may create a file between the listing of a directory and its removal.
fn delete_directory_of(server: &e2e::Process) -> Result<()> {
    await_condition("the directory is deleted", || match std::fs::remove_dir_all(&server.data_dir) {
        Err(error) if error.kind() == std::io::ErrorKind::DirectoryNotEmpty => Ok(false),
        deleted => Ok(deleted.map(|()| true)?),
    })
}

async fn page(address: &str, path: &str) -> Result<(u16, String)> {
    let answer = ask(address, "GET", path, &[], "").await?;
    Ok((answer.status, String::from_utf8(answer.body.to_vec())?))
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_without_its_directory_is_named_everywhere_until_it_is_back() -> Result<()> {
    let playground = start()?;
    let (leaders, node) = (playground.leaders()?, playground.of(Role::Storaged)?.remove(0));
    let (name, elsewhere) = (node_name(&leaders, &node)?, playground.directory().join("elsewhere"));
    std::fs::rename(&node.data_dir, &elsewhere)?;
    let sick = await_verdict(&leaders, &format!("{name} is sick."))?;
    ensure!(sick["whole"] == false && sick["alarms"].to_string().contains("deleted, moved or unmounted"), "{sick}");
    let (code, why) = page(&node.http, "/readyz").await?;
    ensure!(code == 503 && why.contains("deleted, moved or unmounted"), "{code}: {why}");
    let (_, metrics) = page(&playground.of(Role::Viewleader)?[0].http, "/metrics").await?;
    for line in [&format!("viewleader_sick_node{{node=\"{name}\"}} 1\n"), "viewleader_tolerated_node_failures 0\n"] {
        ensure!(metrics.contains(line), "{line} is missing in {metrics}");
    }
    run(&leaders, "range_insert 50", 0)?;
    // A repair would restart the node without its files.
    let log = || std::fs::read_to_string(playground.directory().join(format!("{}.log", node.name)));
    await_condition("a verification has met the loss", || Ok(log()?.contains("cannot verify the data")))?;
    ensure!(!log()?.contains("will repair"), "{}", log()?);

    std::fs::rename(&elsewhere, &node.data_dir)?;
    await_verdict(&leaders, ALL_RIGHT)?;
    playground.kill(&playground.of(Role::Storaged)?[1])?;
    run(&leaders, "range_search 50", 0).map(drop)
}

#[test]
#[ignore = "slow"]
fn nodes_whose_directories_are_deleted_acknowledge_nothing_but_give_a_backup() -> Result<()> {
    let playground = start()?;
    let leaders = playground.leaders()?;
    run(&leaders, "range_insert 50", 0)?;
    for node in playground.of(Role::Storaged)? {
        delete_directory_of(&node)?;
    }
    await_verdict(&leaders, "Writes fail, because n1, n2 and n3 are sick.")?;
    for key in 0..4 {
        ensure!(!command(&leaders, &format!("setr new{key} v --timeout 500ms")).output()?.status.success());
    }
    let backup = playground.directory().join("backup");
    run(&leaders, &format!("backup {}", backup.display()), 0)?;
    let new = start()?;
    run(&new.leaders()?, &format!("restore {}", backup.display()), 0)?;
    run(&new.leaders()?, "range_search 50", 0).map(drop)
}

#[test]
#[ignore = "slow"]
fn a_leader_without_its_directory_lets_another_one_lead() -> Result<()> {
    let playground = Playground::start(&[], &[("DHT_PARTITIONS", "8")])?;
    let leaders = playground.leaders()?;
    let before = await_verdict(&leaders, ALL_RIGHT)?;
    let members = before["leaders"].as_array().context("no members")?;
    let address = &members.iter().find(|member| member["role"] == "leader").context("no leader")?["address"];
    let leader = playground.of(Role::Viewleader)?.into_iter().find(|it| *address == it.grpc).context("no process")?;
    delete_directory_of(&leader)?;
    let sick = await_verdict(&leaders, &format!("Viewleader {} is sick.", leader.name))?;
    ensure!(sick["whole"] == false, "{sick}");
    playground.kill(&playground.of(Role::Storaged)?[0])?;
    run(&leaders, "range_insert 50 --timeout 30s", 0).map(drop)
}

#[test]
#[ignore = "slow"]
fn a_node_that_advertises_the_wrong_address_leads_nothing() -> Result<()> {
    let playground = start()?;
    let (leaders, node) = (playground.leaders()?, playground.of(Role::Storaged)?.remove(0));
    let (name, wrong) = (node_name(&leaders, &node)?, free_address()?);
    playground.kill(&node)?;
    let unreachable = Server::start(&node, &leaders, &[("DHT_ADVERTISE", &wrong)])?;
    let sick = await_verdict(&leaders, &format!("{name} is sick."))?;
    ensure!(sick["verdict"]["advice"].to_string().contains(&wrong), "{sick}");
    run(&leaders, "range_insert 50", 0)?;
    drop(unreachable);
    let _corrected = Server::start(&node, &leaders, &[])?;
    await_verdict(&leaders, ALL_RIGHT).map(drop)
}

/// Guards against a false alarm during a series of restarts, too.
#[test]
#[ignore = "slow"]
fn crashes_are_a_sickness_and_restarts_are_not() -> Result<()> {
    let playground = start()?;
    let (leaders, node) = (playground.leaders()?, playground.of(Role::Storaged)?.remove(0));
    let name = node_name(&leaders, &node)?;
    let restart = |pid: i32, how: &str| {
        signal(pid, how)?;
        await_verdict(&leaders, &format!("{name} is dead."))?;
        await_condition("the process has ended", || Ok(!e2e::Process { pid, ..node.clone() }.is_running()))?;
        let server = Server::start(&node, &leaders, &[])?;
        await_condition("the node is back", || Ok(status(&leaders)?["under_replicated"] == serde_json::json!([])))?;
        Ok::<_, anyhow::Error>(server)
    };
    let mut server = restart(node.pid, "TERM")?;
    for how in ["TERM", "TERM", "KILL", "KILL"] {
        server = restart(server.pid(), how)?;
        ensure!(!status(&leaders)?["alarms"].to_string().contains("crashes"), "after {how}");
    }
    let _server = restart(server.pid(), "KILL")?;
    let sick = await_verdict(&leaders, &format!("{name} is sick."))?;
    ensure!(sick["verdict"]["meaning"].to_string().contains("crashes again and again"), "{sick}");
    Ok(())
}

/// Guards against an empty cluster, or a healthy one, as the answer to a question that nobody can answer.
#[test]
#[ignore = "slow"]
fn status_claims_nothing_that_no_server_has_said() -> Result<()> {
    let playground = start()?;
    let (leaders, nodes) = (playground.leaders()?, playground.of(Role::Storaged)?);
    let viewleader = playground.kill_all(Role::Viewleader)?.remove(0);
    run_refused(&[nodes[0].grpc.clone()], "status --timeout 1s", UNAVAILABLE, &["viewleader"])?;

    nodes.iter().try_for_each(|node| signal(node.pid, "STOP"))?;
    // The leader waits only for one timeout. With the default, that may be over before the first `status` has its answer.
    let _viewleader = Server::start(&viewleader, &leaders, &[("DHT_NODE_TIMEOUT", "1m")])?;
    let waiting = await_verdict(&leaders, "Waiting for the storage nodes to report.");
    nodes.iter().try_for_each(|node| signal(node.pid, "CONT"))?;
    ensure!(waiting?["whole"] == false);
    await_verdict(&leaders, ALL_RIGHT).map(drop)
}

#[test]
#[ignore = "slow"]
fn the_certificate_of_another_cluster_is_no_outage() -> Result<()> {
    let secure = || Playground::start(&["--secure", "--leaders", "1", "--storage", "1"], &[("DHT_PARTITIONS", "1")]);
    let (one, other) = (secure()?, secure()?);
    let line = format!("status --identity-dir {}", other.directory().join("identity").display());
    run_refused(&one.leaders()?, &line, DENIED, &["certificate"])
}
