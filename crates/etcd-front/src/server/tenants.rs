//! P40 (tenants): one encrypted port for all namespaces. The client's certificate chooses one.

use super::access::Access;
use super::connection::Connection;
use super::files::Files;
use super::hosted::{Admitted, Hosted};
use super::members::Members;
use super::port::accept;
use super::talk::{self, HANDSHAKE_MAX, Socket};
use crate::refusal::Refusal;
use daemon::Failure;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tls::{FileAcceptor, Holder, TenantAuthority};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// When all places are taken, the oldest newcomer loses its own after this time.
const PRESSED_HANDSHAKE_MAX: Duration = Duration::from_secs(1);
/// A client that waits for its namespace uses the other fronts meanwhile. Go's gRPC gives up after this time.
const LOAD_MAX: Duration = Duration::from_secs(20);
const REISSUE_EVERY: Duration = Duration::from_secs(24 * 3600);

pub(super) struct TenantsPort {
    pub(super) hosted: Arc<Hosted>,
    pub(super) access: Access,
    pub(super) files: Files,
    pub(super) members: Arc<Members>,
    /// The operator's certificate and key.
    pub(super) own: Option<(PathBuf, PathBuf)>,
    /// For a certificate that the front issues itself.
    pub(super) hosts: Vec<String>,
}

/// The places of newcomers, the oldest first. One that is dropped here ends its connection.
struct Newcomers {
    places: VecDeque<(Instant, oneshot::Sender<()>)>,
    places_max: usize,
}

impl Newcomers {
    async fn make_room(&mut self) {
        loop {
            self.places.retain(|(_, place)| !place.is_closed());
            let is_full = self.places.len() >= self.places_max;
            match self.places.front().filter(|_| is_full) {
                None => return,
                Some((since, _)) if since.elapsed() >= PRESSED_HANDSHAKE_MAX => drop(self.places.pop_front()),
                Some(_) => sleep(Duration::from_millis(5)).await,
            }
        }
    }

    fn enter(&mut self) -> oneshot::Receiver<()> {
        let (kept, place) = oneshot::channel();
        self.places.push_back((Instant::now(), kept));
        place
    }
}

impl TenantsPort {
    /// Accepts nothing until the authority is known.
    pub(super) async fn serve(
        self,
        listener: TcpListener,
        mut authority: watch::Receiver<Option<Arc<TenantAuthority>>>,
    ) -> Failure {
        let places_max = Files::newcomers_max(daemon::connections::files_max());
        let (port, mut newcomers) = (Arc::new(self), Newcomers { places: VecDeque::new(), places_max });
        loop {
            let known = authority.wait_for(Option::is_some).await.ok().and_then(|known| known.clone());
            let Some(known) = known else { return std::future::pending().await };
            let (tls, reissues_at) = match FileAcceptor::for_tenants(port.own.clone(), &known, &port.hosts) {
                Ok(tls) => (Arc::new(tls), Instant::now() + REISSUE_EVERY),
                Err(why) => return Failure::usage(format!("the port for tenants has no certificate: {why}")),
            };
            loop {
                newcomers.make_room().await;
                let socket = tokio::select! {
                    biased;
                    _ = authority.changed() => break,
                    () = sleep_until(reissues_at) => break,
                    socket = accept(&listener) => socket,
                };
                tokio::spawn(port.clone().greet(socket, tls.clone(), newcomers.enter()));
            }
        }
    }

    async fn greet(self: Arc<Self>, socket: TcpStream, tls: Arc<FileAcceptor>, place: oneshot::Receiver<()>) {
        let Some(connection) = Connection::of(&socket, self.members.clone()) else { return };
        let admitted = tokio::select! {
            admitted = Box::pin(self.admit(socket, &tls, &connection)) => admitted,
            _pushed_out = place => None,
        };
        let Some((socket, holder, (service, admission))) = admitted else { return };
        let Some(_file) = self.files.take(service.counters.connections.get() as usize) else {
            return service.limits.connections.raise();
        };
        let _open = service.counters.connections.count(1);
        let serve = async {
            if timeout(LOAD_MAX, service.namespace.loaded()).await.is_ok() {
                talk::talk(socket, service.clone(), connection.of_tenant(holder)).await;
            }
        };
        tokio::select! {
            biased;
            () = admission.ended() => {}
            () = serve => {}
        }
    }

    async fn admit(
        &self,
        socket: TcpStream,
        tls: &FileAcceptor,
        connection: &Connection,
    ) -> Option<(impl Socket + use<>, Holder, Admitted)> {
        let deny =
            |who: &str, why: String| self.access.deny(who, connection.client, format!("the port for tenants: {why}"));
        let (socket, holder) = match timeout(HANDSHAKE_MAX, tls.accept(socket, false)).await.ok()? {
            Ok(accepted) => accepted,
            Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                deny("unknown", error.to_string());
                return None;
            }
            Err(_) => return None,
        };
        let refusal = match holder {
            None => Refusal::Uncertified("this port needs a client certificate"),
            Some(holder) => match self.hosted.admit(&holder).await {
                Ok(admitted) => return Some((socket, holder, admitted)),
                // The client should try another front.
                Err(Refusal::Timeout) => return None,
                Err(refusal) => {
                    deny(
                        &holder.user,
                        format!("credentials {} of the namespace {}: {refusal}", holder.id, holder.namespace),
                    );
                    refusal
                }
            },
        };
        talk::turn_away(socket, &refusal).await;
        None
    }
}
