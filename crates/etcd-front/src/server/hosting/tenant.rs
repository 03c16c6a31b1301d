//! P40 (tenants): admits a client with a tenant's certificate to its namespace.

use super::front_core::FrontCore;
use crate::refusal::Refusal;
use crate::server::limits::files::{File, Files};
use crate::server::services::connection::Connection;
use crate::server::services::counters::Counted;
use crate::server::services::service::Service;
use crate::storage::Credential;
use std::sync::Arc;
use std::time::Duration;
use tls::{Holder, TenantAuthority};
use tokio::sync::watch;
use tokio::time::timeout;

/// A client that waits for its namespace uses the other fronts meanwhile. Go's gRPC gives up after this time.
const LOAD_MAX: Duration = Duration::from_secs(20);

/// An admitted connection of a tenant. It counts toward the limits and the metrics until this is dropped.
pub struct Tenant {
    pub service: Arc<Service>,
    credential: Credential,
    _counted: (File, Counted),
}

impl Tenant {
    /// Waits until the namespace is in memory. If it isn't in time, close the connection.
    pub async fn loads_in_time(&self) -> bool {
        timeout(LOAD_MAX, self.service.namespace.loaded()).await.is_ok()
    }

    /// P49 (revoked): returns when the credential no longer counts. Close the connection then.
    pub async fn revoked(&self) {
        self.service.namespace.end_of(&self.credential).await;
    }
}

impl FrontCore {
    /// The tenant CA, once the front has read it. The front follows it from the first call on.
    pub fn tenant_ca(&self) -> watch::Receiver<Option<Arc<TenantAuthority>>> {
        self.logins.subscribe()
    }

    /// Begins to load the namespace if necessary.
    ///
    /// # Errors
    /// Why the client is turned away.
    pub async fn admit_tenant(
        &self,
        holder: &Holder,
        connection: &Connection,
        files: &Files,
    ) -> Result<Tenant, Refusal> {
        let (service, credential) = self.hosted.admit(holder).await.inspect_err(|refusal| {
            if *refusal != Refusal::Timeout {
                let why = format!("credentials {} of the namespace {}: {refusal}", holder.id, holder.namespace);
                self.deny_tenant(&holder.user, connection, why);
            }
        })?;
        let Some(file) = files.take(service.counters.connections.get() as usize) else {
            service.limits.connections.raise();
            return Err(Refusal::TooManyConnections);
        };
        Ok(Tenant { _counted: (file, service.counters.connections.count(1)), service, credential })
    }

    /// Writes a denial into the audit log.
    pub(crate) fn deny_tenant(&self, who: &str, connection: &Connection, why: impl std::fmt::Display) {
        self.cluster_users.deny(who, connection.sender.address, format!("the port for tenants: {why}"));
    }
}
