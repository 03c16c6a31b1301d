//! P39 (an address is no identity): servers of another cluster, and copies of a whole one.

use anyhow::{Result, ensure};
use e2e::dhtctl_commands::exit_code::{NOT_FOUND, UNAVAILABLE};
use e2e::dhtctl_commands::{json, run, run_refused};
use e2e::playground::{await_condition, signal};
use e2e::status::{ALL_RIGHT, await_status, await_verdict};
use e2e::{Playground, Process, Role, Server, free_address};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

const PARTITIONS: (&str, &str) = ("DHT_PARTITIONS", "8");

fn elsewhere(process: &Process, playground: &Playground) -> Result<Process> {
    let data_dir = playground.directory().join(format!("other-{}", process.name));
    Ok(Process { grpc: free_address()?, http: free_address()?, data_dir, ..process.clone() })
}

#[test]
#[ignore = "slow"]
fn a_foreign_server_at_a_viewleaders_address_is_named_and_harms_nobody() -> Result<()> {
    let playground = Playground::start(&[], &[PARTITIONS])?;
    let (leaders, nodes) = (playground.leaders()?, playground.of(Role::Storaged)?);
    let [lost, restarted, _] = &playground.of(Role::Viewleader)?[..] else { anyhow::bail!("three are expected") };
    run(&leaders, "setr owner ours", 0)?;
    playground.kill(lost)?;
    let (theirs, small) = (&leaders[..1], [PARTITIONS, ("DHT_REPLICATION", "1"), ("DHT_EXPECT_NODES", "1")]);
    let foreign = Process { grpc: lost.grpc.clone(), ..elsewhere(lost, &playground)? };
    let their_node = elsewhere(&nodes[0], &playground)?;
    let _theirs = [Server::start(&foreign, theirs, &small)?, Server::start(&their_node, theirs, &[])?];
    run(theirs, "setr owner theirs --timeout 30s", 0)?;

    // Each of these makes servers try all addresses.
    playground.kill(restarted)?;
    playground.kill(&nodes[0])?;
    let _again = [Server::start(restarted, &leaders, &[])?, Server::start(&nodes[0], &leaders, &[])?];
    let _new = Server::start(&elsewhere(&nodes[1], &playground)?, &leaders, &[])?;
    await_status(&leaders, "four nodes work, and the foreign server is named", |status| {
        let alive = status["nodes"].as_array().into_iter().flatten().filter(|node| node["alive"] == true);
        alive.count() == 4 && status["verdict"]["meaning"].to_string().contains("another cluster")
    })?;
    for _ in 0..10 {
        ensure!(run(&leaders, "getr owner --output raw", 0)?.stdout.starts_with(b"ours"));
    }
    ensure!(json(theirs, "nodes")?.as_array().map(Vec::len) == Some(1));
    run_refused(&leaders[..2], "getr owner --timeout 1s", UNAVAILABLE, &["no cluster has most of these addresses"])
}

/// The copy runs first, with a node missing. So it makes decisions, and its nodes get further than the original's. Its viewleaders
/// are silent at first, so its nodes look for relays.
#[test]
#[ignore = "slow"]
fn a_copy_of_a_cluster_never_touches_the_original() -> Result<()> {
    let playground = Playground::start(&[], &[PARTITIONS])?;
    let leaders = playground.leaders()?;
    run(&leaders, "range_insert 50", 0)?;
    let originals = [playground.kill_all(Role::Viewleader)?, playground.kill_all(Role::Storaged)?].concat();
    let copies = originals.iter().map(|it| elsewhere(it, &playground)).collect::<Result<Vec<_>>>()?;
    for (original, copy) in originals.iter().zip(&copies) {
        ensure!(Command::new("cp").arg("-a").args([&original.data_dir, &copy.data_dir]).status()?.success());
    }
    let of_copy: Vec<String> = copies[..3].iter().map(|process| process.grpc.clone()).collect();
    let start_copy = |process: &Process| {
        let moved = Vec::from_iter((process.role == Role::Viewleader).then_some(("DHT_ADDRESSES_CHANGED", "true")));
        Server::start(process, &of_copy, &moved)
    };
    let old_addresses = originals.iter().map(|it| TcpListener::bind(&it.grpc)).collect::<Result<Vec<_>, _>>()?;
    let its_leaders = copies[..3].iter().map(start_copy).collect::<Result<Vec<_>>>()?;
    await_condition("the copy's viewleaders listen", || Ok(of_copy.iter().all(|it| TcpStream::connect(it).is_ok())))?;
    its_leaders.iter().try_for_each(|server| signal(server.pid(), "STOP"))?;
    let its_nodes = copies[3..5].iter().map(start_copy).collect::<Result<Vec<_>>>()?;
    await_condition("the copy's nodes wait", || Ok(its_nodes.iter().all(|it| it.log().contains("waiting for a"))))?;
    std::thread::sleep(Duration::from_secs(1));
    its_leaders.iter().try_for_each(|server| signal(server.pid(), "CONT"))?;
    run(&of_copy, "setr first junk --timeout 30s", 0)?;
    await_status(&of_copy, "a node is dead", |status| status["health"] == "under-replicated")?;
    for old in old_addresses {
        old.set_nonblocking(true)?;
        ensure!(old.accept().is_err(), "the copy has connected to {}", old.local_addr()?);
    }

    let _original = originals.iter().map(|it| Server::start(it, &leaders, &[])).collect::<Result<Vec<_>>>()?;
    await_verdict(&leaders, ALL_RIGHT)?;
    let _late = start_copy(&copies[5])?;
    await_verdict(&of_copy, ALL_RIGHT)?;
    for key in (0..16).map(|number| format!("test{number}")) {
        run(&of_copy, &format!("setr {key} junk"), 0)?;
        run(&leaders, &format!("getr {key}"), NOT_FOUND)?;
    }
    run(&leaders, "getr first", NOT_FOUND)?;
    await_verdict(&leaders, ALL_RIGHT)?;
    [leaders, of_copy].iter().try_for_each(|cluster| run(cluster, "range_search 50", 0).map(drop))
}
