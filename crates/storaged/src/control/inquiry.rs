//! P32 (stale copies): before a node registers, it asks every server that it reaches what it has confirmed there.
//!
//! Asking first matters: a copy that had registered would vote, and would make the newest directory look stale. A server that
//! is not reached now tells its mark later: a viewleader when a session begins, a storage node in its greeting.

use crate::basics::identity::Identity;
use crate::store::disk::own_history::OwnHistory;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use types::View;
use wire::convert::cluster_to_wire;
use wire::v1::leaders_client::LeadersClient;
use wire::{Connector, connection, v1};

/// A server that takes longer to answer counts as not reached. The node doesn't ask it again within this time either.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// A server has proved that the data directory is stale, and the node is ending.
pub(super) struct Stale;

pub(crate) struct Inquiry {
    pub(super) history: Arc<OwnHistory>,
    /// By address: whether the server has answered. Its answer stays true, because this node is the one that changes it.
    servers: BTreeMap<String, bool>,
    asked_all: Option<Instant>,
    is_registered: bool,
}

impl Inquiry {
    pub(crate) fn new(history: Arc<OwnHistory>) -> Inquiry {
        Inquiry { history, servers: BTreeMap::new(), asked_all: None, is_registered: false }
    }

    pub(super) fn on_registered(&mut self) {
        self.is_registered = true;
    }

    /// Before the first registration of this start: asks the viewleader that will get it, and then all other servers.
    pub(super) async fn ask(
        &mut self,
        connector: &Connector,
        identity: Identity,
        viewleader: &str,
        view: Option<&View>,
    ) -> Result<(), Stale> {
        if self.is_registered || !identity.has_joined() {
            return Ok(());
        }
        if self.servers.get(viewleader) != Some(&true) {
            let reply = ask_one(connector, identity, viewleader).await;
            self.hear(identity, viewleader, reply)?;
        }
        if self.asked_all.is_some_and(|asked| asked.elapsed() < ANSWER_MAX) {
            return Ok(());
        }
        for node in view.iter().flat_map(|view| view.nodes.values()).filter(|node| node.id != identity.node) {
            self.servers.entry(node.address.clone()).or_default();
        }
        let open: Vec<String> =
            self.servers.iter().filter(|(_, has)| !**has).map(|(address, _)| address.clone()).collect();
        let replies = join_all(open.iter().map(|address| ask_one(connector, identity, address))).await;
        self.asked_all = Some(Instant::now());
        open.iter().zip(replies).try_for_each(|(address, reply)| self.hear(identity, address, reply))
    }

    fn hear(&mut self, identity: Identity, address: &str, reply: Option<v1::LastMarkReply>) -> Result<(), Stale> {
        let Some(reply) = reply.filter(|reply| reply.cluster == cluster_to_wire(identity.cluster)) else {
            return Ok(());
        };
        self.servers.insert(address.to_owned(), true);
        for server in reply.server_addresses {
            self.servers.entry(server).or_default();
        }
        if self.history.check(reply.mark.map(Into::into), address) { Ok(()) } else { Err(Stale) }
    }
}

async fn ask_one(connector: &Connector, identity: Identity, address: &str) -> Option<v1::LastMarkReply> {
    let asking = async {
        let channel = connector.connect(&connection::endpoint(address).ok()?).await.ok()?;
        let reply = LeadersClient::new(channel).last_mark(v1::LastMarkRequest { node: identity.node.0 }).await;
        reply.ok().map(tonic::Response::into_inner)
    };
    tokio::time::timeout(ANSWER_MAX, asking).await.ok()?
}
