//! A front as a client of the whole cluster: it watches keys, gives orders to the viewleaders, and asks them for leases and locks.

use crate::node::Node;
use client::{Client, Connector, Coordination, Error, Leaders, Options, Sender};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OnceCell, watch};
use tokio::time::{Instant, sleep};

/// For each request about leases and locks. An election is much shorter.
const COORDINATION_TIMEOUT: Duration = Duration::from_secs(5);
/// A sender's connection to the leading viewleader is closed one or two such times after its last request.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// Connects when it is first used.
pub struct ClusterClient {
    node: Arc<dyn Node>,
    viewleaders: watch::Receiver<Vec<String>>,
    connector: Connector,
    leaders: OnceCell<Leaders>,
    client: OnceCell<Client>,
    /// Each with the time of its last use.
    coordinations: Arc<Mutex<HashMap<Sender, (Coordination, Instant)>>>,
}

impl ClusterClient {
    pub fn new(node: Arc<dyn Node>, viewleaders: watch::Receiver<Vec<String>>, connector: Connector) -> ClusterClient {
        ClusterClient {
            node,
            viewleaders,
            connector,
            leaders: OnceCell::new(),
            client: OnceCell::new(),
            coordinations: Arc::default(),
        }
    }

    /// Gives orders on behalf of this sender.
    ///
    /// # Errors
    /// [`Error::Usage`] if an address is invalid.
    pub async fn leaders(&self, sender: Sender) -> Result<Leaders, Error> {
        let connect = || async {
            let mut addresses = self.viewleaders.borrow().clone();
            // This node knows the view, too. So watches can begin while no viewleader runs.
            addresses.extend(self.node.status().and_then(|status| status.address().map(str::to_owned)));
            Leaders::through(self.connector.clone(), &addresses)
        };
        Ok(self.leaders.get_or_try_init(connect).await?.clone().on_behalf_of(sender))
    }

    /// Leases and locks on behalf of this sender, whose permissions the viewleaders check. All its requests share one connection.
    ///
    /// # Errors
    /// As [`ClusterClient::leaders`].
    pub async fn coordination(&self, sender: Sender) -> Result<Coordination, Error> {
        let leaders = self.leaders(sender.clone()).await?;
        let mut all = self.coordinations.lock();
        if let Some((coordination, used)) = all.get_mut(&sender) {
            *used = Instant::now();
            return Ok(coordination.clone());
        }
        let coordination = Coordination::through(leaders, COORDINATION_TIMEOUT)?;
        all.insert(sender.clone(), (coordination.clone(), Instant::now()));
        let all = Arc::downgrade(&self.coordinations);
        tokio::spawn(async move {
            loop {
                sleep(IDLE_MAX).await;
                let Some(all) = all.upgrade() else { return };
                let mut all = all.lock();
                if all.get(&sender).is_none_or(|(_, used)| used.elapsed() >= IDLE_MAX) {
                    all.remove(&sender);
                    return;
                }
            }
        });
        Ok(coordination)
    }

    /// A client that acts for this sender. All unnamed ones share one. It hides etcd namespaces.
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub async fn client(&self, sender: Sender) -> Result<Client, Error> {
        let is_shared = sender == Sender::Unnamed;
        let connect = || async {
            let client = Client::connect_through(self.leaders(sender).await?, Options::default()).await;
            client.map(Client::hiding_namespaces)
        };
        if is_shared { self.client.get_or_try_init(connect).await.cloned() } else { connect().await }
    }
}
