//! Starts one viewleader, runs it until it is told to stop or can't continue, and stops it.

use crate::certificates::{self, OwnCertificate};
use crate::history_keeper::HistoryKeeper;
use crate::identity::{self, Opened};
use crate::introductions::Introductions;
use crate::network::{HostNetwork, KEEPALIVE_INTERVAL, Network};
use crate::old_peers;
use crate::raft::{self, Group, GroupOptions};
use crate::services::{CoordinationService, LeadersService, show_metrics};
use crate::task_keeper::TaskKeeper;
use crate::{Config, Error, console, join_group, leader_task};
use daemon::admin::{Admin, Check};
use daemon::browser_guard::HostNames;
use daemon::gate::{AuditLog, Gate, Guarded};
use daemon::grpc_requests::{BoundedRequests, PUBLIC_MESSAGE_BYTES_MAX};
use daemon::health::{Health, Watched};
use daemon::identity_directory::IdentityDirectory;
use daemon::listen::{self, WhenIdle};
use daemon::security::keep_host_valid;
use daemon::shutdown::Shutdown;
use daemon::{DataDirectory, KnownMarks, connections};
use futures::Stream;
use futures::future::BoxFuture;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tls::{Authority, Credentials};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::server::Connected;
use types::ClusterId;
use types::limits::{MESSAGE_BYTES_MAX, REPLICATION_DEFAULT};
use viewcore::{Bootstrap, ClusterState, LeaderSettings};
use wire::connection::{PATIENT_KEEP_ALIVE_TIMEOUT, STREAMS_MAX};
use wire::v1::console_server::ConsoleServer;
use wire::v1::coordination_server::CoordinationServer;
use wire::v1::identity_server::IdentityServer;
use wire::v1::leaders_server::LeadersServer;
use wire::v1::raft_server::RaftServer;

/// How long open requests may take when the server stops.
const DRAIN_MAX: Duration = Duration::from_secs(2);

/// The ports of one viewleader, already bound.
#[derive(Debug)]
pub struct Listeners {
    pub grpc: TcpListener,
    /// For the admin HTTP server; `None` runs none.
    pub http: Option<TcpListener>,
}

/// Runs one viewleader until `shutdown` resolves.
///
/// # Errors
/// [`Error`]: one line for the person who started it.
pub async fn run(config: Config, mut shutdown: Shutdown) -> Result<(), Error> {
    let config = config.validated()?;
    daemon::avoid_huge_pages();
    let listen: Vec<&str> = std::iter::once(&config.listen).chain(&config.http).map(String::as_str).collect();
    let (data_dir, insecure) = (&config.data_dir, config.insecure);
    let viewleaders: Vec<String> =
        config.join.iter().chain(&config.peers).chain([&config.advertise]).cloned().collect();
    let server = daemon::security::Server { data_dir, listen: &listen, insecure, viewleaders: &viewleaders };
    tokio::select! {
        () = &mut shutdown => return Ok(()),
        begun = daemon::security::begin(&config.environment, server) => begun?,
    }
    let is_encrypted = config.environment.credentials.are_installed();
    let _renewal = is_encrypted.then(|| {
        AbortOnDropHandle::new(tokio::spawn(keep_host_valid(config.environment.clone(), viewleaders.clone())))
    });
    let open_to_all = insecure || is_encrypted;
    let (grpc, _) = listen::bind(&config.listen, "--listen", open_to_all, WhenIdle::SendsHeartbeats).await?;
    let http = match &config.http {
        Some(address) => Some(listen::bind(address, "--http", open_to_all, WhenIdle::SendsHeartbeats).await?.0),
        None => None,
    };
    run_on(Listeners { grpc, http }, config, shutdown).await
}

/// Like [`run`], on ports that are already bound. The settings `listen` and `http` are ignored.
///
/// # Errors
/// Like [`run`].
pub async fn run_on(listeners: Listeners, config: Config, shutdown: Shutdown) -> Result<(), Error> {
    let (credentials, audit) = (config.environment.credentials.clone(), AuditLog::in_directory(&config.data_dir));
    let incoming = connections::accept_grpc(listeners.grpc, credentials, audit.clone());
    let network = HostNetwork::new(config.environment.connector());
    let serve = |group: &Group, service, stopping| serve_grpc(incoming, group, service, stopping);
    run_member(Arc::new(network), Box::new(serve), listeners.http, audit, config, shutdown).await
}

/// Like [`run_on`], in any [`Network`], with incoming connections of any kind.
///
/// # Errors
/// Like [`run`].
pub async fn run_in<C: Connection>(
    network: Arc<dyn Network>,
    incoming: impl Stream<Item = io::Result<C>> + Send + 'static,
    http: Option<TcpListener>,
    config: Config,
    shutdown: Shutdown,
) -> Result<(), Error> {
    let serve = |group: &Group, service, stopping| serve_grpc(incoming, group, service, stopping);
    run_member(network, Box::new(serve), http, AuditLog::in_directory(&config.data_dir), config, shutdown).await
}

/// Starts the gRPC server of a member.
type Serve = Box<dyn FnOnce(&Group, LeadersService, CancellationToken) -> JoinHandle<Result<(), Error>> + Send>;

/// Not generic, so that openraft is compiled once here and not again in every program that uses this crate.
async fn run_member(
    network: Arc<dyn Network>,
    serve: Serve,
    http: Option<TcpListener>,
    audit: AuditLog,
    config: Config,
    mut shutdown: Shutdown,
) -> Result<(), Error> {
    let config = config.validated()?;
    daemon::admin::begin_metrics()?;
    show_metrics();
    let directory = Arc::new(DataDirectory::open(&config.data_dir)?);
    let hold_protocol_level = config.environment.hold_protocol_level;
    let identity = match identity::open(directory.clone(), &config)? {
        Opened::Member(identity) => {
            join_group::is_same_group(&identity, &config, &*network).await?;
            identity
        }
        Opened::Candidate(candidate) => tokio::select! {
            () = &mut shutdown => return Ok(()),
            admitted = join_group::admitted(candidate, directory.level_to_announce(hold_protocol_level), &config, &*network) => admitted?,
        },
    };
    let http_port = http.as_ref().and_then(|listener| listener.local_addr().ok()).map(|address| address.port());
    let http_addresses = http_port.map(|port| config.http_addresses(port)).unwrap_or_default();
    let credentials = config.environment.credentials.clone();
    let addresses = [&config.advertise].into_iter().chain(http_addresses.first()).chain(&config.http_allow_hosts);
    let addresses = addresses.map(String::as_str);
    let certificate = OwnCertificate {
        credentials: credentials.clone(),
        directory: directory.clone(),
        hosts: certificates::hosts(addresses),
        agreed_clock: config.environment.agreed_clock(),
    };
    let authority = given_authority(&config)?;
    if let Some(authority) = &authority
        && identity.cluster() == ClusterId::NONE
    {
        certificate.begin(identity.member(), authority)?;
    }
    let lacks_authority = credentials.are_installed() && authority.is_none();
    let settings = leader_settings(&config, authority.as_ref())?;
    let group = raft::start(GroupOptions {
        directory: directory.clone(),
        identity: identity.clone(),
        name: config.name.clone(),
        log_files: config.environment.log_files.clone(),
        network: network.clone(),
        health: Health::default(),
        hold_protocol_level,
    })
    .await?;
    let watched = Watched {
        data_dir: &config.data_dir,
        log: raft::LOG_DIRECTORY,
        others: &[identity::FILE],
        manages_space: false,
    };
    let _health = AbortOnDropHandle::new(tokio::spawn(group.health().watch(watched, &config.environment)?));
    let stopping = CancellationToken::new();
    let (publish, leader) = watch::channel(None);
    let history = HistoryKeeper::begin(&group, config.environment.wall_clock_ms());
    let tasks = TaskKeeper::open(&directory, config.environment.agreed_clock());
    let lead = leader_task::lead(group.clone(), settings, history.clone(), tasks.clone(), publish, stopping.clone());
    let lead = tokio::spawn(lead);
    let started_by = daemon::started_by(&config.data_dir, &config.advertise);
    let keeping_tasks = AbortOnDropHandle::new(tokio::spawn(tasks.clone().keep(directory.clone(), stopping.clone())));
    let environment = config.environment.clone();
    let introductions = Introductions::new(
        group.clone(),
        leader.clone(),
        http_addresses,
        (started_by, config.zone.clone(), config.cluster.replication),
        environment,
        tasks,
    );
    tokio::spawn(stopping.clone().run_until_cancelled_owned(introductions.clone().collect()));
    let gate = Gate::new(group.users(), wire::calls::needs, audit);
    gate.belongs_to(identity.cluster());
    tokio::spawn(pass_cluster_to_gate(group.state(), gate.clone()));
    let (marks, state) = (KnownMarks::open(&directory), group.state());
    let is_member = move |node| state.borrow().node(node).is_some();
    let keeping_marks =
        AbortOnDropHandle::new(tokio::spawn(marks.clone().keep(directory, is_member, stopping.clone())));
    let service = LeadersService::new(
        group.clone(),
        leader,
        history,
        introductions.clone(),
        &config,
        (gate, marks),
        stopping.clone(),
    )?;
    let member_channels = introductions.channels().clone();
    let mut server = serve(&group, service.clone(), stopping.clone());
    let mut admin = http.map(|listener| {
        serve_admin(listener, (config.host_names(), credentials), (&group, introductions), service, stopping.clone())
    });
    if let Some(authority) = authority {
        let introduction = certificates::introduce_authority(group.clone(), authority);
        tokio::spawn(stopping.clone().run_until_cancelled_owned(introduction));
    }
    tracing::info!(name = %config.name, address = %config.advertise, "viewleader started");

    let ended = tokio::select! {
        () = &mut shutdown => Ok(()),
        error = raft::ended(&group) => Err(error),
        error = certificate.keep_valid(identity.member(), group.state()) => Err(error),
        // These three only report errors. Once this member takes part in the group, they are done.
        Err(error) = raft::found_or_join(&group, lacks_authority) => Err(error),
        Err(error) = join_group::check_same_group(&identity, &config, &*network) => Err(error),
        Err(old) = old_peers::check_cluster(&group, &member_channels) => Err(old.into()),
        ended = &mut server => Err(ended_early(ended)),
        ended = async {
            match &mut admin {
                Some(admin) => admin.await,
                None => std::future::pending().await,
            }
        } => Err(ended_early(ended)),
    };
    stopping.cancel();
    group.shutdown().await;
    // A panic has been logged already.
    let _panicked = tokio::join!(keeping_marks, keeping_tasks);
    for task in [Some(server), Some(lead), admin].into_iter().flatten().filter(|task| !task.is_finished()) {
        drain(task).await;
    }
    ended
}

/// Passes the cluster's ID to the gate as soon as it is known. A new member learns it from the log.
async fn pass_cluster_to_gate(mut state: watch::Receiver<Arc<ClusterState>>, gate: Gate) {
    if let Ok(state) = state.wait_for(|state| state.view().is_some()).await {
        gate.belongs_to(state.cluster());
    }
}

fn ended_early(ended: Result<Result<(), Error>, tokio::task::JoinError>) -> Error {
    match ended {
        Ok(Ok(())) => Error::Raft("a server ended without being told to".into()),
        Ok(Err(error)) => error,
        Err(error) => Error::Raft(error.to_string()),
    }
}

async fn drain(mut task: JoinHandle<Result<(), Error>>) {
    match tokio::time::timeout(DRAIN_MAX, &mut task).await {
        Ok(Ok(Ok(()))) => {}
        Ok(Ok(Err(error))) => tracing::warn!(%error, "a server failed while it was stopping"),
        Ok(Err(error)) => tracing::warn!(%error, "a server failed while it was stopping"),
        Err(_) => {
            tracing::debug!("closing connections that still have open requests");
            task.abort();
        }
    }
}

/// The authority that `dhtctl cert init` has created on this host. Only the first members of a new cluster need it.
fn given_authority(config: &Config) -> Result<Option<Authority>, Error> {
    if !config.environment.credentials.are_installed() {
        return Ok(None);
    }
    let directory = IdentityDirectory::new(config.environment.host_identity.directory.clone());
    Ok(directory.map(|directory| directory.authority()).transpose()?.flatten())
}

/// The settings of the leader. A new cluster gets the ID in its authority, or a random ID if there is no authority.
fn leader_settings(config: &Config, authority: Option<&Authority>) -> Result<LeaderSettings, Error> {
    let random = |error: getrandom::Error| Error::Random(error.to_string());
    let (high, low) = (getrandom::u64().map_err(random)?, getrandom::u64().map_err(random)?);
    let random = ClusterId::drawn(u128::from(high) << 64 | u128::from(low));
    let cluster = authority.map_or(random, Authority::cluster);
    Ok(LeaderSettings {
        node_timeout_ms: config.node_timeout.as_millis() as u64,
        replace_after_ms: config.replace_after.as_millis() as u64,
        bootstrap: Bootstrap {
            cluster,
            partition_count: config.cluster.partitions.with_hash_tags(),
            replication: config.cluster.replication.unwrap_or(REPLICATION_DEFAULT),
            expected_nodes: config.cluster.expect_nodes,
        },
    })
}

/// An incoming connection that gRPC can be served on.
pub trait Connection: AsyncRead + AsyncWrite + Connected<ConnectInfo: Clone> + Unpin + Send + 'static {}

impl<C: AsyncRead + AsyncWrite + Connected<ConnectInfo: Clone> + Unpin + Send + 'static> Connection for C {}

fn serve_grpc<C: Connection>(
    incoming: impl Stream<Item = io::Result<C>> + Send + 'static,
    group: &Group,
    service: LeadersService,
    stopping: CancellationToken,
) -> JoinHandle<Result<(), Error>> {
    let raft = RaftServer::new(group.service())
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let gate = service.gate().clone();
    let examiner = service.examiner().service();
    let relay = service.relay();
    let coordination = CoordinationServer::new(CoordinationService::new(service.clone()));
    let certificates = IdentityServer::new(service.clone()).max_decoding_message_size(PUBLIC_MESSAGE_BYTES_MAX);
    let console = ConsoleServer::new(service.clone()).max_encoding_message_size(MESSAGE_BYTES_MAX);
    let leaders = LeadersServer::new(service).max_encoding_message_size(MESSAGE_BYTES_MAX);
    tokio::spawn(async move {
        let (health, health_service) = tonic_health::server::health_reporter();
        health.set_serving::<LeadersServer<LeadersService>>().await;
        let reflection = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(wire::DESCRIPTORS)
            .build_v1()
            .map_err(|error| Error::Raft(format!("invalid gRPC descriptors: {error}")))?;
        tonic::transport::Server::builder()
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
            .http2_keepalive_timeout(Some(PATIENT_KEEP_ALIVE_TIMEOUT))
            .max_concurrent_streams(STREAMS_MAX)
            .add_service(Guarded(gate.clone(), BoundedRequests(leaders)))
            .add_service(Guarded(gate.clone(), BoundedRequests(coordination)))
            .add_service(Guarded(gate.clone(), BoundedRequests(console)))
            .add_service(Guarded(gate.clone(), BoundedRequests(certificates)))
            .add_service(Guarded(gate.clone(), BoundedRequests(raft)))
            .add_service(Guarded(gate.clone(), BoundedRequests(relay)))
            .add_service(Guarded(gate, BoundedRequests(examiner)))
            .add_service(BoundedRequests(health_service.max_decoding_message_size(PUBLIC_MESSAGE_BYTES_MAX)))
            .add_service(BoundedRequests(reflection.max_decoding_message_size(PUBLIC_MESSAGE_BYTES_MAX)))
            .serve_with_incoming_shutdown(incoming, stopping.cancelled_owned())
            .await?;
        Ok(())
    })
}

fn serve_admin(
    listener: TcpListener,
    (host_names, credentials): (HostNames, Credentials),
    (group, introductions): (&Group, Introductions),
    service: LeadersService,
    stopping: CancellationToken,
) -> JoinHandle<Result<(), Error>> {
    let (state, health) = (group.state(), group.health().clone());
    let readiness = Arc::new(move || {
        let halted = state.borrow().halted().map(str::to_owned);
        let no_cluster = state.borrow().view().is_none();
        vec![
            Check { name: "leader", failing: introductions.check_leader().err().map(str::to_owned) },
            Check { name: "cluster", failing: no_cluster.then(|| "the cluster is still being created".to_owned()) },
            Check { name: "changes", failing: halted },
            Check { name: "health", failing: health.disabling() },
        ]
    });
    let version = env!("CARGO_PKG_VERSION");
    let counted = service.clone();
    let refresh = Arc::new(move || {
        let service = counted.clone();
        Box::pin(async move { service.refresh_metrics().await }) as BoxFuture<'static, ()>
    });
    let audit = service.gate().audit();
    let admin = Admin { program: "viewleader", version, readiness, host_names, credentials, audit, refresh };
    let console = console::router(service, stopping.clone());
    tokio::spawn(async move { Ok(daemon::admin::serve(listener, admin, console, stopping.cancelled_owned()).await?) })
}
