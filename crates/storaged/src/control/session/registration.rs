//! Opens a session: connects to a viewleader, registers this start of the node, and acts on the answer.

use super::search::Step;
use super::stream::{Open, Patience, QUEUE_LENGTH, SessionEnd, next_message, send};
use super::{NodeDescription, Session};
use crate::basics::identity::Identity;
use crate::control::ViewleaderEvent;
use crate::control::inquiry::{self, Hindrance};
use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use types::limits::MESSAGE_BYTES_MAX;
use types::{ClusterId, Epoch, ErrorCode, NodeId, View};
use wire::convert::{cluster_from_wire, cluster_to_wire, required};
use wire::foreign_servers::Majority;
use wire::health::troubles_to_wire;
use wire::v1::leader_message::Message as Down;
use wire::v1::leaders_client::LeadersClient;
use wire::v1::node_message::Message as Up;
use wire::{Connector, connection, v1};

impl Session {
    pub(super) fn connect(&self, address: &str, patience: Patience) -> Result<BoxFuture<'static, Step>, String> {
        let endpoint = connection::endpoint(address)?;
        let connector = self.certificate.connector.following(self.routes.clone()).lasting().expecting_viewleader();
        Ok(Box::pin(async move {
            match timeout(patience.connect, connector.connect(&endpoint)).await {
                Ok(Ok(channel)) => Step::Connected(channel),
                Ok(Err(error)) => Step::Failed(connection::root_cause(&error)),
                Err(_) => Step::Late("no connection in time"),
            }
        }))
    }

    /// Returns the wait for the answer. Only the first registration of this start has to ask other servers before.
    pub(super) async fn register(
        &mut self,
        channel: Channel,
        address: String,
        relay: Option<String>,
        patience: Patience,
    ) -> Result<BoxFuture<'static, Step>, SessionEnd> {
        let to_any_server = self.certificate.connector.following(self.routes.clone());
        self.choose_cluster(&to_any_server).await?;
        let asked = self.inquiry.ask(&to_any_server, self.identity, &address, self.view.as_deref());
        asked.await.map_err(|hindrance| match hindrance {
            Hindrance::Stale => SessionEnd::ForGood,
            Hindrance::Unanswered(why) => SessionEnd::Broken(why),
        })?;
        let mut client = LeadersClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let ((up, outbound), routes) = (mpsc::channel(QUEUE_LENGTH), self.routes.clone());
        send(&up, Up::Register(self.registration()))?;
        Ok(Box::pin(async move {
            let registering = async {
                let answer = client.session(ReceiverStream::new(outbound)).await;
                let mut down = answer.map_err(|status| connection::status_text(&status))?.into_inner();
                let first = next_message(&mut down).await?;
                Ok((down, first))
            };
            let answer = tokio::select! {
                biased;
                answer = timeout(patience.register, registering) => answer,
                () = routes.changed_from(&address, relay.as_deref()) => Ok(Err("it is reached another way now".to_owned())),
            };
            match answer {
                Ok(Ok((down, first))) => Step::Answered(Open { address, relay, up, down }, first),
                Ok(Err(why)) => Step::Failed(why),
                Err(_) => Step::Late("no answer to the registration in time"),
            }
        }))
    }

    /// Succeeds if the viewleader has accepted the node.
    pub(super) async fn on_first_answer(&mut self, first: Down, address: &str) -> Result<(), SessionEnd> {
        match first {
            Down::Registered(registered)
                if !self.inquiry.history.check(registered.last_mark.map(Into::into), address) =>
            {
                Err(SessionEnd::ForGood)
            }
            Down::Registered(registered) => self.on_registered(registered).await,
            Down::Refused(error) => Err(self.on_refused(error, address).await),
            Down::NotLeader(not_leader) => Err(self.on_not_leader(&not_leader, address)),
            Down::KeptOut(why) => {
                self.session_state.set_sickness(why.clone());
                self.viewleaders.set_leader(address);
                Err(SessionEnd::Broken(why))
            }
            _ => Err(SessionEnd::Broken("the first answer does not answer the registration".to_owned())),
        }
    }

    /// P39 (an address is no identity): a new node joins the cluster that most of its addresses belong to.
    async fn choose_cluster(&mut self, connector: &Connector) -> Result<(), String> {
        let given = self.viewleaders.given();
        // In an encrypted cluster, the TLS handshake identifies the cluster.
        if self.identity.has_joined() || given.len() < 2 || connector.credentials.are_installed() {
            return Ok(());
        }
        self.identity.cluster = match inquiry::majority(connector, given).await {
            Majority::Of(cluster) => cluster,
            Majority::Unknown => ClusterId::NONE,
            Majority::Split => return Err("no cluster has most of the addresses in --leaders".to_owned()),
        };
        Ok(())
    }

    fn registration(&self) -> v1::Register {
        let NodeDescription {
            address,
            http_address,
            http_names,
            zone,
            weight,
            highest_promised,
            started_by,
            flags,
            ..
        } = self.description.clone();
        v1::Register {
            cluster: match self.identity.cluster {
                ClusterId::NONE => bytes::Bytes::new(),
                cluster => cluster_to_wire(cluster),
            },
            node: self.identity.node.0,
            incarnation: self.identity.incarnation.0,
            boot_nonce: self.identity.boot_nonce.0,
            address,
            http_address,
            http_names,
            zone,
            weight,
            highest_epoch: self.epoch().0,
            highest_promised: highest_promised.0,
            directory_key: self.identity.key.0,
            started_by: Some(v1::StartedBy { flags, ..started_by.into() }),
            public_key: self.certificate.public_key(),
            clock_question: self.clocks.ask(),
            troubles: troubles_to_wire(self.health.troubles()),
            crashed: self.description.has_crashed,
            protocol_level: self.description.protocol_level.0,
        }
    }

    async fn on_registered(&mut self, registered: v1::Registered) -> Result<(), SessionEnd> {
        let malformed = |error: wire::Malformed| format!("a malformed registration: {error}");
        let cluster = cluster_from_wire(&registered.cluster).map_err(malformed)?;
        let node = NodeId(registered.node);
        if cluster == ClusterId::NONE || node == NodeId(0) {
            return Err(SessionEnd::Broken("a registration without cluster or node id".to_owned()));
        }
        if self.identity.has_joined() && (cluster, node) != (self.identity.cluster, self.identity.node) {
            let why = format!(
                "this directory belongs to {} of cluster {}, but they registered it as {node} of {cluster}",
                self.identity.node, self.identity.cluster
            );
            self.emit(ViewleaderEvent::Refused(why)).await?;
            return Err(SessionEnd::ForGood);
        }
        self.identity = Identity { cluster, node, ..self.identity };
        let view = View::try_from(required(registered.view, "the view").map_err(malformed)?).map_err(malformed)?;
        if view.cluster != cluster {
            return Err(SessionEnd::Broken("a registration with the view of another cluster".to_owned()));
        }
        self.viewleaders.learn(&registered.member_addresses);
        self.clocks.receive(0, registered.clock_answer);
        if let Some(users) = registered.users {
            self.learn_users(users).await?;
        }
        self.learn_version_offset(registered.version_offset).await;
        let accepted_at = Epoch(registered.accepted_at);
        self.emit(ViewleaderEvent::Accepted { cluster, node, accepted_at }).await?;
        self.learn(view).await
    }

    /// Decides whether a refused registration ends the node, or only this attempt.
    async fn on_refused(&mut self, error: v1::Error, address: &str) -> SessionEnd {
        match ErrorCode::from_number(error.code) {
            // P39 (an address is no identity): a foreign server ends the node only if the node was started with the wrong --leaders.
            ErrorCode::WrongCluster
                if !self.viewleaders.note_foreign_server(address)
                    || self.inquiry.is_registered()
                    || !self.identity.has_joined() =>
            {
                SessionEnd::Broken(error.message)
            }
            ErrorCode::WrongCluster | ErrorCode::Refused | ErrorCode::Invalid => {
                // The receiver of the event ends the node. If the receiver is gone, the node is ending already.
                let _ended = self.emit(ViewleaderEvent::Refused(error.message)).await;
                SessionEnd::ForGood
            }
            _ => SessionEnd::Broken(error.message),
        }
    }
}
