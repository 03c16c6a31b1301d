//! The servers that a client knows, by what they can do.

use crate::transport::first_contact::FirstContact;
use crate::transport::ways::{Line, Ways, endpoint};
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::Channel;
use types::View;
use types::limits::MESSAGE_BYTES_MAX;
use wire::Connector;
use wire::connection::check_address;
use wire::v1::leaders_client::LeadersClient;

/// How long a near server may leave a call without any part of its answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How many viewleaders are learned from answers.
const LEARNED_MAX: usize = 16;
/// How many storage nodes are kept, in case that no viewleader answers.
const STORAGE_NODES_MAX: usize = 16;

#[derive(Clone, Debug)]
pub(crate) struct Server {
    pub(crate) address: String,
    pub(crate) client: LeadersClient<Channel>,
}

impl Server {
    /// Connects with the first call.
    pub(crate) fn new(address: &str, connector: &Connector) -> Result<Server, String> {
        check_address(address)?;
        let channel = connector.connect_lazy(&endpoint(address)?);
        let client = LeadersClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        Ok(Server { address: address.to_owned(), client })
    }
}

/// Immutable: a change makes a new list.
#[derive(Clone, Debug)]
pub(crate) struct ServerList {
    ways: Arc<Ways>,
    contact: Arc<FirstContact>,
    /// Shared by the connections to all these servers.
    line: Line,
    connector: Connector,
    given: Vec<Server>,
    learned: Vec<Server>,
    storage_nodes: Vec<Server>,
    /// The given servers that the view lists as storage nodes.
    given_storage_nodes: Vec<String>,
    /// Viewleaders first, followed by given storage nodes.
    all: Vec<Server>,
}

impl ServerList {
    /// # Errors
    /// One line for an empty list or an invalid address.
    pub(crate) fn new(addresses: &[String], base: &Connector) -> Result<ServerList, String> {
        let (ways, line) = (Ways::new(base, addresses), Line::default());
        let connector = ways.connector(&line);
        let server = |address: &String| Server::new(address.trim(), &connector);
        let given = addresses.iter().map(server).collect::<Result<Vec<_>, _>>()?;
        if given.is_empty() {
            return Err("the list is empty; give at least one HOST:PORT".to_owned());
        }
        let all = given.clone();
        let (learned, storage_nodes, given_storage_nodes) = (Vec::new(), Vec::new(), Vec::new());
        let contact = Arc::default();
        Ok(ServerList { ways, contact, line, connector, given, learned, storage_nodes, given_storage_nodes, all })
    }

    pub(crate) fn ways(&self) -> &Arc<Ways> {
        &self.ways
    }

    pub(crate) fn contact(&self) -> &FirstContact {
        &self.contact
    }

    /// It takes the client's ways.
    pub(crate) fn connector(&self) -> &Connector {
        &self.connector
    }

    /// Waits for a server's answer; `None` if it doesn't come in time. A large view may take long to arrive.
    pub(crate) async fn in_time<T>(&self, answer: impl Future<Output = T>) -> Option<T> {
        self.line.meter.while_arriving(self.ways.stretch(CALL_TIMEOUT), answer).await
    }

    /// The servers that the user named.
    pub(crate) fn given(&self) -> &[Server] {
        &self.given
    }

    /// All servers that publish the view. Never empty.
    pub(crate) fn all(&self) -> &[Server] {
        &self.all
    }

    /// Indexes beyond the last server start over.
    pub(crate) fn at(&self, index: usize) -> &Server {
        &self.all[index % self.all.len()]
    }

    pub(crate) fn is_storage_node(&self, index: usize) -> bool {
        index % self.all.len() >= self.viewleaders().len()
    }

    /// Given servers count as viewleaders unless the view lists them as storage nodes.
    pub(crate) fn viewleaders(&self) -> &[Server] {
        &self.all[..self.all.len() - self.given_storage_nodes.len()]
    }

    /// Some storage nodes of the latest view.
    pub(crate) fn storage_nodes(&self) -> &[Server] {
        &self.storage_nodes
    }

    /// The viewleaders for people, or the given servers if no viewleader is known.
    pub(crate) fn addresses(&self) -> String {
        let viewleaders = self.viewleaders();
        addresses(if viewleaders.is_empty() { &self.all } else { viewleaders }).join(", ")
    }

    pub(crate) fn has_same_viewleaders(&self, other: &ServerList) -> bool {
        addresses(self.viewleaders()) == addresses(other.viewleaders())
    }

    /// The list after a server has named all viewleaders; `None` if nothing changes. Given servers always stay.
    pub(crate) fn with_viewleaders(&self, viewleaders: &[String]) -> Option<ServerList> {
        let given = addresses(&self.given);
        let new = viewleaders.iter().filter(|address| !given.contains(&address.as_str())).take(LEARNED_MAX);
        let learned = self.reuse(&self.learned, new.map(String::as_str));
        if viewleaders.is_empty() || addresses(&learned) == addresses(&self.learned) {
            return None;
        }
        Some(ServerList { learned, ..self.clone() }.arranged())
    }

    /// The list after a new view; `None` if nothing changes.
    pub(crate) fn with_storage_nodes(&self, view: &View) -> Option<ServerList> {
        let alive: Vec<&str> =
            view.nodes.values().filter(|node| node.alive).map(|node| node.address.as_str()).collect();
        // Spread over the list, because neighbours may have been started on one machine.
        let step = alive.len().div_ceil(STORAGE_NODES_MAX).max(1);
        let storage_nodes = self.reuse(&self.storage_nodes, alive.into_iter().step_by(step));
        let is_node = |server: &&Server| view.nodes.values().any(|node| node.address == server.address);
        let given_storage_nodes: Vec<String> =
            self.given.iter().filter(is_node).map(|server| server.address.clone()).collect();
        if addresses(&storage_nodes) == addresses(&self.storage_nodes)
            && given_storage_nodes == self.given_storage_nodes
        {
            return None;
        }
        Some(ServerList { storage_nodes, given_storage_nodes, ..self.clone() }.arranged())
    }

    /// Servers at these addresses, with their connections if there are any. Invalid addresses are left out.
    fn reuse<'a>(&self, known: &[Server], wanted: impl Iterator<Item = &'a str>) -> Vec<Server> {
        let server = |address: &str| match known.iter().find(|server| server.address == address) {
            Some(server) => Some(server.clone()),
            None => Server::new(address, &self.connector).ok(),
        };
        wanted.filter_map(server).collect()
    }

    fn arranged(mut self) -> ServerList {
        let is_storage_node = |server: &Server| self.given_storage_nodes.contains(&server.address);
        let (storage_nodes, viewleaders): (Vec<Server>, Vec<Server>) =
            self.given.iter().cloned().partition(is_storage_node);
        self.all = viewleaders.into_iter().chain(self.learned.iter().cloned()).chain(storage_nodes).collect();
        self
    }
}

fn addresses(servers: &[Server]) -> Vec<&str> {
    servers.iter().map(|server| server.address.as_str()).collect()
}
