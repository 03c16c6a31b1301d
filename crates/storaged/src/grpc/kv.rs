//! The `Kv` service: one stream for each client that uses our library, and unary calls for third-party clients.

use crate::grpc::backlog::Backlog;
use crate::grpc::requests;
use crate::messaging::outbox::client::ClientOutbox;
use crate::messaging::outbox::responses;
use crate::messaging::shard_inbox::ShardInput;
use crate::routing::admission::{AcceptedNode, Admission};
use crate::routing::heavy_keys::HeavyKeys;
use crate::routing::{sizes, top_partitions};
use crate::watches::{SingleWatchStream, WatchHost, WatchInput, WatchStream};
use daemon::connections::ConnectionHandle;
use daemon::gate::Principal;
use futures::Stream;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::{Request, Response, Status, Streaming};
use types::View;
use wire::v1::kv_server::Kv;
use wire::{Meter, v1};

/// A client that leaves its answers unread for this long, or up to twice as long, is cut off.
const UNREAD_MAX: Duration = Duration::from_secs(15);

pub(crate) struct KvService {
    admission: Arc<Admission>,
    heavy_keys: HeavyKeys,
}

impl KvService {
    pub(crate) fn new(admission: Arc<Admission>) -> KvService {
        KvService { admission, heavy_keys: HeavyKeys::default() }
    }

    fn running_node(&self) -> Result<Arc<AcceptedNode>, Status> {
        let why = "no viewleader has accepted this node yet, or it is stopping; ask another node";
        self.admission.node().filter(|_| !self.admission.is_stopping()).cloned().ok_or_else(|| Status::unavailable(why))
    }
}

impl WatchHost for AcceptedNode {
    fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    async fn send(&self, input: WatchInput) {
        self.shards.send_watch_input(input).await;
    }
}

#[tonic::async_trait]
impl Kv for KvService {
    type StreamStream = Answers;
    type WatchStream = SingleWatchStream<AcceptedNode>;
    type WatchManyStream = WatchStream<AcceptedNode>;

    async fn stream(&self, request: Request<Streaming<v1::RequestBatch>>) -> Result<Response<Answers>, Status> {
        let principal = Principal::of(&request)?;
        let outbox = Arc::new(ClientOutbox::default());
        let answers = Answers { outbox: outbox.clone(), admission: self.admission.clone() };
        let connection = request.extensions().get::<ConnectionHandle>().cloned();
        let meter = connection.as_ref().map(|connection| connection.meter().clone()).unwrap_or_default();
        let reading = read(request.into_inner(), meter, principal, outbox.clone(), self.admission.clone());
        tokio::spawn(async move {
            tokio::select! {
                () = reading => {}
                () = outbox.stalled(UNREAD_MAX) => {
                    tracing::warn!("a client does not read its answers; its connection is closed");
                    outbox.client_gone();
                    connection.iter().for_each(ConnectionHandle::close);
                }
            }
        });
        Ok(Response::new(answers))
    }

    async fn watch(
        &self,
        request: Request<Streaming<v1::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (node, principal) = (self.running_node()?, Principal::of(&request)?);
        Ok(Response::new(SingleWatchStream::start(node, principal, request.into_inner()).await?))
    }

    async fn watch_many(
        &self,
        request: Request<Streaming<v1::WatchOrder>>,
    ) -> Result<Response<Self::WatchManyStream>, Status> {
        let (node, principal) = (self.running_node()?, Principal::of(&request)?);
        Ok(Response::new(WatchStream::start(node, principal, request.into_inner())))
    }

    async fn call(&self, request: Request<v1::Request>) -> Result<Response<v1::Response>, Status> {
        let principal = Principal::of(&request)?;
        let (answer, memory) = requests::call(&self.admission, &principal, request.into_inner()).await;
        let mut response = Response::new(answer);
        response.extensions_mut().insert(Arc::new(memory));
        Ok(response)
    }

    async fn sizes(&self, request: Request<v1::SizesRequest>) -> Result<Response<v1::SizesReply>, Status> {
        let node = self.admission.node();
        let node = node.ok_or_else(|| Status::unavailable("no viewleader has accepted this node yet"))?;
        Ok(Response::new(match request.into_inner().spares_busy_node {
            true => sizes::recent(node).await,
            false => sizes::exact(node).await,
        }))
    }

    async fn top_partitions(
        &self,
        request: Request<v1::TopPartitionsRequest>,
    ) -> Result<Response<v1::TopPartitionsReply>, Status> {
        let (node, mut principal) = (self.running_node()?, Principal::of(&request)?);
        Ok(Response::new(top_partitions::of(&node, &self.heavy_keys, &mut principal).await))
    }

    async fn hold_writes(
        &self,
        request: Request<v1::HoldWritesRequest>,
    ) -> Result<Response<v1::HoldWritesReply>, Status> {
        let node = self.admission.node();
        let node = node.ok_or_else(|| Status::unavailable("no viewleader has accepted this node yet"))?;
        let principal = Principal::of(&request)?;
        let v1::HoldWritesRequest { hold, release } = request.into_inner();
        let ask = |answer| ShardInput::HoldWrites { hold, release, answer };
        let shards = node.shards.ask_all(ask).await.ok_or_else(|| Status::unavailable("the node is stopping"))?;
        let held_since = shards.iter().all(|shard| shard.held_since);
        // A client asks again every few milliseconds while its hold lasts.
        if !release && !held_since {
            principal.log_command("hold writes", Ok(()));
        }
        let partitions = shards.into_iter().flat_map(|shard| shard.partitions).map(|held| v1::HeldPartition {
            partition: held.partition.0,
            term: held.term.0,
            through: held.through.0,
            in_transaction: held.in_transaction,
        });
        Ok(Response::new(v1::HoldWritesReply { held_since, partitions: partitions.collect() }))
    }
}

/// Reads a client's batches until it sends no more, and continues the requests for whose answers there was no memory.
async fn read(
    mut batches: Streaming<v1::RequestBatch>,
    meter: Meter,
    mut principal: Principal,
    outbox: Arc<ClientOutbox>,
    admission: Arc<Admission>,
) {
    let (mut backlog, mut is_open) = (Backlog::default(), true);
    loop {
        let takes_batches = is_open && !backlog.is_full();
        let next = async {
            outbox.has_room().await;
            batches.message().await
        };
        tokio::select! {
            biased;
            repeated = outbox.requests_to_repeat() => match repeated {
                Some(repeated) => requests::repeat(&admission, &outbox, repeated).await,
                None => return,
            },
            Some(delayed) = backlog.next(&outbox) => requests::resume(&admission, &outbox, delayed).await,
            batch = next, if takes_batches => match batch {
                Ok(Some(batch)) => requests::dispatch(&admission, &outbox, &mut backlog, &mut principal, batch).await,
                ended => {
                    if let Err(status) = ended {
                        tracing::debug!(%status, "a client's stream broke");
                    }
                    is_open = false;
                    outbox.finish();
                }
            },
            () = meter.slow_message(), if is_open => outbox.show_receiving(),
        }
    }
}

/// A client's answers, as batches.
pub(crate) struct Answers {
    outbox: Arc<ClientOutbox>,
    admission: Arc<Admission>,
}

impl Stream for Answers {
    type Item = Result<v1::ResponseBatch, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let responses = match self.outbox.poll_answers(context) {
            Poll::Ready(Some(answers)) => {
                answers.into_iter().map(|(number, it)| responses::to_wire(number, it)).collect()
            }
            _ if self.outbox.has_urgent_news() => Vec::new(),
            Poll::Ready(None) => return Poll::Ready(None),
            Poll::Pending => return Poll::Pending,
        };
        let epoch = self.admission.node().map_or(0, |node| node.view.borrow().epoch.0);
        Poll::Ready(Some(Ok(v1::ResponseBatch { epoch, responses, ..self.outbox.take_news() })))
    }
}

impl Drop for Answers {
    fn drop(&mut self) {
        self.outbox.client_gone();
    }
}
