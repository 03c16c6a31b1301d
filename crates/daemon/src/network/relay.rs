//! Passes the connection of a storage node or a client on to a server that it can't reach itself.
//!
//! A relay is no way into other machines. It connects only to addresses of the cluster, and only if a server of the cluster
//! answers there. It always connects directly, so tunnels can't form a circle. It says nothing in a tunnel itself, so the
//! caller has no rights at the target but its own.

use crate::network::places::ConnectionHandle;
use crate::process::environment::Environment;
use futures::StreamExt;
use futures::stream::BoxStream;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Request, Response, Status, Streaming};
use types::ClusterId;
use wire::connection::{SILENCE_MAX, root_cause};
use wire::connector::CONNECTION_MAX;
use wire::foreign_servers::names_a_cluster;
use wire::pinger::Pinger;
use wire::tunnel::Passenger;
use wire::v1::relay_server::{Relay, RelayServer};
use wire::{Connector, Link, tunnel, v1};

/// For storage nodes. Each may hold 2 MiB while its target doesn't read.
const TUNNELS_MAX: usize = 128;
/// For the caller's first message, and for the target's answer.
const OPENING_MAX: Duration = Duration::from_secs(1);

type Pieces = BoxStream<'static, Result<v1::TunnelPiece, Status>>;

/// The relay of one server. Storage nodes and clients have separate places in it.
pub struct RelayService {
    connector: Connector,
    pinger: Pinger,
    cluster: Box<dyn Fn() -> ClusterId + Send + Sync>,
    targets: Box<dyn Fn(Passenger) -> Vec<String> + Send + Sync>,
    places: Arc<Semaphore>,
    client_places: Arc<Semaphore>,
    client_tunnels: u16,
}

impl RelayService {
    /// `cluster` returns the server's cluster, or [`ClusterId::NONE`] until it knows that. `targets` returns the addresses of the
    /// servers to which tunnels may lead.
    pub fn server(
        environment: &Environment,
        cluster: impl Fn() -> ClusterId + Send + Sync + 'static,
        targets: impl Fn(Passenger) -> Vec<String> + Send + Sync + 'static,
    ) -> RelayServer<RelayService> {
        let service = RelayService {
            connector: environment.connector(),
            pinger: Pinger::new(environment.connector()),
            cluster: Box::new(cluster),
            targets: Box::new(targets),
            places: Arc::new(Semaphore::new(TUNNELS_MAX)),
            client_places: Arc::new(Semaphore::new(environment.client_tunnels.into())),
            client_tunnels: environment.client_tunnels,
        };
        RelayServer::new(service).max_decoding_message_size(tunnel::PIECE_BYTES_MAX)
    }

    fn take_place(&self, passenger: Passenger) -> Result<OwnedSemaphorePermit, Status> {
        let places = if passenger == Passenger::Node { &self.places } else { &self.client_places };
        places.clone().try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(match (passenger, self.client_tunnels) {
                (Passenger::Node, _) => "this server relays enough connections already".to_owned(),
                (Passenger::Client, 0) => "it relays for no clients, because its --client-tunnels is 0".to_owned(),
                (Passenger::Client, most) => {
                    format!("it relays {most} connections already; raise its --client-tunnels")
                }
            })
        })
    }

    /// P39 (an address is no identity): a server without a cluster may yet join any. So it is neither a relay nor a target.
    fn cluster(&self) -> Result<ClusterId, Status> {
        let known = Some((self.cluster)()).filter(|cluster| *cluster != ClusterId::NONE);
        known.ok_or_else(|| Status::unavailable("the server has not joined a cluster yet; try again"))
    }

    fn check_target(&self, passenger: Passenger, target: &String) -> Result<(), Status> {
        if (self.targets)(passenger).contains(target) {
            Ok(())
        } else if (self.targets)(Passenger::Node).contains(target) {
            Err(Status::out_of_range("it is a viewleader, and relays no keys; give the address of a storage node"))
        } else {
            Err(Status::not_found("no server of this cluster has the target's address"))
        }
    }

    async fn connect(&self, passenger: Passenger, inbound: &mut Streaming<v1::TunnelPiece>) -> Result<Link, Status> {
        let target = inbound.message().await?.unwrap_or_default().target;
        self.check_target(passenger, &target)?;
        let link = self.connector.dial_within(&target, CONNECTION_MAX).await.link;
        let link = link.map_err(|error| unreachable(&target, &root_cause(&error)))?;
        // Not the name, which might lead to another machine the second time.
        let address = link.peer_address().map_or_else(|| target.clone(), |address| address.to_string());
        self.pinger.ping(self.cluster()?, &address).await.map_err(|failure| unreachable(&target, &failure.why))?;
        Ok(link)
    }

    async fn open(&self, passenger: Passenger, mut inbound: Streaming<v1::TunnelPiece>) -> Result<Pieces, Status> {
        let place = self.take_place(passenger)?;
        let connected = timeout(OPENING_MAX, self.connect(passenger, &mut inbound)).await;
        let link = connected.map_err(|_| Status::unavailable("the tunnel's target did not answer in time"))??;
        let (reading, writing) = tokio::io::split(link);
        // Each direction ends the other one, also if the target is silent, or does not read.
        let writing = AbortOnDropHandle::new(tokio::spawn(async move {
            let _counted = Counted::begin(match passenger {
                Passenger::Node => metrics::gauge!("relayed_connections"),
                Passenger::Client => metrics::gauge!("relayed_client_connections"),
            });
            tunnel::write_pieces(inbound, writing).await;
            drop(place);
        }));
        Ok(tunnel::pieces(reading, passenger).take_until(writing).map(Ok).boxed())
    }
}

fn unreachable(target: &str, why: &str) -> Status {
    Status::unavailable(format!("cannot reach {target}: {why}"))
}

#[tonic::async_trait]
impl Relay for RelayService {
    type TunnelStream = Pieces;
    type ClientTunnelStream = Pieces;

    async fn ping(&self, request: Request<v1::RelayPing>) -> Result<Response<v1::RelayPong>, Status> {
        // The gate has refused a ping for another cluster, if it knows its own.
        if names_a_cluster(&request) {
            self.cluster()?;
        }
        Ok(Response::new(v1::RelayPong {}))
    }

    async fn reach(&self, request: Request<v1::RelayTarget>) -> Result<Response<v1::RelayPong>, Status> {
        let target = request.into_inner().address;
        self.check_target(Passenger::Node, &target)?;
        drop(self.take_place(Passenger::Node)?);
        let answer = timeout(OPENING_MAX, self.pinger.ping(self.cluster()?, &target)).await;
        let answer = answer.map_err(|_| unreachable(&target, "it did not answer in time"))?;
        answer.map_err(|failure| unreachable(&target, &failure.why))?;
        Ok(Response::new(v1::RelayPong {}))
    }

    async fn tunnel(&self, request: Request<Streaming<v1::TunnelPiece>>) -> Result<Response<Pieces>, Status> {
        // Its places are few, so a node that has vanished must not keep one for long.
        let connection = request.extensions().get::<ConnectionHandle>();
        connection.into_iter().for_each(|connection| connection.close_when_silent(SILENCE_MAX));
        self.open(Passenger::Node, request.into_inner()).await.map(Response::new)
    }

    async fn client_tunnel(&self, request: Request<Streaming<v1::TunnelPiece>>) -> Result<Response<Pieces>, Status> {
        self.open(Passenger::Client, request.into_inner()).await.map(Response::new)
    }
}

/// Counts one more for as long as it exists.
struct Counted(metrics::Gauge);

impl Counted {
    fn begin(gauge: metrics::Gauge) -> Counted {
        gauge.increment(1);
        Counted(gauge)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.decrement(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::gate::{AuditLog, Gate, Guarded};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tonic::transport::server::TcpIncoming;
    use wire::connection;
    use wire::routes::{self, Routes};

    const OURS: ClusterId = ClusterId(7);

    async fn listener() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        (listener, address)
    }

    /// Starts a server that knows these others.
    async fn server(others: &[&String]) -> routes::Relay {
        server_of(OURS, others).await
    }

    async fn server_of(cluster: ClusterId, others: &[&String]) -> routes::Relay {
        let (listener, address) = listener().await;
        let others: Vec<String> = others.iter().copied().cloned().collect();
        let environment = Environment { client_tunnels: 2, ..Environment::default() };
        let gate = Gate::new(tokio::sync::watch::channel(Arc::default()).1, wire::calls::needs, AuditLog::default());
        gate.belongs_to(cluster);
        let service = Guarded(gate, RelayService::server(&environment, move || cluster, move |_| others.clone()));
        tokio::spawn(connection::server().serve_with_incoming(service, TcpIncoming::from(listener)));
        let channel = Connector::default().connect_lazy(&connection::endpoint(&address).unwrap());
        routes::Relay { address, channel, cluster }
    }

    /// Guards against a relay that opens a way to other programs, on its own machine or behind a firewall.
    #[tokio::test]
    async fn tunnels_lead_only_to_servers_of_the_cluster() {
        let (other_program, claimed) = listener().await;
        tokio::spawn(async move {
            while let Ok((mut connection, _)) = other_program.accept().await {
                let _gone = connection.write_all(b"SSH-2.0-OpenSSH\r\n").await;
            }
        });
        let (member, outsider) = (server(&[]).await, server(&[]).await);
        let relay = server(&[&member.address, &claimed]).await;
        assert!(tunnel::open(relay.clone(), &member.address).await.is_ok());
        let pinger = Pinger::new(Connector::default());
        assert!(pinger.ping_through(OURS, &relay.address, &member.address).await.is_ok());
        for target in [&outsider.address, &claimed] {
            assert!(pinger.ping_through(OURS, &relay.address, target).await.is_err(), "{target}");
            assert!(tunnel::open(relay.clone(), target).await.is_err(), "{target}");
        }
    }

    /// Guards against a tunnel to a server that has taken a dead member's address, and belongs to another cluster now or later.
    #[tokio::test]
    async fn no_tunnel_leads_into_another_cluster() {
        let pinger = Pinger::new(Connector::default());
        let (other, none) = (ClusterId(8), ClusterId::NONE);
        for (of_relay, of_target) in [(OURS, OURS), (OURS, other), (OURS, none), (none, other), (none, none)] {
            let target = server_of(of_target, &[]).await.address;
            let relay = server_of(of_relay, &[&target]).await;
            let outcomes = [
                pinger.ping_through(none, &relay.address, &target).await.is_ok(),
                tunnel::open_for_client(relay.channel.clone(), &target, Default::default()).await.is_ok(),
                tunnel::open(relay, &target).await.is_ok(),
            ];
            assert_eq!(outcomes, [of_target == OURS; 3], "from {of_relay} to {of_target}");
        }
    }

    /// Guards against a node whose detour leads through another cluster, in which its target's address exists too.
    #[tokio::test]
    async fn a_node_uses_no_relay_of_another_cluster() {
        let target = server_of(ClusterId(8), &[]).await.address;
        let relay = server_of(ClusterId(8), &[&target]).await;
        let pinger = Pinger::new(Connector::default());
        assert!(pinger.ping(OURS, &target).await.is_err());
        assert!(pinger.ping_through(OURS, &relay.address, &target).await.is_err());
        assert!(tunnel::open(routes::Relay { cluster: OURS, ..relay }, &target).await.is_err());
    }

    /// Guards against tunnels without limit, and against closed ones that keep their places.
    #[tokio::test]
    async fn a_closed_tunnel_makes_room_for_another() {
        let target = server(&[]).await;
        let relay = server(&[&target.address]).await;
        let mut tunnels = Vec::new();
        for _ in 0..TUNNELS_MAX {
            tunnels.push(tunnel::open(relay.clone(), &target.address).await.unwrap());
        }
        assert!(tunnel::open(relay.clone(), &target.address).await.is_err());
        tunnels.pop();
        let opened = async { while tunnel::open(relay.clone(), &target.address).await.is_err() {} };
        timeout(Duration::from_secs(10), opened).await.unwrap();
    }

    /// Guards against clients that keep a storage node from its detour, or that get further than it does.
    #[tokio::test]
    async fn clients_have_places_of_their_own() {
        let (target, outsider) = (server(&[]).await, server(&[]).await);
        let relay = server(&[&target.address]).await;
        let open =
            async |target: &str| tunnel::open_for_client(relay.channel.clone(), target, Default::default()).await;
        assert_eq!(open(&outsider.address).await.unwrap_err().code(), tonic::Code::NotFound);
        let _taken = (open(&target.address).await.unwrap(), open(&target.address).await.unwrap());
        assert!(open(&target.address).await.unwrap_err().message().contains("raise its --client-tunnels"));
        let mut of_nodes = Vec::new();
        for _ in 0..TUNNELS_MAX {
            of_nodes.push(tunnel::open(relay.clone(), &target.address).await.unwrap());
        }
    }

    /// Guards against connections that keep waiting on the old way, and against ending them for nothing.
    #[tokio::test]
    async fn a_new_way_ends_the_connections_on_the_old_one() {
        let target = server(&[]).await;
        let relay = server(&[&target.address]).await;
        let routes = Routes::default();
        let connector = Connector::default().following(routes.clone());
        for way in [Some(relay), None] {
            let mut old = connector.dial(&target.address).await.unwrap();
            assert!(routes.set(&target.address, way.clone()));
            let ended = timeout(Duration::from_secs(10), old.read_to_end(&mut Vec::new())).await.unwrap();
            assert_eq!(ended.unwrap_err().kind(), std::io::ErrorKind::ConnectionAborted);
            assert!(Pinger::new(connector.clone()).ping(OURS, &target.address).await.is_ok());
            assert!(!routes.set(&target.address, way));
        }
    }

    /// Guards against a handshake for each ping: searches for a detour would then keep an overloaded server overloaded.
    #[tokio::test]
    async fn pings_share_a_connection_even_if_their_callers_give_up() {
        let (listener, target) = listener().await;
        let relay = server(&[&target]).await;
        let pinger = Pinger::new(Connector::default());
        for _ in 0..5 {
            let both =
                futures::future::join(pinger.ping(OURS, &target), pinger.ping_through(OURS, &relay.address, &target));
            assert!(timeout(Duration::from_millis(10), both).await.is_err());
        }
        let (accepted, count) = tokio::sync::watch::channel(0);
        let incoming = TcpIncoming::from(listener).inspect(move |_| accepted.send_modify(|count| *count += 1));
        let service = RelayService::server(&Environment::default(), || OURS, |_| Vec::new());
        tokio::spawn(connection::server().serve_with_incoming(service, incoming));
        pinger.ping(OURS, &target).await.unwrap();
        pinger.ping_through(OURS, &relay.address, &target).await.unwrap();
        assert_eq!(*count.borrow(), 2, "one from the caller, and one from the relay");
    }
}
