//! Tells a client without encryption that the port is encrypted, in its own protocol.

use std::io;
use std::time::Duration;
use tls::Protocol;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use wire::error_texts::ENCRYPTED_GRPC_PORT;

const ENCRYPTED_PORT: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
    this port is encrypted: write https:// instead of http://\n";

const ENCRYPTED_REDIS_PORT: &[u8] = b"-ERR this port is encrypted; connect with TLS, for example rediss://\r\n";
/// How long the client may send calls, and then how long it may take to close the connection.
const PATIENCE: Duration = Duration::from_secs(2);

const _: () = assert!(ENCRYPTED_GRPC_PORT.len() < 127, "HPACK needs one byte for its length");

const HTTP2_PREFACE_BYTES: usize = 24;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// The stream of frames that concern the whole connection.
const CONNECTION: [u8; 4] = [0; 4];
const INADEQUATE_SECURITY: u32 = 0xc;

pub(super) async fn refuse(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), protocol: Protocol) -> io::Result<()> {
    let answer = match protocol {
        Protocol::Http1 => ENCRYPTED_PORT.to_vec(),
        Protocol::Redis => ENCRYPTED_REDIS_PORT.to_vec(),
        Protocol::Http2 => {
            stream.write_all(&frame(SETTINGS, 0, CONNECTION, &[])).await?;
            // Each call gets its own answer. If the connection ended at once, a call that was not sent yet would never learn why.
            if timeout(PATIENCE, refuse_calls(stream)).await.is_ok() {
                return Ok(());
            }
            let reason = [&CONNECTION[..], &INADEQUATE_SECURITY.to_be_bytes(), ENCRYPTED_GRPC_PORT.as_bytes()].concat();
            frame(GOAWAY, 0, CONNECTION, &reason)
        }
    };
    stream.write_all(&answer).await?;
    stream.shutdown().await?;
    // Closing with unread bytes resets the connection, and the answer would be lost.
    let _or_never = timeout(PATIENCE, tokio::io::copy(stream, &mut tokio::io::sink())).await;
    Ok(())
}

fn frame(kind: u8, flags: u8, stream_id: [u8; 4], payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream_id, payload].concat()
}

/// The headers of an answer with gRPC's code `PERMISSION_DENIED`, as plain literals of HPACK.
fn denial() -> Vec<u8> {
    let headers = [
        (":status", "200"),
        ("content-type", "application/grpc"),
        ("grpc-status", "7"),
        ("grpc-message", ENCRYPTED_GRPC_PORT),
    ];
    let mut block = Vec::new();
    for (name, value) in headers {
        block.push(0);
        for text in [name, value] {
            block.push(text.len() as u8);
            block.extend(text.as_bytes());
        }
    }
    block
}

/// Ends with an error when the client has closed the connection.
async fn refuse_calls(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<()> {
    stream.read_exact(&mut [0; HTTP2_PREFACE_BYTES]).await?;
    loop {
        let mut header = [0; 9];
        stream.read_exact(&mut header).await?;
        let [high, middle, low, kind, _flags, stream_id @ ..] = header;
        let length = u32::from_be_bytes([0, high, middle, low]);
        tokio::io::copy(&mut (&mut *stream).take(length.into()), &mut tokio::io::sink()).await?;
        if kind == HEADERS {
            stream.write_all(&frame(HEADERS, END_STREAM | END_HEADERS, stream_id, &denial())).await?;
        }
    }
}
