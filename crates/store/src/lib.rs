//! The store, as the programs on top of it see it: the continuous backup, `restore` and the etcd front.
//!
//! ```text
//! archive · restore · etcd-front ──► Store ──► the client library, in production
//!                                          └─► a simulated cluster, in tests/simulators/service-sim
//! ```
//!
//! Those programs take the time of day and their random numbers from here, too. So the simulator runs them as they are, and the same
//! seed gives the same run. Each call behaves like the call of the client library with the same name, and has its errors.

mod connected;

use async_trait::async_trait;
use bytes::Bytes;
use client::{Configure, Cursor, DeleteOutcome, Denial, Error, Found, Lineage, LockStatus, PutOutcome};
use client::{ScanItem, ScanOptions, Transacted, WatchEvent};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::access::Users;
use types::health::Task;
use types::{ClusterId, Condition, FencingToken, PartitionCount, PartitionId, ProtocolLevel, Seq, Transaction};

pub use wire::{Backoff, restore_locks};

/// One program's connection to a cluster. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Store(Arc<dyn Backend>);

pub trait Backend: Nodes + Viewleaders + Host + Debug + Send + Sync {}

impl<T: Nodes + Viewleaders + Host + Debug + Send + Sync> Backend for T {}

impl Store {
    pub fn new(backend: impl Backend + 'static) -> Store {
        Store(Arc::new(backend))
    }
}

impl Deref for Store {
    type Target = dyn Backend;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

/// The results of a scan or a watch. Don't read on after an error.
pub type Items<T> = BoxStream<'static, Result<T, Error>>;

/// Events of one partition, and the position up to which all are reported with them.
pub type Batch = (PartitionId, Vec<WatchEvent>, Option<Seq>);

/// Resolves when the lock is lost. Dropping it releases the lock.
pub type Lock = BoxFuture<'static, ()>;

/// P70 (one restore at a time): the lock of one restore. Its lease is renewed until the lock is released or dropped.
#[async_trait]
pub trait RestoreLock: Send + Sync {
    fn name(&self) -> &str;

    fn token(&self) -> FencingToken;

    /// Whether its lease is still valid, by this machine's steady clock.
    fn is_held(&self) -> bool;

    async fn release(&self) -> Result<(), Error>;
}

/// What an operator sets with `dhtctl cluster set`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Settings {
    pub replication: u32,
    pub replace_after_ms: u64,
    pub fill_bytes_per_second: u64,
    pub moves_per_node: u32,
    /// Only if an operator has chosen a number of nodes.
    pub group_size: Option<u32>,
}

/// Calls to the storage nodes.
#[async_trait]
pub trait Nodes {
    fn cluster(&self) -> ClusterId;

    fn partitions(&self) -> PartitionCount;
    fn level(&self) -> ProtocolLevel;

    async fn get(&self, key: Bytes) -> Result<Option<Found>, Error>;

    async fn put(&self, key: Bytes, value: Bytes, condition: Condition) -> Result<PutOutcome, Error>;

    async fn put_with_ttl(
        &self,
        key: Bytes,
        value: Bytes,
        ttl: Duration,
        condition: Condition,
    ) -> Result<PutOutcome, Error>;

    async fn delete(&self, key: Bytes, condition: Condition) -> Result<DeleteOutcome, Error>;

    async fn transact(&self, transaction: Transaction) -> Result<Transacted, Error>;

    /// Leaves out the keys of etcd namespaces, unless the prefix names them.
    fn scan(&self, options: ScanOptions) -> Items<ScanItem>;

    /// The key's current value, and then each change.
    fn watch_key(&self, key: Bytes) -> Items<WatchEvent>;

    /// Each change of a key with this prefix, from [`WatchEvent::Watching`] on. It fails if it has missed one.
    fn watch_changes(&self, prefix: Bytes) -> Items<WatchEvent>;

    async fn namespace_heads(&self) -> Result<Vec<(Bytes, Found)>, Error>;

    fn watch_namespace_heads(&self) -> Items<WatchEvent>;

    async fn position_of(&self, partition: PartitionId) -> Result<Seq, Error>;

    async fn values_of(&self, partition: PartitionId, after: Bytes) -> Result<(Vec<WatchEvent>, Option<Bytes>), Error>;

    fn watch_for_backup(&self, after: Cursor) -> Items<Batch>;

    async fn one_instant_now(&self) -> Result<(Cursor, Instant), Error>;
}

/// Calls to the viewleaders.
#[async_trait]
pub trait Viewleaders {
    async fn lineage(&self) -> Result<Lineage, Error>;

    async fn viewleader_processes(&self) -> BTreeSet<u64>;

    /// Waits for the lock, under a lease of its own that is renewed meanwhile.
    async fn lock(&self, name: &str, ttl: Duration) -> Result<Lock, Error>;

    /// Takes a [new lock](wire::restore_locks::name) for the keys with this prefix. It never waits, whatever other restores hold.
    async fn lock_for_restore(&self, prefix: &str, value: Bytes, ttl: Duration) -> Result<Arc<dyn RestoreLock>, Error>;

    /// The locks of restores. The list has at least those that overlap a lock of the caller.
    async fn restore_locks(&self) -> Result<Vec<LockStatus>, Error>;

    async fn retire_tokens(&self, through: FencingToken) -> Result<FencingToken, Error>;

    async fn begin_numbers_after(&self, number: u64) -> Result<(), Error>;

    /// P38 (tasks): those that are not done.
    async fn tasks(&self) -> Result<Vec<Task>, Error>;

    /// Reports this program's only task once.
    async fn report(&self, task: Task) -> Result<(), Error>;

    /// The last report of this program.
    async fn leave(&self, task: Task) -> Result<(), Error>;

    async fn settings(&self) -> Result<Settings, Error>;

    async fn configure(&self, change: Configure) -> Result<(), Error>;

    async fn set_group_size(&self, nodes: u32) -> Result<(), Error>;

    async fn users(&self) -> Result<Users, Error>;

    async fn users_for_backup(&self) -> Result<Users, Error>;

    async fn restore_users(&self, users: &Users) -> Result<(), Error>;

    /// The fingerprint of an encrypted cluster's certificate authority.
    fn fingerprint(&self) -> Option<[u8; 32]>;

    async fn audit_command(&self, command: &str, failure: Option<&str>) -> Result<(), Error>;

    async fn audit_denials(&self, denials: &[Denial]) -> Result<(), Error>;
}

/// The machine that the program runs on. Its steady clock is that of tokio.
pub trait Host {
    /// The time of day, in milliseconds since 1970. It may be wrong, and may jump.
    fn wall_clock_ms(&self) -> u64;

    /// For names and IDs. Secrets must come from the operating system.
    fn random(&self) -> u64;
}
