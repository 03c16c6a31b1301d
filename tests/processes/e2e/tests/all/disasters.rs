//! P33 (a new group), and a group whose addresses have all changed.

use anyhow::{Context, Result, ensure};
use client::{Client, Connector, Leaders, Options};
use e2e::dhtctl_commands::exit_code::{DENIED, USAGE};
use e2e::dhtctl_commands::{command, drain, json, run, run_refused};
use e2e::playground::await_condition;
use e2e::{Load, Playground, Process, Role, Server, await_health, free_address, insist};
use serde_json::Value;
use std::time::Duration;
use types::Condition;

const PARTITIONS: (&str, &str) = ("DHT_PARTITIONS", "16");

/// A load whose cluster is gone ends within this timeout.
fn impatient() -> Options {
    Options { timeout: Duration::from_secs(2) }
}

async fn connect_encrypted(playground: &Playground, leaders: &[String], options: Options) -> Result<Client> {
    let leaders = Leaders::through(Connector::new(None, playground.credentials()?), leaders)?;
    insist(|| Client::connect_through(leaders.clone(), options.clone())).await
}

fn lose_viewleaders(playground: &Playground) -> Result<()> {
    playground
        .kill_all(Role::Viewleader)?
        .iter()
        .try_for_each(|process| Ok(std::fs::remove_dir_all(&process.data_dir)?))
}

fn recover_line(viewleader: &Process, nodes: &[Process]) -> String {
    let from: Vec<String> = nodes.iter().map(|node| format!("--from {}", node.data_dir.display())).collect();
    let (directory, address) = (viewleader.data_dir.display(), &viewleader.grpc);
    format!("recover --new-viewleader {directory} --advertise {address} {}", from.join(" "))
}

fn text(leaders: &[String], line: &str) -> Result<String> {
    Ok(String::from_utf8(run(leaders, &format!("--output raw {line}"), 0)?.stdout)?.trim().to_owned())
}

fn fencing_token(leaders: &[String], flags: &str) -> Result<u64> {
    Ok(text(leaders, &format!("{flags} lock test -- printenv DHT_LOCK_TOKEN"))?.parse()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn an_encrypted_cluster_loses_all_viewleaders_under_load_during_a_move() -> Result<()> {
    let playground = Playground::start(&["--secure", "--storage", "4"], &[PARTITIONS])?;
    let (leaders, identity) = (playground.leaders()?, playground.directory().join("identity"));
    let as_admin = format!("--identity-dir {}", identity.display());
    let dhtctl = |line: &str| text(&leaders, &format!("{as_admin} {line}"));
    let client = connect_encrypted(&playground, &leaders, Options::default()).await?;
    for key in 0..160 {
        insist(|| client.put(format!("large-{key}"), vec![b'x'; 40_000], Condition::None)).await?;
    }
    dhtctl("user add ann --allow read:app/")?;
    let lease: u64 = dhtctl("lease grant 1h")?.parse()?;
    dhtctl(&format!("setr of-a-lease yes --lease {lease}"))?;
    let token = fencing_token(&leaders, &as_admin)?;
    let mut load = Load::start(&connect_encrypted(&playground, &leaders, impatient()).await?, 8);
    dhtctl("cluster set rebalance-rate 64KiB")?;
    drain(&leaders, &format!("n4 {as_admin}"))?;
    load.progress(300).await?;
    lose_viewleaders(&playground)?;
    load.progress(300).await?;
    let nodes = playground.kill_all(Role::Storaged)?;
    let written = load.stop().await?;

    let summary: Value =
        serde_json::from_str(&dhtctl(&format!("recover --summarise {}", nodes[0].data_dir.display()))?)?;
    let configurations = summary["summary"]["view"]["configurations"].as_array().context("a view")?;
    ensure!(configurations.iter().any(|it| !it["learner"].is_null()), "no move was under way: {configurations:?}");
    std::fs::remove_dir_all(&identity)?;
    let viewleader = playground.of(Role::Viewleader)?.remove(0);
    let founded = json(&leaders, &format!("{as_admin} {} --yes", recover_line(&viewleader, &nodes)))?;
    ensure!(founded["may_be_lost"] == serde_json::json!([]) && founded["encrypted"] == true, "{founded}");
    let format: u32 = std::fs::read_to_string(viewleader.data_dir.join("FORMAT"))?.trim().parse()?;
    ensure!(format == types::ProtocolLevel::NEWEST.format(), "the new group has lost the protocol level");
    let host = [("DHT_IDENTITY_DIR", identity.to_str().context("a path in UTF-8")?)];
    let mut servers = vec![Server::start(&viewleader, &[], &host)?];
    for node in &nodes {
        std::fs::remove_file(node.data_dir.join("credentials"))?;
        servers.push(Server::start(node, &leaders[..1], &host)?);
    }

    let logs = || servers.iter().map(Server::log).collect::<String>();
    let client = connect_encrypted(&playground, &leaders[..1], Options::default()).await.with_context(logs)?;
    await_health(&client).await.with_context(logs)?;
    ensure!(written.check(&client).await?.writes >= 600);
    ensure!(dhtctl("user list")?.contains("ann"));
    ensure!(fencing_token(&leaders, &as_admin)? > token + 1_000_000);
    ensure!(dhtctl("lease grant 1h")?.parse::<u64>()? > lease + 1_000_000);
    let has_ended = || Ok(command(&leaders, &format!("{as_admin} getr of-a-lease")).output()?.status.code() == Some(1));
    await_condition("the key of the lease is gone", has_ended)?;
    dhtctl("cluster set rebalance-rate 0")?;
    dhtctl("rebalance status --watch")?;
    written.check(&client).await?;
    let drained = types::NodeId(4);
    ensure!(
        connect_encrypted(&playground, &leaders[..1], impatient())
            .await?
            .view()
            .configurations
            .iter()
            .all(|it| !it.replicas.contains(&drained))
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_new_group_is_guarded_and_says_what_may_be_lost() -> Result<()> {
    let playground = Playground::start(&["--leaders", "1"], &[PARTITIONS])?;
    let (leaders, old) = (playground.leaders()?, playground.of(Role::Viewleader)?.remove(0));
    let new = Process { data_dir: playground.directory().join("new"), ..old.clone() };
    run(&leaders, "range_insert 100", 0)?;
    let nodes = playground.of(Role::Storaged)?;
    ensure!(!command(&leaders, &format!("{} --yes", recover_line(&new, &nodes))).output()?.status.success());
    playground.kill_all(Role::Storaged)?;
    run_refused(&leaders, &format!("{} --yes", recover_line(&new, &nodes)), DENIED, &["still running"])?;
    playground.kill(&old)?;
    ensure!(!command(&leaders, &format!("{} --yes", recover_line(&old, &nodes))).output()?.status.success());

    // An empty viewleader is what an orchestrator starts by itself. The nodes must not advise to give up their data.
    let empty = Server::start(&Process { data_dir: playground.directory().join("empty"), ..old }, &leaders, &[])?;
    Server::start(&nodes[0], &leaders, &[])?.ensure_refused(DENIED, &["--new-viewleader"])?;
    drop(empty);

    let said =
        |nodes| Ok::<_, anyhow::Error>(String::from_utf8(run(&leaders, &recover_line(&new, nodes), USAGE)?.stderr)?);
    let (of_one, of_two) = (said(&nodes[..1])?, said(&nodes[..2])?);
    ensure!(of_one.contains("16 partitions") && of_one.contains("LOST"), "{of_one}");
    ensure!(of_two.contains("Missing") && !of_two.contains("LOST"), "{of_two}");
    json(&leaders, &format!("{} --yes", recover_line(&new, &nodes[..2])))?;
    let _viewleader = Server::start(&new, &[], &[])?;
    let _nodes = nodes.iter().map(|node| Server::start(node, &leaders, &[])).collect::<Result<Vec<_>>>()?;
    await_health(&insist(|| Client::connect(&leaders, Options::default())).await?).await?;
    run(&leaders, "range_search 100", 0).map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_cluster_continues_at_other_addresses() -> Result<()> {
    let playground = Playground::start(&[], &[PARTITIONS])?;
    let old_leaders = playground.leaders()?;
    run(&old_leaders, "range_insert 100", 0)?;
    let token = fencing_token(&old_leaders, "")?;
    let moved = |process| Ok(Process { grpc: free_address()?, http: free_address()?, ..process });
    let move_all = |role| playground.kill_all(role)?.into_iter().map(moved).collect::<Result<Vec<_>>>();
    let (viewleaders, nodes) = (move_all(Role::Viewleader)?, move_all(Role::Storaged)?);
    // The order of the list does not matter.
    let leaders: Vec<String> = viewleaders.iter().rev().map(|process| process.grpc.clone()).collect();
    Server::start(&viewleaders[0], &leaders, &[])?.ensure_refused(USAGE, &["--addresses-changed"])?;
    for variables in [&[("DHT_ADDRESSES_CHANGED", "true")][..], &[]] {
        let start = |process: &Process| {
            Server::start(process, &leaders, if process.role == Role::Viewleader { variables } else { &[] })
        };
        let servers = viewleaders.iter().chain(&nodes).map(start).collect::<Result<Vec<_>>>()?;
        let logs = || servers.iter().map(Server::log).collect::<String>();
        let client = insist(|| Client::connect(&leaders, Options::default())).await.with_context(logs)?;
        await_health(&client).await.with_context(logs)?;
        run(&leaders, "range_search 100", 0)?;
        ensure!(fencing_token(&leaders, "")? > token);
        await_condition("the members have their new addresses", || {
            let members = json(&leaders, "leaders")?.to_string();
            Ok(leaders.iter().all(|new| members.contains(new)) && !old_leaders.iter().any(|old| members.contains(old)))
        })?;
    }
    Ok(())
}
