//! [`Client`]: reads and writes of single keys.

use crate::error::Error;
use crate::keys::answer::Answer;
use crate::keys::connecting::{first_view, keep_credentials};
use crate::keys::outcome::{DeleteOutcome, Found, PutOutcome, Route};
use crate::keys::request_clock::RequestClock;
use crate::keys::retry::{NO_MAP, RetriedRequest, TIMEOUT_MAX};
use crate::keys::time_limit::TimeLimit;
use crate::keys::turns::Turns;
use crate::transport::leaders::{DEFAULT_TIMEOUT, Leaders};
use crate::transport::node_streams::NodeStreams;
use crate::transport::view_cache::ViewCache;
use crate::transport::watch_streams::WatchStreams;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;
use types::{
    Condition, ErrorCode, Fence, FencingToken, LeaseId, Lifetime, Mutation, MutationKind, RequestId, Stamp, View,
};
use wire::requests::{ClientOperation, check_key, check_value};

/// How a client behaves.
#[derive(Clone, Debug)]
pub struct Options {
    /// How long a request is repeated before it fails.
    pub timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Options { timeout: DEFAULT_TIMEOUT }
    }
}

/// A request whose time is up waits this much longer for a better message, if the cluster is not ready.
const COUNTS_MAX: Duration = Duration::from_secs(1);

/// A client of one cluster. Cheap to clone; clones share the view and the connections.
#[derive(Clone, Debug)]
pub struct Client {
    inner: Arc<Inner>,
    pub(crate) hides_namespaces: bool,
    /// See [`Client::for_backup`].
    pub(crate) hides_records: bool,
    /// See [`Client::loose`].
    pub(crate) is_loose: bool,
    /// See [`Client::with_fence`].
    pub(crate) fence: Option<Arc<Fence>>,
    /// A [`Tx`](crate::Tx) reads through it, so it works inside the transaction's function.
    pub(crate) belongs_to_tx: bool,
    limit: TimeLimit,
}

#[derive(Debug)]
struct Inner {
    leaders: Leaders,
    views: Arc<ViewCache>,
    options: Options,
    /// A random number that makes this client's request IDs unique (P28, request IDs).
    id: u64,
    requests: AtomicU64,
    clock: RequestClock,
    turns: Arc<Turns>,
    watch_streams: WatchStreams,
    /// The tasks that keep the view up to date. They end with the last clone.
    _view_tasks: JoinSet<()>,
}

impl Client {
    /// Connects to the cluster that has servers at `leaders`, each `HOST:PORT`. Viewleaders are best, but any node will
    /// do.
    ///
    /// # Errors
    /// [`Error::Usage`], [`Error::NoViewleader`], [`Error::NotAServer`], [`Error::ViewleaderUnavailable`].
    pub async fn connect(leaders: &[String], options: Options) -> Result<Client, Error> {
        Client::connect_through(Leaders::new(leaders)?, options).await
    }

    /// As [`Client::connect`], with addresses that are remembered: see [`Leaders::remember_in`].
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub async fn connect_through(leaders: Leaders, mut options: Options) -> Result<Client, Error> {
        options.timeout = options.timeout.min(TIMEOUT_MAX);
        let view = first_view(&leaders, options.timeout).await?;
        let streams = NodeStreams::of_client(&leaders.ways(), leaders.sender());
        let views = Arc::new(ViewCache::new(leaders.clone(), streams, view));
        let mut id = [0; 8];
        getrandom::fill(&mut id).map_err(|error| Error::Usage(format!("the system has no random numbers: {error}")))?;
        let mut view_tasks = ViewCache::keep_current(&views);
        view_tasks.spawn(keep_credentials(leaders.clone()));
        let inner = Inner {
            leaders,
            views,
            options,
            id: u64::from_ne_bytes(id),
            requests: AtomicU64::new(0),
            clock: RequestClock::default(),
            turns: Arc::default(),
            watch_streams: WatchStreams::default(),
            _view_tasks: view_tasks,
        };
        Ok(Client {
            inner: Arc::new(inner),
            hides_namespaces: false,
            hides_records: true,
            is_loose: false,
            fence: None,
            belongs_to_tx: false,
            limit: TimeLimit::EachRequest,
        })
    }

    /// A client whose scans, counts, watches and deletes of prefixes leave out the keys of
    /// [etcd namespaces](types::namespaces), unless the prefix begins with `_etcd/`.
    #[must_use]
    pub fn hiding_namespaces(self) -> Client {
        Client { hides_namespaces: true, ..self }
    }

    /// A client whose scans, counts and watches include the records of [idempotency keys](types::idempotency).
    #[must_use]
    pub fn for_backup(self) -> Client {
        Client { hides_records: false, ..self }
    }

    /// A client whose scans, counts and initial values of watches show no single instant. They survive failovers, and never pause
    /// writers. They have each key that exists throughout, but may show half of a transaction.
    #[must_use]
    pub fn loose(self) -> Client {
        Client { is_loose: true, ..self }
    }

    /// For a call of several requests, which must end within one timeout.
    pub(crate) fn with_one_deadline(&self) -> Client {
        match self.limit {
            TimeLimit::Until(end) => self.ending_at(end.min(Instant::now() + self.timeout())),
            _ => Client { limit: TimeLimit::Since(Instant::now()), ..self.clone() },
        }
    }

    /// For something that outlasts the call that has made it.
    pub(crate) fn without_deadline(&self) -> Client {
        Client { limit: TimeLimit::EachRequest, fence: None, ..self.clone() }
    }

    /// For reads that go on as long as any of them is answered. They may outlast a lock, so they have no fence.
    pub(crate) fn while_progressing(&self) -> Client {
        Client { limit: TimeLimit::while_progressing(), fence: None, ..self.clone() }
    }

    /// Reads a key. Linearizable: the result includes every write that was acknowledged before the call.
    ///
    /// # Errors
    /// [`Error::Invalid`], [`Error::NotBootstrapped`], [`Error::NotDone`].
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Found>, Error> {
        let key = key.into();
        check_key(&key).map_err(Error::invalid)?;
        if let Some(fence) = self.fence_of_read(None) {
            return Box::pin(self.read_with_fence(key, fence)).await;
        }
        match self.request(ClientOperation::Get(key)).await? {
            Answer::Found(found) => Ok(Some(found)),
            Answer::NotFound => Ok(None),
            other => Err(other.mismatch()),
        }
    }

    /// Writes a key if the condition holds.
    ///
    /// # Errors
    /// [`Error::Invalid`], [`Error::NotBootstrapped`], [`Error::NotDone`], [`Error::Unknown`].
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        condition: Condition,
    ) -> Result<PutOutcome, Error> {
        self.put_kind(key.into(), MutationKind::Put(value.into()), condition, None).await
    }

    /// As [`Client::put`], on behalf of a lock holder. Fails once the grant has ended. [`Client::with_fence`] gives all
    /// writes a fence.
    ///
    /// # Errors
    /// Also [`Error::Fenced`].
    pub async fn put_fenced(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        condition: Condition,
        fence: Option<Fence>,
    ) -> Result<PutOutcome, Error> {
        self.put_kind(key.into(), MutationKind::Put(value.into()), condition, fence).await
    }

    /// Writes a key that is deleted after `ttl`, unless it is written again before. If the primary
    /// fails, the next one goes on counting, as exactly as the clocks of the storage nodes agree.
    ///
    /// # Errors
    /// As [`Client::put_fenced`].
    pub async fn put_with_ttl(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: Duration,
        condition: Condition,
        fence: Option<Fence>,
    ) -> Result<PutOutcome, Error> {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        if ttl_ms == 0 {
            return Err(Error::Invalid("the TTL must be at least one millisecond".to_owned()));
        }
        wire::requests::check_ttl(ttl_ms).map_err(Error::invalid)?;
        let kind = MutationKind::PutExpiring { value: value.into(), lifetime: Lifetime::Milliseconds(ttl_ms) };
        self.put_kind(key.into(), kind, condition, fence).await
    }

    /// Writes a key that is deleted when the lease ends, unless it is written again before.
    ///
    /// # Errors
    /// As [`Client::put_fenced`]; [`Error::LeaseGone`] if the lease has ended or never existed.
    pub async fn put_with_lease(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        lease: LeaseId,
        condition: Condition,
        fence: Option<Fence>,
    ) -> Result<PutOutcome, Error> {
        if lease == LeaseId(0) {
            return Err(Error::Invalid("lease IDs start at 1".to_owned()));
        }
        let kind = MutationKind::PutExpiring { value: value.into(), lifetime: Lifetime::Lease(lease) };
        self.put_kind(key.into(), kind, condition, fence).await
    }

    async fn put_kind(
        &self,
        key: Bytes,
        kind: MutationKind,
        condition: Condition,
        fence: Option<Fence>,
    ) -> Result<PutOutcome, Error> {
        if let Some(value) = kind.value() {
            check_value(value).map_err(Error::invalid)?;
        }
        match self.mutate(key, kind, condition, fence).await? {
            Answer::Written(written) => Ok(PutOutcome::Done(written)),
            Answer::ConditionFailed(version) => Ok(PutOutcome::ConditionFailed(version)),
            // The condition requires a value, and the key does not exist.
            Answer::NotFound => Ok(PutOutcome::ConditionFailed(None)),
            other => Err(other.mismatch()),
        }
    }

    /// Deletes a key if the condition holds.
    ///
    /// # Errors
    /// [`Error::Invalid`], [`Error::NotBootstrapped`], [`Error::NotDone`], [`Error::Unknown`].
    pub async fn delete(&self, key: impl Into<Bytes>, condition: Condition) -> Result<DeleteOutcome, Error> {
        self.delete_fenced(key, condition, None).await
    }

    /// As [`Client::delete`], on behalf of a lock holder; see [`Client::put_fenced`].
    ///
    /// # Errors
    /// Also [`Error::Fenced`].
    pub async fn delete_fenced(
        &self,
        key: impl Into<Bytes>,
        condition: Condition,
        fence: Option<Fence>,
    ) -> Result<DeleteOutcome, Error> {
        match self.mutate(key.into(), MutationKind::Delete, condition, fence).await? {
            Answer::Written(written) => Ok(DeleteOutcome::Done(written)),
            Answer::ConditionFailed(version) => Ok(DeleteOutcome::ConditionFailed(version)),
            Answer::NotFound => Ok(DeleteOutcome::NotFound),
            other => Err(other.mismatch()),
        }
    }

    /// The cached view, which is used to route requests.
    pub fn view(&self) -> Arc<View> {
        self.inner.views.routes().view.clone()
    }

    /// Where a key is stored, according to the cached view.
    ///
    /// # Errors
    /// [`Error::Invalid`]; [`Error::NotDone`] with [`ErrorCode::NotBootstrapped`] before partitions are assigned.
    pub fn route(&self, key: &[u8]) -> Result<Route, Error> {
        check_key(key).map_err(Error::invalid)?;
        let view = self.view();
        let partition = view.partition_of(key);
        let no_map = || Error::NotDone { code: ErrorCode::NotBootstrapped, message: NO_MAP.to_owned() };
        let configuration = view.configuration(partition).ok_or_else(no_map)?;
        let replica = |id: &types::NodeId| match view.nodes.get(id) {
            Some(node) => (*id, node.address.clone(), node.alive),
            None => (*id, String::new(), false),
        };
        let replicas = configuration.replicas.iter().map(replica).collect();
        Ok(Route {
            position: view.partition_count.position_of(key).to_string(),
            partition,
            term: configuration.term,
            replicas,
        })
    }

    async fn mutate(
        &self,
        key: Bytes,
        kind: MutationKind,
        condition: Condition,
        fence: Option<Fence>,
    ) -> Result<Answer, Error> {
        check_key(&key).map_err(Error::invalid)?;
        let fence = self.fence_of_write(fence);
        let token = fence.as_ref().map_or(FencingToken(0), |fence| fence.token);
        let (id, stamp) = self.new_request_id();
        match self.request(ClientOperation::Mutate(Mutation { key, kind, condition, fence }, id, stamp)).await? {
            Answer::Fenced(newest) => Err(Error::Fenced { token, newest }),
            answer => Ok(answer),
        }
    }

    /// The random number that names this client and its clones.
    pub(crate) fn id(&self) -> u64 {
        self.inner.id
    }

    pub(crate) fn views(&self) -> &Arc<ViewCache> {
        &self.inner.views
    }

    pub(crate) fn turns(&self) -> &Arc<Turns> {
        &self.inner.turns
    }

    pub(crate) fn watch_streams(&self) -> &WatchStreams {
        &self.inner.watch_streams
    }

    /// The viewleaders of this client's cluster.
    pub fn leaders(&self) -> &Leaders {
        &self.inner.leaders
    }

    /// The ID and timestamp of a new request that may change something. P28 (request IDs): no ID is used twice.
    pub(crate) fn new_request_id(&self) -> (RequestId, Stamp) {
        let counter = self.inner.requests.fetch_add(1, Ordering::Relaxed) + 1;
        (RequestId { client: self.inner.id, counter }, self.inner.clock.stamp())
    }

    /// For the requests of a function, which end at this time at the latest.
    pub(crate) fn ending_at(&self, end: Instant) -> Client {
        Client { limit: TimeLimit::Until(end), ..self.clone() }
    }

    /// The timeout from its [`Options`].
    pub fn timeout(&self) -> Duration {
        self.inner.options.timeout
    }

    /// Sends a request and repeats it until it is settled.
    pub(crate) async fn request(&self, operation: ClientOperation) -> Result<Answer, Error> {
        self.check_outside_function()?;
        let inner = &self.inner;
        let timeout = inner.options.timeout;
        let outcome = RetriedRequest::new(&inner.views, operation, timeout, &self.limit, &inner.clock).run().await;
        match outcome {
            Err(Error::NotDone { code: ErrorCode::NotBootstrapped, message }) => {
                Err(Box::pin(self.not_bootstrapped(message)).await)
            }
            outcome => outcome,
        }
    }

    /// The error for a cluster without a partition map. The viewleaders know how many storage nodes are missing.
    async fn not_bootstrapped(&self, message: String) -> Error {
        match tokio::time::timeout(COUNTS_MAX, self.inner.leaders.registered_and_expected()).await {
            Ok(Some((registered, expected))) => Error::NotBootstrapped { registered, expected },
            Ok(None) | Err(_) => Error::NotDone { code: ErrorCode::NotBootstrapped, message },
        }
    }
}
