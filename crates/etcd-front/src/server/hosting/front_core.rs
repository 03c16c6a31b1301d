//! A front without its ports. The simulator runs this as it is.

use super::hosted::Hosted;
use crate::namespace::Memory;
use crate::server::admission::cluster_users::ClusterUsers;
use crate::server::admission::logins::Logins;
use crate::server::services::service::{Common, Service};
use crate::storage::{Error, Name, Namespaces};
use daemon::{Exit, Failure};
use std::sync::Arc;
use std::time::Duration;
use store::Store;
use tokio::time::sleep;
use types::ErrorCode;
use types::health::{Task, Trouble};

const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// What a front serves.
#[derive(Clone, Debug)]
pub struct Duties {
    /// The namespaces that have a port of their own.
    pub with_ports: Vec<Name>,
    /// A tenant's namespace leaves the memory when it has had no client for this long. `None`: the front has no tenants.
    pub unload_after: Option<Duration>,
    /// For the whole process. `None`: only the quotas limit it.
    pub memory_bytes: Option<u64>,
}

pub struct FrontCore {
    pub(crate) hosted: Hosted,
    pub(crate) cluster_users: ClusterUsers,
    pub(crate) logins: Arc<Logins>,
    namespaces: Namespaces,
}

impl FrontCore {
    /// The returned future follows the store. It ends if the cluster no longer accepts the front.
    pub fn new(store: Store, duties: Duties) -> (Arc<FrontCore>, impl Future<Output = Failure>) {
        let Duties { with_ports, unload_after, memory_bytes } = duties;
        let (cluster_users, follow_users) = ClusterUsers::new(store.clone());
        let logins = Arc::new(Logins::new());
        let memory = Memory::new(memory_bytes, with_ports.len(), unload_after.is_some());
        let namespaces = Namespaces::new(store);
        let common = Common::new(memory, cluster_users.clone(), logins.clone());
        let hosted = Hosted::new(namespaces.clone(), common, unload_after);
        let front_core = Arc::new(FrontCore { hosted, cluster_users, logins, namespaces });
        let this = front_core.clone();
        let upkeep = async move {
            let FrontCore { hosted, logins, namespaces, .. } = &*this;
            let follow = async {
                futures::join!(
                    hosted.follow(&with_ports),
                    hosted.load_and_unload_tenants(),
                    hosted.keep_contact(),
                    logins.follow_tenant_ca(namespaces)
                );
                std::future::pending().await
            };
            let why = tokio::select! {
                biased;
                why = follow_users => why,
                never = follow => never,
            };
            Failure::new(
                Exit::Denied,
                format!("the cluster no longer accepts this front: {why}; start it with a valid token"),
            )
        };
        (front_core, upkeep)
    }

    /// Loads a namespace that has a port of its own. It is created if it doesn't exist.
    ///
    /// # Errors
    /// If the cluster refuses the front.
    pub async fn open(&self, name: &Name) -> Result<Arc<Service>, Failure> {
        let create = || async {
            match self.namespaces.ensure(name).await {
                Err(Error::Store(error)) => Err(error),
                // A namespace that can't be read tells its clients why.
                created => Ok(created.unwrap_or(false)),
            }
        };
        if retry_until_answered(create).await? {
            tracing::info!(namespace = %name, "created the namespace");
        }
        let service = self.hosted.pin(name);
        service.namespace.loaded().await;
        self.cluster_users.knows_users().await;
        Ok(service)
    }

    /// P38 (tasks): one for each namespace.
    pub fn tasks(&self) -> Vec<Task> {
        self.hosted.tasks()
    }

    /// The troubles that concern the whole front.
    pub fn troubles(&self) -> Vec<Trouble> {
        Vec::from_iter(self.hosted.shortage())
    }

    /// P53 (recovery): whether the store answers this front.
    pub fn is_ready(&self) -> bool {
        self.hosted.has_contact()
    }
}

/// Stops early if the cluster refuses the front, or its address is wrong.
pub(crate) async fn retry_until_answered<T, F: Future<Output = Result<T, client::Error>>>(
    call: impl Fn() -> F,
) -> Result<T, Failure> {
    let mut has_said = false;
    let mut has_warned = false;
    loop {
        match call().await {
            Ok(answer) => return Ok(answer),
            Err(error @ client::Error::NotDone { code: ErrorCode::Refused, .. }) => {
                return Err(Failure::new(Exit::Denied, error.to_string()));
            }
            Err(error @ (client::Error::Usage(_) | client::Error::NotAServer { .. })) => {
                return Err(Failure::usage(error.to_string()));
            }
            Err(error) if !has_warned && !daemon::logging::is_starting() => {
                tracing::warn!(%error, "waiting for the cluster");
                has_said = true;
                has_warned = true;
            }
            Err(error) if !has_said => {
                tracing::info!(%error, "waiting for the cluster");
                has_said = true;
            }
            Err(_) => {}
        }
        sleep(RETRY_PAUSE).await;
    }
}
