//! The network that a member runs in, and what else differs between a real machine and a simulated one.
//!
//! Production uses [`HostNetwork`]. Tests cut the connections between members, or run all members in a simulated
//! network in which time passes much faster.

use crate::Error;
use futures::future::BoxFuture;
use std::io;
use std::time::Duration;
use tls::Identity;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use wire::Connector;

/// How soon a broken connection is noticed. Members depend on that for elections.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
pub(crate) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// P108 (long outages): how often one of the members that stay away is dialled.
const REDIAL_GAP: Duration = Duration::from_millis(250);
/// Log entries between two snapshots. In a large cluster, one change of the view takes hundreds of kilobytes in the log.
const SNAPSHOT_INTERVAL: u64 = 1000;

/// How a member reaches others.
pub trait Network: Send + Sync + 'static {
    /// A channel to the viewleader at `address` (`host:port`). It connects when it is first used, and again after a
    /// failure.
    ///
    /// # Errors
    /// One line that names the invalid address.
    fn channel(&self, address: &str) -> Result<Channel, String>;

    /// Like [`Network::channel`], for a single call that shows whether a new connection works.
    ///
    /// # Errors
    /// Like [`Network::channel`].
    fn trial_channel(&self, address: &str) -> Result<Channel, String> {
        self.channel(address)
    }

    /// Like [`Network::channel`], to a storage node.
    ///
    /// # Errors
    /// Like [`Network::channel`].
    fn node_channel(&self, address: &str) -> Result<Channel, String> {
        self.channel(address)
    }

    /// The identity with which this member opens connections now; `None` without encryption.
    fn identity(&self) -> Option<Identity> {
        None
    }

    /// Opens a connection to `address` and closes it at once, to see whether a server listens there.
    fn try_connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move { TcpStream::connect(address).await.map(drop) })
    }

    /// A random number. Members wait for random times before they start an election.
    ///
    /// # Errors
    /// [`Error::Random`].
    fn random(&self) -> Result<u64, Error> {
        getrandom::u64().map_err(|error| Error::Random(error.to_string()))
    }

    /// Whether the log is written by a thread of its own. In a simulated network it isn't, because simulated time must
    /// not pass while the disk works.
    fn log_has_thread(&self) -> bool {
        true
    }

    /// Log entries between two snapshots. A simulation chooses fewer, so that a member needs a snapshot after a short fault.
    fn snapshot_interval(&self) -> u64 {
        SNAPSHOT_INTERVAL
    }
}

/// The network of the machine that this process runs on.
#[derive(Clone, Debug)]
pub struct HostNetwork {
    connector: Connector,
    to_members: Connector,
}

impl HostNetwork {
    pub fn new(connector: Connector) -> HostNetwork {
        HostNetwork { to_members: connector.expecting_viewleader().redialling_every(REDIAL_GAP), connector }
    }
}

impl Default for HostNetwork {
    fn default() -> HostNetwork {
        HostNetwork::new(Connector::default())
    }
}

impl Network for HostNetwork {
    fn channel(&self, address: &str) -> Result<Channel, String> {
        Ok(self.to_members.connect_lazy(&endpoint(address)?))
    }

    fn node_channel(&self, address: &str) -> Result<Channel, String> {
        // There may be hundreds of these channels, and they are seldom used.
        Ok(self.connector.connect_lazy(&endpoint(address)?.keep_alive_while_idle(false)))
    }

    fn identity(&self) -> Option<Identity> {
        self.connector.credentials.identity()
    }
}

/// How a member connects to `address`. It notices a dead peer sooner than other processes do, because elections wait
/// for that.
///
/// # Errors
/// One line that names the invalid address.
pub fn endpoint(address: &str) -> Result<Endpoint, String> {
    Ok(wire::connection::endpoint(address)?
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT))
}
