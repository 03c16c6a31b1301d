//! P40 (tenants): one encrypted port for all namespaces. The client's certificate chooses one.

use super::port::accept;
use super::talk::{self, HANDSHAKE_MAX, Socket};
use crate::refusal::Refusal;
use crate::server::hosting::front_core::FrontCore;
use crate::server::limits::files::Files;
use crate::server::limits::newcomers::{Newcomers, Place};
use crate::server::services::connection::Connection;
use crate::server::services::members::Members;
use daemon::Failure;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tls::{FileAcceptor, Holder, TenantAuthority};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

const REISSUE_EVERY: Duration = Duration::from_secs(24 * 3600);

pub(crate) struct TenantsPort {
    pub(crate) front_core: Arc<FrontCore>,
    pub(crate) files: Files,
    pub(crate) members: Arc<Members>,
    /// The operator's certificate and key.
    pub(crate) own: Option<(PathBuf, PathBuf)>,
    /// For a certificate that the front issues itself.
    pub(crate) hosts: Vec<String>,
}

impl TenantsPort {
    /// Accepts no connections until the tenant CA is known.
    pub(crate) async fn serve(
        self,
        listener: TcpListener,
        mut tenant_ca: watch::Receiver<Option<Arc<TenantAuthority>>>,
    ) -> Failure {
        let places_max = Files::newcomers_max(daemon::connections::files_max());
        let port = Arc::new(self);
        let mut newcomers = Newcomers::new(places_max);
        loop {
            let known = tenant_ca.wait_for(Option::is_some).await.ok().and_then(|known| known.clone());
            let Some(known) = known else { return std::future::pending().await };
            let tls = match FileAcceptor::for_tenants(port.own.clone(), &known, &port.hosts) {
                Ok(tls) => Arc::new(tls),
                Err(why) => return Failure::usage(format!("the port for tenants has no certificate: {why}")),
            };
            let reissues_at = Instant::now() + REISSUE_EVERY;
            loop {
                newcomers.make_room().await;
                let socket = tokio::select! {
                    biased;
                    _ = tenant_ca.changed() => break,
                    () = sleep_until(reissues_at) => break,
                    socket = accept(&listener) => socket,
                };
                tokio::spawn(port.clone().handle_connection(socket, tls.clone(), newcomers.enter()));
            }
        }
    }

    async fn handle_connection(self: Arc<Self>, socket: TcpStream, tls: Arc<FileAcceptor>, mut place: Place) {
        let Some(connection) = Connection::of(&socket, self.members.clone()) else { return };
        let handshake = Box::pin(self.handshake(socket, &tls, &connection));
        let Some((socket, holder)) = place.keep_for(handshake).await.flatten() else { return };
        let admitted = match holder {
            Some(holder) => {
                let admission = self.front_core.admit_tenant(&holder, &connection, &self.files);
                place.pin_during(admission).await.map(|tenant| (tenant, holder))
            }
            None => Err(Refusal::Uncertified("this port needs a client certificate")),
        };
        let (tenant, holder) = match admitted {
            Ok(admitted) => admitted,
            // The client should try another front.
            Err(Refusal::Timeout) => return,
            Err(refusal) => {
                place.keep_for(Box::pin(talk::turn_away(socket, &refusal, self.front_core.is_ready()))).await;
                return;
            }
        };
        drop(place);
        let serve = async {
            if tenant.loads_in_time().await {
                talk::talk(socket, tenant.service.clone(), connection.of_tenant(holder)).await;
            }
        };
        tokio::select! {
            biased;
            () = tenant.revoked() => {}
            () = serve => {}
        }
    }

    async fn handshake(
        &self,
        socket: TcpStream,
        tls: &FileAcceptor,
        connection: &Connection,
    ) -> Option<(impl Socket + use<>, Option<Holder>)> {
        let accepted = timeout(HANDSHAKE_MAX, tls.accept(socket, false)).await.ok()?;
        if let Err(error) = &accepted
            && error.kind() == std::io::ErrorKind::InvalidData
        {
            self.front_core.deny_tenant("unknown", connection, error);
        }
        accepted.ok()
    }
}
