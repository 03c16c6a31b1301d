//! The node's certificate. The viewleaders send it during the session, and again whenever it has to be replaced.
//!
//! Every node has a key, even in a cluster without encryption, because the cluster can switch to TLS at any time.

use crate::basics::error::Error;
use daemon::identity_directory::{Holder, IdentityDirectory};
use daemon::{DataDirectory, Environment};
use std::sync::Arc;
use std::time::Duration;
use tls::{Identity, PrivateKey};
use wire::credentials::from_wire;
use wire::{Connector, v1};

const EXPIRY_CHECK_EVERY: Duration = Duration::from_secs(2);

pub(crate) struct NodeCertificate {
    pub(crate) connector: Connector,
    key: PrivateKey,
    directory: Arc<DataDirectory>,
}

impl NodeCertificate {
    /// # Errors
    /// [`Error::System`] without a random source.
    pub(crate) fn new(connector: Connector, directory: Arc<DataDirectory>) -> Result<NodeCertificate, Error> {
        let generate = || {
            PrivateKey::generate().map_err(|error| Error::System { action: "create a key", reason: error.to_string() })
        };
        // Only a node's own key is reused, never the host's.
        let identity = connector.credentials.certificate().and_then(|certificate| certificate.identity);
        let key = connector.credentials.key().filter(|_| matches!(identity, Some(Identity::Node(_))));
        let key = key.map_or_else(generate, Ok)?;
        Ok(NodeCertificate { connector, key, directory })
    }

    pub(crate) fn public_key(&self) -> bytes::Bytes {
        self.key.public_key().to_vec().into()
    }

    /// The generation of the trust that this node uses.
    pub(crate) fn generation(&self) -> u64 {
        self.connector.credentials.generation()
    }

    /// When the certificate expires, in seconds since 1970; 0 without one.
    pub(crate) fn expires_s(&self) -> u64 {
        self.connector.credentials.certificate().map_or(0, |certificate| certificate.expires_s)
    }

    /// Uses new credentials from now on, also after the next start.
    ///
    /// # Errors
    /// One line that says why they are not used.
    pub(crate) fn replace(&self, credentials: v1::Credentials) -> Result<(), String> {
        let (trust, chain) = from_wire(credentials).map_err(|error| error.to_string())?;
        let generation = trust.generation;
        let new = (trust, self.key.clone(), chain);
        let replaced = daemon::security::replace(&self.directory, &self.connector.credentials, new);
        replaced.map_err(|error| error.to_string())?;
        tracing::info!(generation, "this node has a new certificate");
        Ok(())
    }
}

/// Falls back to the host's certificate whenever the node's has expired, as a node does when it starts. With the host's
/// certificate, the node can get a new one of its own. This happens when all clocks are set forward by days.
pub(crate) async fn replace_when_expired(environment: Environment) {
    let Some(directory) = IdentityDirectory::new(environment.host_identity.directory.clone()) else { return };
    loop {
        tokio::time::sleep(EXPIRY_CHECK_EVERY).await;
        if environment.credentials.has_expired()
            && let Ok(Some(host)) = directory.read(Holder::Host)
            && let Ok(true) = environment.credentials.replace_expired(&host)
        {
            tracing::warn!("this node's certificate has expired; continuing with that of the host");
        }
    }
}
