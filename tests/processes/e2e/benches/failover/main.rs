//! Measures how long clients wait when a part of the cluster fails, and whether the viewleaders take a busy cluster for
//! a broken one.
//!
//!     cargo bench -p e2e --bench failover                      # everything
//!     cargo bench -p e2e --bench failover -- stopped           # only the failures with this word in their name
//!     cargo bench -p e2e --bench failover -- "false alarms"
//!
//! A killed process closes its connections, so others notice at once. A stopped one (SIGSTOP) leaves them open, like a
//! machine that loses its power or its network.

#![allow(clippy::print_stdout, reason = "this is a program that prints")]

mod false_alarms;
mod lease_client;
mod transactions;

use anyhow::{Context, Result, bail};
use client::{Client, Leaders, Options};
use e2e::playground::signal;
use e2e::{Load, Playground, Process, Role, await_health};
use lease_client::LeaseClient;
use std::time::Duration;

const ROUNDS: usize = 5;
const WRITERS: u64 = 16;
/// Enough writes before and after each failure.
const WRITES_AROUND_A_FAILURE: u64 = 4_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Victims {
    Nobody,
    StorageNode,
    LeadingViewleader,
    /// A machine that runs both.
    Both,
}

/// The signals that they get. Stopped processes are killed when the measurement is over.
const KILL: &str = "KILL";
const STOP: &str = "STOP";

const FAILURES: [(&str, Victims, &str); 6] = [
    ("nothing, for comparison", Victims::Nobody, KILL),
    ("storage node killed", Victims::StorageNode, KILL),
    ("storage node stopped", Victims::StorageNode, STOP),
    ("leading viewleader killed", Victims::LeadingViewleader, KILL),
    ("leading viewleader stopped", Victims::LeadingViewleader, STOP),
    ("both on one machine, stopped", Victims::Both, STOP),
];

const TRANSACTIONS: [(&str, &str); 2] =
    [("storage node killed, transactions", KILL), ("storage node stopped, transactions", STOP)];

/// The cluster, and everything that the measurements need to talk to it.
struct Cluster {
    playground: Playground,
    client: Client,
    leaders: Leaders,
}

#[tokio::main]
async fn main() -> Result<()> {
    let words: Vec<String> = e2e::bench_arguments().collect();
    let is_wanted = |name: &str| words.is_empty() || words.iter().any(|word| name.contains(word.as_str()));
    let cluster = Cluster::start().await?;
    println!("| | Keys: median (ms) | Worst | Leases and locks: median (ms) | Worst |");
    println!("| --- | --- | --- | --- | --- |");
    for (name, victims, how) in FAILURES.into_iter().filter(|(name, ..)| is_wanted(name)) {
        let (mut keys, mut leases) = (Vec::new(), Vec::new());
        for round in 0..ROUNDS {
            let waited = cluster.fail(victims, how, round).await.with_context(|| format!("{name}, round {round}"))?;
            keys.push(waited.0);
            leases.push(waited.1);
        }
        println!("| {name} | {} | {} |", summary(&mut keys), summary(&mut leases));
    }
    for (name, how) in TRANSACTIONS.into_iter().filter(|(name, _)| is_wanted(name)) {
        let mut keys = Vec::new();
        for round in 0..ROUNDS {
            keys.push(
                transactions::fail(&cluster, how, round).await.with_context(|| format!("{name}, round {round}"))?,
            );
        }
        println!("| {name} | {} | | |", summary(&mut keys));
    }
    // Nodes that have restarted often are avoided for a while. When that ends, the view rightly changes.
    drop(cluster);
    if is_wanted("false alarms") {
        false_alarms::count(&Cluster::start().await?).await?;
    }
    Ok(())
}

/// Two cells of the table: the median and the worst.
fn summary(waited: &mut [Duration]) -> String {
    waited.sort_unstable();
    format!("{} | {}", waited[waited.len() / 2].as_millis(), waited[waited.len() - 1].as_millis())
}

impl Cluster {
    async fn start() -> Result<Cluster> {
        let playground = Playground::start(&["--restart"], &[])?;
        let addresses = playground.leaders()?;
        let client = Client::connect(&addresses, Options::default()).await?;
        Ok(Cluster { playground, client, leaders: Leaders::new(&addresses)? })
    }

    /// Waits until the next failure is the only one: all servers are up, and every replica is where it should be.
    async fn ready(&self) -> Result<()> {
        await_health(&self.client).await?;
        let mut missing = String::new();
        for _ in 0..3_000 {
            let status = e2e::insist(|| self.leaders.status()).await?;
            let moves = e2e::insist(|| self.leaders.moves(None)).await?;
            let serving =
                status.members.iter().filter(|member| ["leader", "follower"].contains(&&*member.role)).count();
            if serving == self.playground.of(Role::Viewleader)?.len() && moves.complete {
                return Ok(());
            }
            missing = format!("{serving} viewleaders serve, {} primaries have to change", moves.handovers);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        bail!("the cluster does not settle: {missing}")
    }

    async fn leading_viewleader(&self) -> Result<Process> {
        let members = e2e::insist(|| self.leaders.status()).await?.members;
        let leader = members.into_iter().find(|member| member.role == "leader").context("the group has no leader")?;
        let mut processes = self.playground.of(Role::Viewleader)?.into_iter();
        processes.find(|process| process.grpc == leader.address).context("the leader is not in cluster.json")
    }

    /// A storage node, another one in each round.
    fn storage_node(&self, round: usize) -> Result<Process> {
        let mut nodes = self.playground.of(Role::Storaged)?;
        Ok(nodes.swap_remove(round % nodes.len()))
    }

    /// Brings the victims back after a measurement.
    fn restore(&self, victims: &[Process], how: &str) -> Result<()> {
        for victim in victims {
            if how == STOP {
                self.playground.kill(victim)?;
            }
            self.playground.await_restart(victim)?;
        }
        Ok(())
    }

    /// Returns how long clients of keys waited, and how long clients of leases did.
    async fn fail(&self, victims: Victims, how: &str, round: usize) -> Result<(Duration, Duration)> {
        self.ready().await?;
        let victims = match victims {
            Victims::Nobody => Vec::new(),
            Victims::StorageNode => vec![self.storage_node(round)?],
            Victims::LeadingViewleader => vec![self.leading_viewleader().await?],
            Victims::Both => vec![self.leading_viewleader().await?, self.storage_node(round)?],
        };
        let mut leases = LeaseClient::start(&self.playground.leaders()?).await?;
        let mut keys = Load::start(&self.client, WRITERS);
        keys.progress(WRITES_AROUND_A_FAILURE).await?;
        for victim in &victims {
            signal(victim.pid, how)?;
        }
        keys.progress(WRITES_AROUND_A_FAILURE).await?;
        leases.progress().await?;
        let leases = leases.stop().await?;
        let keys = keys.stop_and_check(&self.client).await?.longest_gap;
        self.restore(&victims, how)?;
        Ok((keys, leases))
    }
}
