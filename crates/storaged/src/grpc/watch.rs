//! The stream behind `Kv.Watch`: hands a client's subscriptions to the shards, and sends what they report.

use crate::messaging::outbox::watcher::{Filter, Subscription, WatcherOutbox};
use crate::messaging::shard_inbox::ShardInput;
use crate::routing::admission::{AcceptedNode, Admission};
use bytes::Bytes;
use daemon::gate::Principal;
use futures::Stream;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::time::MissedTickBehavior;
use tonic::{Status, Streaming};
use types::access::Action;
use types::{ClusterId, ErrorCode, PartitionId, Seq};
use wire::timing::WATCH_PROGRESS_EVERY;
use wire::v1;

/// A client's watched changes, as batches.
pub(crate) struct WatchStream {
    watcher: Arc<WatcherOutbox>,
    node: Arc<AcceptedNode>,
}

/// Starts to watch what the first message asks for.
///
/// # Errors
/// A status if the first message is missing or wrong, or the node is not ready.
pub(crate) async fn begin(
    admission: &Admission,
    mut principal: Principal,
    mut requests: Streaming<v1::WatchRequest>,
) -> Result<WatchStream, Status> {
    let Some(node) = admission.node().filter(|_| !admission.is_stopping()) else {
        let why = "no viewleader has accepted this node yet, or it is stopping; ask another node";
        return Err(Status::unavailable(why));
    };
    let malformed = |malformed: wire::Malformed| Status::invalid_argument(malformed.to_string());
    let first = requests.message().await?.ok_or_else(|| Status::invalid_argument("the first message is missing"))?;
    let cluster = wire::convert::cluster_from_wire(&first.cluster).map_err(malformed)?;
    if cluster != ClusterId::NONE && cluster != node.identity.cluster {
        return Err(Status::failed_precondition(format!("this node belongs to cluster {}", node.identity.cluster)));
    }
    // The bytes are copied, because a slice would keep the whole message in memory for as long as the client watches.
    let filter = match &first.filter {
        Some(v1::watch_request::Filter::Key(key)) => {
            wire::requests::check_key(key).map_err(malformed)?;
            Filter::Key(Bytes::copy_from_slice(key))
        }
        Some(v1::watch_request::Filter::Prefix(prefix)) if !first.suffix.is_empty() => {
            wire::requests::check_key(&first.suffix).map_err(malformed)?;
            Filter::Ends(Bytes::copy_from_slice(prefix), Bytes::copy_from_slice(&first.suffix))
        }
        Some(v1::watch_request::Filter::Prefix(prefix)) => Filter::Prefix(Bytes::copy_from_slice(prefix)),
        None => Filter::Prefix(Default::default()),
    };
    let (Filter::Key(names) | Filter::Prefix(names) | Filter::Ends(names, _)) = filter.clone();
    principal.check(&Action::Watch(&names)).map_err(|denied| Status::permission_denied(denied.to_string()))?;
    let watcher = Arc::new(WatcherOutbox::new(filter));
    if !watcher.begin(first.subscriptions.len()) {
        return Err(Status::resource_exhausted("too many subscriptions; one for each partition is enough"));
    }
    tokio::spawn(serve(node.clone(), watcher.clone(), (principal, names), first, requests));
    Ok(WatchStream { watcher, node: node.clone() })
}

/// Passes subscriptions on to the shards, and notifies the shards when the client has read enough to take more. Runs until the
/// client has gone.
async fn serve(
    node: Arc<AcceptedNode>,
    watcher: Arc<WatcherOutbox>,
    (mut principal, names): (Principal, Bytes),
    first: v1::WatchRequest,
    mut requests: Streaming<v1::WatchRequest>,
) {
    let mut progress = tokio::time::interval(WATCH_PROGRESS_EVERY);
    progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
    subscribe(&node, &watcher, first).await;
    let watching = Action::Watch(&names);
    loop {
        tokio::select! {
            request = requests.message(), if watcher.takes_subscriptions() => match request {
                Ok(Some(request)) if watcher.begin(request.subscriptions.len()) => {
                    subscribe(&node, &watcher, request).await;
                }
                Ok(Some(_)) => {
                    tracing::warn!("a client watches too much at a time; its stream ends");
                    break;
                }
                // A client that closes its side wants no more changes either.
                Ok(None) | Err(_) => break,
            },
            () = principal.until_denied(&watching) => break,
            () = watcher.has_room() => {
                node.shards.broadcast(|| ShardInput::WatcherHasRoom(watcher.clone())).await;
            }
            _ = progress.tick() => {
                node.shards.broadcast(|| ShardInput::ReportWatchProgress(watcher.clone())).await;
                watcher.show_alive();
            }
        }
        if watcher.is_gone() {
            break;
        }
    }
    watcher.finish();
    watcher.client_gone();
    // This makes the shards forget the watcher.
    node.shards.broadcast(|| ShardInput::ReportWatchProgress(watcher.clone())).await;
}

async fn subscribe(node: &AcceptedNode, watcher: &Arc<WatcherOutbox>, request: v1::WatchRequest) {
    let count = node.view.borrow().partition_count.get();
    let mut by_shard = vec![Vec::new(); node.shards.count()];
    for v1::Subscription { number, partition, after } in request.subscriptions {
        let subscription = Subscription { number, partition: PartitionId(partition), after: Seq(after) };
        if partition < count {
            by_shard[node.shards.index_of(subscription.partition)].push(subscription);
        } else {
            watcher.refuse(subscription, ErrorCode::Invalid, &format!("the cluster has only {count} partitions"));
        }
    }
    for (index, subscriptions) in by_shard.into_iter().enumerate().filter(|(_, wanted)| !wanted.is_empty()) {
        node.shards.at(index).send(ShardInput::Watch { watcher: watcher.clone(), subscriptions }).await;
    }
}

impl Stream for WatchStream {
    type Item = Result<v1::WatchBatch, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.watcher.poll_parts(context).map(|parts| {
            let epoch = self.node.view.borrow().epoch.0;
            parts.map(|parts| Ok(v1::WatchBatch { epoch, parts }))
        })
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.watcher.client_gone();
    }
}
