//! Accepts the connections of one namespace.
//!
//! While the namespace is being loaded, the port speaks only HTTP/1: health checks get their answers, and gRPC clients take the front
//! for one that is down, so they send their calls to another.

use super::talk::{self, HANDSHAKE_MAX, Socket};
use crate::server::limits::files::{File, Files};
use crate::server::limits::permits::LimitWarning;
use crate::server::services::connection::Connection;
use crate::server::services::members::Members;
use crate::server::services::service::Service;
use crate::storage::Name;
use std::sync::Arc;
use std::time::Duration;
use tls::FileAcceptor;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Most namespaces are loaded in less time, so their first clients wait for them.
const FIRST_WAIT: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct Port {
    pub(crate) namespace: Name,
    /// `None` until the namespace is loaded.
    pub(crate) service: watch::Receiver<Option<Arc<Service>>>,
    pub(crate) tls: Option<Arc<FileAcceptor>>,
    pub(crate) members: Arc<Members>,
}

/// Safe to cancel.
pub(crate) async fn accept(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => return socket,
            Err(error) => tracing::warn!(%error, "can't accept a connection"),
        }
        sleep(ACCEPT_PAUSE).await;
    }
}

impl Port {
    /// Closes connections beyond the namespace's share at once, so that their clients try another front.
    pub(crate) async fn serve(mut self, listener: TcpListener, files: Files) {
        let mut open = JoinSet::new();
        let full = LimitWarning::new(&self.namespace, "connections; raise --memory, or the limit of open files");
        drop(timeout(FIRST_WAIT, self.service.wait_for(Option::is_some)).await);
        loop {
            tokio::select! {
                biased;
                Some(_) = open.join_next() => {}
                socket = accept(&listener) => match files.take(open.len()) {
                    Some(file) => drop(open.spawn(self.clone().handle_connection(socket, file))),
                    None => full.raise(),
                },
            }
        }
    }

    async fn handle_connection(self, socket: TcpStream, _file: File) {
        let Some(connection) = Connection::of(&socket, self.members.clone()) else { return };
        let service = self.service.borrow().clone().filter(|service| !service.namespace.is_reloading());
        let Some(tls) = &self.tls else { return serve_http(socket, service, connection).await };
        let handshake = timeout(HANDSHAKE_MAX, tls.accept(socket, service.is_none()));
        match handshake.await.unwrap_or_else(|late| Err(late.into())) {
            Ok((socket, holder)) => serve_http(socket, service, connection.encrypted(holder)).await,
            Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                tracing::warn!(namespace = %self.namespace, client = %connection.sender.address, %error, "refused a TLS handshake");
            }
            Err(_) => {}
        }
    }
}

/// `service` is `None` while the namespace is being loaded.
async fn serve_http(socket: impl Socket, service: Option<Arc<Service>>, connection: Connection) {
    let Some(service) = service else { return Box::pin(talk::answer_while_loading(socket)).await };
    let _open = service.counters.connections.count(1);
    talk::talk(socket, service, connection).await;
}
