//! Members and fake storage nodes in one process. Each member has its own runtime, so that it can be killed.

pub mod client_history;
pub mod cuttable_links;
pub mod simulated_group;
pub mod turmoil_network;

use daemon::Environment;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;
use tonic::transport::server::TcpIncoming;
use types::{PartitionCount, View};
use viewleader::{ClusterSettings, Config, Error, HostNetwork, Listeners, Network};
use wire::convert::apply_view_update;
use wire::v1;
use wire::v1::leader_message::Message as ToNode;
use wire::v1::leaders_client::LeadersClient;
use wire::v1::node_message::Message as FromNode;

/// The limit of every wait. Only failing tests reach it.
pub const PATIENCE: Duration = Duration::from_secs(60);

pub async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(PATIENCE, future).await {
        Ok(value) => value,
        Err(_) => panic!("waited {PATIENCE:?} for {what}"),
    }
}

/// A member's runtime, the signal that stops the member, and its result.
type Running = (Runtime, oneshot::Sender<()>, JoinHandle<Result<(), Error>>);

impl Drop for Member {
    fn drop(&mut self) {
        if let Some((runtime, _, _)) = self.running.take() {
            runtime.shutdown_background();
        }
    }
}

/// One member, running or not.
pub struct Member {
    pub config: Config,
    pub network: Arc<dyn Network>,
    running: Option<Running>,
}

impl Member {
    pub fn start(&mut self) {
        self.start_with_http(None);
    }

    pub fn start_with_http(&mut self, http: Option<TcpListener>) {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let listener = std::net::TcpListener::bind(&self.config.listen).unwrap();
        let (stop, stopped) = oneshot::channel();
        let (config, network) = (self.config.clone(), self.network.clone());
        let task = runtime.spawn(async move {
            listener.set_nonblocking(true).unwrap();
            let grpc = TcpListener::from_std(listener).unwrap();
            let stopped = Box::pin(async {
                stopped.await.ok();
            });
            if config.environment.credentials.are_installed() {
                return viewleader::run_on(Listeners { grpc, http }, config, stopped).await;
            }
            let incoming = TcpIncoming::from(grpc).with_nodelay(Some(true));
            viewleader::run_in(network, incoming, http, config, stopped).await
        });
        self.running = Some((runtime, stop, task));
    }

    /// Ends it at any point, like SIGKILL.
    pub async fn kill(&mut self) {
        let (runtime, _, _) = self.running.take().unwrap();
        tokio::task::spawn_blocking(move || runtime.shutdown_timeout(PATIENCE)).await.unwrap();
    }

    /// Stops it properly.
    pub async fn stop(&mut self) -> Result<(), Error> {
        let (runtime, stop, task) = self.running.take().unwrap();
        stop.send(()).ok();
        let ended = soon("a member to stop", task).await.unwrap();
        tokio::task::spawn_blocking(move || runtime.shutdown_timeout(PATIENCE)).await.unwrap();
        ended
    }

    /// Waits until it ends by itself, and returns the error.
    pub async fn ended(&mut self) -> Error {
        let (runtime, _stop, task) = self.running.take().unwrap();
        let ended = soon("a member to end", task).await.unwrap();
        tokio::task::spawn_blocking(move || runtime.shutdown_timeout(PATIENCE)).await.unwrap();
        ended.unwrap_err()
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub fn client(&self) -> LeadersClient<Channel> {
        client(&self.config.advertise)
    }
}

pub fn client(address: &str) -> LeadersClient<Channel> {
    LeadersClient::new(Channel::from_shared(format!("http://{address}")).unwrap().connect_lazy())
}

/// A free address that stays free while a member is down. Outgoing connections use higher ports, and each call returns
/// another address.
pub fn free_address() -> String {
    const PORTS: std::ops::Range<u16> = 10_000..20_000;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    loop {
        let turn = u32::from(NEXT.fetch_add(1, Ordering::Relaxed)).wrapping_add(std::process::id().wrapping_mul(97));
        let port = PORTS.start + u16::try_from(turn % u32::from(PORTS.end - PORTS.start)).unwrap();
        // Tests in other processes do the same, so holding the UDP port keeps them away from the TCP port.
        if let Ok(claim) = std::net::UdpSocket::bind(("127.0.0.1", port))
            && let Ok(listener) = std::net::TcpListener::bind(("127.0.0.1", port))
        {
            Box::leak(Box::new(claim));
            return listener.local_addr().unwrap().to_string();
        }
    }
}

/// A group in a temporary directory.
pub struct Cluster {
    pub members: Vec<Member>,
    pub directory: TempDir,
}

impl Cluster {
    /// A group of `count` members that are not started yet.
    pub fn new(count: usize) -> Cluster {
        if std::env::var_os("RUST_LOG").is_some() {
            daemon::logging::init(None, daemon::logging::LogFormat::Text).unwrap();
        }
        let directory = tempfile::tempdir().unwrap();
        let peers: Vec<String> = (0..count).map(|_| free_address()).collect();
        let mut cluster = Cluster { members: Vec::new(), directory };
        for address in &peers {
            cluster.push(address, peers.clone());
        }
        cluster
    }

    /// Adds a member, which is not started yet.
    pub fn add(&mut self) {
        self.push(&free_address(), Vec::new());
    }

    fn push(&mut self, address: &str, peers: Vec<String>) {
        let number = self.members.len();
        let config = Config {
            name: format!("leader-{number}"),
            data_dir: self.directory.path().join(number.to_string()),
            listen: address.to_owned(),
            advertise: address.to_owned(),
            peers,
            join: Vec::new(),
            addresses_changed: false,
            zone: String::new(),
            http: None,
            http_allow_hosts: Vec::new(),
            insecure: false,
            cluster: ClusterSettings {
                partitions: PartitionCount::new(16).unwrap(),
                replication: None,
                expect_nodes: 3,
            },
            // Fake nodes send no heartbeats, so they must not time out. Their deaths are proven by closed ports.
            node_timeout: 2 * PATIENCE,
            replace_after: Duration::from_secs(600),
            environment: Environment::default(),
        };
        self.members.push(Member { config, network: Arc::new(HostNetwork::default()), running: None });
    }

    /// Lets the member at `place` join through the members at `asked`.
    pub fn joins(&mut self, place: usize, asked: &[usize]) {
        let list = asked.iter().map(|asked| self.members[*asked].config.advertise.clone()).collect();
        self.members[place].config.peers = Vec::new();
        self.members[place].config.join = list;
    }

    /// The ID of the member at `place`.
    pub async fn id_of(&self, place: usize) -> u64 {
        let leader = self.leader().await;
        let status = self.members[leader].client().status(v1::StatusRequest {}).await.unwrap().into_inner();
        let address = &self.members[place].config.advertise;
        status.members.iter().find(|member| member.address == *address).unwrap().id
    }

    /// A group of `count` running members.
    pub fn started(count: usize) -> Cluster {
        let mut cluster = Cluster::new(count);
        cluster.members.iter_mut().for_each(Member::start);
        cluster
    }

    pub fn data_dir(&self, member: usize) -> PathBuf {
        self.members[member].config.data_dir.clone()
    }

    /// Waits for a leader that has created the cluster, and returns its place.
    pub async fn leader(&self) -> usize {
        soon("a leader", async {
            loop {
                for member in self.members.iter().filter(|member| member.is_running()) {
                    if let Ok(status) = member.client().status(v1::StatusRequest {}).await {
                        let status = status.into_inner();
                        if status.cluster.is_empty() {
                            continue;
                        }
                        let leader = status.members.iter().find(|member| member.role == "leader");
                        let place = leader.and_then(|leader| {
                            self.members.iter().position(|member| member.config.advertise == leader.address)
                        });
                        if let (Some(place), None) = (place, status.error)
                            && self.members[place].is_running()
                        {
                            return place;
                        }
                    }
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
        .await
    }

    /// Registers a storage node with the leader.
    pub async fn join(&self, register: v1::Register) -> Joined {
        soon("a registration", async {
            loop {
                let leader = self.leader().await;
                match Session::open(&self.members[leader].config.advertise, register.clone()).await {
                    Some(Opened::Joined(session)) => return *session,
                    Some(Opened::Refused(error)) if error.code != types::ErrorCode::NoLeader.number() => {
                        panic!("refused: {}", error.message)
                    }
                    _ => tokio::time::sleep(Duration::from_millis(20)).await,
                }
            }
        })
        .await
    }

    /// Registers the nodes in their order. If the leader changes meanwhile or later, the first session ends.
    pub async fn join_all(&self, nodes: &mut [Node]) -> Vec<Session> {
        let mut sessions = Vec::new();
        for node in nodes {
            sessions.push(node.join(self).await);
        }
        sessions
    }

    /// The leader's reason for refusing a registration.
    pub async fn refused(&self, register: v1::Register) -> v1::Error {
        let leader = self.leader().await;
        match Session::open(&self.members[leader].config.advertise, register).await {
            Some(Opened::Refused(error)) => error,
            Some(Opened::Joined(joined)) => panic!("registered as node {}", joined.registered.node),
            None => panic!("no answer"),
        }
    }
}

pub enum Opened {
    Joined(Box<Joined>),
    Refused(v1::Error),
}

/// A session after its registration.
pub struct Joined {
    pub registered: v1::Registered,
    pub session: Session,
}

pub struct Session {
    pub to: mpsc::Sender<v1::NodeMessage>,
    pub from: Streaming<v1::LeaderMessage>,
    pub view: Option<Arc<View>>,
}

impl Session {
    /// Registers with the member at `address`; `None` if it does not lead or does not answer.
    pub async fn open(address: &str, register: v1::Register) -> Option<Opened> {
        let mut session = Session::begin(address, FromNode::Register(register)).await?;
        match session.from.message().await.ok()??.message? {
            ToNode::Registered(registered) => {
                let view = View::try_from(registered.view.clone().unwrap()).unwrap();
                session.view = Some(Arc::new(view));
                Some(Opened::Joined(Box::new(Joined { registered, session })))
            }
            ToNode::Refused(error) => Some(Opened::Refused(error)),
            _ => None,
        }
    }

    /// Opens a session with any first message.
    pub async fn begin(address: &str, first: FromNode) -> Option<Session> {
        let (to, messages) = mpsc::channel(64);
        to.send(v1::NodeMessage { message: Some(first) }).await.ok()?;
        let from = client(address).session(ReceiverStream::new(messages)).await.ok()?.into_inner();
        Some(Session { to, from, view: None })
    }

    pub async fn send(&self, message: FromNode) {
        self.to.send(v1::NodeMessage { message: Some(message) }).await.unwrap();
    }

    /// The next message. If it contains a view, `view` is updated.
    pub async fn next(&mut self) -> Option<ToNode> {
        let message = soon("a message", self.from.message()).await.ok()??.message?;
        if let ToNode::View(update) = &message {
            self.view = Some(Arc::new(apply_view_update(self.view.as_deref(), update.clone()).unwrap()));
        }
        Some(message)
    }

    /// Waits for a view that satisfies `wanted`.
    pub async fn view_where(&mut self, wanted: impl Fn(&View) -> bool) -> Arc<View> {
        self.view_if(wanted).await.expect("the session stays open")
    }

    /// Waits for a view that satisfies `wanted`; `None` if the session ends before.
    pub async fn view_if(&mut self, wanted: impl Fn(&View) -> bool) -> Option<Arc<View>> {
        loop {
            if let Some(view) = self.view.clone().filter(|view| wanted(view)) {
                return Some(view);
            }
            self.next().await?;
        }
    }
}

/// The registration of a new data directory.
pub fn register(nonce: u64, address: &str) -> v1::Register {
    v1::Register {
        incarnation: 1,
        boot_nonce: nonce,
        address: address.to_owned(),
        weight: 100,
        ..v1::Register::default()
    }
}

/// A fake storage node: a port, and its next registration.
pub struct Node {
    pub listener: TcpListener,
    pub register: v1::Register,
}

impl Node {
    pub async fn new(nonce: u64) -> Node {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let register = register(nonce, &listener.local_addr().unwrap().to_string());
        Node { listener, register }
    }

    /// Registers, and remembers the ID.
    pub async fn join(&mut self, cluster: &Cluster) -> Session {
        let joined = cluster.join(self.register.clone()).await;
        self.register.node = joined.registered.node;
        self.register.cluster = joined.registered.cluster;
        joined.session
    }
}

/// Watches the view of one member.
pub struct Watcher {
    updates: Streaming<v1::ViewUpdate>,
    pub view: Option<View>,
}

impl Watcher {
    pub async fn new(member: &Member) -> Watcher {
        let request = v1::WatchViewRequest { have_epoch: 0 };
        let updates = soon("a watch", async {
            loop {
                match member.client().watch_view(request).await {
                    Ok(updates) => return updates.into_inner(),
                    Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
                }
            }
        });
        Watcher { updates: updates.await, view: None }
    }

    /// Waits for a view that satisfies `wanted`.
    pub async fn view_where(&mut self, wanted: impl Fn(&View) -> bool) -> &View {
        while !self.view.as_ref().is_some_and(&wanted) {
            let update = soon("an update", self.updates.message()).await.unwrap().unwrap();
            self.view = Some(apply_view_update(self.view.as_ref(), update).unwrap());
        }
        self.view.as_ref().unwrap()
    }
}

/// Replaces the directory `to` by a copy of `from`.
pub fn copy_directory(from: &std::path::Path, to: &std::path::Path) {
    if to.exists() {
        std::fs::remove_dir_all(to).unwrap();
    }
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            copy_directory(&entry.path(), &to.join(entry.file_name()));
        } else {
            std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

/// Waits until the audit log in this data directory contains `words`.
pub async fn await_audit_line(directory: &std::path::Path, words: &str) {
    let read = || std::fs::read_to_string(directory.join("audit.jsonl")).unwrap_or_default();
    let logged = async {
        while !read().contains(words) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let in_time = tokio::time::timeout(Duration::from_secs(10), logged).await;
    assert!(in_time.is_ok(), "the audit log lacks {words:?}: {}", read());
}
