//! Clients transfer money between accounts while nodes are killed, paused, added and removed. The total must never
//! change, and no refused transfer may take effect.

#![allow(clippy::print_stderr, reason = "whoever runs it for ten minutes wants to know what was done in them")]

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use client::{Client, Configure, Error, Found, Leaders, Operation, Options};
use e2e::playground::{Playground, signal};
use e2e::storage_node::StorageNode;
use e2e::{Role, await_health, insist, is_long_run};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use types::{Condition, Duty, Transaction, TransactionOperation};

const ACCOUNTS: u64 = 100;
const CLIENTS: u64 = 64;
const EACH: i64 = 1_000;
/// Small log segments, so that logs are trimmed often.
const SMALL_SEGMENTS: &[(&str, &str)] = &[("DHT_SEGMENT_SIZE", "2MiB")];

fn duration() -> Duration {
    Duration::from_secs(if is_long_run() { 180 } else { 15 })
}

fn account(number: u64) -> Bytes {
    Bytes::from(format!("account-{number}"))
}

/// An account holds its balance and the number of the last transfer.
fn holding(balance: i64, transfer: u64) -> Bytes {
    Bytes::from(format!("{balance} {transfer}"))
}

fn held(found: Option<&Found>) -> Result<(i64, u64)> {
    let text = std::str::from_utf8(&found.context("an account is missing")?.value)?;
    let (balance, transfer) = text.split_once(' ').context("an account has a malformed value")?;
    Ok((balance.parse()?, transfer.parse()?))
}

/// What all clients share.
#[derive(Default)]
struct Bank {
    stop: AtomicBool,
    transfers: AtomicU64,
    done: AtomicU64,
    unknown: AtomicU64,
    audits: AtomicU64,
    /// Transfers that were answered as having no effect.
    refused: Mutex<BTreeSet<u64>>,
    /// Transfers whose writes a client has read.
    seen: Mutex<BTreeSet<u64>>,
}

impl Bank {
    fn see(&self, transfer: u64) {
        self.seen.lock().expect("no thread panics while it holds the lock").insert(transfer);
    }

    fn refuse(&self, transfer: u64) {
        self.refused.lock().expect("no thread panics while it holds the lock").insert(transfer);
    }
}

async fn teller(client: Client, bank: Arc<Bank>, number: u64) -> Result<()> {
    let mut random = fastrand::Rng::with_seed(number);
    while !bank.stop.load(Ordering::Relaxed) {
        let (from, to) = (random.u64(..ACCOUNTS), random.u64(..ACCOUNTS));
        if from == to {
            continue;
        }
        let keys = [account(from), account(to)];
        let found = match client.read_together(&keys).await {
            Ok(found) => found,
            Err(Error::NotDone { .. }) => continue,
            Err(error) => return Err(error.into()),
        };
        let (has, writer) = held(found[0].as_ref())?;
        bank.see(writer);
        let (had, writer) = held(found[1].as_ref())?;
        bank.see(writer);
        let amount = random.i64(0..50);
        if has < amount {
            continue;
        }
        let transfer = bank.transfers.fetch_add(1, Ordering::Relaxed) + 1;
        let unchanged = keys
            .iter()
            .zip(&found)
            .filter_map(|(key, found)| Some((key.clone(), Condition::Version(found.as_ref()?.version))));
        let [from, to] = keys.clone();
        let transaction = Transaction {
            conditions: unchanged.collect(),
            then: vec![
                TransactionOperation::Put { key: from, value: holding(has - amount, transfer) },
                TransactionOperation::Put { key: to, value: holding(had + amount, transfer) },
            ],
            ..Transaction::default()
        };
        match client.transact(transaction).await {
            Ok(transacted) if transacted.succeeded => drop(bank.done.fetch_add(1, Ordering::Relaxed)),
            Ok(_) | Err(Error::NotDone { .. }) => bank.refuse(transfer),
            Err(Error::Unknown { .. }) => drop(bank.unknown.fetch_add(1, Ordering::Relaxed)),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// The total of all accounts.
async fn audit(client: &Client, bank: &Bank) -> Result<i64> {
    let accounts: Vec<Bytes> = (0..ACCOUNTS).map(account).collect();
    let mut sum = 0;
    for found in &client.read_together(&accounts).await? {
        let (balance, transfer) = held(found.as_ref())?;
        bank.see(transfer);
        sum += balance;
    }
    Ok(sum)
}

async fn auditor(client: Client, bank: Arc<Bank>) -> Result<()> {
    while !bank.stop.load(Ordering::Relaxed) {
        match audit(&client, &bank).await {
            Ok(sum) => {
                ensure!(sum == ACCOUNTS as i64 * EACH, "the total is {sum}");
                bank.audits.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) if matches!(error.downcast_ref(), Some(Error::NotDone { .. })) => {}
            Err(error) => return Err(error),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// Guards against a transfer that is visible only partly, takes effect twice, or takes effect although it was refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn transfers_never_change_the_total() -> Result<()> {
    let playground = Playground::start(&["--restart"], SMALL_SEGMENTS)?;
    let result = transfer(&playground).await;
    result.with_context(|| playground.log_tails())
}

async fn transfer(playground: &Playground) -> Result<()> {
    let addresses = playground.leaders()?;
    let client = Client::connect(&addresses, Options::default()).await?;
    let leaders = Leaders::new(&addresses)?;
    let configure = Operation::Configure(Configure { moves_per_node: Some(8), ..Configure::default() });
    insist(|| leaders.operate(&configure)).await?;
    for number in 0..ACCOUNTS {
        client.put(account(number), holding(EACH, 0), Condition::None).await?;
    }
    let bank = Arc::new(Bank::default());
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        clients.spawn(teller(client.clone(), bank.clone(), number));
    }
    for _ in 0..2 {
        clients.spawn(auditor(client.clone(), bank.clone()));
    }
    let until = Instant::now() + duration();
    let disturbed = disturb(playground, &addresses, &leaders, &client, until);
    // Keep the additional node until the end. Its data would only move again after ten minutes.
    let _guest = tokio::select! {
        disturbed = disturbed => disturbed?,
        Some(ended) = clients.join_next() => {
            ended??;
            bail!("a client has ended too early");
        }
    };
    // On a slow machine, the faults may have left no time for an audit among the transfers.
    let until = Instant::now() + Duration::from_secs(60);
    while bank.audits.load(Ordering::Relaxed) == 0 && Instant::now() < until {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    bank.stop.store(true, Ordering::Relaxed);
    while let Some(ended) = clients.join_next().await {
        ended??;
    }
    await_health(&client).await?;
    let sum = audit(&client, &bank).await.context("the last audit")?;
    ensure!(sum == ACCOUNTS as i64 * EACH, "at the end the total is {sum}");
    let (seen, refused) = (bank.seen.lock().expect("all have ended"), bank.refused.lock().expect("all have ended"));
    if let Some(both) = seen.intersection(&refused).next() {
        bail!("transfer {both} was refused, but took effect");
    }
    let (done, audits) = (bank.done.load(Ordering::Relaxed), bank.audits.load(Ordering::Relaxed));
    ensure!(done > 0 && audits > 0, "{done} transfers and {audits} audits prove nothing");
    eprintln!(
        "{done} transfers done, {} refused, {} unknown; {audits} audits",
        refused.len(),
        bank.unknown.load(Ordering::Relaxed)
    );
    Ok(())
}

/// Kills, pauses, adds and removes nodes, one after the other. Returns the additional node, if it is there at the end.
async fn disturb(
    playground: &Playground,
    addresses: &[String],
    leaders: &Leaders,
    client: &Client,
    until: Instant,
) -> Result<Option<StorageNode>> {
    let mut guest: Option<StorageNode> = None;
    for round in 0usize.. {
        if Instant::now() >= until {
            break;
        }
        let role = if round % 5 == 4 { Role::Viewleader } else { Role::Storaged };
        let candidates = playground.of(role)?;
        let victim = &candidates[round % candidates.len()];
        match round % 4 {
            0 | 2 => {
                playground.kill(victim)?;
                playground.await_restart(victim)?;
            }
            1 => {
                signal(victim.pid, "STOP")?;
                tokio::time::sleep(Duration::from_millis(1_500)).await;
                signal(victim.pid, "CONT")?;
            }
            _ => match guest.take() {
                None => {
                    let directory = playground.directory().join(format!("guest-{round}"));
                    guest = Some(StorageNode::start(addresses, directory, SMALL_SEGMENTS)?);
                }
                Some(node) => {
                    let status = node.registered(leaders).await?;
                    let drain = Operation::SetDuty { node: status.info.id, duty: Duty::Draining };
                    // The viewleaders may be without a leader for a moment. And a node that was just restarted may
                    // still count as dead, so that no other node can leave.
                    let until = Instant::now() + Duration::from_secs(60);
                    while let Err(error) = leaders.operate(&drain).await {
                        let passes = matches!(
                            error,
                            Error::NoViewleader { .. } | Error::ViewleaderUnavailable { .. } | Error::NotDone { .. }
                        );
                        ensure!(passes && Instant::now() < until, "{error}");
                        tokio::time::sleep(Duration::from_millis(200)).await;
                    }
                    // Kill the drained node. The next additional node is a new one.
                    await_health(client).await.with_context(|| format!("after the drain in round {round}"))?;
                    drop(node);
                }
            },
        }
        // The next fault must be the only one.
        await_health(client).await.with_context(|| format!("after fault {round}"))?;
    }
    Ok(guest)
}
