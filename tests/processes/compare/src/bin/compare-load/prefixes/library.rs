//! Ringleader, through its Rust library.

use super::keyspace::{Keyspace, after_transfer};
use anyhow::{Result, ensure};
use bytes::Bytes;
use client::{
    Client, Coordination, ListOptions, LockRequest, Options, PutOutcome, ScanOptions, Watch, WatchEvent, WatchFrom,
    WatchTarget,
};
use std::time::Duration;
use types::Condition;

/// etcd's clients have no timeout here. A long wait shows in the latencies.
const TIMEOUT: Duration = Duration::from_secs(50);

pub(super) async fn connect(leaders: &[String]) -> Result<Client> {
    Ok(Client::connect(leaders, Options { timeout: TIMEOUT }).await?)
}

impl Keyspace for Client {
    type Watch = Watch;
    type Locker = Coordination;

    async fn get(&self, key: Bytes) -> Result<Option<Bytes>> {
        Ok(Client::get(self, key).await?.map(|found| found.value))
    }

    async fn compare_and_set(&self, key: Bytes, value: Bytes) -> Result<bool> {
        Ok(matches!(Client::put(self, key, value.clone(), Condition::Value(value)).await?, PutOutcome::Done(_)))
    }

    async fn locker(&self) -> Result<Coordination> {
        Ok(Coordination::through(self.leaders().clone(), TIMEOUT)?)
    }

    /// Each lock has a lease of its own.
    async fn put_under_lock(&self, locker: &Coordination, lock: &str, key: Bytes, value: Bytes) -> Result<()> {
        let (lease, held) = locker.lock_with_lease(lock, TIMEOUT, LockRequest::new("compare")).await?;
        Keyspace::put(&held.fenced(self), key, value).await?;
        ensure!(lease.revoke().await?, "a lock was lost");
        Ok(())
    }

    async fn put(&self, key: Bytes, value: Bytes) -> Result<()> {
        Client::put(self, key, value, Condition::None).await?;
        Ok(())
    }

    async fn put_all(&self, keys: &[Bytes], value: &Bytes) -> Result<()> {
        let puts = keys.iter().fold(self.transaction(), |puts, key| puts.put(key.clone(), value.clone()));
        ensure!(puts.commit().await?.succeeded, "a transaction without conditions has failed");
        Ok(())
    }

    async fn list(&self, prefix: Bytes, limit: Option<usize>) -> Result<usize> {
        let options = limit.into_iter().fold(ListOptions::prefix(prefix), ListOptions::limit);
        Ok(Client::list(self, options).await?.items.len())
    }

    async fn scan(&self, prefix: Bytes, limit: Option<usize>) -> Result<usize> {
        let options = ScanOptions { prefix, limit: limit.map(|limit| limit as u64), ..ScanOptions::default() };
        let (mut scan, mut count) = (Client::scan(self, options), 0);
        while scan.next().await?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    async fn count(&self, prefix: Bytes) -> Result<usize> {
        Ok(Client::count(self, prefix).await?.try_into()?)
    }

    async fn read_together(&self, keys: &[Bytes]) -> Result<Vec<Bytes>> {
        Ok(Client::read_together(self, keys).await?.into_iter().flatten().map(|found| found.value).collect())
    }

    async fn transfer(&self, accounts: &[Bytes; 2]) -> Result<()> {
        self.run_transaction(|tx| async move {
            let values: Vec<Bytes> = tx.get_many(accounts).await?.into_iter().flatten().collect();
            for (account, value) in accounts.iter().zip(after_transfer(&values)?) {
                tx.put(account.clone(), value)?;
            }
            Ok(())
        })
        .await
    }

    async fn watch(&self, prefix: Bytes) -> Result<Watch> {
        let mut watch = Client::watch(self, WatchTarget::Prefix(prefix), WatchFrom::Now)?;
        let first = watch.next().await?;
        ensure!(first == WatchEvent::Watching, "a watch began with {first:?}");
        Ok(watch)
    }

    async fn changed(mut watch: Watch) -> Result<()> {
        let event = watch.next().await?;
        ensure!(matches!(event, WatchEvent::Changed { .. }), "a watch reported {event:?}");
        Ok(())
    }
}
