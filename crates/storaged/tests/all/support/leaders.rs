//! A viewleader that keeps registrations and the view in memory.

use daemon::relay::RelayService;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};
use types::access::{UserChange, Users};
use types::{ClusterId, Configuration, Epoch, ErrorCode, Incarnation, NodeId, NodeInfo, PartitionCount, Term, View};
use wire::convert::{cluster_from_wire, cluster_to_wire, error};
use wire::v1;
use wire::v1::leader_message::Message as Down;
use wire::v1::leaders_server::{Leaders, LeadersServer};
use wire::v1::node_message::Message as Up;
use wire::v1::relay_server::RelayServer;

pub(crate) const CLUSTER: ClusterId = ClusterId(0x5eed);

/// Clones share their state.
#[derive(Clone)]
pub(crate) struct FakeLeaders {
    shared: Arc<Shared>,
    /// Ends all sessions of one server.
    stop: CancellationToken,
    /// See [`FakeLeaders::serve_as_old`].
    is_old: bool,
}

/// The node id as it was sent, the incarnation, and the boot nonce.
type Start = (u64, u64, u64);

struct Shared {
    expected: usize,
    partitions: u32,
    view: watch::Sender<Arc<View>>,
    starts: Mutex<BTreeMap<Start, (NodeId, Epoch)>>,
    heard: Mutex<Vec<Up>>,
    heard_news: watch::Sender<usize>,
    redirect: Mutex<Option<String>>,
    ended_grants: Mutex<v1::GrantsEnded>,
    tokens_issued: AtomicU64,
    /// This node gets no more views, although its session goes on.
    uninformed: Mutex<Option<NodeId>>,
    users: watch::Sender<Arc<Users>>,
}

impl FakeLeaders {
    /// Makes its first partition map when `expected` nodes have registered.
    pub(crate) fn new(expected: usize, partitions: u32) -> FakeLeaders {
        let view = View::new(CLUSTER, PartitionCount::new(partitions).unwrap().with_hash_tags(), 3);
        let shared = Shared {
            expected,
            partitions,
            view: watch::Sender::new(Arc::new(view)),
            starts: Mutex::default(),
            heard: Mutex::default(),
            heard_news: watch::Sender::new(0),
            redirect: Mutex::default(),
            ended_grants: Mutex::default(),
            tokens_issued: AtomicU64::new(0),
            uninformed: Mutex::default(),
            users: watch::Sender::default(),
        };
        FakeLeaders { shared: Arc::new(shared), stop: CancellationToken::new(), is_old: false }
    }

    /// Serves on a port of its own until the token is cancelled, which breaks all connections.
    pub(crate) async fn serve(&self) -> (String, CancellationToken) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        (address, self.serve_on(listener))
    }

    /// As [`FakeLeaders::serve`], but it lacks the tunnels for clients, like a viewleader of 0.6.
    pub(crate) async fn serve_as_old(&self) -> (String, CancellationToken) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        (listener.local_addr().unwrap().to_string(), self.serve_with(listener, None))
    }

    pub(crate) fn serve_on(&self, listener: TcpListener) -> CancellationToken {
        let relay = RelayService::server(&daemon::Environment::default(), || CLUSTER, |_| Vec::new());
        self.serve_with(listener, Some(relay))
    }

    fn serve_with(&self, listener: TcpListener, relay: Option<RelayServer<RelayService>>) -> CancellationToken {
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let server = tonic::transport::Server::builder()
            .add_service(LeadersServer::new(FakeLeaders {
                shared: self.shared.clone(),
                stop: stop.clone(),
                is_old: relay.is_none(),
            }))
            .add_optional_service(relay)
            .serve_with_incoming(TcpListenerStream::new(listener));
        tokio::spawn(async move {
            tokio::select! {
                outcome = server => outcome.unwrap(),
                () = stopped.cancelled() => {}
            }
        });
        stop
    }

    /// From now on it answers that the leader is at this address.
    pub(crate) fn redirect(&self, address: &str) {
        *self.shared.redirect.lock().unwrap() = Some(address.to_owned());
    }

    /// From now on it answers that all grants of locks up to this token have ended, except those in `held`.
    pub(crate) fn end_grants(&self, through: u64, held: &[u64]) {
        *self.shared.ended_grants.lock().unwrap() = v1::GrantsEnded { through, held: held.to_vec() };
    }

    /// From now on it answers that it has issued all fencing tokens up to this one.
    pub(crate) fn issue_tokens(&self, newest: u64) {
        self.shared.tokens_issued.store(newest, Ordering::SeqCst);
    }

    /// Changes a user. Nodes hear of it with the next view.
    pub(crate) fn change_user(&self, change: &UserChange) {
        let mut users = Users::clone(&self.shared.users.borrow());
        users.change(change).unwrap();
        users.set_changed_at(self.view().epoch.next());
        self.shared.users.send_replace(Arc::new(users));
        self.change(|_| {});
    }

    pub(crate) fn set_level(&self, level: types::ProtocolLevel) {
        self.shared.view.send_modify(|view| {
            let view = Arc::make_mut(view);
            view.epoch.0 += 1;
            view.level = level;
        });
    }

    pub(crate) fn view(&self) -> Arc<View> {
        self.shared.view.borrow().clone()
    }

    pub(crate) async fn view_with(&self, holds: impl Fn(&View) -> bool) -> Arc<View> {
        self.shared.view.subscribe().wait_for(|view| holds(view)).await.unwrap().clone()
    }

    /// Waits until a node has sent such a message. Earlier messages count too.
    pub(crate) async fn heard(&self, holds: impl Fn(&Up) -> bool) {
        let mut news = self.shared.heard_news.subscribe();
        loop {
            if self.shared.heard.lock().unwrap().iter().any(&holds) {
                return;
            }
            news.changed().await.unwrap();
        }
    }

    /// Whether a node says something new of which this holds within `wait`.
    pub(crate) async fn hears_within(&self, wait: Duration, holds: impl Fn(&Up) -> bool) -> bool {
        let mut news = self.shared.heard_news.subscribe();
        let known = self.shared.heard.lock().unwrap().len();
        let hearing = async {
            while !self.shared.heard.lock().unwrap()[known..].iter().any(&holds) {
                news.changed().await.unwrap();
            }
        };
        tokio::time::timeout(wait, hearing).await.is_ok()
    }

    /// Every primary of `node` moves to the next replica, in one change.
    pub(crate) fn depose(&self, node: NodeId) {
        self.change(|view| {
            let term = Term(view.epoch.0);
            for configuration in view.configurations.iter_mut() {
                if configuration.primary() == Some(node) {
                    let mut changed = configuration.as_ref().clone();
                    changed.replicas.rotate_left(1);
                    changed.term = term;
                    *configuration = Arc::new(changed);
                }
            }
        });
    }

    /// As [`FakeLeaders::depose`], but `node` never hears of it.
    pub(crate) fn depose_secretly(&self, node: NodeId) {
        *self.shared.uninformed.lock().unwrap() = Some(node);
        self.depose(node);
    }

    fn change(&self, change: impl FnOnce(&mut View)) -> Epoch {
        let mut epoch = Epoch(0);
        self.shared.view.send_modify(|view| {
            let mut next = view.as_ref().clone();
            next.epoch = next.epoch.next();
            epoch = next.epoch;
            change(&mut next);
            *view = Arc::new(next);
        });
        epoch
    }

    fn register(&self, register: &v1::Register) -> Result<v1::Registered, v1::Error> {
        let cluster = cluster_from_wire(&register.cluster).unwrap();
        if cluster != ClusterId::NONE && cluster != CLUSTER {
            return Err(error(ErrorCode::WrongCluster, format!("it is of cluster {cluster}, this is {CLUSTER}")));
        }
        let mut starts = self.shared.starts.lock().unwrap();
        let start = (register.node, register.incarnation, register.boot_nonce);
        if let Some((node, accepted_at)) = starts.get(&start).copied() {
            return Ok(self.registered(node, accepted_at));
        }
        let known = starts.keys().filter(|(node, ..)| register.node != 0 && *node == register.node);
        if known.clone().any(|(_, incarnation, _)| *incarnation >= register.incarnation) {
            return Err(error(ErrorCode::Refused, "this directory is an older copy; start with an empty one"));
        }
        let node = NodeId(if register.node == 0 { self.view().nodes.len() as u64 + 1 } else { register.node });
        let accepted_at = self.change(|view| {
            let info = NodeInfo {
                id: node,
                address: register.address.clone(),
                http_address: register.http_address.clone(),
                zone: register.zone.clone(),
                weight: register.weight,
                incarnation: Incarnation(register.incarnation),
                accepted_at: view.epoch,
                alive: true,
                duty: types::Duty::Active,
            };
            view.nodes.insert(node, info);
        });
        starts.insert(start, (node, accepted_at));
        starts.insert((node.0, register.incarnation, register.boot_nonce), (node, accepted_at));
        drop(starts);
        let registered = self.registered(node, accepted_at);
        if self.view().has_map() {
            // P11 (one content per term and seq): a new start gets a new term where it is primary.
            self.change(|view| {
                let term = Term(view.epoch.0);
                for configuration in view.configurations.iter_mut() {
                    if configuration.primary() == Some(node) {
                        *configuration = Arc::new(Configuration { term, ..configuration.as_ref().clone() });
                    }
                }
            });
        } else if self.view().nodes.len() == self.shared.expected {
            self.change(|view| {
                let nodes: Vec<NodeId> = view.nodes.keys().copied().collect();
                let term = Term(view.epoch.0);
                for partition in 0..self.shared.partitions as usize {
                    let mut replicas = nodes.clone();
                    replicas.rotate_left(partition % nodes.len());
                    view.configurations.push(Arc::new(Configuration { term, replicas, ..Default::default() }));
                }
            });
        }
        Ok(registered)
    }

    fn registered(&self, node: NodeId, accepted_at: Epoch) -> v1::Registered {
        v1::Registered {
            cluster: cluster_to_wire(CLUSTER),
            node: node.0,
            accepted_at: accepted_at.0,
            view: Some(self.view().as_ref().into()),
            users: Some(self.shared.users.borrow().as_ref().into()),
            ..Default::default()
        }
    }

    async fn talk(self, mut up: Streaming<v1::NodeMessage>, down: mpsc::Sender<Result<v1::LeaderMessage, Status>>) {
        let say = |message| down.send(Ok(v1::LeaderMessage { message: Some(message) }));
        let mut views = self.shared.view.subscribe();
        let mut sent: Option<Arc<View>> = None;
        let mut node = None;
        loop {
            let answer = tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                message = up.message() => match message {
                    Ok(Some(message)) => self.answer(message.message.unwrap(), &mut sent),
                    _ => return,
                },
                _ = views.changed(), if sent.is_some() => {
                    let view = views.borrow_and_update().clone();
                    if node == *self.shared.uninformed.lock().unwrap() {
                        continue;
                    }
                    let Some(known) = sent.replace(view.clone()) else { continue };
                    let users = Down::Users(self.shared.users.borrow().as_ref().into());
                    if say(users).await.is_err() {
                        return;
                    }
                    let delta = v1::view_update::Update::Delta((&view.delta_from(&known)).into());
                    Some(Down::View(v1::ViewUpdate { update: Some(delta) }))
                }
            };
            if let Some(Down::Registered(registered)) = &answer {
                node = Some(NodeId(registered.node));
            }
            if let Some(answer) = answer
                && say(answer).await.is_err()
            {
                return;
            }
        }
    }

    fn answer(&self, message: Up, sent: &mut Option<Arc<View>>) -> Option<Down> {
        let answer = match &message {
            Up::Register(register) => {
                if let Some(leader_address) = self.shared.redirect.lock().unwrap().clone() {
                    return Some(Down::NotLeader(v1::NotLeader { leader_address }));
                }
                match self.register(register) {
                    Ok(registered) => {
                        let view = View::try_from(registered.view.clone().unwrap()).unwrap();
                        *sent = Some(Arc::new(view));
                        self.shared.view.send_modify(|_| {});
                        Some(Down::Registered(registered))
                    }
                    Err(error) => Some(Down::Refused(error)),
                }
            }
            Up::Heartbeat(v1::Heartbeat { wants_ended_grants: true, .. }) => {
                Some(Down::GrantsEnded(self.shared.ended_grants.lock().unwrap().clone()))
            }
            Up::Heartbeat(heartbeat) => Some(Down::Heartbeat(v1::HeartbeatReply {
                token_answer: heartbeat.token_question,
                tokens_issued: self.shared.tokens_issued.load(Ordering::SeqCst),
                ..Default::default()
            })),
            Up::Activated(activated) => Some(Down::Activated(v1::ActivatedReply {
                partition: activated.partition,
                term: activated.term,
                accepted: true,
            })),
            _ => None,
        };
        self.shared.heard.lock().unwrap().push(message);
        self.shared.heard_news.send_modify(|count| *count += 1);
        answer
    }
}

type Answers<T> = Pin<Box<dyn futures::Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Leaders for FakeLeaders {
    type SessionStream = ReceiverStream<Result<v1::LeaderMessage, Status>>;
    type WatchViewStream = Answers<v1::ViewUpdate>;

    async fn session(
        &self,
        request: Request<Streaming<v1::NodeMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (down, messages) = mpsc::channel(64);
        tokio::spawn(self.clone().talk(request.into_inner(), down));
        Ok(Response::new(ReceiverStream::new(messages)))
    }

    async fn last_mark(&self, _: Request<v1::LastMarkRequest>) -> Result<Response<v1::LastMarkReply>, Status> {
        // Only storage nodes know marks here.
        let server_addresses = self.view().nodes.values().map(|node| node.address.clone()).collect();
        Ok(Response::new(v1::LastMarkReply { cluster: cluster_to_wire(CLUSTER), mark: None, server_addresses }))
    }

    async fn get_view(&self, _: Request<v1::GetViewRequest>) -> Result<Response<v1::GetViewReply>, Status> {
        if !self.is_old {
            return Err(Status::unimplemented("nodes ask only an old server"));
        }
        Ok(Response::new(v1::GetViewReply { cluster: cluster_to_wire(CLUSTER), ..Default::default() }))
    }

    async fn watch_view(&self, _: Request<v1::WatchViewRequest>) -> Result<Response<Self::WatchViewStream>, Status> {
        Err(Status::unimplemented("not asked by nodes"))
    }

    async fn status(&self, _: Request<v1::StatusRequest>) -> Result<Response<v1::StatusReply>, Status> {
        Err(Status::unimplemented("not asked by nodes"))
    }

    async fn join(&self, _: Request<v1::JoinRequest>) -> Result<Response<v1::JoinReply>, Status> {
        Err(Status::unimplemented("not asked by nodes"))
    }

    async fn remove_member(
        &self,
        _: Request<v1::RemoveMemberRequest>,
    ) -> Result<Response<v1::RemoveMemberReply>, Status> {
        Err(Status::unimplemented("not asked by nodes"))
    }

    async fn operate(&self, _: Request<v1::OperateRequest>) -> Result<Response<v1::OperateReply>, Status> {
        Err(Status::unimplemented("not asked by nodes"))
    }

    async fn report(&self, _: Request<v1::Program>) -> Result<Response<v1::ReportReply>, Status> {
        Err(Status::unimplemented("report"))
    }

    async fn moves(&self, _: Request<v1::MovesRequest>) -> Result<Response<v1::MovesReply>, Status> {
        Err(Status::unimplemented("not asked by nodes"))
    }

    async fn audit(&self, _: Request<v1::AuditRequest>) -> Result<Response<v1::AuditReply>, Status> {
        Err(Status::unimplemented("not asked by nodes"))
    }

    async fn list_users(&self, _: Request<v1::ListUsersRequest>) -> Result<Response<v1::ListUsersReply>, Status> {
        Err(Status::unimplemented("not asked by nodes"))
    }
}
