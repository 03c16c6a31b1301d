//! The streams that peers open: the node with the lower ID dials.

use crate::peers::stream::{self, Inbound, Outbound, OutboundAnswer};
use crate::routing::admission::Admission;
use daemon::connections::ConnectionHandle;
use daemon::gate::Principal;
use std::sync::Arc;
use tonic::{Request, Response, Status};
use types::{Caller, NodeId};
use wire::connection::SILENCE_MAX;
use wire::v1;
use wire::v1::peer_server::Peer;

const PADDING_BYTES_MAX: usize = 64 << 10;

pub(crate) struct PeerService {
    admission: Arc<Admission>,
}

impl PeerService {
    pub(crate) fn new(admission: Arc<Admission>) -> PeerService {
        PeerService { admission }
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type ExchangeStream = OutboundAnswer;

    async fn exchange(&self, request: Request<Inbound>) -> Result<Response<OutboundAnswer>, Status> {
        let principal = Principal::of(&request)?;
        // P20 (node registration): before acceptance the node answers no replication message.
        let node = self.admission.node();
        let peers = node.ok_or_else(|| Status::unavailable("no viewleader has accepted this node yet"))?.peers.clone();
        let connection = request.extensions().get::<ConnectionHandle>().cloned();
        let mut inbound = request.into_inner();
        let greeting = stream::greeting(&mut inbound).await.map_err(Status::invalid_argument)?;
        let peer = NodeId(greeting.from_node);
        let caller = principal.connection();
        // In an encrypted cluster, a node can only speak for itself.
        if *caller != Caller::Unsecured && *caller != Caller::Node(peer) {
            let why = format!("{caller} can't speak for {peer}");
            principal.log_denial(&why);
            return Err(Status::permission_denied(why));
        }
        // The peer's view may be newer than this node's. Then the peer dials again.
        let outbox = peers.outboxes.get(peer);
        let outbox = outbox.ok_or_else(|| Status::unavailable(format!("{peer} is not in this node's view yet")))?;
        let from = peers.take_greeting(&outbox, &greeting).map_err(Status::failed_precondition)?;
        connection.iter().for_each(|connection| connection.close_when_silent(SILENCE_MAX));
        let meter = connection.map(|connection| connection.meter().clone()).unwrap_or_default();
        let outbound = Outbound::attach(outbox.clone());
        let number = outbound.number();
        tokio::spawn(async move {
            let why = peers.run(&outbox, number, from, (inbound, meter)).await;
            if outbox.detach(number) {
                tracing::info!(%peer, why, "the stream from a peer ended");
                peers.notify_shards(peer).await;
                peers.probe(&outbox).await;
            }
        });
        Ok(Response::new(OutboundAnswer(outbound)))
    }

    async fn probe(&self, request: Request<v1::PeerProbe>) -> Result<Response<v1::PeerProbe>, Status> {
        let probe = request.into_inner();
        // A node that is still reading its disk is reachable, too.
        match self.admission.node().map(|node| node.identity.node) {
            Some(own) if own.0 != probe.node => Err(Status::failed_precondition(format!("this is {own}"))),
            _ if probe.padding.len() > PADDING_BYTES_MAX => Err(Status::invalid_argument("the padding is too long")),
            _ => Ok(Response::new(probe)),
        }
    }
}
