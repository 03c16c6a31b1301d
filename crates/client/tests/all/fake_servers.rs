//! Viewleaders and storage nodes that answer as a test tells them, each on its own port.

use futures::Stream;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream, UnboundedReceiverStream, WatchStream};
use tonic::{Request, Response, Status, Streaming};
use types::{ClusterId, Configuration, Epoch, ErrorCode, Incarnation, NodeId, NodeInfo, PartitionCount, Term, View};
use wire::v1;

type Boxed<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// A view with one partition and these nodes, each `(id, address)`. The first one is the primary.
pub(crate) fn view(epoch: u64, nodes: &[(u64, &str)]) -> View {
    let mut view = View::new(ClusterId(7), PartitionCount::new(1).unwrap(), 3);
    view.epoch = Epoch(epoch);
    for (id, address) in nodes {
        let node = NodeInfo {
            id: NodeId(*id),
            address: (*address).to_owned(),
            http_address: String::new(),
            zone: String::new(),
            weight: 100,
            incarnation: Incarnation(1),
            accepted_at: Epoch(1),
            alive: true,
            duty: types::Duty::Active,
        };
        view.nodes.insert(node.id, node);
    }
    if !nodes.is_empty() {
        let replicas = nodes.iter().map(|(id, _)| NodeId(*id)).collect();
        let configuration = Configuration { term: Term(epoch), replicas, ..Default::default() };
        view.configurations = vec![Arc::new(configuration)].into();
    }
    view
}

/// A server that ends when it is dropped, like a killed process: connections break, and new ones are refused.
pub(crate) struct FakeServer {
    pub(crate) address: String,
    task: JoinHandle<()>,
    runtime: Option<tokio::runtime::Runtime>,
}

impl FakeServer {
    pub(crate) fn kill(mut self) {
        self.stop();
    }

    fn stop(&mut self) {
        self.task.abort();
        // Connections are separate tasks, which end with the runtime only.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Drop for FakeServer {
    fn drop(&mut self) {
        self.stop();
    }
}

pub(crate) fn run(router: tonic::transport::server::Router) -> FakeServer {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let std_listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    std_listener.set_nonblocking(true).unwrap();
    let address = std_listener.local_addr().unwrap().to_string();
    let task = runtime.spawn(async move {
        let listener = TcpListener::from_std(std_listener).unwrap();
        router.serve_with_incoming(TcpListenerStream::new(listener)).await.unwrap();
    });
    FakeServer { address, task, runtime: Some(runtime) }
}

/// How often a watched node repeats itself in one batch, so that its client is never idle.
const REPETITIONS: usize = 500;

/// A viewleader with the view that the channel contains.
pub(crate) fn viewleader(views: &watch::Sender<View>) -> FakeServer {
    run(tonic::transport::Server::builder().add_service(leaders_service(views, None)))
}

/// The answer to an operator's order: an error of the cluster, or a failure of the call itself.
pub(crate) type OrderAnswer = Result<ErrorCode, Status>;

/// A viewleader that gives these answers to orders, one after the other. Then it refuses.
pub(crate) fn viewleader_answering(answers: Vec<OrderAnswer>) -> FakeServer {
    let (_, views) = watch::channel(view(1, &[]));
    let fake = FakeLeaders { views, viewleaders: None, order_answers: Arc::new(Mutex::new(answers.into())) };
    let router = tonic::transport::Server::builder().add_service(v1::leaders_server::LeadersServer::new(fake.clone()));
    run(router.add_service(v1::identity_server::IdentityServer::new(fake)))
}

fn leaders_service(
    views: &watch::Sender<View>,
    viewleaders: Option<Vec<String>>,
) -> v1::leaders_server::LeadersServer<FakeLeaders> {
    v1::leaders_server::LeadersServer::new(FakeLeaders {
        views: views.subscribe(),
        viewleaders,
        order_answers: Arc::default(),
    })
}

#[derive(Clone)]
struct FakeLeaders {
    views: watch::Receiver<View>,
    /// Only on a storage node: the viewleaders that it knows.
    viewleaders: Option<Vec<String>>,
    order_answers: Arc<Mutex<VecDeque<OrderAnswer>>>,
}

impl FakeLeaders {
    fn answer_order(&self) -> Result<Option<v1::Error>, Status> {
        let code = self.order_answers.lock().unwrap().pop_front().unwrap_or(Ok(ErrorCode::Refused))?;
        Ok(Some(wire::convert::error(code, "too few nodes")))
    }

    /// What a storage node answers to calls that need a viewleader.
    fn error(&self) -> Option<v1::Error> {
        let viewleaders = self.viewleaders.as_ref()?.join(", ");
        Some(wire::convert::error(ErrorCode::NoLeader, format!("this is a storage node; ask {viewleaders}")))
    }
}

fn whole(view: &View) -> v1::ViewUpdate {
    v1::ViewUpdate { update: Some(v1::view_update::Update::Whole(view.into())) }
}

#[tonic::async_trait]
impl v1::leaders_server::Leaders for FakeLeaders {
    type SessionStream = Boxed<v1::LeaderMessage>;
    type WatchViewStream = Boxed<v1::ViewUpdate>;

    async fn session(
        &self,
        _: Request<Streaming<v1::NodeMessage>>,
    ) -> Result<Response<Boxed<v1::LeaderMessage>>, Status> {
        Err(Status::unavailable("no sessions here"))
    }

    async fn last_mark(&self, _: Request<v1::LastMarkRequest>) -> Result<Response<v1::LastMarkReply>, Status> {
        Err(Status::unimplemented("clients do not call this"))
    }

    async fn get_view(&self, request: Request<v1::GetViewRequest>) -> Result<Response<v1::GetViewReply>, Status> {
        let view = self.views.borrow();
        let newer = view.epoch.0 > request.get_ref().have_epoch || request.get_ref().have_epoch == 0;
        let update = newer.then(|| whole(&view));
        let cluster = wire::convert::cluster_to_wire(view.cluster);
        let member_addresses = self.viewleaders.clone().unwrap_or_default();
        let epoch = view.epoch.0;
        Ok(Response::new(v1::GetViewReply { update, epoch, cluster, member_addresses, ..Default::default() }))
    }

    async fn watch_view(&self, _: Request<v1::WatchViewRequest>) -> Result<Response<Boxed<v1::ViewUpdate>>, Status> {
        let updates = WatchStream::new(self.views.clone()).map(|view| Ok(whole(&view)));
        Ok(Response::new(Box::pin(updates)))
    }

    async fn join(&self, _: Request<v1::JoinRequest>) -> Result<Response<v1::JoinReply>, Status> {
        Err(Status::unimplemented("clients do not call this"))
    }

    async fn remove_member(
        &self,
        _: Request<v1::RemoveMemberRequest>,
    ) -> Result<Response<v1::RemoveMemberReply>, Status> {
        Err(Status::unimplemented("clients do not call this"))
    }

    async fn operate(&self, _: Request<v1::OperateRequest>) -> Result<Response<v1::OperateReply>, Status> {
        Ok(Response::new(v1::OperateReply { error: self.answer_order()?, epoch: 0 }))
    }

    async fn report(&self, _: Request<v1::Program>) -> Result<Response<v1::ReportReply>, Status> {
        Err(Status::unimplemented("report"))
    }

    async fn moves(&self, request: Request<v1::MovesRequest>) -> Result<Response<v1::MovesReply>, Status> {
        let refused = || wire::convert::error(types::ErrorCode::Refused, "too few nodes");
        let error = request.get_ref().if_done.is_some().then(refused);
        Ok(Response::new(v1::MovesReply { error, epoch: self.views.borrow().epoch.0, ..Default::default() }))
    }

    async fn audit(&self, _: Request<v1::AuditRequest>) -> Result<Response<v1::AuditReply>, Status> {
        Err(Status::permission_denied("ann may not operate the cluster"))
    }

    async fn list_users(&self, _: Request<v1::ListUsersRequest>) -> Result<Response<v1::ListUsersReply>, Status> {
        Err(Status::permission_denied("ann may not operate the cluster"))
    }

    async fn status(&self, _: Request<v1::StatusRequest>) -> Result<Response<v1::StatusReply>, Status> {
        let view = self.views.borrow();
        let node = |node| v1::NodeStatus { node: Some(node), ..Default::default() };
        Ok(Response::new(v1::StatusReply {
            epoch: view.epoch.0,
            nodes: view.nodes.values().map(|n| node(n.into())).collect(),
            expected_nodes: 3,
            has_map: view.has_map(),
            error: self.error(),
            ..Default::default()
        }))
    }
}

#[tonic::async_trait]
impl v1::identity_server::Identity for FakeLeaders {
    type FollowStream = Boxed<v1::Credentials>;

    async fn enrol(&self, _: Request<v1::EnrolRequest>) -> Result<Response<v1::EnrolReply>, Status> {
        Err(Status::unimplemented("clients do not call this"))
    }

    async fn follow(&self, _: Request<v1::FollowRequest>) -> Result<Response<Boxed<v1::Credentials>>, Status> {
        Err(Status::unimplemented("no certificates here"))
    }

    async fn secure(&self, _: Request<v1::SecureRequest>) -> Result<Response<v1::SecureReply>, Status> {
        Ok(Response::new(v1::SecureReply { error: self.answer_order()?, ..Default::default() }))
    }
}

/// What a storage node does with a request.
pub(crate) enum Act {
    Answer(v1::Response),
    /// Never answers.
    Silence,
    /// Closes the stream.
    Break,
}

pub(crate) type Script = Arc<dyn Fn(&v1::Request) -> Act + Send + Sync>;

/// A storage node that follows a script and records what it receives.
pub(crate) struct StorageNode {
    pub(crate) server: FakeServer,
    pub(crate) batches: Arc<Mutex<Vec<v1::RequestBatch>>>,
    /// What its receipts say. At first it sends none.
    pub(crate) receipt: Arc<Mutex<Option<v1::Receipt>>>,
    pub(crate) arrivals: mpsc::UnboundedReceiver<v1::Request>,
    pub(crate) subscriptions: mpsc::UnboundedReceiver<Subscribed>,
}

impl StorageNode {
    pub(crate) fn address(&self) -> &str {
        &self.server.address
    }

    pub(crate) fn requests(&self) -> Vec<v1::Request> {
        self.batches.lock().unwrap().iter().flat_map(|batch| batch.requests.clone()).collect()
    }
}

pub(crate) fn storage_node(epoch: u64, script: impl Fn(&v1::Request) -> Act + Send + Sync + 'static) -> StorageNode {
    start_storage_node(epoch, script, None)
}

/// A storage node that also answers with a view, and names these viewleaders.
pub(crate) fn storage_node_with_view(
    views: &watch::Sender<View>,
    viewleaders: &[String],
    script: impl Fn(&v1::Request) -> Act + Send + Sync + 'static,
) -> StorageNode {
    start_storage_node(1, script, Some(leaders_service(views, Some(viewleaders.to_vec()))))
}

fn start_storage_node(
    epoch: u64,
    script: impl Fn(&v1::Request) -> Act + Send + Sync + 'static,
    leaders: Option<v1::leaders_server::LeadersServer<FakeLeaders>>,
) -> StorageNode {
    let batches = Arc::new(Mutex::new(Vec::new()));
    let (arrived, arrivals) = mpsc::unbounded_channel();
    let (subscribed, subscriptions) = mpsc::unbounded_channel();
    let receipt = Arc::new(Mutex::new(None));
    let fake = FakeNode {
        epoch,
        receipt: receipt.clone(),
        script: Arc::new(script),
        batches: batches.clone(),
        arrived,
        subscribed,
    };
    let router = tonic::transport::Server::builder().add_service(v1::kv_server::KvServer::new(fake));
    let server = run(match leaders {
        Some(leaders) => router.add_service(leaders),
        None => router,
    });
    StorageNode { server, batches, receipt, arrivals, subscriptions }
}

struct FakeNode {
    epoch: u64,
    receipt: Arc<Mutex<Option<v1::Receipt>>>,
    script: Script,
    batches: Arc<Mutex<Vec<v1::RequestBatch>>>,
    arrived: mpsc::UnboundedSender<v1::Request>,
    subscribed: mpsc::UnboundedSender<Subscribed>,
}

/// A subscription that a node was asked for.
pub(crate) struct Subscribed {
    pub(crate) partition: u32,
    pub(crate) after: u64,
    /// It came through `Kv/WatchMany`.
    pub(crate) is_shared: bool,
    pub(crate) is_essential: bool,
}

impl FakeNode {
    /// Reports its position without a pause, and never that it is no longer the primary. Each request comes with the number of its
    /// watch, which is 0 for `Kv/Watch`.
    fn serve_watches(
        &self,
        mut requests: impl Stream<Item = (u64, v1::WatchRequest)> + Send + Unpin + 'static,
    ) -> Boxed<v1::WatchBatch> {
        let (batches, outbound) = mpsc::channel(4);
        let (epoch, subscribed) = (self.epoch, self.subscribed.clone());
        // A node that refuses any request refuses subscriptions too.
        let end = match (self.script)(&v1::Request::default()) {
            Act::Answer(v1::Response { result: Some(v1::response::Result::Error(error)), .. }) => {
                Some(v1::watch_part::End::Error(error))
            }
            _ => None,
        };
        tokio::spawn(async move {
            let mut parts = Vec::new();
            loop {
                tokio::select! {
                    request = requests.next() => {
                        let Some((watch, request)) = request else { return };
                        for v1::Subscription { number: subscription, partition, after, .. } in request.subscriptions {
                            let (is_shared, is_essential) = (watch != 0, request.essential);
                            subscribed.send(Subscribed { partition, after, is_shared, is_essential }).ok();
                            let (through, end) = (after, end.clone());
                            let part = v1::WatchPart { watch, subscription, partition, after, through, end, ..Default::default() };
                            parts = vec![part; REPETITIONS];
                        }
                    }
                    room = batches.reserve(), if !parts.is_empty() => {
                        let Ok(room) = room else { return };
                        room.send(Ok(v1::WatchBatch { epoch, parts: parts.clone() }));
                        // The client never stops reading a shared stream, so only the node can limit what waits there.
                        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
                    }
                }
            }
        });
        Box::pin(ReceiverStream::new(outbound))
    }
}

#[tonic::async_trait]
impl v1::kv_server::Kv for FakeNode {
    type StreamStream = Boxed<v1::ResponseBatch>;
    type WatchStream = Boxed<v1::WatchBatch>;
    type WatchManyStream = Boxed<v1::WatchBatch>;

    async fn stream(
        &self,
        request: Request<Streaming<v1::RequestBatch>>,
    ) -> Result<Response<Boxed<v1::ResponseBatch>>, Status> {
        let mut inbound = request.into_inner();
        let (answers, outbound) = mpsc::unbounded_channel();
        let (epoch, script, batches, arrived) =
            (self.epoch, self.script.clone(), self.batches.clone(), self.arrived.clone());
        let receipt = self.receipt.clone();
        tokio::spawn(async move {
            while let Ok(Some(batch)) = inbound.message().await {
                batches.lock().unwrap().push(batch.clone());
                let mut responses = Vec::new();
                for request in &batch.requests {
                    let act = script(request);
                    arrived.send(request.clone()).ok();
                    match act {
                        Act::Answer(response) => responses.push(v1::Response { number: request.number, ..response }),
                        Act::Silence => {}
                        Act::Break => return,
                    }
                }
                // Answers may come in any order.
                responses.reverse();
                let receipt = receipt.lock().unwrap().map(|receipt| v1::Receipt { batch: batch.number, ..receipt });
                if answers.send(Ok(v1::ResponseBatch { epoch, responses, receipt, receiving: false })).is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(UnboundedReceiverStream::new(outbound))))
    }

    async fn sizes(&self, _: Request<v1::SizesRequest>) -> Result<Response<v1::SizesReply>, Status> {
        Err(Status::unimplemented("no client asks for sizes"))
    }

    async fn top_partitions(
        &self,
        _: Request<v1::TopPartitionsRequest>,
    ) -> Result<Response<v1::TopPartitionsReply>, Status> {
        Err(Status::unimplemented("this node is like one of version 0.6"))
    }

    async fn hold_writes(&self, _: Request<v1::HoldWritesRequest>) -> Result<Response<v1::HoldWritesReply>, Status> {
        Err(Status::unimplemented("only backups need it"))
    }

    async fn watch_many(
        &self,
        request: Request<Streaming<v1::WatchOrder>>,
    ) -> Result<Response<Boxed<v1::WatchBatch>>, Status> {
        let requests = request.into_inner().map_while(Result::ok).filter_map(|order| match order.order {
            Some(v1::watch_order::Order::Subscribe(request)) => Some((order.watch, request)),
            _ => None,
        });
        Ok(Response::new(self.serve_watches(requests)))
    }

    async fn watch(
        &self,
        request: Request<Streaming<v1::WatchRequest>>,
    ) -> Result<Response<Boxed<v1::WatchBatch>>, Status> {
        let requests = request.into_inner().map_while(Result::ok).map(|request| (0, request));
        Ok(Response::new(self.serve_watches(requests)))
    }

    async fn call(&self, _: Request<v1::Request>) -> Result<Response<v1::Response>, Status> {
        Err(Status::unimplemented("only streams here"))
    }
}

pub(crate) fn written(version: u64) -> Act {
    let written = v1::Written { version, replaced: false, durable_on: 2, term: 1 };
    Act::Answer(v1::Response { result: Some(v1::response::Result::Written(written)), ..Default::default() })
}

pub(crate) fn found(value: &'static [u8]) -> Act {
    let found = v1::Found { value: value.into(), version: 1 };
    Act::Answer(v1::Response { result: Some(v1::response::Result::Found(found)), ..Default::default() })
}

pub(crate) fn condition_failed() -> Act {
    let failed = v1::ConditionFailed { present: true, version: 9 };
    Act::Answer(v1::Response { result: Some(v1::response::Result::ConditionFailed(failed)), ..Default::default() })
}

pub(crate) fn refusal(code: ErrorCode) -> v1::Response {
    let error = wire::convert::error(code, format!("{code:?}"));
    v1::Response { result: Some(v1::response::Result::Error(error)), ..Default::default() }
}

pub(crate) fn refused(code: ErrorCode) -> Act {
    Act::Answer(refusal(code))
}

/// The request ID of a mutation.
pub(crate) fn id_of(request: &v1::Request) -> v1::RequestId {
    use v1::request::Operation;
    match request.operation.clone().unwrap() {
        Operation::Put(put) => put.request.unwrap(),
        Operation::Delete(delete) => delete.request.unwrap(),
        Operation::Transact(transact) | Operation::TransactAllOrNothing(transact) => transact.request.unwrap(),
        Operation::Get(_) | Operation::Collect(_) | Operation::Scan(_) | Operation::ReadRange(_) => {
            panic!("reads have no request ID")
        }
        Operation::TransactWithRanges(_) => panic!("no test here lists in a transaction"),
    }
}

/// A server that accepts connections and never answers.
pub(crate) async fn silent_server() -> (String, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let task = tokio::spawn(async move {
        let mut held = Vec::new();
        while let Ok((stream, _)) = listener.accept().await {
            held.push(stream);
        }
    });
    (address, task)
}

/// An address at which nothing listens. Its port stays taken, or the server of another test could get it.
pub(crate) fn unused_address() -> String {
    let socket = Box::leak(Box::new(tokio::net::TcpSocket::new_v4().unwrap()));
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    socket.local_addr().unwrap().to_string()
}
