//! Clients transfer money between accounts in transactions and read all accounts at once. Money must neither appear nor
//! disappear, and a failed transfer must never become visible.

use super::contract::never_read_back;
use super::request_outcome::RequestOutcome;
use super::timed_request::{ask, timed};
use super::workload_client::Competition;
use super::{Workload, WorkloadClient};
use crate::error::Error;
use crate::waits::Needs;
use bytes::Bytes;
use check::bank::{Account, Action, Transaction};
use check::report::WorkloadResult;
use client::{Client, Found};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const ACCOUNTS: u64 = 12;
/// The balance of an account that has never been written.
const AT_BEGIN: i64 = 1_000;
const AMOUNT_MAX: u64 = 50;
/// One operation in this many reads all accounts.
const READS_ONE_IN: usize = 3;

struct BankWorkload {
    prefix: String,
    transfers: AtomicU64,
    history: Mutex<Vec<Transaction>>,
    /// The accounts after the run, once they have been read.
    at_end: Mutex<Option<BTreeMap<u64, Account>>>,
}

pub(super) fn make(prefix: &str) -> Arc<dyn Workload> {
    Arc::new(BankWorkload {
        prefix: prefix.to_owned(),
        transfers: AtomicU64::new(0),
        history: Mutex::default(),
        at_end: Mutex::default(),
    })
}

impl Workload for BankWorkload {
    fn client(self: Arc<Self>, mut worker: WorkloadClient) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            while worker.next().await {
                match worker.random.below(READS_ONE_IN) {
                    0 => self.read_all(&worker).await,
                    _ => self.transfer(&mut worker).await,
                }
            }
        })
    }

    fn read_back<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let found = client.read_together(&self.all()).await?;
            *self.at_end.lock() = Some(accounts(&found));
            Ok(())
        })
    }

    fn verdict(&self, name: &str) -> WorkloadResult {
        let mut history = self.history.lock().clone();
        let at_end = self.at_end.lock().clone();
        let Some(at_end) = at_end else {
            return never_read_back(name, history.len());
        };
        let operations = history.len() as u64;
        history.push(Transaction {
            client: u64::MAX,
            called_at: u64::MAX - 1,
            answered_at: Some(u64::MAX),
            action: Action::Read(at_end),
            outcome: check::Outcome::Done,
        });
        let at_begin = (0..ACCOUNTS).map(|account| (account, AT_BEGIN)).collect();
        WorkloadResult::judged(name, operations, &check::bank::check(&at_begin, &history))
    }

    fn effects(&self) -> usize {
        let history = self.history.lock();
        let is_done = |transaction: &&Transaction| transaction.outcome == check::Outcome::Done;
        history.iter().filter(is_done).filter(|it| matches!(it.action, Action::Transfer { .. })).count()
    }
}

impl BankWorkload {
    fn keys(&self) -> Vec<String> {
        (0..ACCOUNTS).map(|account| self.key(account)).collect()
    }

    fn key(&self, account: u64) -> String {
        format!("{}account-{account}", self.prefix)
    }

    fn all(&self) -> Vec<Bytes> {
        self.keys().into_iter().map(Bytes::from).collect()
    }

    async fn read_all(&self, worker: &WorkloadClient) {
        let keys = self.all();
        let read = ask(worker, worker.needs(&keys), worker.client.read_together(&keys), Competition::ForKeys).await;
        // A failed read proves nothing.
        let RequestOutcome::Done(found) = &read.outcome else { return };
        self.record(Transaction {
            client: worker.number,
            called_at: read.called_us,
            answered_at: Some(read.answered_us),
            action: Action::Read(accounts(found)),
            outcome: check::Outcome::Done,
        });
    }

    /// Reads two accounts and transfers money between them if neither has changed in the meantime.
    async fn transfer(&self, worker: &mut WorkloadClient) {
        let from = worker.random.below(ACCOUNTS as usize) as u64;
        let to = (from + 1 + worker.random.below(ACCOUNTS as usize - 1) as u64) % ACCOUNTS;
        let amount = 1 + worker.random.below(AMOUNT_MAX as usize) as i64;
        let keys = [Bytes::from(self.key(from)), Bytes::from(self.key(to))];
        // Other transactions lock these accounts together with any others.
        let needs = Needs { of_lock_holders: worker.partitions_of(&self.keys()), ..worker.needs(&keys) };
        let read = timed(worker, needs.clone(), worker.client.read_together(&keys)).await;
        let RequestOutcome::Done(found) = read.outcome else { return };
        let id = 1 + self.transfers.fetch_add(1, Ordering::Relaxed);
        let mut transaction = worker.client.transaction();
        for ((key, found), change) in keys.into_iter().zip(&found).zip([-amount, amount]) {
            let balance = account(found.as_ref()).balance.saturating_add(change);
            transaction = match found {
                Some(found) => transaction.if_version(key.clone(), found.version),
                None => transaction.if_absent(key.clone()),
            };
            transaction = transaction.put(key, format!("{balance} {id}"));
        }
        let committed = timed(worker, needs, transaction.commit()).await;
        let outcome = match &committed.outcome {
            RequestOutcome::Done(transacted) if !transacted.succeeded => check::Outcome::NotDone,
            outcome => outcome.checked(),
        };
        self.record(Transaction {
            client: worker.number,
            called_at: committed.called_us,
            answered_at: committed.answered_at(),
            action: Action::Transfer { id, from, to, amount },
            outcome,
        });
    }

    fn record(&self, transaction: Transaction) {
        self.history.lock().push(transaction);
    }
}

fn accounts(found: &[Option<Found>]) -> BTreeMap<u64, Account> {
    (0..).zip(found.iter().map(|found| account(found.as_ref()))).collect()
}

/// An account contains its balance and the ID of its last transfer. Any other value becomes an impossible balance,
/// which the checker reports.
fn account(found: Option<&Found>) -> Account {
    let Some(found) = found else {
        return Account { balance: AT_BEGIN, transfers: Vec::new() };
    };
    let read = std::str::from_utf8(&found.value).ok().and_then(|text| {
        let (balance, transfer) = text.split_once(' ')?;
        Some(Account { balance: balance.parse().ok()?, transfers: vec![transfer.parse().ok()?] })
    });
    read.unwrap_or(Account { balance: i64::MIN, transfers: Vec::new() })
}
