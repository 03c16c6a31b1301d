//! Finds out whether a server answers, directly or through a relay.
//!
//! Pings are sent when a server is late, and often it is only overloaded. A TLS handshake for each ping would make that worse.
//! So all pings to a server share one connection, and opening it goes on when a caller stops waiting.

use crate::Connector;
use crate::connection::{endpoint, is_refused, root_cause, status_text};
use crate::foreign_servers::for_cluster;
use crate::v1::relay_client::RelayClient;
use crate::v1::{RelayPing, RelayTarget};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tls::Identity;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use types::ClusterId;

/// A connection is given up at this age. A healthy cluster then has none.
const AGE_MAX: Duration = Duration::from_secs(30);

/// A server's address, and who this process was when it connected. A host may not do what the node that it becomes may.
type Ends = (String, Option<Identity>);
type Connection = Shared<BoxFuture<'static, Result<Channel, PingFailure>>>;

/// Why a ping has failed.
#[derive(Clone, Debug)]
pub struct PingFailure {
    /// The machine can be reached: it refused the connection, or its server refused the call.
    pub has_answered: bool,
    pub why: String,
}

impl From<Status> for PingFailure {
    fn from(status: Status) -> PingFailure {
        let has_refused = status.code() == Code::PermissionDenied;
        PingFailure { has_answered: has_refused || is_refused(&status), why: status_text(&status) }
    }
}

/// Clones share the connections.
#[derive(Clone)]
pub struct Pinger {
    connector: Connector,
    connections: Arc<Mutex<BTreeMap<Ends, Connection>>>,
}

impl Pinger {
    pub fn new(connector: Connector) -> Pinger {
        Pinger { connector, connections: Arc::default() }
    }

    /// Set a time limit around it.
    ///
    /// # Errors
    /// Unless a server of `cluster` answers.
    pub fn ping<'a>(&'a self, cluster: ClusterId, address: &'a str) -> BoxFuture<'a, Result<(), PingFailure>> {
        Box::pin(async move {
            let ping = for_cluster(cluster, Request::new(RelayPing {}));
            RelayClient::new(self.connection(address).await?).ping(ping).await?;
            Ok(())
        })
    }

    /// Lets the server at `relay` ping the one at `target`. Set a time limit around it.
    ///
    /// # Errors
    /// Unless both answer, and belong to `cluster`.
    pub fn ping_through<'a>(
        &'a self,
        cluster: ClusterId,
        relay: &'a str,
        target: &'a str,
    ) -> BoxFuture<'a, Result<(), PingFailure>> {
        Box::pin(async move {
            let reach = for_cluster(cluster, Request::new(RelayTarget { address: target.to_owned() }));
            RelayClient::new(self.connection(relay).await?).reach(reach).await?;
            Ok(())
        })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Ends, Connection>> {
        // Nothing that runs under the lock leaves the map half-changed.
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn connection(&self, address: &str) -> Connection {
        let open = |ends: &Ends| {
            let connection = connect(self.connector.clone(), address.to_owned()).boxed().shared();
            tokio::spawn(self.clone().keep(ends.clone(), connection.clone()));
            connection
        };
        let ends = (address.to_owned(), self.connector.credentials.identity());
        self.lock().entry(ends).or_insert_with_key(open).clone()
    }

    async fn keep(self, ends: Ends, connection: Connection) {
        if connection.await.is_ok() {
            tokio::time::sleep(AGE_MAX).await;
        }
        self.lock().remove(&ends);
    }
}

async fn connect(connector: Connector, address: String) -> Result<Channel, PingFailure> {
    let endpoint = endpoint(&address).map_err(|why| PingFailure { has_answered: false, why })?;
    let channel = connector.connect(&endpoint).await;
    channel.map_err(|error| PingFailure { has_answered: is_refused(&error), why: root_cause(&error) })
}
