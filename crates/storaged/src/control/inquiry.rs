//! P32 (stale copies): before a node registers, it asks every reachable server how much of its log it had confirmed to that server.
//!
//! The node asks first, because a copy that had registered would vote, and would make the newest directory look stale. A server
//! that can't be reached now sends its mark later: a viewleader when a session begins, a storage node in its greeting.
//!
//! P39 (an address is no identity): the viewleader names the servers to ask. The view on the disk may name the servers of a
//! cluster that this one was copied from.

use crate::basics::identity::Identity;
use crate::store::disk::own_history::OwnHistory;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::{Code, Status};
use types::{ClusterId, NodeId, View};
use wire::connection::{root_cause, status_text};
use wire::convert::cluster_from_wire;
use wire::foreign_servers::{self, Majority};
use wire::v1::leaders_client::LeadersClient;
use wire::{Connector, connection, v1};

/// A server that takes longer to answer counts as not reached. The node doesn't ask it again within this time either.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Why the node must not register now.
pub(super) enum Hindrance {
    /// A server has proved that the data directory is stale, and the node is ending.
    Stale,
    /// The viewleader has not answered.
    Unanswered(String),
}

pub(crate) struct Inquiry {
    pub(super) history: Arc<OwnHistory>,
    /// By address: whether the server has answered. One answer is enough, because only this node can advance its mark there.
    servers: BTreeMap<String, bool>,
    /// When the node last asked all servers that had not answered.
    asked_all: Option<Instant>,
    is_registered: bool,
    /// Whether a viewleader has named the servers. A storage node, whose address may be in `--leaders`, names none.
    knows_servers: bool,
}

impl Inquiry {
    pub(crate) fn new(history: Arc<OwnHistory>) -> Inquiry {
        Inquiry { history, servers: BTreeMap::new(), asked_all: None, is_registered: false, knows_servers: false }
    }

    pub(super) fn on_registered(&mut self) {
        self.is_registered = true;
    }

    /// Whether a viewleader has accepted this start.
    pub(super) fn is_registered(&self) -> bool {
        self.is_registered
    }

    /// Before the first registration of this start: asks the viewleader at which the node will register, and then all other servers.
    pub(super) async fn ask(
        &mut self,
        connector: &Connector,
        identity: Identity,
        viewleader: &str,
        view: Option<&View>,
    ) -> Result<(), Hindrance> {
        if self.is_registered || !identity.has_joined() {
            return Ok(());
        }
        if self.servers.get(viewleader) != Some(&true) {
            match ask_one(connector, identity.node, viewleader).await {
                Err(status) if status.code() == Code::Unavailable => {
                    return Err(Hindrance::Unanswered(status_text(&status)));
                }
                // This viewleader belongs to another cluster. It will refuse the registration, and say why.
                Ok(reply) if cluster_of(&reply) != identity.cluster => return Ok(()),
                reply => self.take_reply(identity, viewleader, reply.ok())?,
            }
        }
        if self.asked_all.is_some_and(|asked| asked.elapsed() < ANSWER_MAX) {
            return Ok(());
        }
        let view = view.filter(|_| !self.knows_servers);
        for node in view.iter().flat_map(|view| view.nodes.values()).filter(|node| node.id != identity.node) {
            self.servers.entry(node.address.clone()).or_default();
        }
        let open: Vec<String> =
            self.servers.iter().filter(|(_, has)| !**has).map(|(address, _)| address.clone()).collect();
        let replies = join_all(open.iter().map(|address| ask_one(connector, identity.node, address))).await;
        self.asked_all = Some(Instant::now());
        open.iter().zip(replies).try_for_each(|(address, reply)| self.take_reply(identity, address, reply.ok()))
    }

    fn take_reply(
        &mut self,
        identity: Identity,
        address: &str,
        reply: Option<v1::LastMarkReply>,
    ) -> Result<(), Hindrance> {
        let Some(reply) = reply.filter(|reply| cluster_of(reply) == identity.cluster) else {
            return Ok(());
        };
        self.servers.insert(address.to_owned(), true);
        self.knows_servers |= !reply.server_addresses.is_empty();
        for server in reply.server_addresses {
            self.servers.entry(server).or_default();
        }
        if self.history.check(reply.mark.map(Into::into), address) { Ok(()) } else { Err(Hindrance::Stale) }
    }
}

/// P39 (an address is no identity): the cluster that a new node should join.
pub(super) async fn majority(connector: &Connector, viewleaders: &[String]) -> Majority {
    let ask = async |address: &String| ask_one(connector, NodeId(0), address).await.ok().as_ref().map(cluster_of);
    foreign_servers::majority(viewleaders.iter().map(&ask).collect::<Vec<_>>()).await
}

fn cluster_of(reply: &v1::LastMarkReply) -> ClusterId {
    cluster_from_wire(&reply.cluster).unwrap_or_default()
}

/// Asks one server for the node's last mark. Fails with `Unavailable` if the server can't be reached.
async fn ask_one(connector: &Connector, node: NodeId, address: &str) -> Result<v1::LastMarkReply, Status> {
    let asking = async {
        let endpoint = connection::endpoint(address).map_err(Status::unavailable)?;
        let channel = connector.connect(&endpoint).await.map_err(|error| Status::unavailable(root_cause(&error)))?;
        match LeadersClient::new(channel).last_mark(v1::LastMarkRequest { node: node.0 }).await {
            Err(status) if status.source().is_some() => Err(Status::unavailable(status_text(&status))),
            reply => reply.map(tonic::Response::into_inner),
        }
    };
    tokio::time::timeout(ANSWER_MAX, asking).await.unwrap_or_else(|_| Err(Status::unavailable("no answer in time")))
}
