//! A connection through a relay: its bytes travel as messages of the call `Relay/Tunnel` or `Relay/ClientTunnel`.

use crate::connection::status_text;
use crate::foreign_servers::for_cluster;
use crate::routes::Relay;
use crate::sender::signed;
use crate::v1::TunnelPiece;
use crate::v1::relay_client::RelayClient;
use bytes::{BufMut, BytesMut};
use futures::{Stream, StreamExt, stream};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use types::ClusterId;
use types::access::Sender;

const DATA_BYTES_MAX: usize = 64 << 10;
/// P72 (travelling data): a piece is passed on when it is complete. On a thin line, longer ones would make a busy connection
/// look silent in between.
const CLIENT_DATA_BYTES_MAX: usize = 4 << 10;
/// The longest message of a tunnel.
pub const PIECE_BYTES_MAX: usize = DATA_BYTES_MAX + 1024;

/// Whose connection a tunnel carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Passenger {
    Node,
    Client,
}

/// Asks the relay for a storage node's connection to `target`.
///
/// # Errors
/// If the relay refuses, or can't reach the target either.
pub async fn open(relay: Relay, target: &str) -> io::Result<DuplexStream> {
    let opened = open_as(Passenger::Node, relay.channel, target, (Sender::Unnamed, relay.cluster)).await;
    opened.map_err(|status| io::Error::other(format!("the relay failed: {}", status_text(&status))))
}

/// As [`open`], for a client.
///
/// # Errors
/// The relay's answer.
pub async fn open_for_client(
    channel: Channel,
    target: &str,
    client: (Sender, ClusterId),
) -> Result<DuplexStream, Status> {
    open_as(Passenger::Client, channel, target, client).await
}

async fn open_as(
    passenger: Passenger,
    channel: Channel,
    target: &str,
    (sender, cluster): (Sender, ClusterId),
) -> Result<DuplexStream, Status> {
    let (ours, theirs) = tokio::io::duplex(DATA_BYTES_MAX);
    let (reading, writing) = tokio::io::split(theirs);
    let first = TunnelPiece { target: target.to_owned(), ..TunnelPiece::default() };
    let outbound = for_cluster(cluster, signed(&sender, stream::iter([first]).chain(pieces(reading, passenger))));
    let mut relay = RelayClient::new(channel).max_decoding_message_size(PIECE_BYTES_MAX);
    let answer = match passenger {
        Passenger::Client => relay.client_tunnel(outbound).await?,
        Passenger::Node => relay.tunnel(outbound).await?,
    };
    tokio::spawn(async move {
        write_pieces(answer.into_inner(), writing).await;
        drop(relay);
    });
    Ok(ours)
}

/// Everything that can be read from a connection, until it ends or fails.
pub fn pieces(connection: impl AsyncRead + Unpin, passenger: Passenger) -> impl Stream<Item = TunnelPiece> {
    let most = if passenger == Passenger::Client { CLIENT_DATA_BYTES_MAX } else { DATA_BYTES_MAX };
    stream::unfold((connection, BytesMut::new(), false), move |(mut connection, mut buffer, was_full)| async move {
        if was_full {
            // Otherwise the next pieces would share a frame with that one, and all would arrive with the last.
            tokio::task::yield_now().await;
        }
        if buffer.capacity() < DATA_BYTES_MAX / 8 {
            buffer = BytesMut::with_capacity(DATA_BYTES_MAX);
        }
        let length = connection.read_buf(&mut (&mut buffer).limit(most)).await.ok().filter(|length| *length > 0)?;
        let piece = TunnelPiece { data: buffer.split().freeze(), ..TunnelPiece::default() };
        Some((piece, (connection, buffer, length == most)))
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
