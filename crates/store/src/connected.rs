//! A real cluster, through the client library.

use crate::{Batch, Host, Items, Lock, Nodes, RestoreLock, Settings, Store, Viewleaders};
use async_trait::async_trait;
use bytes::Bytes;
use client::{
    Client, Configure, Coordination, Cursor, DeleteOutcome, Denial, Error, Found, GroupSize, Lineage, LockRequest,
    Operation, Order,
};
use client::{HeldLock, Lease, LockStatus};
use client::{PutOutcome, Reporter, ScanItem, ScanOptions, Transacted, Watch, WatchEvent, WatchFrom, WatchTarget};
use futures::{FutureExt, StreamExt, stream};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout};
use types::access::Users;
use types::health::Task;
use types::{ClusterId, Condition, Epoch, ErrorCode, FencingToken, PartitionCount, PartitionId};
use types::{ProtocolLevel, Seq, Transaction};
use wire::restore_locks;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug)]
struct Connected {
    client: Client,
    /// Few programs need it, and it keeps a connection open.
    coordination: OnceCell<Coordination>,
    reporter: OnceLock<Reporter>,
}

impl From<Client> for Store {
    fn from(client: Client) -> Store {
        let client = client.hiding_namespaces().loose();
        Store::new(Connected { client, coordination: OnceCell::new(), reporter: OnceLock::new() })
    }
}

fn events(watch: Result<Watch, Error>) -> Items<WatchEvent> {
    let next = |watch: Result<Watch, Error>| async move {
        let mut watch = watch?;
        Ok(Some((watch.next().await?, Ok(watch))))
    };
    stream::try_unfold(watch, next).boxed()
}

#[async_trait]
impl Nodes for Connected {
    fn cluster(&self) -> ClusterId {
        self.client.view().cluster
    }

    fn partitions(&self) -> PartitionCount {
        self.client.view().partition_count
    }

    fn level(&self) -> ProtocolLevel {
        self.client.view().level
    }

    async fn get(&self, key: Bytes) -> Result<Option<Found>, Error> {
        self.client.get(key).await
    }

    async fn put(&self, key: Bytes, value: Bytes, condition: Condition) -> Result<PutOutcome, Error> {
        self.client.put(key, value, condition).await
    }

    async fn put_with_ttl(
        &self,
        key: Bytes,
        value: Bytes,
        ttl: Duration,
        condition: Condition,
    ) -> Result<PutOutcome, Error> {
        self.client.put_with_ttl(key, value, ttl, condition, None).await
    }

    async fn delete(&self, key: Bytes, condition: Condition) -> Result<DeleteOutcome, Error> {
        self.client.delete(key, condition).await
    }

    async fn transact(&self, transaction: Transaction) -> Result<Transacted, Error> {
        self.client.transact(transaction).await
    }

    fn scan(&self, options: ScanOptions) -> Items<ScanItem> {
        let next = |mut scan: client::Scan| async move { Ok(scan.next().await?.map(|item| (item, scan))) };
        stream::try_unfold(self.client.scan(options), next).boxed()
    }

    fn watch_key(&self, key: Bytes) -> Items<WatchEvent> {
        events(self.client.watch(WatchTarget::Key(key), WatchFrom::Current))
    }

    fn watch_changes(&self, prefix: Bytes) -> Items<WatchEvent> {
        events(self.client.watch(WatchTarget::Prefix(prefix), WatchFrom::Now))
    }

    async fn namespace_heads(&self) -> Result<Vec<(Bytes, Found)>, Error> {
        self.client.namespace_heads().await
    }

    fn watch_namespace_heads(&self) -> Items<WatchEvent> {
        events(self.client.watch_namespace_heads())
    }

    async fn position_of(&self, partition: PartitionId) -> Result<Seq, Error> {
        self.client.position_of(partition).await
    }

    async fn values_of(&self, partition: PartitionId, after: Bytes) -> Result<(Vec<WatchEvent>, Option<Bytes>), Error> {
        self.client.values_of(partition, after).await
    }

    fn watch_for_backup(&self, after: Cursor) -> Items<Batch> {
        let next = |watch: Result<Watch, Error>| async move {
            let mut watch = watch?;
            Ok(Some((watch.next_batch().await?, Ok(watch))))
        };
        stream::try_unfold(self.client.watch_for_backup(after), next).boxed()
    }

    async fn one_instant_now(&self) -> Result<(Cursor, Instant), Error> {
        self.client.one_instant_now().await
    }
}

impl Connected {
    async fn coordination(&self) -> Result<&Coordination, Error> {
        let connect = async || Coordination::through(self.client.leaders().clone(), self.client.timeout());
        self.coordination.get_or_try_init(connect).await
    }

    fn reporter(&self, task: &Task) -> &Reporter {
        self.reporter.get_or_init(|| Reporter::new(self.client.leaders().clone(), &task.kind, ""))
    }

    /// Repeats a question for up to the client's timeout while the viewleaders are unavailable, as during an election.
    async fn ask<T, F: Future<Output = Result<T, Error>>>(&self, question: impl Fn() -> F) -> Result<T, Error> {
        let started = Instant::now();
        loop {
            let Ok(answer) = timeout(self.client.timeout(), question()).await else {
                let message = "the viewleaders did not answer in time; try a longer --timeout".to_owned();
                return Err(Error::NotDone { code: ErrorCode::Unavailable, message });
            };
            match answer {
                Err(Error::NoViewleader { .. } | Error::ViewleaderUnavailable { .. })
                    if started.elapsed() < self.client.timeout() => {}
                answer => return answer,
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn order(&self, order: impl Future<Output = Result<Epoch, Error>>) -> Result<(), Error> {
        let message = "the viewleaders did not answer in time, so the change may still happen".to_owned();
        timeout(self.client.timeout(), order).await.unwrap_or(Err(Error::CoordinationUnknown { message })).map(drop)
    }
}

struct LeasedLock {
    coordination: Coordination,
    lease: Lease,
    held: HeldLock,
}

#[async_trait]
impl RestoreLock for LeasedLock {
    fn name(&self) -> &str {
        &self.held.name
    }

    fn token(&self) -> FencingToken {
        self.held.token
    }

    fn is_held(&self) -> bool {
        self.lease.is_held()
    }

    async fn release(&self) -> Result<(), Error> {
        self.coordination.revoke(self.lease.id()).await.map(drop)
    }
}

#[async_trait]
impl Viewleaders for Connected {
    async fn lineage(&self) -> Result<Lineage, Error> {
        self.client.leaders().lineage().await
    }

    async fn viewleader_processes(&self) -> BTreeSet<u64> {
        self.client.leaders().viewleader_processes().await
    }

    async fn lock(&self, name: &str, ttl: Duration) -> Result<Lock, Error> {
        let coordination = self.coordination().await?;
        let lease = coordination.grant(ttl).await?;
        let client = format!("backup-{}", lease.id());
        coordination
            .lock(name, &lease, LockRequest { client, ends_with_lease: true, value: "".into(), wait: None })
            .await?;
        Ok(async move { lease.lost().await }.boxed())
    }

    async fn lock_for_restore(&self, prefix: &str, value: Bytes, ttl: Duration) -> Result<Arc<dyn RestoreLock>, Error> {
        let coordination = self.coordination().await?.clone();
        let lease = coordination.grant(ttl).await?;
        let name = restore_locks::name(lease.id().0, prefix);
        let client = format!("restore-{}", lease.id());
        // The name is free. With no time to wait, the client would withdraw its request at once, and that needs the permission `lock`.
        let request = LockRequest { client, ends_with_lease: true, value, wait: Some(self.client.timeout()) };
        let held = coordination.lock(&name, &lease, request).await?;
        Ok(Arc::new(LeasedLock { coordination, lease, held }))
    }

    async fn restore_locks(&self) -> Result<Vec<LockStatus>, Error> {
        let mut locks = self.coordination().await?.locks().await?;
        locks.retain(|lock| restore_locks::prefix_of(&lock.name).is_some());
        Ok(locks)
    }

    async fn retire_tokens(&self, through: FencingToken) -> Result<FencingToken, Error> {
        self.coordination().await?.retire_tokens(through).await
    }

    async fn begin_numbers_after(&self, number: u64) -> Result<(), Error> {
        self.order(self.client.leaders().begin_numbers_after(number)).await
    }

    async fn tasks(&self) -> Result<Vec<Task>, Error> {
        let status = self.ask(|| self.client.leaders().status()).await?;
        Ok(status.tasks)
    }

    async fn report(&self, task: Task) -> Result<(), Error> {
        self.reporter(&task).report(vec![task], Vec::new()).await
    }

    async fn leave(&self, task: Task) -> Result<(), Error> {
        self.reporter(&task).clone().leave(vec![task]).await
    }

    async fn settings(&self) -> Result<Settings, Error> {
        let moves = self.ask(|| self.client.leaders().moves(None)).await?;
        Ok(Settings {
            replication: moves.replication,
            replace_after_ms: moves.replace_after_ms,
            fill_bytes_per_second: moves.fill_bytes_per_second,
            moves_per_node: moves.moves_per_node,
            group_size: if let GroupSize::Nodes(nodes) = moves.outlook.group_size { Some(nodes) } else { None },
        })
    }

    async fn configure(&self, change: Configure) -> Result<(), Error> {
        self.order(self.client.leaders().operate(&Operation::Configure(change))).await
    }

    async fn set_group_size(&self, nodes: u32) -> Result<(), Error> {
        self.order(self.client.leaders().operate(Order::set_group_size(GroupSize::Nodes(nodes)))).await
    }

    async fn users(&self) -> Result<Users, Error> {
        self.ask(|| self.client.leaders().users()).await
    }

    async fn users_for_backup(&self) -> Result<Users, Error> {
        self.ask(|| self.client.leaders().users_for_backup()).await
    }

    async fn restore_users(&self, users: &Users) -> Result<(), Error> {
        self.order(self.client.leaders().restore_users(users)).await
    }

    fn fingerprint(&self) -> Option<[u8; 32]> {
        self.client.leaders().connector().credentials.authority()
    }

    async fn audit_command(&self, command: &str, failure: Option<&str>) -> Result<(), Error> {
        self.client.leaders().audit_command(command, failure).await
    }

    async fn audit_denials(&self, denials: &[Denial]) -> Result<(), Error> {
        self.client.leaders().audit_denials(denials).await
    }
}

impl Host for Connected {
    fn wall_clock_ms(&self) -> u64 {
        SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
    }

    fn random(&self) -> u64 {
        getrandom::u64().expect("the client library has used random numbers before")
    }
}
