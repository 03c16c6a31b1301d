//! Tells a client without encryption that the port is encrypted, in its own protocol.

use std::io;
use std::time::Duration;
use tls::Protocol;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

const ENCRYPTED_PORT: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
    this port is encrypted: write https:// instead of http://\n";

const ENCRYPTED_REDIS_PORT: &[u8] = b"-ERR this port is encrypted; connect with TLS, for example rediss://\r\n";
/// How long the client may take to send its request, and then to close the connection.
const PATIENCE: Duration = Duration::from_secs(2);

const HTTP2_PREFACE_BYTES: usize = 24;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const INADEQUATE_SECURITY: u32 = 0xc;

pub(super) async fn refuse(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), protocol: Protocol) -> io::Result<()> {
    let answer = match protocol {
        Protocol::Http1 => ENCRYPTED_PORT.to_vec(),
        Protocol::Redis => ENCRYPTED_REDIS_PORT.to_vec(),
        Protocol::Http2 => {
            stream.write_all(&frame(SETTINGS, &[])).await?;
            // A client learns the reason only through a call that is under way. Otherwise it just finds the connection closed.
            let _or_never = timeout(PATIENCE, read_until_call(stream)).await;
            let why = b"this port is encrypted; give your token, or a certificate with --identity-dir";
            frame(GOAWAY, &[&0_u32.to_be_bytes()[..], &INADEQUATE_SECURITY.to_be_bytes(), why].concat())
        }
    };
    stream.write_all(&answer).await?;
    stream.shutdown().await?;
    // Closing with unread bytes resets the connection, and the answer would be lost.
    let _or_never = timeout(PATIENCE, tokio::io::copy(stream, &mut tokio::io::sink())).await;
    Ok(())
}

/// A frame of HTTP/2 that concerns the whole connection.
fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, 0, 0, 0, 0, 0], payload].concat()
}

async fn read_until_call(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    stream.read_exact(&mut [0; HTTP2_PREFACE_BYTES]).await?;
    loop {
        let mut header = [0; 9];
        stream.read_exact(&mut header).await?;
        if header[3] == HEADERS {
            return Ok(());
        }
        let length = u32::from_be_bytes([0, header[0], header[1], header[2]]);
        tokio::io::copy(&mut (&mut *stream).take(length.into()), &mut tokio::io::sink()).await?;
    }
}
