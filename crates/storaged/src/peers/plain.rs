//! A peer's stream without gRPC: messages on a plain connection, which take less CPU time.
//!
//! ```text
//! the node that dials   PREAMBLE  greeting  batch  batch …
//! the other node        PREAMBLE  greeting  batch  batch …
//! ```
//!
//! gRPC listens on the same port, and its connections begin with another byte. A node of an earlier version knows only gRPC.
//! It does not answer the preamble with one, and is then dialled with gRPC.
//!
//! Both sides send something at least once a second. A peer that is silent for longer than [`PATIENCE`] is given up.

use crate::mail::codec::frames;
use crate::mail::outbox::peer::{PeerOutbox, StreamNumber};
use bytes::BytesMut;
use futures::future::poll_fn;
use std::io;
use std::time::Duration;
use tls::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, timeout};
use types::limits::MESSAGE_BYTES_MAX;
use wire::connection::root_cause;
use wire::{Connector, Link, v1};

/// The first bytes of both sides. The last one is the version.
pub(crate) const PREAMBLE: [u8; 8] = *b"RLpeers\x01";

/// How long the other side may take for its preamble.
const PREAMBLE_MAX: Duration = Duration::from_secs(2);
/// Until a peer has greeted, its messages may have this many bytes.
const GREETING_BYTES_MAX: usize = 1 << 10;
/// A side that has sent nothing for this long, or up to twice as long, sends an empty batch.
const KEEP_ALIVE: Duration = Duration::from_millis(500);
/// A peer that has sent nothing for this long, or up to twice as long, is given up.
const PATIENCE: Duration = Duration::from_secs(2);
/// Room for one read. A usual batch fits.
const READ_BYTES: usize = 32 << 10;
/// After reading this much, other tasks and timers get their turn. Otherwise a flood of snapshots would delay heartbeats.
const BYTES_PER_TURN: usize = 256 << 10;
/// Memory for what is sent that is kept for the next batch.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// Connects to a node. `None` if it knows only gRPC.
///
/// # Errors
/// If nothing answers at this address.
pub(crate) async fn connect(address: &str, connector: &Connector) -> io::Result<Option<Stream<Link>>> {
    let mut stream = connector.stream(address).await?;
    stream.write_all(&PREAMBLE).await?;
    stream.flush().await?;
    let mut answer = PREAMBLE.map(|_| 0);
    let answered = timeout(PREAMBLE_MAX, stream.read_exact(&mut answer)).await?;
    Ok((answered.is_ok() && answer == PREAMBLE).then_some(stream))
}

/// Answers the preamble of a node that has connected.
///
/// # Errors
/// If the connection does not begin with a preamble of this version.
pub(crate) async fn accept(connection: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<()> {
    let mut preamble = PREAMBLE.map(|_| 0);
    timeout(PREAMBLE_MAX, connection.read_exact(&mut preamble)).await??;
    if preamble != PREAMBLE {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it does not begin like a peer's stream"));
    }
    connection.write_all(&PREAMBLE).await?;
    connection.flush().await
}

/// Sends everything that the outbox has for this stream. Returns why it ended.
pub(crate) async fn send(mut connection: impl AsyncWrite + Unpin, outbox: &PeerOutbox, stream: StreamNumber) -> String {
    let mut keep_alive = every(KEEP_ALIVE);
    let (mut buffer, mut has_sent) = (Vec::new(), false);
    loop {
        let batch = tokio::select! {
            biased;
            batch = poll_fn(|context| outbox.poll_batch(stream, context)) => match batch {
                Some(batch) => batch,
                None => {
                    // The peer may be gone already.
                    let _gone = connection.shutdown().await;
                    return "this node has ended it".to_owned();
                }
            },
            _ = keep_alive.tick() => match outbox.empty_batch(stream) {
                Some(batch) if !std::mem::take(&mut has_sent) => batch,
                _ => continue,
            },
        };
        has_sent = true;
        frames::put(&batch, &mut buffer);
        drop(batch);
        let written = async {
            connection.write_all(&buffer).await?;
            connection.flush().await
        };
        if let Err(error) = written.await {
            return root_cause(&error);
        }
        buffer.clear();
        buffer.shrink_to(KEPT_BYTES_MAX);
    }
}

/// What a peer sends.
pub(crate) struct PlainInbound {
    connection: Box<dyn AsyncRead + Send + Unpin>,
    arrived: BytesMut,
    message_bytes_max: usize,
    patience: Interval,
    /// Something has arrived since `patience` last ended.
    has_heard: bool,
    bytes_in_turn: usize,
}

impl PlainInbound {
    pub(crate) fn new(connection: impl AsyncRead + Send + Unpin + 'static) -> PlainInbound {
        PlainInbound {
            connection: Box::new(connection),
            arrived: BytesMut::new(),
            message_bytes_max: GREETING_BYTES_MAX,
            patience: every(PATIENCE),
            has_heard: false,
            bytes_in_turn: 0,
        }
    }

    /// The greeting is right: batches may follow.
    pub(crate) fn has_greeted(&mut self) {
        self.message_bytes_max = MESSAGE_BYTES_MAX;
    }

    /// The next batch, or `None` at the end. If this is cancelled, nothing is lost.
    ///
    /// # Errors
    /// One line that says why there will be none.
    pub(crate) async fn message(&mut self) -> Result<Option<v1::PeerBatch>, String> {
        loop {
            let batch = frames::take(&mut self.arrived, self.message_bytes_max);
            if let Some(batch) = batch.map_err(|malformed| malformed.to_string())? {
                return Ok(Some(batch));
            }
            if self.bytes_in_turn >= BYTES_PER_TURN {
                self.bytes_in_turn = 0;
                tokio::task::yield_now().await;
            }
            if self.arrived.capacity() - self.arrived.len() < READ_BYTES / 4 {
                // Grows with what has arrived, not with the length that the peer claims.
                self.arrived.reserve(READ_BYTES);
            }
            let read = tokio::select! {
                biased;
                read = self.connection.read_buf(&mut self.arrived) => read.map_err(|error| root_cause(&error))?,
                _ = self.patience.tick() => match std::mem::take(&mut self.has_heard) {
                    true => continue,
                    false => return Err("the peer is silent".to_owned()),
                },
            };
            self.has_heard = true;
            self.bytes_in_turn += read;
            match read {
                0 if self.arrived.is_empty() => return Ok(None),
                0 => return Err("it ended in the middle of a message".to_owned()),
                _ => {}
            }
        }
    }
}

/// Ticks after each period. After a break of the whole process there is one tick, not many.
fn every(period: Duration) -> Interval {
    let mut interval = interval_at(Instant::now() + period, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mail::outbox::peer::SenderIdentity;
    use bytes::Bytes;
    use types::{Incarnation, NodeId};

    fn outbox(node: u64, peer: u64) -> PeerOutbox {
        let cluster = Bytes::from_static(&[7; 16]);
        PeerOutbox::new(
            NodeId(peer),
            SenderIdentity { cluster, node: NodeId(node), incarnation: Incarnation(node), ..Default::default() },
        )
    }

    fn message(payload_bytes: usize) -> v1::PeerMessage {
        let entries = vec![v1::LogEntry { term: 1, payload: Bytes::from(vec![0; payload_bytes]) }];
        let body = v1::peer_message::Body::Prepare(v1::Prepare { entries, ..Default::default() });
        v1::PeerMessage { partition: 3, term: 1, body: Some(body) }
    }

    /// Guards against messages that get lost or change between two nodes, and against a stream that ends without a word.
    #[tokio::test]
    async fn batches_arrive_after_the_greeting() {
        let (here, there) = tokio::io::duplex(100);
        let (first, second) = (outbox(1, 2), outbox(2, 1));
        let stream = first.attach();
        let sending = async {
            let why = send(here, &first, stream).await;
            assert_eq!(why, "this node has ended it");
        };
        let receiving = async {
            let mut inbound = PlainInbound::new(there);
            let greeting = inbound.message().await.unwrap().unwrap();
            assert_eq!(second.check(&greeting, None), Ok(()));
            inbound.has_greeted();
            assert!(first.open(stream, Incarnation(2)));
            for payload_bytes in [1, 100_000] {
                first.send(&mut vec![message(payload_bytes)]);
                let batch = inbound.message().await.unwrap().unwrap();
                assert_eq!(second.check(&batch, Some(Incarnation(1))), Ok(()));
                assert_eq!(batch.messages, [message(payload_bytes)]);
            }
            first.close();
            assert_eq!(inbound.message().await, Ok(None));
        };
        futures::join!(sending, receiving);
    }

    /// Guards against a node that counts as dead because it is too busy receiving snapshots to send heartbeats.
    #[tokio::test]
    async fn a_peer_that_never_pauses_leaves_turns_to_other_tasks() {
        let batch = v1::PeerBatch { messages: vec![message(READ_BYTES)], ..Default::default() };
        let mut flood = Vec::new();
        while flood.len() < 4 * BYTES_PER_TURN {
            frames::put(&batch, &mut flood);
        }
        let mut inbound = PlainInbound::new(io::Cursor::new(flood));
        inbound.has_greeted();
        let other_task = tokio::spawn(async {});
        while inbound.message().await.unwrap().is_some() {}
        assert!(other_task.is_finished());
    }

    /// Guards against strangers that make a node keep long messages.
    #[tokio::test]
    async fn a_stranger_can_send_only_a_greeting() {
        let (mut here, there) = tokio::io::duplex(100);
        let mut inbound = PlainInbound::new(there);
        here.write_all(&2_000_u32.to_le_bytes()).await.unwrap();
        assert!(inbound.message().await.is_err());
    }
}
