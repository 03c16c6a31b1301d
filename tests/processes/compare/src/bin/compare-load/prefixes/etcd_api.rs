//! etcd, through one connection.

use super::etcd_watches::{Watch, WatchStream};
use super::keyspace::{Keyspace, after_transfer};
use anyhow::{Result, ensure};
use bytes::Bytes;
use etcd_front::api::compare::{CompareResult, CompareTarget, TargetUnion};
use etcd_front::api::kv_client::KvClient;
use etcd_front::api::lease_client::LeaseClient;
use etcd_front::api::lock::lock_client::LockClient;
use etcd_front::api::lock::{LockRequest, UnlockRequest};
use etcd_front::api::*;
use tonic::transport::Channel;

/// No load runs longer, so leases need no renewal.
const LEASE_TTL_S: i64 = 3600;

#[derive(Clone)]
pub(super) struct Etcd {
    channel: Channel,
    kv: KvClient<Channel>,
    watches: WatchStream,
}

/// No prefix here ends with the byte 255.
fn end_of(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    end.last_mut().into_iter().for_each(|last| *last += 1);
    end.into()
}

fn range_of(prefix: Bytes) -> RangeRequest {
    RangeRequest { range_end: end_of(&prefix), key: prefix, ..RangeRequest::default() }
}

fn gets(keys: &[Bytes]) -> Vec<RequestOp> {
    let get = |key: &Bytes| request_op::Request::RequestRange(RangeRequest { key: key.clone(), ..Default::default() });
    keys.iter().map(|key| RequestOp { request: Some(get(key)) }).collect()
}

fn put((key, value): (&Bytes, Bytes)) -> RequestOp {
    let put = PutRequest { key: key.clone(), value, ..PutRequest::default() };
    RequestOp { request: Some(request_op::Request::RequestPut(put)) }
}

fn unchanged(found: &KeyValue) -> Compare {
    Compare {
        key: found.key.clone(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(found.mod_revision)),
        ..Compare::default()
    }
}

fn found_by(response: TxnResponse) -> Vec<KeyValue> {
    let found = |operation: ResponseOp| match operation.response {
        Some(response_op::Response::ResponseRange(range)) => range.kvs,
        _ => Vec::new(),
    };
    response.responses.into_iter().flat_map(found).collect()
}

impl Etcd {
    pub(super) fn new(channel: Channel) -> Etcd {
        Etcd { kv: KvClient::new(channel.clone()), watches: WatchStream::open(channel.clone()), channel }
    }

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse> {
        Ok(self.kv.clone().range(request).await?.into_inner())
    }

    async fn put_if(&self, condition: Compare, key: &Bytes, value: Bytes) -> Result<bool> {
        let request = TxnRequest { compare: vec![condition], success: vec![put((key, value))], failure: Vec::new() };
        Ok(self.kv.clone().txn(request).await?.into_inner().succeeded)
    }

    async fn execute(&self, success: Vec<RequestOp>) -> Result<Vec<KeyValue>> {
        Ok(found_by(self.kv.clone().txn(TxnRequest { success, ..TxnRequest::default() }).await?.into_inner()))
    }
}

impl Keyspace for Etcd {
    type Watch = Watch;
    /// One lease for all of the client's locks.
    type Locker = i64;

    async fn get(&self, key: Bytes) -> Result<Option<Bytes>> {
        Ok(self.range(RangeRequest { key, ..RangeRequest::default() }).await?.kvs.pop().map(|found| found.value))
    }

    async fn compare_and_set(&self, key: Bytes, value: Bytes) -> Result<bool> {
        let has_value = Compare {
            key: key.clone(),
            target: CompareTarget::Value.into(),
            target_union: Some(TargetUnion::Value(value.clone())),
            ..Compare::default()
        };
        self.put_if(has_value, &key, value).await
    }

    async fn locker(&self) -> Result<i64> {
        let request = LeaseGrantRequest { id: 0, ttl: LEASE_TTL_S };
        Ok(LeaseClient::new(self.channel.clone()).lease_grant(request).await?.into_inner().id)
    }

    async fn put_under_lock(&self, lease: &i64, lock: &str, key: Bytes, value: Bytes) -> Result<()> {
        let mut locks = LockClient::new(self.channel.clone());
        let held = locks.lock(LockRequest { name: lock.to_owned().into(), lease: *lease }).await?.into_inner().key;
        let exists = Compare {
            key: held.clone(),
            result: CompareResult::Greater.into(),
            target: CompareTarget::Create.into(),
            target_union: Some(TargetUnion::CreateRevision(0)),
            ..Compare::default()
        };
        ensure!(self.put_if(exists, &key, value).await?, "a lock was lost");
        locks.unlock(UnlockRequest { key: held }).await?;
        Ok(())
    }

    async fn put(&self, key: Bytes, value: Bytes) -> Result<()> {
        self.kv.clone().put(PutRequest { key, value, ..PutRequest::default() }).await?;
        Ok(())
    }

    async fn put_all(&self, keys: &[Bytes], value: &Bytes) -> Result<()> {
        self.execute(keys.iter().map(|key| put((key, value.clone()))).collect()).await.map(drop)
    }

    async fn list(&self, prefix: Bytes, limit: Option<usize>) -> Result<usize> {
        Ok(self.range(RangeRequest { limit: limit.unwrap_or(0).try_into()?, ..range_of(prefix) }).await?.kvs.len())
    }

    async fn scan(&self, prefix: Bytes, limit: Option<usize>) -> Result<usize> {
        self.list(prefix, limit).await
    }

    async fn count(&self, prefix: Bytes) -> Result<usize> {
        Ok(self.range(RangeRequest { count_only: true, ..range_of(prefix) }).await?.count.try_into()?)
    }

    async fn read_together(&self, keys: &[Bytes]) -> Result<Vec<Bytes>> {
        Ok(self.execute(gets(keys)).await?.into_iter().map(|found| found.value).collect())
    }

    /// A failed attempt brings the values for the next one.
    async fn transfer(&self, accounts: &[Bytes; 2]) -> Result<()> {
        let mut found = self.execute(gets(accounts)).await?;
        loop {
            let values: Vec<Bytes> = found.iter().map(|found| found.value.clone()).collect();
            let request = TxnRequest {
                compare: found.iter().map(unchanged).collect(),
                success: accounts.iter().zip(after_transfer(&values)?).map(put).collect(),
                failure: gets(accounts),
            };
            let response = self.kv.clone().txn(request).await?.into_inner();
            if response.succeeded {
                return Ok(());
            }
            found = found_by(response);
        }
    }

    async fn watch(&self, prefix: Bytes) -> Result<Watch> {
        let end = end_of(&prefix);
        self.watches.watch(prefix, end).await
    }

    async fn changed(watch: Watch) -> Result<()> {
        watch.changed().await
    }
}
