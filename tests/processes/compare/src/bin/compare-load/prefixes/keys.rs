//! The keys that the loads use.

use super::keyspace::{Keyspace, balance};
use anyhow::{Result, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};

pub(super) const GROUPS: usize = 1000;
pub(super) const GROUP_KEYS: usize = 10;
/// The prefix of all groups without a hash tag.
pub(super) const ALL_GROUPS: &str = "groups/";
pub(super) const TAGGED_BANK: Bank = Bank { prefix: "{bank}/", accounts: 10_000 };
pub(super) const SMALL_BANK: Bank = Bank { prefix: "bank/", accounts: 10 };
/// No load reads these.
const BYSTANDERS: Bank = Bank { prefix: "others/", accounts: 100_000 };
/// etcd allows 128 operations in a transaction.
const BATCH_KEYS: usize = 100;
const BATCHES_AT_ONCE: usize = 4;

#[derive(Clone, Copy)]
pub(super) enum Groups {
    /// Each group has a hash tag of its own.
    Tagged,
    Untagged,
}

impl Groups {
    pub(super) fn prefix(self, group: usize) -> String {
        match self {
            Groups::Tagged => format!("{{group-{group:04}}}/"),
            Groups::Untagged => format!("{ALL_GROUPS}{group:04}/"),
        }
    }

    /// So many neighbouring keys, from the first one of a group on.
    pub(super) fn keys(self, group: usize, count: usize) -> Vec<Bytes> {
        let key = |at| format!("{}{}", self.prefix((group + at / GROUP_KEYS) % GROUPS), at % GROUP_KEYS).into();
        (0..count).map(key).collect()
    }
}

/// Its balances begin at 0.
pub(super) struct Bank {
    pub(super) prefix: &'static str,
    pub(super) accounts: usize,
}

impl Bank {
    fn account(&self, number: usize) -> Bytes {
        format!("{}{:05}", self.prefix, number % self.accounts).into()
    }

    pub(super) fn all(&self) -> Vec<Bytes> {
        (0..self.accounts).map(|number| self.account(number)).collect()
    }

    /// Two different accounts.
    pub(super) fn pair(&self, random: usize) -> [Bytes; 2] {
        let (from, distance) = (random % self.accounts, 1 + random / self.accounts % (self.accounts - 1));
        [self.account(from), self.account(from + distance)]
    }

    pub(super) async fn audit(&self, store: &impl Keyspace) -> Result<()> {
        let mut sum = 0;
        for accounts in self.all().chunks(BATCH_KEYS) {
            sum += store.read_together(accounts).await?.iter().map(|value| balance(value)).sum::<Result<i64>>()?;
        }
        ensure!(sum == 0, "the transfers have changed the sum of the accounts by {sum}");
        Ok(())
    }
}

pub(super) async fn write(store: &impl Keyspace, keys: &[Bytes], value: &Bytes) -> Result<()> {
    let batches = stream::iter(keys.chunks(BATCH_KEYS)).map(|batch| store.put_all(batch, value));
    batches.buffer_unordered(BATCHES_AT_ONCE).try_collect().await
}

/// Writes all groups and accounts.
pub(super) async fn fill(store: &impl Keyspace, value: &Bytes) -> Result<()> {
    for groups in [Groups::Tagged, Groups::Untagged] {
        write(store, &groups.keys(0, GROUPS * GROUP_KEYS), value).await?;
    }
    for bank in [TAGGED_BANK, SMALL_BANK, BYSTANDERS] {
        write(store, &bank.all(), &"0".into()).await?;
    }
    Ok(())
}
