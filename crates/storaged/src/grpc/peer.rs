//! The streams that peers open: the node with the lower ID dials. Nodes of this version speak [`plain`], earlier ones gRPC.

use crate::mail::outbox::peer::{PeerOutbox, StreamNumber};
use crate::peers::plain::{self, PlainInbound};
use crate::peers::stream::{self, Inbound, Outbound, OutboundAnswer};
use crate::peers::supervisor::PeerStreams;
use crate::routing::admission::Admission;
use daemon::connections::Connection;
use daemon::gate::{Gate, Visitor};
use futures::{Stream, StreamExt};
use std::future::pending;
use std::io;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status, Streaming};
use types::{Caller, Incarnation, NodeId};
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

    async fn exchange(&self, request: Request<Streaming<v1::PeerBatch>>) -> Result<Response<OutboundAnswer>, Status> {
        let visitor = Visitor::of(&request)?;
        let peer = AcceptedPeer::greet(&self.admission, &visitor, Inbound::Grpc(request.into_inner())).await?;
        let outbound = Outbound::attach(peer.outbox.clone());
        tokio::spawn(peer.run(outbound.number(), pending()));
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

/// A peer whose greeting was right.
struct AcceptedPeer {
    peers: Arc<PeerStreams>,
    outbox: Arc<PeerOutbox>,
    /// The peer's start.
    from: Incarnation,
    inbound: Inbound,
}

impl AcceptedPeer {
    /// Waits for the peer's greeting, and checks it.
    ///
    /// # Errors
    /// A status that says why this node does not take the stream.
    async fn greet(admission: &Admission, visitor: &Visitor, mut inbound: Inbound) -> Result<AcceptedPeer, Status> {
        // P20 (node registration): before acceptance the node answers no replication message.
        let node = admission.node();
        let node = node.ok_or_else(|| Status::unavailable("no viewleader has accepted this node yet"))?;
        let peers = node.peers.clone();
        let greeting = stream::greeting(&mut inbound).await.map_err(Status::invalid_argument)?;
        let peer = NodeId(greeting.from_node);
        let caller = visitor.connection();
        // In an encrypted cluster, a node can only speak for itself.
        if *caller != Caller::Unsecured && *caller != Caller::Node(peer) {
            let why = format!("{caller} can't speak for {peer}");
            visitor.log_denial(&why);
            return Err(Status::permission_denied(why));
        }
        // The peer's view may be newer than this node's. Then the peer dials again.
        let outbox = peers.outboxes.get(peer);
        let outbox = outbox.ok_or_else(|| Status::unavailable(format!("{peer} is not in this node's view yet")))?;
        let from = peers.take_greeting(&outbox, &greeting).map_err(Status::failed_precondition)?;
        Ok(AcceptedPeer { peers, outbox, from, inbound })
    }

    /// Runs the stream until it ends, or until `sending` does, which says why.
    async fn run(self, number: StreamNumber, sending: impl Future<Output = String>) {
        let AcceptedPeer { peers, outbox, from, inbound } = self;
        let peer = outbox.peer();
        peers.reports.trust(peer);
        tracing::info!(%peer, "the stream from a peer is up");
        let why = tokio::select! {
            why = peers.run(&outbox, number, from, inbound) => why,
            why = sending => why,
        };
        if outbox.detach(number) {
            tracing::info!(%peer, why, "the stream from a peer ended");
            peers.tell_shards(peer).await;
            peers.probe(&outbox).await;
        }
    }
}

/// Runs the plain streams among `connections`, and passes all others on to the gRPC server. After `stop` there are no new
/// ones.
pub(crate) async fn serve(
    connections: impl Stream<Item = io::Result<Connection>>,
    for_grpc: mpsc::Sender<io::Result<Connection>>,
    admission: Arc<Admission>,
    gate: Gate,
    stop: CancellationToken,
) {
    let mut serving = JoinSet::new();
    {
        let mut connections = std::pin::pin!(connections);
        while let Some(Some(connection)) = stop.run_until_cancelled(connections.next()).await {
            while serving.try_join_next().is_some() {}
            match connection {
                Ok(connection) => {
                    serving.spawn(serve_one(connection, for_grpc.clone(), admission.clone(), gate.clone()));
                }
                Err(error) => tracing::warn!(%error, "cannot accept a connection"),
            }
        }
    }
    drop(for_grpc);
    // Peers are needed until the last request is answered.
    while serving.join_next().await.is_some() {}
}

async fn serve_one(
    mut connection: Connection,
    for_grpc: mpsc::Sender<io::Result<Connection>>,
    admission: Arc<Admission>,
    gate: Gate,
) {
    match connection.first_byte().await {
        Ok(byte) if byte == plain::PREAMBLE[0] => {}
        Ok(_) => {
            // The server ends only with the node.
            let _ended = for_grpc.send(Ok(connection)).await;
            return;
        }
        Err(error) => return tracing::debug!(%error, "a connection ended before it had begun"),
    }
    drop(for_grpc);
    connection.all_bytes_are_use();
    if let Err(error) = plain::accept(&mut connection).await {
        return tracing::debug!(%error, "a peer's stream did not begin");
    }
    let visitor = gate.visitor_on(&connection.connect_info());
    let (reading, writing) = tokio::io::split(connection);
    match AcceptedPeer::greet(&admission, &visitor, Inbound::Plain(PlainInbound::new(reading))).await {
        Ok(peer) => {
            let outbox = peer.outbox.clone();
            let number = outbox.attach();
            peer.run(number, plain::send(writing, &outbox, number)).await;
        }
        // The peer sees that the connection closes, and dials again.
        Err(status) => tracing::debug!(why = status.message(), "refused a peer's stream"),
    }
}
