//! What a node offers to clients. The view and the relay are those of the real node.

use super::node::Node;
use super::{NODES, VIEWLEADERS};
use crate::network::{Network, address};
use daemon::gate::{AuditLog, Gate, Guarded};
use daemon::relay::RelayService;
use futures::StreamExt;
use futures::stream::BoxStream;
use replcore::ChangedKey;
use std::sync::Arc;
use storaged::KnownView;
use tokio::sync::{mpsc, watch};
use tokio::time::interval;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use types::limits::MESSAGE_BYTES_MAX;
use types::{ErrorCode, PartitionId, Seq};
use wire::timing::WATCH_PROGRESS_EVERY;
use wire::v1::kv_server::{Kv, KvServer};
use wire::v1::leaders_server::LeadersServer;
use wire::v1::watch_request::Filter;
use wire::{Meter, v1};

type Replies<T> = BoxStream<'static, Result<T, Status>>;

pub(super) fn serve(node: &Arc<Node>, network: &Network) {
    let known_view = KnownView {
        view: node.view.subscribe(),
        viewleaders: watch::channel(VIEWLEADERS.map(address).into()).1,
        environment: node.environment.clone(),
        marks: Default::default(),
        address: address(node.host),
    };
    let gate = Gate::new(watch::channel(Arc::default()).1, wire::calls::needs, AuditLog::default());
    let servers = |_| VIEWLEADERS.into_iter().chain(NODES).map(address).collect();
    let relay = (!node.is_old).then(|| RelayService::server(&node.environment, servers));
    let router = wire::connection::server()
        .add_service(KvServer::new(Keys(node.clone())).max_decoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(Guarded(gate, LeadersServer::new(known_view)))
        .add_optional_service(relay);
    tokio::spawn(router.serve_with_incoming(network.listen(node.host)));
}

struct Keys(Arc<Node>);

#[tonic::async_trait]
impl Kv for Keys {
    type StreamStream = Replies<v1::ResponseBatch>;
    type WatchStream = Replies<v1::WatchBatch>;

    async fn stream(&self, call: Request<Streaming<v1::RequestBatch>>) -> Result<Response<Self::StreamStream>, Status> {
        let meter = call.extensions().get::<Meter>().cloned().unwrap_or_default();
        let (node, mut batches) = (self.0.clone(), call.into_inner());
        let ((answers, answered), (signs, shown)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    biased;
                    batch = batches.message() => match batch {
                        Ok(Some(batch)) => batch.requests.into_iter().for_each(|it| node.request(it, &answers)),
                        _ => return,
                    },
                    () = meter.slow_message(), if !node.is_old => {
                        let _gone = signs.send(v1::ResponseBatch { receiving: true, ..Default::default() });
                    }
                }
            }
        });
        let node = self.0.clone();
        let batch = move |responses| v1::ResponseBatch { epoch: node.view().epoch.0, responses, ..Default::default() };
        let answered = UnboundedReceiverStream::new(answered).ready_chunks(8).map(batch);
        Ok(Response::new(futures::stream::select(answered, UnboundedReceiverStream::new(shown)).map(Ok).boxed()))
    }

    async fn watch(&self, call: Request<Streaming<v1::WatchRequest>>) -> Result<Response<Self::WatchStream>, Status> {
        let (batches, sent) = mpsc::unbounded_channel();
        tokio::spawn(feed(self.0.clone(), call.into_inner(), batches));
        Ok(Response::new(UnboundedReceiverStream::new(sent).map(Ok).boxed()))
    }

    async fn call(&self, _: Request<v1::Request>) -> Result<Response<v1::Response>, Status> {
        Err(Status::unimplemented("the library makes no single calls"))
    }

    async fn sizes(&self, _: Request<v1::SizesRequest>) -> Result<Response<v1::SizesReply>, Status> {
        Ok(Response::new(v1::SizesReply::default()))
    }

    async fn hold_writes(&self, _: Request<v1::HoldWritesRequest>) -> Result<Response<v1::HoldWritesReply>, Status> {
        Err(Status::unimplemented("no program here makes backups"))
    }
}

async fn feed(
    node: Arc<Node>,
    mut requests: Streaming<v1::WatchRequest>,
    batches: mpsc::UnboundedSender<v1::WatchBatch>,
) -> Option<()> {
    let v1::WatchRequest { filter, mut subscriptions, .. } = requests.message().await.ok()??;
    let (mut stepped, mut signs_of_life) = (node.stepped.subscribe(), interval(WATCH_PROGRESS_EVERY));
    loop {
        let mut must_speak = false;
        tokio::select! {
            request = requests.message() => subscriptions.extend(request.ok()??.subscriptions),
            _ = stepped.changed() => {}
            _ = signs_of_life.tick() => must_speak = true,
        }
        let mut parts = Vec::new();
        subscriptions.retain_mut(|subscription| {
            let part = next_part(&node, subscription, filter.as_ref());
            let goes_on = part.end.is_none();
            if !goes_on || !part.changes.is_empty() || (must_speak && part.through > part.after) {
                subscription.after = part.through;
                parts.push(part);
            }
            goes_on
        });
        if must_speak || !parts.is_empty() {
            batches.send(v1::WatchBatch { epoch: node.view().epoch.0, parts }).ok()?;
        }
    }
}

fn next_part(node: &Node, subscription: &v1::Subscription, filter: Option<&Filter>) -> v1::WatchPart {
    let v1::Subscription { number, partition, after } = *subscription;
    let part = v1::WatchPart { subscription: number, partition, after, through: after, ..Default::default() };
    let is_watched = |change: &ChangedKey| match filter {
        Some(Filter::Key(key)) => change.key == key,
        Some(Filter::Prefix(prefix)) => change.key.starts_with(prefix),
        None => true,
    };
    let to_wire =
        |it: ChangedKey| v1::WatchedChange { key: it.key, version: it.seq.0, value: it.value, ..Default::default() };
    match node.committed_after(PartitionId(partition), Seq(after)) {
        Ok(fed) => {
            let changes = fed.changes.into_iter().filter(is_watched).map(to_wire).collect();
            v1::WatchPart { through: fed.through.0, changes, ..part }
        }
        Err(why) => {
            let error = wire::convert::error(ErrorCode::NotPrimary, format!("{why:?}"));
            v1::WatchPart { end: Some(v1::watch_part::End::Error(error)), ..part }
        }
    }
}
