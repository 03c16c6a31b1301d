//! What the loads need from a store. Each store does it in its own natural way, and all reads are linearizable.

use anyhow::Result;
use bytes::Bytes;

/// One client. Clones share their connections.
pub(crate) trait Keyspace: Clone {
    /// It is cancelled when it is dropped.
    type Watch;
    /// What a client needs to take locks.
    type Locker;

    async fn get(&self, key: Bytes) -> Result<Option<Bytes>>;

    async fn put(&self, key: Bytes, value: Bytes) -> Result<()>;

    /// Writes the value if the key has it already. Returns whether it had.
    async fn compare_and_set(&self, key: Bytes, value: Bytes) -> Result<bool>;

    /// Gives all keys this value, in one transaction.
    async fn put_all(&self, keys: &[Bytes], value: &Bytes) -> Result<()>;

    /// Reads keys with their values at one instant, and returns their number.
    async fn list(&self, prefix: Bytes, limit: Option<usize>) -> Result<usize>;

    /// As [`Keyspace::list`], but need not show one instant.
    async fn scan(&self, prefix: Bytes, limit: Option<usize>) -> Result<usize>;

    async fn count(&self, prefix: Bytes) -> Result<usize>;

    /// The values of those keys that exist, at one instant.
    async fn read_together(&self, keys: &[Bytes]) -> Result<Vec<Bytes>>;

    /// Reads two accounts and moves 1 from the first to the second. Starts over if one of them has changed meanwhile.
    async fn transfer(&self, accounts: &[Bytes; 2]) -> Result<()>;

    /// Returns when the store has confirmed the watch.
    async fn watch(&self, prefix: Bytes) -> Result<Self::Watch>;

    /// Waits for the first change.
    async fn changed(watch: Self::Watch) -> Result<()>;

    async fn locker(&self) -> Result<Self::Locker>;

    /// Takes the lock, writes on condition that it is still held, and releases it.
    async fn put_under_lock(&self, locker: &Self::Locker, lock: &str, key: Bytes, value: Bytes) -> Result<()>;
}

pub(crate) fn balance(value: &[u8]) -> Result<i64> {
    Ok(str::from_utf8(value)?.parse()?)
}

/// The values of two accounts after a transfer.
pub(crate) fn after_transfer(values: &[Bytes]) -> Result<[Bytes; 2]> {
    let [from, to] = values else { anyhow::bail!("an account is missing") };
    Ok([balance(from)? - 1, balance(to)? + 1].map(|balance| balance.to_string().into()))
}
