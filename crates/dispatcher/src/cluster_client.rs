//! A front as a client of the whole cluster: it watches keys, and gives orders to the viewleaders.

use crate::node::Node;
use client::{Client, Connector, Error, Leaders, Options, Sender};
use std::sync::Arc;
use tokio::sync::{OnceCell, watch};

/// Connects when it is first used.
pub struct ClusterClient {
    node: Arc<dyn Node>,
    viewleaders: watch::Receiver<Vec<String>>,
    connector: Connector,
    leaders: OnceCell<Leaders>,
    client: OnceCell<Client>,
}

impl ClusterClient {
    pub fn new(node: Arc<dyn Node>, viewleaders: watch::Receiver<Vec<String>>, connector: Connector) -> ClusterClient {
        ClusterClient { node, viewleaders, connector, leaders: OnceCell::new(), client: OnceCell::new() }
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
