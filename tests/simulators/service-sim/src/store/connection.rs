//! One program's calls to a simulated cluster. They take time, and may fail before or after their effect.

use super::cluster::Cluster;
use super::partition::Entry;
use super::restore_locks::Held;
use crate::process::{Machine, Route};
use crate::world::{Shared, World};
use async_trait::async_trait;
use bytes::Bytes;
use client::{Configure, Cursor, DeleteOutcome, Denial, Error, Found, Lineage, LockStatus, PutOutcome};
use client::{ScanItem, ScanOptions, Transacted, WatchEvent, Written};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;
use store::{Batch, Host, Items, Lock, Nodes, RestoreLock, Settings, Store, Viewleaders};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use types::access::Users;
use types::health::{Program, Task};
use types::{ClusterId, Condition, Edit, ErrorCode, FencingToken, Lifetime, NewLifetime, NodeId, PartitionCount};
use types::{PartitionId, Seq, Term, Transaction, TransactionOperation, namespaces};

const DELAY_MAX: Duration = Duration::from_millis(10);
const LATE_DELAY_MAX: Duration = Duration::from_millis(1_500);
/// For how long the client library repeats a request.
const TIMEOUT: Duration = Duration::from_secs(10);
const WATCH_PAUSE_MAX: Duration = Duration::from_millis(600);
const PAGE_KEYS: usize = 5;

type Positions = BTreeMap<PartitionId, u64>;

#[derive(Clone, Debug)]
struct Connection {
    world: World,
    cluster: Shared<Cluster>,
    machine: Shared<Machine>,
    program: u64,
}

pub(crate) fn connect(world: &World, cluster: &Shared<Cluster>, machine: &Shared<Machine>) -> Store {
    Store::new(Connection {
        world: world.clone(),
        cluster: cluster.clone(),
        machine: machine.clone(),
        program: world.number(),
    })
}

fn not_done() -> Error {
    Error::NotDone { code: ErrorCode::Unavailable, message: "the cluster doesn't answer".to_owned() }
}

fn unknown() -> Error {
    Error::Unknown { message: "the answer was lost".to_owned() }
}

fn written(version: u64, replaced: bool) -> Written {
    Written { version: Seq(version), replaced, durable_on: 1, term: Term(1), node: NodeId(1) }
}

fn found(entry: &Entry) -> Found {
    Found { value: entry.value.clone(), version: Seq(entry.version) }
}

fn is_head(key: &Bytes) -> bool {
    namespaces::contains(key) && key.ends_with(namespaces::HEAD.as_bytes())
}

impl Connection {
    fn is_reachable(&self) -> bool {
        self.cluster.lock().outages == 0 && !self.machine.lock().is_cut_off
    }

    fn fails_by_chance(&self) -> bool {
        self.cluster.lock().flakiness > 0 && self.world.chance(100)
    }

    fn route(&self) -> Option<Route> {
        self.machine.lock().route
    }

    async fn travel(&self) {
        let is_late = self.cluster.lock().delays > 0;
        match self.route() {
            _ if is_late => self.world.wait_up_to(LATE_DELAY_MAX).await,
            None => self.world.wait_up_to(DELAY_MAX).await,
            Some(Route { one_way, jitter, .. }) => {
                sleep(one_way + Duration::from_millis(self.world.between(0, jitter.as_millis() as u64))).await;
            }
        }
        while self.machine.lock().holds_back_requests {
            sleep(WATCH_PAUSE_MAX).await;
        }
    }

    async fn travel_for_lock(&self) {
        let takes_time = self.cluster.lock().restore_locks.lock().take_time;
        if takes_time {
            self.travel().await;
        }
    }

    async fn read<T>(&self, effect: impl FnOnce(&mut Cluster) -> T) -> Result<T, Error> {
        self.travel().await;
        if !self.is_reachable() {
            self.world.wait_up_to(TIMEOUT).await;
        }
        if !self.is_reachable() || self.fails_by_chance() {
            return Err(not_done());
        }
        let answer = {
            let cluster = &mut *self.cluster.lock();
            cluster.expire();
            effect(cluster)
        };
        self.travel().await;
        Ok(answer)
    }

    async fn write<T>(&self, effect: impl FnOnce(&mut Cluster) -> T) -> Result<T, Error> {
        if let Some(route) = self.route() {
            sleep(route.commit).await;
        }
        match self.read(effect).await {
            Ok(_) if !self.is_reachable() || self.fails_by_chance() => Err(unknown()),
            Err(_) if self.world.chance(300) => Err(unknown()),
            answer => answer,
        }
    }

    /// A write that needs room. As on a real node, the room is checked before any condition.
    async fn store<T>(&self, effect: impl FnOnce(&mut Cluster) -> T) -> Result<T, Error> {
        let stored = self.write(|cluster| (cluster.full_disks == 0).then(|| effect(cluster))).await?;
        stored.ok_or_else(|| Error::NotDone { code: ErrorCode::DiskFull, message: "the disks are full".to_owned() })
    }

    async fn put_step(&self, step: TransactionOperation, condition: Condition) -> Result<PutOutcome, Error> {
        self.store(|cluster| {
            let key = step.key().clone();
            let before = cluster.get(&key).map(|entry| Seq(entry.version));
            if !cluster.holds(&key, &condition) {
                return PutOutcome::ConditionFailed(before);
            }
            cluster.transact(Transaction { then: vec![step], ..Transaction::default() });
            PutOutcome::Done(written(cluster.get(&key).map_or(0, |entry| entry.version), before.is_some()))
        })
        .await
    }

    /// The next batches of a watch for a backup.
    async fn next_batches(&self, cursor: &mut Cursor) -> Vec<Batch> {
        loop {
            self.world.wait_up_to(WATCH_PAUSE_MAX).await;
            if !self.is_reachable() {
                sleep(Duration::from_secs(1)).await;
                continue;
            }
            let mut cluster = self.cluster.lock();
            cluster.expire();
            let mut batches = Vec::new();
            for id in cluster.count.ids().filter(|_| self.world.chance(800)) {
                let partition = cluster.partition(id);
                let Some(after) = cursor.positions.get(&id).copied() else {
                    cursor.positions.insert(id, Seq(partition.position()));
                    batches.push((id, Vec::new(), Some(Seq(partition.position()))));
                    continue;
                };
                match partition.changes(after.0, self.world.between(1, 40) as usize) {
                    None => {
                        cursor.positions.remove(&id);
                        batches.push((id, vec![WatchEvent::Restarted { partition: id }], None));
                    }
                    // A watch that is ahead of the partition waits, too.
                    Some((_, through)) if through == after.0 => {}
                    Some((events, through)) => {
                        cursor.positions.insert(id, Seq(through));
                        batches.push((id, events, Some(Seq(through))));
                    }
                }
            }
            if !batches.is_empty() {
                return batches;
            }
        }
    }

    /// The changes of the keys that are `watched`. In a partition without a position, their values come first. It outlasts outages, and
    /// begins again in a partition that has forgotten changes.
    fn watch(
        &self,
        positions: Positions,
        watched: impl Fn(&Bytes) -> bool + Send + Sync + 'static,
    ) -> Items<WatchEvent> {
        let next = |(this, mut positions, written, watched): (Connection, Positions, Arc<Notify>, _)| async move {
            let is_prompt = this.route().is_some();
            if is_prompt {
                let _idle = timeout(WATCH_PAUSE_MAX, written.notified()).await;
            } else {
                this.world.wait_up_to(WATCH_PAUSE_MAX / 2).await;
            }
            let events = if this.is_reachable() {
                this.cluster.lock().events_after(&mut positions, &watched)
            } else {
                Vec::new()
            };
            if is_prompt && !events.is_empty() {
                this.travel().await;
            }
            Some((stream::iter(events).map(Ok), (this, positions, written, watched)))
        };
        let written = Arc::new(Notify::new());
        self.cluster.lock().watchers.push(Arc::downgrade(&written));
        stream::unfold((self.clone(), positions, written, watched), next).flatten().boxed()
    }

    async fn send(&self, task: Task, is_leaving: bool) -> Result<(), Error> {
        let program =
            Program { id: self.program, kind: task.kind.clone(), tasks: vec![task], is_leaving, ..Program::default() };
        self.read(|cluster| cluster.report(program)).await
    }
}

#[async_trait]
impl Nodes for Connection {
    fn cluster(&self) -> ClusterId {
        self.cluster.lock().id
    }

    fn partitions(&self) -> PartitionCount {
        self.cluster.lock().count
    }

    fn level(&self) -> types::ProtocolLevel {
        types::ProtocolLevel::NEWEST
    }

    async fn get(&self, key: Bytes) -> Result<Option<Found>, Error> {
        let answer = self.read(|cluster| cluster.get(&key).map(found)).await;
        if let Some(route) = self.route().filter(|route| !route.confirmation.is_zero()) {
            sleep(route.confirmation).await;
        }
        answer
    }

    async fn put(&self, key: Bytes, value: Bytes, condition: Condition) -> Result<PutOutcome, Error> {
        self.put_step(TransactionOperation::Put { key, value }, condition).await
    }

    async fn put_with_ttl(
        &self,
        key: Bytes,
        value: Bytes,
        ttl: Duration,
        condition: Condition,
    ) -> Result<PutOutcome, Error> {
        let edit = Edit::Set { value, lifetime: NewLifetime::Begins(Lifetime::from(ttl)) };
        self.put_step(TransactionOperation::Edit { key, condition: Condition::None, edit }, condition).await
    }

    async fn delete(&self, key: Bytes, condition: Condition) -> Result<DeleteOutcome, Error> {
        self.write(|cluster| {
            let version = cluster.get(&key).map(|entry| Seq(entry.version));
            if !cluster.holds(&key, &condition) {
                return DeleteOutcome::ConditionFailed(version);
            }
            let partition = cluster.count.partition_of(&key);
            cluster
                .transact(Transaction { then: vec![TransactionOperation::Delete { key }], ..Transaction::default() });
            version.map_or(DeleteOutcome::NotFound, |_| {
                DeleteOutcome::Done(written(cluster.partition(partition).position(), true))
            })
        })
        .await
    }

    async fn transact(&self, transaction: Transaction) -> Result<Transacted, Error> {
        let this = self.clone();
        let call = async move { this.store(|cluster| cluster.transact(transaction)).await };
        let Some(route) = self.route() else { return call.await };
        // A request travels on when its caller has stopped waiting, or has been told that the outcome is unknown.
        let call = tokio::spawn(call);
        if self.fails_by_chance() {
            sleep(self.world.time_up_to(route.commit)).await;
            return Err(unknown());
        }
        call.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }

    fn scan(&self, options: ScanOptions) -> Items<ScanItem> {
        let this = self.clone();
        let ScanOptions { prefix, after, limit, keys_only, with_lifetimes, .. } = options;
        let list = move |cluster: &mut Cluster| {
            let is_listed = |key: &Bytes| {
                key.starts_with(&prefix)
                    && *key > after
                    && !namespaces::is_hidden(key, &prefix)
                    && !namespaces::is_secret(key)
            };
            let item = |(key, entry): (Bytes, Entry)| ScanItem {
                key,
                version: Seq(entry.version),
                lifetime: entry.lifetime_at(cluster.agreed_ms()).filter(|_| with_lifetimes),
                value: if keys_only { Bytes::new() } else { entry.value },
            };
            let listed = cluster.keys().into_iter().filter(|(key, _)| is_listed(key));
            listed.take(limit.map_or(usize::MAX, |limit| limit as usize)).map(item).map(Ok).collect::<Vec<_>>()
        };
        stream::once(async move { this.read(list).await.map(stream::iter) }).try_flatten().boxed()
    }

    fn watch_key(&self, key: Bytes) -> Items<WatchEvent> {
        self.watch(Positions::new(), move |other| *other == key)
    }

    fn watch_changes(&self, prefix: Bytes) -> Items<WatchEvent> {
        let this = self.clone();
        let begin = async move {
            if this.route().is_some_and(|route| route.refuses_prefix_watches) {
                return Err(Error::NotDone { code: ErrorCode::Overloaded, message: "too many watches".to_owned() });
            }
            let now =
                |cluster: &mut Cluster| cluster.count.ids().map(|id| (id, cluster.partition(id).position())).collect();
            let changes = this.watch(this.read(now).await?, move |key| key.starts_with(&prefix));
            let fail_if_forgotten = |event| match event {
                Ok(WatchEvent::Restarted { .. }) => Err(not_done()),
                event => event,
            };
            Ok(stream::iter([Ok(WatchEvent::Watching)]).chain(changes.map(fail_if_forgotten)))
        };
        stream::once(begin).try_flatten().boxed()
    }

    async fn namespace_heads(&self) -> Result<Vec<(Bytes, Found)>, Error> {
        let keys = self.read(|cluster| cluster.keys()).await?;
        Ok(keys.iter().filter(|(key, _)| is_head(key)).map(|(key, entry)| (key.clone(), found(entry))).collect())
    }

    fn watch_namespace_heads(&self) -> Items<WatchEvent> {
        self.watch(Positions::new(), is_head)
    }

    async fn position_of(&self, partition: PartitionId) -> Result<Seq, Error> {
        self.read(|cluster| Seq(cluster.partition(partition).position())).await
    }

    async fn values_of(&self, partition: PartitionId, after: Bytes) -> Result<(Vec<WatchEvent>, Option<Bytes>), Error> {
        self.read(|cluster| {
            let later = cluster.partition(partition).keys.range((Bound::Excluded(after), Bound::Unbounded));
            let page: Vec<_> = later.take(PAGE_KEYS).collect();
            let resume = page.get(PAGE_KEYS - 1).map(|(key, _)| Bytes::clone(key));
            let present = |(key, entry): (&Bytes, &Entry)| WatchEvent::Present {
                key: key.clone(),
                value: entry.value.clone(),
                version: Seq(entry.version),
                lifetime: entry.lifetime_at(cluster.agreed_ms()),
            };
            (page.into_iter().filter(|(key, _)| !namespaces::is_secret(key)).map(present).collect(), resume)
        })
        .await
    }

    fn watch_for_backup(&self, after: Cursor) -> Items<Batch> {
        let next = |(this, mut cursor): (Connection, Cursor)| async move {
            let batches = this.next_batches(&mut cursor).await;
            Some((stream::iter(batches).map(Ok), (this, cursor)))
        };
        stream::unfold((self.clone(), after), next).flatten().boxed()
    }

    async fn one_instant_now(&self) -> Result<(Cursor, Instant), Error> {
        self.read(|cluster| (cluster.take_snapshot(), Instant::now())).await
    }
}

/// Releases the lock when it is dropped.
struct Holder(Connection, u64);

impl Drop for Holder {
    fn drop(&mut self) {
        if self.0.is_reachable() {
            self.0.cluster.lock().locks.retain(|_, (holder, _)| *holder != self.1);
        }
    }
}

#[async_trait]
impl Viewleaders for Connection {
    async fn lineage(&self) -> Result<Lineage, Error> {
        self.read(|cluster| cluster.lineage()).await
    }

    async fn viewleader_processes(&self) -> BTreeSet<u64> {
        let mut processes = BTreeSet::new();
        let count = self.cluster.lock().processes.len();
        for index in 0..count {
            self.world.wait_up_to(DELAY_MAX).await;
            if self.is_reachable() && !self.fails_by_chance() {
                processes.insert(self.cluster.lock().processes[index]);
            }
        }
        processes
    }

    async fn lock(&self, name: &str, ttl: Duration) -> Result<Lock, Error> {
        let (id, ttl_ms) = (self.world.number(), ttl.as_millis() as u64);
        let take = |cluster: &mut Cluster| {
            let now_ms = self.world.now_ms();
            cluster.locks.retain(|_, (_, renewed_ms)| *renewed_ms + ttl_ms >= now_ms);
            cluster.locks.entry(name.to_owned()).or_insert((id, now_ms)).0 == id
        };
        while !self.read(take).await? {
            sleep(ttl / 4).await;
        }
        let holder = Holder(self.clone(), id);
        let mut renewed = Instant::now();
        let renew = async move {
            let Holder(this, _) = &holder;
            loop {
                sleep(ttl / 4).await;
                if renewed.elapsed() >= ttl {
                    return;
                }
                let is_reachable = this.is_reachable();
                if let Some((_, renewed_ms)) =
                    this.cluster.lock().locks.values_mut().find(|lock| lock.0 == id && is_reachable)
                {
                    *renewed_ms = this.world.now_ms();
                    renewed = Instant::now();
                }
            }
        };
        Ok(renew.boxed())
    }

    async fn lock_for_restore(&self, prefix: &str, value: Bytes, ttl: Duration) -> Result<Arc<dyn RestoreLock>, Error> {
        self.travel_for_lock().await;
        let held = Held::take(&self.cluster.lock().restore_locks, &self.machine, prefix, value, ttl)?;
        self.travel_for_lock().await;
        Ok(Arc::new(held))
    }

    async fn restore_locks(&self) -> Result<Vec<LockStatus>, Error> {
        self.travel_for_lock().await;
        let locks = self.cluster.lock().restore_locks.lock().list();
        self.travel_for_lock().await;
        Ok(locks)
    }

    async fn retire_tokens(&self, through: FencingToken) -> Result<FencingToken, Error> {
        self.read(|cluster| {
            cluster.disks.tokens_issued = cluster.disks.tokens_issued.max(through.0);
            FencingToken(cluster.disks.tokens_issued)
        })
        .await
    }

    async fn begin_numbers_after(&self, number: u64) -> Result<(), Error> {
        self.write(|cluster| cluster.disks.partitions.iter_mut().for_each(|it| it.begin_after(number))).await
    }

    async fn tasks(&self) -> Result<Vec<Task>, Error> {
        self.read(|cluster| cluster.tasks()).await
    }

    async fn report(&self, task: Task) -> Result<(), Error> {
        self.send(task, false).await
    }

    async fn leave(&self, task: Task) -> Result<(), Error> {
        self.send(task, true).await
    }

    async fn settings(&self) -> Result<Settings, Error> {
        self.read(|cluster| cluster.disks.settings).await
    }

    async fn configure(&self, change: Configure) -> Result<(), Error> {
        self.write(|cluster| {
            let settings = &mut cluster.disks.settings;
            settings.moves_per_node = change.moves_per_node.unwrap_or(settings.moves_per_node);
        })
        .await
    }

    async fn set_group_size(&self, nodes: u32) -> Result<(), Error> {
        self.write(|cluster| cluster.disks.settings.group_size = Some(nodes)).await
    }

    async fn users(&self) -> Result<Users, Error> {
        self.read(|cluster| {
            cluster.stale_users.clone().filter(|_| self.world.chance(500)).unwrap_or_else(|| cluster.users().clone())
        })
        .await
    }

    async fn users_for_backup(&self) -> Result<Users, Error> {
        self.users().await
    }

    async fn restore_users(&self, _: &Users) -> Result<(), Error> {
        panic!("a cluster that is backed up has no users")
    }

    fn fingerprint(&self) -> Option<[u8; 32]> {
        None
    }

    async fn audit_command(&self, _: &str, _: Option<&str>) -> Result<(), Error> {
        self.read(|_| ()).await
    }

    async fn audit_denials(&self, _: &[Denial]) -> Result<(), Error> {
        self.read(|_| ()).await
    }
}

impl Host for Connection {
    fn wall_clock_ms(&self) -> u64 {
        self.world.now_ms().saturating_add_signed(self.machine.lock().clock_error_ms)
    }

    fn random(&self) -> u64 {
        self.world.number()
    }
}
