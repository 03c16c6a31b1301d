//! One stream with one peer. Both sides greet, then they exchange batches until the stream ends.

use crate::messaging::codec::{replication, transactions};
use crate::messaging::outbox::peer::{PeerOutbox, StreamNumber};
use crate::messaging::promise_counter::PromiseCounter;
use crate::messaging::shard_inbox::{ShardInput, Shards};
use crate::peers::refills::give_turns;
use futures::Stream;
use metrics::counter;
use replcore::{Body, Message};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::Streaming;
use types::{Incarnation, PartitionId};
use wire::connection::status_text;
use wire::{Meter, v1};

/// How long the other side may take to greet.
const GREETING_MAX: Duration = Duration::from_secs(2);

/// The batches that the peer sends.
pub(crate) type Inbound = Streaming<v1::PeerBatch>;

/// The batches that this node sends: everything that waits in the outbox.
pub(crate) struct Outbound {
    outbox: Arc<PeerOutbox>,
    number: StreamNumber,
}

impl Outbound {
    /// Replaces the stream that the outbox had.
    pub(crate) fn attach(outbox: Arc<PeerOutbox>) -> Outbound {
        let number = outbox.attach();
        Outbound { outbox, number }
    }

    pub(crate) fn number(&self) -> StreamNumber {
        self.number
    }
}

impl Stream for Outbound {
    type Item = v1::PeerBatch;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<v1::PeerBatch>> {
        self.outbox.poll_batch(self.number, context)
    }
}

/// [`Outbound`], as a gRPC service returns it.
pub(crate) struct OutboundAnswer(pub(crate) Outbound);

impl Stream for OutboundAnswer {
    type Item = Result<v1::PeerBatch, tonic::Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.0).poll_next(context).map(|batch| batch.map(Ok))
    }
}

/// Waits for the peer's greeting, which names the peer's incarnation.
///
/// # Errors
/// One line that says why no greeting came.
pub(crate) async fn greeting(inbound: &mut Inbound) -> Result<v1::PeerBatch, String> {
    match tokio::time::timeout(GREETING_MAX, inbound.message()).await {
        Err(_) => Err("no greeting in time".to_owned()),
        Ok(Err(status)) => Err(status_text(&status)),
        Ok(Ok(None)) => Err("it ended before its greeting".to_owned()),
        Ok(Ok(Some(batch))) => Ok(batch),
    }
}

/// Runs a stream until it ends, and returns why it ended. `from` is the incarnation in the peer's greeting. `meter` belongs to
/// the stream's connection. `on_batch` sees each batch before the shards do.
pub(crate) async fn run(
    outbox: &PeerOutbox,
    number: StreamNumber,
    from: Incarnation,
    inbound: (Inbound, Meter),
    shards: &Shards,
    promises: &PromiseCounter,
    on_batch: impl Fn(&v1::PeerBatch),
) -> String {
    if !outbox.open(number, from) {
        return "another stream took its place".to_owned();
    }
    let peer = outbox.peer();
    shards.broadcast(|| ShardInput::PeerStreamChanged(peer)).await;
    tokio::select! {
        ended = receive(outbox, from, inbound, (shards, promises), on_batch) => ended,
        never = give_turns(outbox, number, shards) => match never {},
    }
}

async fn receive(
    outbox: &PeerOutbox,
    from: Incarnation,
    (mut inbound, meter): (Inbound, Meter),
    (shards, promises): (&Shards, &PromiseCounter),
    on_batch: impl Fn(&v1::PeerBatch),
) -> String {
    let (peer, batches) = (outbox.peer(), counter!("storaged_peer_batches_total"));
    loop {
        let batch = tokio::select! {
            biased;
            () = outbox.drained() => {
                shards.broadcast(|| ShardInput::PeerStreamChanged(peer)).await;
                continue;
            }
            batch = inbound.message() => batch,
            () = meter.slow_message() => {
                outbox.heard_bytes();
                continue;
            }
        };
        match batch {
            Ok(Some(batch)) => {
                batches.increment(1);
                // P6 (addressed messages).
                if let Err(why) = outbox.check(&batch, Some(from)) {
                    return format!("a batch does not match: {why}");
                }
                outbox.heard(&batch);
                on_batch(&batch);
                deliver(outbox, batch, shards, promises).await;
            }
            Ok(None) => return "the peer ended it".to_owned(),
            Err(status) => return status_text(&status),
        }
    }
}

async fn deliver(outbox: &PeerOutbox, batch: v1::PeerBatch, shards: &Shards, promises: &PromiseCounter) {
    let from = outbox.peer();
    let mut by_shard: Vec<Vec<_>> = Vec::new();
    by_shard.resize_with(shards.count(), Vec::new);
    let mut transactions_by_shard: Vec<Vec<_>> = Vec::new();
    transactions_by_shard.resize_with(shards.count(), Vec::new);
    for message in batch.messages {
        let partition = PartitionId(message.partition);
        if let Some(v1::peer_message::Body::BetweenPartitions(message)) = message.body {
            match transactions::from_wire(message) {
                Ok(message) => transactions_by_shard[shards.index_of(partition)].push((partition, message)),
                Err(malformed) => tracing::warn!(%from, %malformed, "dropped a malformed message"),
            }
            continue;
        }
        match replication::from_wire(message) {
            // P17 (confirmed reads): answered here, because no replica has to do anything.
            Ok((partition, Message { term, body: Body::CountPromises { round } })) => {
                let body = Body::PromisesCounted { round, promises: promises.get() };
                outbox.send(&mut vec![replication::to_wire(partition, Message { term, body })]);
            }
            Ok((partition, message)) => by_shard[shards.index_of(partition)].push((partition, message)),
            // The sender repeats it, as if it had been lost.
            Err(malformed) => tracing::warn!(%from, %malformed, "dropped a malformed message"),
        }
    }
    for (index, messages) in by_shard.into_iter().enumerate() {
        if !messages.is_empty() {
            shards.at(index).send(ShardInput::PeerMessages { from, messages }).await;
        }
    }
    for (index, messages) in transactions_by_shard.into_iter().enumerate() {
        if !messages.is_empty() {
            shards.at(index).send(ShardInput::TransactionMessages(messages)).await;
        }
    }
}
