//! `add_server` and `rm_server`: one command for a change of the storage nodes, from the first step until all data has moved.

use crate::commands::operation::duties;
use crate::commands::operation::node::wait_until_empty;
use crate::commands::operation::rebalance::progress::replicas_left;
use crate::commands::trial::playground::additions::{self, Addition};
use crate::connection::admin::Admin;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{counted, print};
use crate::terminal::waiting;
use clap::Args;
use client::{Moves, Operation, Outlook};
use daemon::{Exit, Failure};
use indicatif::ProgressBar;
use rustix::process::{Pid, test_kill_process};
use serde_json::json;
use std::fs::OpenOptions;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::str::FromStr;
use std::time::Duration;
use tokio::process::{Child, Command};
use types::{Duty, Epoch, NodeId, NodeInfo, View};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, Args)]
pub(crate) struct RmServerFlags {
    /// The server: its address, its port, or its node ID such as n3.
    #[arg(value_name = "SERVER")]
    name: ServerName,
    /// Don't ask if the other servers are spread over too few zones or hosts.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "The server runs in the background, also after this command ends. `dhtctl rm_server` ends it. In a playground, it \
                  also stops and starts with the playground. For servers on other machines, see deploy/README.md."
)]
pub(crate) struct AddServerFlags {
    /// The address of the new server on this machine, or only its port.
    #[arg(value_name = "SERVER")]
    name: ServerName,
    /// The directory for its data. [default: in the playground's directory, or ~/.local/state/ringleader/PORT]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum ServerName {
    Id(NodeId),
    Address(String),
    Port(u16),
}

impl FromStr for ServerName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<ServerName, &'static str> {
        if let Some(id) = text.strip_prefix('n').and_then(|id| id.parse().ok()).filter(|id| *id > 0) {
            return Ok(ServerName::Id(NodeId(id)));
        }
        if let Ok(port) = text.parse::<u16>()
            && port > 0
        {
            return Ok(ServerName::Port(port));
        }
        match text.rsplit_once(':') {
            Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0) => {
                daemon::input::address(text).map(ServerName::Address).map_err(|_| "write an address as HOST:PORT")
            }
            _ => Err("expected an address such as 127.0.0.1:38003, a port, or a node ID such as n3"),
        }
    }
}

impl ServerName {
    fn fits(&self, node: &NodeInfo) -> bool {
        let addresses = [&node.address, &node.http_address];
        match self {
            ServerName::Id(id) => node.id == *id,
            ServerName::Address(address) => addresses.contains(&address),
            ServerName::Port(port) => addresses.iter().any(|address| port_of(address) == Some(*port)),
        }
    }

    /// # Errors
    /// If no server has this name, or several have.
    fn find<'a>(&self, view: &'a View) -> Result<&'a NodeInfo, Failure> {
        let found: Vec<&NodeInfo> =
            view.nodes.values().filter(|node| node.duty != Duty::Removed && self.fits(node)).collect();
        match found[..] {
            [node] => Ok(node),
            [] => Err(Failure::new(Exit::NotFound, "there is no such server; dhtctl nodes lists them")),
            [first, second, ..] => {
                let (first, second) = (first.id, second.id);
                Err(Failure::usage(format!("both {first} and {second} have this port; use the address or the ID")))
            }
        }
    }
}

fn port_of(address: &str) -> Option<u16> {
    address.rsplit_once(':')?.1.parse().ok()
}

pub(crate) async fn remove(globals: &GlobalFlags, flags: RmServerFlags) -> Result<Exit, Failure> {
    let admin = Admin::new(globals, &flags.cluster)?;
    let view = admin.view().await?;
    let server = flags.name.find(&view)?;
    let (node, address) = (server.id, server.address.clone());
    // The replicas of a dead server can only be rebuilt on others.
    if server.alive {
        let (epoch, ..) = duties::give(&admin, &[node], Duty::Draining, flags.yes).await?;
        wait_until_empty(&admin, &[node], epoch).await?;
    }
    let epoch = match duties::give(&admin, &[node], Duty::Removed, flags.yes).await {
        Ok((epoch, ..)) => epoch,
        Err(refused) if admin.view().await?.nodes.contains_key(&node) => return Err(refused),
        // It died when it was empty, so it is forgotten already.
        Err(_) => admin.view().await?.epoch,
    };
    wait_until_complete(&admin, epoch).await?;
    if admin.confirmed_view().await?.configurations.iter().any(|configuration| configuration.names(node)) {
        let why = admin.moves().await?.outlook.unfinished.into_iter().next().unwrap_or_default();
        return Err(Failure::unavailable(format!("{node} is removed, but its replicas are not rebuilt yet: {why}")));
    }
    print(
        globals.output,
        || format!("removed {node} at {address}; all its data is on other servers"),
        || json!({ "node": node.0, "address": address, "epoch": epoch.0 }),
        || vec![node.0.to_string()],
    )
}

pub(crate) async fn add(globals: &GlobalFlags, flags: AddServerFlags) -> Result<Exit, Failure> {
    let admin = Admin::new(globals, &flags.cluster)?;
    let address = match &flags.name {
        ServerName::Port(port) => format!("127.0.0.1:{port}"),
        ServerName::Address(address) => address.clone(),
        ServerName::Id(id) => return Err(Failure::usage(format!("a new server needs an address or a port, not {id}"))),
    };
    let view = admin.view().await?;
    let known = view.nodes.values().find(|node| node.address == address && node.duty != Duty::Removed);
    let node = match known {
        Some(node) if node.alive => {
            admin.operate(&Operation::SetDuty { node: node.id, duty: Duty::Active }).await?;
            node.id
        }
        known => {
            check_is_free_here(&address)?;
            let data_dir = flags.data_dir.and_then(|directory| std::path::absolute(directory).ok());
            let addition = Addition { address: address.clone(), data_dir, is_known: known.is_some() };
            if let Some((process, log)) = additions::request(&globals.leaders(&flags.cluster)?, &addition).await {
                let pid = Pid::from_raw(process.pid.cast_signed());
                wait_until_alive(&admin, &address, || pid.is_none_or(|pid| test_kill_process(pid).is_err()), &log)
                    .await?
            } else {
                let directory = addition.data_dir.map_or_else(|| default_directory(&address, known.is_some()), Ok)?;
                let mut server = start(&address, &directory, &globals.addresses(&flags.cluster)?.join(","))?;
                wait_until_alive(&admin, &address, || !matches!(server.try_wait(), Ok(None)), &log_of(&directory))
                    .await?
            }
        }
    };
    wait_until_complete(&admin, Epoch(0)).await?;
    // Moves also end if they can't go on, for example while another node is dead.
    let outlook = admin.moves_with_retries().await?.outlook;
    let view = admin.with_retries(async || admin.confirmed_view().await).await?;
    let held = view.configurations.iter().filter(|configuration| configuration.replicas.contains(&node)).count();
    print(
        globals.output,
        || format!("{node} at {address} {}", share_text(held, view.configurations.len(), &outlook)),
        || json!({ "node": node.0, "address": address, "partitions": held }),
        || vec![node.0.to_string()],
    )
}

/// What an added server has got, and then a line for each goal that the moves have not reached.
fn share_text(held: usize, all: usize, outlook: &Outlook) -> String {
    let unreached = Vec::from_iter(outlook.unfinished.iter().chain(&outlook.concessions));
    let share = format!("{held} of {}", counted(all, "partition"));
    let text = match held {
        0 => "has joined, but holds no partition".to_owned(),
        _ if unreached.is_empty() => format!("serves its share of the data: {share}"),
        _ => format!("has joined, and holds {share}"),
    };
    unreached.into_iter().fold(text, |text, line| format!("{text}\n{line}"))
}

/// # Errors
/// If the address belongs to another machine, or something else uses it.
fn check_is_free_here(address: &str) -> Result<(), Failure> {
    match TcpListener::bind(address) {
        Ok(_free) => Ok(()),
        Err(error) if error.kind() == ErrorKind::AddrNotAvailable => Err(Failure::usage(format!(
            "{address} is not an address of this machine; start the server there: dhtctl storaged --listen {address} \
             --leaders …"
        ))),
        Err(error) => Err(Failure::unavailable(format!("can't start a server at {address}: {error}"))),
    }
}

/// The newest directory of this port if its server only has to start again, otherwise a new one: the data of a removed server
/// can't be used again.
fn default_directory(address: &str, starts_again: bool) -> Result<PathBuf, Failure> {
    let port = port_of(address).unwrap_or_default();
    let variable = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
    let state =
        state.ok_or_else(|| Failure::usage("there is no home directory; choose a directory with --data-dir"))?;
    let name = |count: u32| state.join("ringleader").join(format!("{port}-{count}"));
    let new = (1..).find(|count| !name(*count).exists()).unwrap_or(1);
    Ok(name(if starts_again { new.saturating_sub(1).max(1) } else { new }))
}

fn log_of(directory: &Path) -> PathBuf {
    directory.with_extension("log")
}

/// Starts a server that goes on after this program ends.
fn start(address: &str, directory: &Path, leaders: &str) -> Result<Child, Failure> {
    let cannot = |error: std::io::Error| Failure::unavailable(format!("can't start a server: {error}"));
    std::fs::create_dir_all(directory).map_err(cannot)?;
    let log = OpenOptions::new().create(true).append(true).open(log_of(directory)).map_err(cannot)?;
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    Command::new(std::env::current_exe().map_err(cannot)?)
        .arg("storaged")
        .arg(format!("--data-dir={}", directory.display()))
        .arg(format!("--listen={address}"))
        .arg(format!("--http={host}:0"))
        .arg(format!("--leaders={leaders}"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::from(log))
        .process_group(0)
        .spawn()
        .map_err(cannot)
}

async fn wait_until_alive(
    admin: &Admin,
    address: &str,
    mut has_ended: impl FnMut() -> bool,
    log: &Path,
) -> Result<NodeId, Failure> {
    loop {
        let view = admin.view().await?;
        let is_there = |node: &&NodeInfo| node.address == address && node.alive && node.duty != Duty::Removed;
        if let Some(node) = view.nodes.values().find(is_there) {
            return Ok(node.id);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        if has_ended() {
            let why = std::fs::read_to_string(log).ok().and_then(|log| log.lines().last().map(str::to_owned));
            let why = why.unwrap_or_else(|| format!("see {}", log.display()));
            return Err(Failure::unavailable(format!("the server ended: {why}")));
        }
    }
}

/// Waits until nothing has to move any more.
async fn wait_until_complete(admin: &Admin, since: Epoch) -> Result<(), Failure> {
    let bar = waiting::take_terminal().then(ProgressBar::new_spinner);
    let show = |moves: &Moves| {
        let Some(bar) = &bar else { return };
        let blocked = moves.underway.iter().find_map(|moving| moving.blocked.clone());
        bar.set_message(blocked.unwrap_or_else(|| format!("{} to move", counted(replicas_left(moves), "replica"))));
        bar.tick();
    };
    admin.wait_until_complete(since, show).await?;
    bar.iter().for_each(ProgressBar::finish_and_clear);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::inspection::nodes::tests::node;
    use types::{ClusterId, PartitionCount};

    /// Guards against "serves its share" for a server that has got less, or nothing.
    #[test]
    fn an_added_server_is_said_to_hold_what_it_holds() {
        let mut outlook = Outlook::default();
        assert_eq!(share_text(12, 16, &outlook), "serves its share of the data: 12 of 16 partitions");
        assert_eq!(share_text(0, 1, &outlook), "has joined, but holds no partition");
        outlook.unfinished.push("n2 is dead".into());
        assert_eq!(share_text(0, 16, &outlook), "has joined, but holds no partition\nn2 is dead");
        assert_eq!(share_text(3, 16, &outlook), "has joined, and holds 3 of 16 partitions\nn2 is dead");
    }

    /// Guards against removing another server than the one that was named.
    #[test]
    fn a_server_is_found_by_address_port_or_id() {
        let mut view = View::new(ClusterId(1), PartitionCount::new(1).unwrap(), 1);
        view.nodes = [node(1, true), node(2, true)].map(|node| (node.id, node)).into_iter().collect();
        let find = |name: &str| name.parse::<ServerName>().unwrap().find(&view).map(|node| node.id.0);
        for name in ["38002", "13802", "127.0.0.1:38002", "n2"] {
            assert_eq!(find(name), Ok(2), "{name}");
        }
        assert_eq!(find("2").unwrap_err().exit, Exit::NotFound, "a number is a port");
        for wrong in ["", "0", "n0", "host", ":1", "host:x", "70000"] {
            assert!(wrong.parse::<ServerName>().is_err(), "{wrong}");
        }
    }
}
