//! What a node offers to clients. The view, the watches and the relay are those of the real node.

use super::hosts::{NODES, VIEWLEADERS};
use super::node::Node;
use crate::network::{Network, address};
use daemon::gate::{AuditLog, Gate, Guarded, Principal};
use daemon::relay::RelayService;
use futures::StreamExt;
use futures::stream::BoxStream;
use std::sync::Arc;
use storaged::KnownView;
use storaged::watches::{SingleWatchStream, WatchStream};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use types::limits::MESSAGE_BYTES_MAX;
use wire::v1::kv_server::{Kv, KvServer};
use wire::v1::leaders_server::LeadersServer;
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
    let view = node.view.subscribe();
    let relay = RelayService::server(&node.environment, move || view.borrow().cluster, servers);
    let router = wire::connection::server()
        .add_service(Guarded(
            gate.clone(),
            KvServer::new(Keys(node.clone())).max_decoding_message_size(MESSAGE_BYTES_MAX),
        ))
        .add_service(Guarded(gate, LeadersServer::new(known_view)))
        .add_service(relay);
    tokio::spawn(router.serve_with_incoming(network.listen(node.host)));
}

struct Keys(Arc<Node>);

#[tonic::async_trait]
impl Kv for Keys {
    type StreamStream = Replies<v1::ResponseBatch>;
    type WatchStream = SingleWatchStream<Node>;
    type WatchManyStream = WatchStream<Node>;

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
                    () = meter.slow_message() => {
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
        Ok(Response::new(SingleWatchStream::start(self.0.clone(), Principal::of(&call)?, call.into_inner()).await?))
    }

    async fn watch_many(
        &self,
        call: Request<Streaming<v1::WatchOrder>>,
    ) -> Result<Response<Self::WatchManyStream>, Status> {
        Ok(Response::new(WatchStream::start(self.0.clone(), Principal::of(&call)?, call.into_inner())))
    }

    async fn call(&self, _: Request<v1::Request>) -> Result<Response<v1::Response>, Status> {
        Err(Status::unimplemented("the library makes no single calls"))
    }

    async fn sizes(&self, _: Request<v1::SizesRequest>) -> Result<Response<v1::SizesReply>, Status> {
        Ok(Response::new(v1::SizesReply::default()))
    }

    async fn top_partitions(
        &self,
        _: Request<v1::TopPartitionsRequest>,
    ) -> Result<Response<v1::TopPartitionsReply>, Status> {
        Err(Status::unimplemented("no program here asks for them"))
    }

    async fn hold_writes(&self, _: Request<v1::HoldWritesRequest>) -> Result<Response<v1::HoldWritesReply>, Status> {
        Err(Status::unimplemented("no program here makes backups"))
    }
}
