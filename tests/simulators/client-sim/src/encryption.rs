//! Real TLS for clients. The simulated servers speak none, so the network ends it in front of them.
//!
//! A client's handshake thus takes its real round trips, also through a tunnel. It grants no rights.

use std::time::Duration;
use tls::{Authority, Credentials, Identity, Protocol, now_s};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader, DuplexStream};
use types::ClusterId;

/// The first byte of a handshake.
const HANDSHAKE: u8 = 0x16;

pub(crate) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// One certificate serves all. It is a host's, because a user's client would keep asking for a new one.
pub(crate) fn credentials() -> Credentials {
    let (authority, credentials) = (Authority::create(ClusterId(1), now_s()), Credentials::default());
    let (identity, valid) = (Identity::Host("simulated".to_owned()), Duration::from_secs(86_400));
    let file = authority.and_then(|authority| authority.credentials(&identity, valid, now_s()));
    file.and_then(|file| credentials.install_file(&file)).expect("the machine has random numbers");
    credentials
}

/// The server's end of a connection, which may be encrypted. `None` if the client has left.
pub(crate) async fn accept(credentials: &Credentials, stream: DuplexStream) -> Option<Box<dyn Io>> {
    let mut stream = BufReader::new(stream);
    Some(match *stream.fill_buf().await.ok()?.first()? {
        HANDSHAKE => Box::new(credentials.accept(stream, Protocol::Http2).await.ok()?),
        _ => Box::new(stream),
    })
}
