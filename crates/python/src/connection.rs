//! One client of one process, with its runtime.

use crate::arguments::{
    ConditionArgument, LifetimeArgument, ListArguments, ScanArguments, condition, list_options, listing, scan_options,
    versioned,
};
use crate::cache::Cache;
use crate::call::{Call, lock};
use crate::errors::{ConditionFailedError, InvalidError, exception};
use crate::fences::{FenceArgument, Fences};
use crate::lease::Lease;
use crate::scan::Scan;
use crate::snapshot::Snapshot;
use crate::transaction::Run;
use crate::unforked::Unforked;
use crate::watch::Watch;
use bytes::Bytes;
use client::{
    Client, Connector, Coordination, DeleteOutcome, Error, Leaders, LockRequest, LockStatus, Options, PutOutcome,
    Sender, Token, Ttl, WatchTarget,
};
use pyo3::prelude::*;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tls::Credentials;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::OnceCell;
use types::{Condition, LeaseId, Seq};

fn condition_failed(version: Option<Seq>) -> PyErr {
    ConditionFailedError::new_err(match version {
        Some(Seq(version)) => format!("not done: the condition doesn't hold; the key has the version {version}"),
        None => "not done: the condition doesn't hold; the key doesn't exist".to_owned(),
    })
}

/// As in `dhtctl`, the token of an encrypted cluster tells whom to trust.
fn credentials(token: Option<&Token>, identity: Option<&str>) -> Result<Credentials, String> {
    if let Some(authority) = token.and_then(Token::authority) {
        return Credentials::pinned(authority).map_err(|error| error.to_string());
    }
    let credentials = Credentials::default();
    if let Some(identity) = identity {
        let unusable = |why: String| format!("can't use user.json of the identity directory: {why}");
        let file = serde_json::from_str(identity).map_err(|error| unusable(error.to_string()))?;
        credentials.install_file(&file).map_err(|error| unusable(error.to_string()))?;
    }
    Ok(credentials)
}

/// Each part connects when it is first used.
struct Cluster {
    leaders: Leaders,
    timeout: Duration,
    client: OnceCell<Client>,
    coordination: OnceCell<Coordination>,
}

impl Cluster {
    async fn client(&self) -> PyResult<&Client> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }
        // Callers that wait behind a failing attempt must not try one after the other.
        let connect = || Box::pin(Client::connect_through(self.leaders.clone(), Options { timeout: self.timeout }));
        let connect = self.client.get_or_try_init(async || connect().await.map(Client::hiding_namespaces));
        let why = format!("no answer within {} s", self.timeout.as_secs_f64());
        let late = Error::NoViewleader { addresses: self.leaders.viewleaders().join(","), why };
        let patience = self.timeout.saturating_add(Duration::from_secs(1));
        tokio::time::timeout(patience, connect).await.unwrap_or(Err(late)).map_err(exception)
    }

    async fn reader(&self, loose: bool) -> PyResult<Client> {
        let client = self.client().await?.clone();
        Ok(if loose { client.loose() } else { client })
    }

    async fn coordination(&self) -> PyResult<&Coordination> {
        // The client renews the certificate that both use.
        self.client().await?;
        let connect = async || Coordination::through(self.leaders.clone(), self.timeout);
        self.coordination.get_or_try_init(connect).await.map_err(exception)
    }

    async fn lease(&self, ttl_ms: u64, lock: Option<(String, LockRequest)>) -> PyResult<Lease> {
        let cluster = self.client().await?.view().cluster;
        Lease::grant(self.coordination().await?, cluster, ttl_ms, lock).await
    }
}

struct Running {
    cluster: Arc<Cluster>,
    handle: Handle,
    runtime: Mutex<Option<Runtime>>,
}

impl Running {
    fn stop(&self) {
        if let Some(runtime) = lock(&self.runtime).take() {
            runtime.shutdown_background();
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop();
    }
}

#[pyclass(frozen, module = "ringleader._native")]
pub(crate) struct Connection(Unforked<Running>);

impl Connection {
    fn start<T, F>(&self, work: impl FnOnce(Arc<Cluster>) -> F) -> PyResult<Call>
    where
        F: Future<Output = PyResult<T>> + Send + 'static,
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let Running { cluster, handle, .. } = self.0.get()?;
        Ok(Call::start(handle, work(cluster.clone())))
    }
}

#[pymethods]
impl Connection {
    #[new]
    #[expect(clippy::needless_pass_by_value, reason = "a list can't be borrowed from Python")]
    fn new(leaders: Vec<String>, token: Option<&str>, identity: Option<&str>, timeout_ms: u64) -> PyResult<Connection> {
        let token =
            token.map(Token::parse).transpose().map_err(|why| InvalidError::new_err(format!("token: {why}")))?;
        let connector = Connector::new(None, credentials(token.as_ref(), identity).map_err(InvalidError::new_err)?);
        // Python's one interpreter lock can't keep a second thread busy.
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name("ringleader").enable_all().build()?;
        let handle = runtime.handle().clone();
        let leaders = {
            let _entered = handle.enter();
            Leaders::through(connector, &leaders).map_err(exception)?
        };
        let cluster = Cluster {
            leaders: leaders.on_behalf_of(token.map_or(Sender::Unnamed, Sender::Token)),
            timeout: Duration::from_millis(timeout_ms),
            client: OnceCell::new(),
            coordination: OnceCell::new(),
        };
        Ok(Connection(Unforked::new(Running { cluster: cluster.into(), handle, runtime: Some(runtime).into() })))
    }

    fn close(&self) {
        if let Ok(running) = self.0.get() {
            running.stop();
        }
    }

    fn get(&self, key: Vec<u8>, fenced_by: FenceArgument) -> PyResult<Call> {
        let fences = Fences::new(fenced_by)?;
        self.start(async move |cluster| {
            let (client, fence) = fences.reader(cluster.client().await?);
            client.get_fenced(key, fence).await.map(versioned).map_err(exception)
        })
    }

    fn get_many(&self, keys: Vec<Vec<u8>>, fenced_by: FenceArgument) -> PyResult<Call> {
        let fences = Fences::new(fenced_by)?;
        self.start(async move |cluster| {
            if keys.is_empty() {
                return Ok(Vec::new());
            }
            let keys = Vec::from_iter(keys.into_iter().map(Bytes::from));
            let (client, fence) = fences.reader(cluster.client().await?);
            let found = client.read_together_fenced(&keys, fence).await.map_err(exception)?;
            Ok(Vec::from_iter(found.into_iter().map(versioned)))
        })
    }

    fn put(
        &self,
        key: Vec<u8>,
        value: Vec<u8>,
        lifetime: LifetimeArgument,
        only_if: Option<ConditionArgument>,
        fenced_by: FenceArgument,
    ) -> PyResult<Call> {
        let (only_if, fences) = (condition(only_if), Fences::new(fenced_by)?);
        self.start(async move |cluster| {
            let client = fences.writer(cluster.client().await?)?;
            let outcome = match lifetime {
                (Some(ttl_ms), _) => {
                    client.put_with_ttl(key, value, Duration::from_millis(ttl_ms), only_if, None).await
                }
                (None, Some(lease)) => client.put_with_lease(key, value, LeaseId(lease), only_if, None).await,
                (None, None) => client.put(key, value, only_if).await,
            };
            match outcome.map_err(exception)? {
                PutOutcome::Done(written) => Ok(written.version.0),
                PutOutcome::ConditionFailed(version) => Err(condition_failed(version)),
            }
        })
    }

    fn delete(&self, key: Vec<u8>, only_if: Option<ConditionArgument>, fenced_by: FenceArgument) -> PyResult<Call> {
        let (only_if, fences) = (condition(only_if), Fences::new(fenced_by)?);
        let has_condition = only_if != Condition::None;
        self.start(async move |cluster| {
            match fences.writer(cluster.client().await?)?.delete(key, only_if).await.map_err(exception)? {
                DeleteOutcome::Done(_) => Ok(true),
                DeleteOutcome::NotFound if has_condition => Err(condition_failed(None)),
                DeleteOutcome::NotFound => Ok(false),
                DeleteOutcome::ConditionFailed(version) => Err(condition_failed(version)),
            }
        })
    }

    fn count(&self, prefix: Vec<u8>, loose: bool) -> PyResult<Call> {
        self.start(async move |cluster| cluster.reader(loose).await?.count(prefix).await.map_err(exception))
    }

    fn delete_prefix(&self, prefix: Vec<u8>, fenced_by: FenceArgument) -> PyResult<Call> {
        let fences = Fences::new(fenced_by)?;
        self.start(async move |cluster| {
            Box::pin(fences.writer(cluster.client().await?)?.delete_prefix(prefix)).await.map_err(exception)
        })
    }

    fn increment(&self, key: Vec<u8>, by: i64, fenced_by: FenceArgument) -> PyResult<Call> {
        let fences = Fences::new(fenced_by)?;
        self.start(async move |cluster| {
            fences.writer(cluster.client().await?)?.increment(key, by).await.map_err(exception)
        })
    }

    fn ttl(&self, key: Vec<u8>) -> PyResult<Call> {
        self.start(async |cluster| {
            Ok(cluster.client().await?.ttl(key).await.map_err(exception)?.map(|ttl| match ttl {
                Ttl::Left(left) => left.as_secs_f64(),
                Ttl::Forever | Ttl::Lease(_) => f64::INFINITY,
            }))
        })
    }

    fn set_ttl(&self, key: Vec<u8>, ttl_ms: Option<u64>, fenced_by: FenceArgument) -> PyResult<Call> {
        let (ttl, fences) = (ttl_ms.map(Duration::from_millis), Fences::new(fenced_by)?);
        self.start(async move |cluster| {
            fences.writer(cluster.client().await?)?.set_ttl(key, ttl).await.map_err(exception)
        })
    }

    fn transaction(&self) -> PyResult<Call> {
        self.start(async |cluster| Ok(Run::first(cluster.client().await?)))
    }

    fn list(&self, arguments: ListArguments) -> PyResult<Call> {
        self.start(async |cluster| {
            cluster.client().await?.list(list_options(arguments)).await.map(listing).map_err(exception)
        })
    }

    fn scan(&self, arguments: ScanArguments, loose: bool) -> PyResult<Call> {
        self.start(async move |cluster| Ok(Scan::new(cluster.reader(loose).await?.scan(scan_options(arguments)))))
    }

    fn snapshot(&self, prefix: Vec<u8>) -> PyResult<Call> {
        self.start(async |cluster| cluster.client().await?.snapshot(prefix).await.map(Snapshot::new).map_err(exception))
    }

    fn cache(&self, prefix: Vec<u8>) -> PyResult<Call> {
        self.start(async |cluster| cluster.client().await?.cache(prefix).await.map(Cache::new).map_err(exception))
    }

    fn watch(
        &self,
        key: Vec<u8>,
        is_prefix: bool,
        after: Option<String>,
        initial: bool,
        fail_after_ms: Option<u64>,
    ) -> PyResult<Call> {
        let target = if is_prefix { WatchTarget::Prefix(key.into()) } else { WatchTarget::Key(key.into()) };
        let fail_after = fail_after_ms.map(Duration::from_millis);
        self.start(async move |cluster| {
            Watch::open(cluster.client().await?, target, (after.as_deref(), initial), fail_after).await
        })
    }

    fn lease(&self, ttl_ms: u64) -> PyResult<Call> {
        self.start(async move |cluster| cluster.lease(ttl_ms, None).await)
    }

    fn lock(&self, name: String, holder: String, value: Vec<u8>, ttl_ms: u64, wait_ms: Option<u64>) -> PyResult<Call> {
        let wait = wait_ms.map(Duration::from_millis);
        let request = LockRequest { client: holder, ends_with_lease: true, value: value.into(), wait };
        self.start(async move |cluster| cluster.lease(ttl_ms, Some((name, request))).await)
    }

    /// For the fixture of pytest. Leases go first, so that no waiting client gets a lock afterwards.
    fn end_leases_and_locks(&self) -> PyResult<Call> {
        self.start(async |cluster| {
            let coordination = cluster.coordination().await?;
            for status in coordination.leases().await.map_err(exception)? {
                coordination.revoke(status.lease).await.map_err(exception)?;
            }
            for held in coordination.locks().await.map_err(exception)? {
                coordination.release(&held.name, &held.client, held.token).await.map_err(exception)?;
            }
            Ok(())
        })
    }

    fn leader(&self, name: String) -> PyResult<Call> {
        self.start(async move |cluster| {
            let status = cluster.coordination().await?.lock_status(&name).await.map_err(exception)?;
            Ok(status.map(|status| Vec::from(status.value)))
        })
    }

    /// The token and the value of the holder, once its token is not `known`. A free lock has the token 0.
    fn next_leader(&self, name: String, known: Option<u64>) -> PyResult<Call> {
        let shown = |status: Option<LockStatus>| status.map_or((0, None), |it| (it.token.0, Some(Vec::from(it.value))));
        self.start(async move |cluster| {
            let coordination = cluster.coordination().await?;
            // Unlike an observer, this fails if no viewleader answers.
            let Some(known) = known else { return coordination.lock_status(&name).await.map(shown).map_err(exception) };
            let mut observer = coordination.observe(&name).await.map_err(exception)?;
            loop {
                let (token, value) = shown(observer.next().await.map_err(exception)?);
                if token != known {
                    return Ok((token, value));
                }
            }
        })
    }
}
