//! A connection through a relay: its bytes travel as messages of the call `Relay/Tunnel`.

use crate::connection::status_text;
use crate::v1::TunnelPiece;
use crate::v1::relay_client::RelayClient;
use bytes::BytesMut;
use futures::{Stream, StreamExt, stream};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tonic::Streaming;
use tonic::transport::Channel;

const DATA_BYTES_MAX: usize = 64 << 10;
/// The longest message of a tunnel.
pub const PIECE_BYTES_MAX: usize = DATA_BYTES_MAX + 1024;

/// Asks the relay at the other end of `channel` for a connection to `target`.
///
/// # Errors
/// If the relay refuses, or can't reach the target either.
pub async fn open(channel: Channel, target: &str) -> io::Result<DuplexStream> {
    let (ours, theirs) = tokio::io::duplex(DATA_BYTES_MAX);
    let (reading, writing) = tokio::io::split(theirs);
    let first = TunnelPiece { target: target.to_owned(), ..TunnelPiece::default() };
    let mut client = RelayClient::new(channel).max_decoding_message_size(PIECE_BYTES_MAX);
    let answer = client.tunnel(stream::iter([first]).chain(pieces(reading))).await;
    let answer = answer.map_err(|status| io::Error::other(format!("the relay failed: {}", status_text(&status))))?;
    tokio::spawn(write_pieces(answer.into_inner(), writing));
    Ok(ours)
}

/// Everything that can be read from a connection, until it ends or fails.
pub fn pieces(connection: impl AsyncRead + Unpin) -> impl Stream<Item = TunnelPiece> {
    stream::unfold((connection, BytesMut::new()), |(mut connection, mut buffer)| async move {
        if buffer.capacity() < DATA_BYTES_MAX / 8 {
            buffer = BytesMut::with_capacity(DATA_BYTES_MAX);
        }
        connection.read_buf(&mut buffer).await.ok().filter(|length| *length > 0)?;
        Some((TunnelPiece { data: buffer.split().freeze(), ..TunnelPiece::default() }, (connection, buffer)))
    })
}

/// Writes what arrives to a connection, and closes it when the tunnel ends. Both users of the connection notice that, so no
/// error needs to be reported here.
pub async fn write_pieces(mut pieces: Streaming<TunnelPiece>, mut connection: impl AsyncWrite + Unpin) {
    while let Ok(Some(piece)) = pieces.message().await
        && connection.write_all(&piece.data).await.is_ok()
    {}
    let _closed_already = connection.shutdown().await;
}
