//! Passes a storage node's connection on to a server that the node can't reach itself.
//!
//! A relay is no way into other machines. It connects only to addresses of the cluster, and only if a server of this kind
//! answers there. It always connects directly, so tunnels can't form a circle.

use futures::StreamExt;
use futures::stream::BoxStream;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Request, Response, Status, Streaming};
use wire::connection::root_cause;
use wire::pinger::Pinger;
use wire::v1::relay_server::{Relay, RelayServer};
use wire::{Connector, tunnel, v1};

/// Each may hold 2 MiB while its target doesn't read.
const TUNNELS_MAX: usize = 128;
/// For the caller's first message, and for the target's answer.
const OPENING_MAX: Duration = Duration::from_secs(1);

/// The relay of one server.
pub struct RelayService {
    connector: Connector,
    pinger: Pinger,
    /// The addresses of all servers of the cluster.
    servers: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    places: Arc<Semaphore>,
}

impl RelayService {
    /// `servers` returns the addresses of all storage nodes and viewleaders.
    pub fn server(
        connector: Connector,
        servers: impl Fn() -> Vec<String> + Send + Sync + 'static,
    ) -> RelayServer<RelayService> {
        let places = Arc::new(Semaphore::new(TUNNELS_MAX));
        let service =
            RelayService { pinger: Pinger::new(connector.clone()), connector, servers: Box::new(servers), places };
        RelayServer::new(service).max_decoding_message_size(tunnel::PIECE_BYTES_MAX)
    }

    fn take_place(&self) -> Result<OwnedSemaphorePermit, Status> {
        let place = self.places.clone().try_acquire_owned();
        place.map_err(|_| Status::resource_exhausted("this server relays enough connections already"))
    }

    fn check_target(&self, target: &String) -> Result<(), Status> {
        let is_known = (self.servers)().contains(target);
        if is_known { Ok(()) } else { Err(Status::not_found("no server of this cluster has the target's address")) }
    }

    async fn connect(&self, inbound: &mut Streaming<v1::TunnelPiece>) -> Result<TcpStream, Status> {
        let target = inbound.message().await?.unwrap_or_default().target;
        self.check_target(&target)?;
        let failed = |error| unreachable(&target, &root_cause(&error));
        let stream = self.connector.dial_directly(&target).await.map_err(failed)?;
        // Not the name, which might lead to another machine the second time.
        let address = stream.peer_addr().map_err(failed)?;
        self.pinger.ping(&address.to_string()).await.map_err(|failure| unreachable(&target, &failure.why))?;
        Ok(stream)
    }
}

fn unreachable(target: &str, why: &str) -> Status {
    Status::unavailable(format!("cannot reach {target}: {why}"))
}

#[tonic::async_trait]
impl Relay for RelayService {
    type TunnelStream = BoxStream<'static, Result<v1::TunnelPiece, Status>>;

    async fn ping(&self, _: Request<v1::RelayPing>) -> Result<Response<v1::RelayPong>, Status> {
        Ok(Response::new(v1::RelayPong {}))
    }

    async fn reach(&self, request: Request<v1::RelayTarget>) -> Result<Response<v1::RelayPong>, Status> {
        let target = request.into_inner().address;
        self.check_target(&target)?;
        drop(self.take_place()?);
        let answer = timeout(OPENING_MAX, self.pinger.ping(&target)).await;
        let answer = answer.map_err(|_| unreachable(&target, "it did not answer in time"))?;
        answer.map_err(|failure| unreachable(&target, &failure.why))?;
        Ok(Response::new(v1::RelayPong {}))
    }

    async fn tunnel(
        &self,
        request: Request<Streaming<v1::TunnelPiece>>,
    ) -> Result<Response<Self::TunnelStream>, Status> {
        let place = self.take_place()?;
        let mut inbound = request.into_inner();
        let connected = timeout(OPENING_MAX, self.connect(&mut inbound)).await;
        let stream = connected.map_err(|_| Status::unavailable("the tunnel's target did not answer in time"))??;
        let (reading, writing) = stream.into_split();
        // Each direction ends the other one, also if the target is silent, or does not read.
        let writing = AbortOnDropHandle::new(tokio::spawn(async move {
            let _counted = Counted::begin(metrics::gauge!("relayed_connections"));
            tunnel::write_pieces(inbound, writing).await;
            drop(place);
        }));
        Ok(Response::new(tunnel::pieces(reading).take_until(writing).map(Ok).boxed()))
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
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tonic::transport::server::TcpIncoming;
    use wire::connection;
    use wire::routes::{self, Routes};

    async fn listener() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        (listener, address)
    }

    /// Starts a server that knows these others.
    async fn server(others: &[&String]) -> routes::Relay {
        let (listener, address) = listener().await;
        let others: Vec<String> = others.iter().copied().cloned().collect();
        let service = RelayService::server(Connector::default(), move || others.clone());
        tokio::spawn(connection::server().serve_with_incoming(service, TcpIncoming::from(listener)));
        let channel = Connector::default().connect_lazy(&connection::endpoint(&address).unwrap());
        routes::Relay { address, channel }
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
        assert!(tunnel::open(relay.channel.clone(), &member.address).await.is_ok());
        let pinger = Pinger::new(Connector::default());
        assert!(pinger.ping_through(&relay.address, &member.address).await.is_ok());
        for target in [&outsider.address, &claimed] {
            assert!(pinger.ping_through(&relay.address, target).await.is_err(), "{target}");
            assert!(tunnel::open(relay.channel.clone(), target).await.is_err(), "{target}");
        }
    }

    /// Guards against tunnels without limit, and against closed ones that keep their places.
    #[tokio::test]
    async fn a_closed_tunnel_makes_room_for_another() {
        let target = server(&[]).await;
        let relay = server(&[&target.address]).await;
        let mut tunnels = Vec::new();
        for _ in 0..TUNNELS_MAX {
            tunnels.push(tunnel::open(relay.channel.clone(), &target.address).await.unwrap());
        }
        assert!(tunnel::open(relay.channel.clone(), &target.address).await.is_err());
        tunnels.pop();
        let opened = async { while tunnel::open(relay.channel.clone(), &target.address).await.is_err() {} };
        timeout(Duration::from_secs(10), opened).await.unwrap();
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
            assert!(Pinger::new(connector.clone()).ping(&target.address).await.is_ok());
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
            let both = futures::future::join(pinger.ping(&target), pinger.ping_through(&relay.address, &target));
            assert!(timeout(Duration::from_millis(10), both).await.is_err());
        }
        let (accepted, count) = tokio::sync::watch::channel(0);
        let incoming = TcpIncoming::from(listener).inspect(move |_| accepted.send_modify(|count| *count += 1));
        let service = RelayService::server(Connector::default(), Vec::new);
        tokio::spawn(connection::server().serve_with_incoming(service, incoming));
        pinger.ping(&target).await.unwrap();
        pinger.ping_through(&relay.address, &target).await.unwrap();
        assert_eq!(*count.borrow(), 2, "one from the caller, and one from the relay");
    }
}
