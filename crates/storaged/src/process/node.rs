//! Starts a storage node, and ends it.
//!
//! The order matters:
//! 1. All ports are open before anything on disk changes.
//! 2. The node reads its log and state before it registers. P32 (stale copies): it also asks the other servers first.
//! 3. P20 (node registration): it answers no request before the viewleaders have accepted it.
//! 4. P5 (views move forward): the view that it gets is on disk before a replica sees it.

use crate::basics::config::Config;
use crate::basics::error::Error;
use crate::basics::failure::NodeFailure;
use crate::basics::identity::{AcceptedIdentity, Identity};
use crate::basics::node_metrics;
use crate::control::ViewleaderEvent;
use crate::control::addresses::ViewleaderAddresses;
use crate::control::clock_exchange::ClockExchange;
use crate::control::first_numbers::FirstNumbersFile;
use crate::control::inquiry::Inquiry;
use crate::control::met_viewleaders::MetViewleaders;
use crate::control::node_certificate::{NodeCertificate, replace_when_expired};
use crate::control::old_peers;
use crate::control::session::{NodeDescription, Session};
use crate::control::storage_report::StorageReport;
use crate::control::user_table::UserTable;
use crate::grpc::leaders::KnownView;
use crate::messaging::fencing_tokens::FencingTokens;
use crate::messaging::reports::Reports;
use crate::messaging::session_state::SessionStateWriter;
use crate::peers::detours::{Detours, KnownServers};
use crate::process::runtime::NodeRuntime;
use crate::process::servers::{Ports, Servers};
use crate::routing::admission::Admission;
use crate::store::disk::{NodeDisk, blocking};
use crate::store::disk_space::DiskSpace;
use crate::store::disk_space::monitor::DiskMonitor;
use crate::store::disk_space::volumes::Layout;
use crate::store::scrub::{Scrub, repair};
use daemon::gate::{AuditLog, Gate};
use daemon::health::{Health, Watched};
use daemon::listen::{self, WhenIdle};
use daemon::security::keep_host_valid;
use daemon::shutdown::Shutdown;
use daemon::{DataDirectory, Examiner};
use engine::EngineError;
use redis_front::RedisPort;
use std::sync::{Arc, OnceLock};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use types::{ClusterId, PartitionCount, View};
use wire::routes::Routes;

/// Events that may wait between the session and the view installer.
const EVENTS_LENGTH: usize = 64;

/// Runs a storage node until `shutdown` resolves or the node fails.
///
/// # Errors
/// [`Error`], with one line for the operator.
pub async fn run(config: Config, shutdown: Shutdown) -> Result<(), Error> {
    let scrub = OnceLock::new();
    let outcome = run_until_failure(&config, &scrub, shutdown).await;
    if let (Err(Error::Engine(error)), Some(scrub)) = (&outcome, scrub.into_inner())
        && let EngineError::Corrupt { what, .. } = error
    {
        let what = what.clone();
        if blocking(move || Ok(repair::after_failure(&scrub, what))).await? {
            config.restart.cancel();
            return Ok(());
        }
    }
    outcome
}

async fn run_until_failure(config: &Config, scrub: &OnceLock<Arc<Scrub>>, mut shutdown: Shutdown) -> Result<(), Error> {
    let failure = Arc::new(NodeFailure::default());
    let stop = CancellationToken::new();
    let life = live(config, scrub, failure.clone(), stop.clone());
    tokio::pin!(life);
    loop {
        tokio::select! {
            // The failure that ends the node comes before others that it causes.
            biased;
            // P2 (durable before answered): a failure ends the node at once. Dropping `life` ends everything else.
            error = failure.reported() => return Err(error),
            outcome = &mut life => return outcome,
            () = &mut shutdown, if !stop.is_cancelled() => stop.cancel(),
        }
    }
}

/// Starts the node, and runs it until `stop`. Sets `scrub`, which the caller needs to repair the store after a failure.
async fn live(
    config: &Config,
    scrub: &OnceLock<Arc<Scrub>>,
    failure: Arc<NodeFailure>,
    stop: CancellationToken,
) -> Result<(), Error> {
    config.validate()?;
    daemon::avoid_huge_pages();
    daemon::admin::begin_metrics()?;
    node_metrics::show_all(config);
    let directory = DataDirectory::open(&config.data_dir)?;
    let (data_dir, insecure, viewleaders) = (&config.data_dir, config.insecure, &config.leaders);
    let listen: Vec<&str> =
        [&config.listen, &config.http].into_iter().chain(&config.redis).map(String::as_str).collect();
    let server = daemon::security::Server { data_dir, listen: &listen, insecure, viewleaders };
    tokio::select! {
        () = stop.cancelled() => return Ok(()),
        begun = daemon::security::begin(&config.environment, server) => begun?,
    }
    let is_encrypted = config.environment.credentials.are_installed();
    let _renewal = is_encrypted.then(|| {
        AbortOnDropHandle::new(tokio::spawn(keep_host_valid(config.environment.clone(), config.leaders.clone())))
    });
    let _expiry = AbortOnDropHandle::new(tokio::spawn(replace_when_expired(config.environment.clone())));
    let open_to_all = insecure || is_encrypted;
    let (grpc, grpc_address) = listen::bind(&config.listen, "--listen", open_to_all, WhenIdle::SendsHeartbeats).await?;
    let (http, http_address) = listen::bind(&config.http, "--http", open_to_all, WhenIdle::SendsHeartbeats).await?;
    let redis = match &config.redis {
        Some(address) => {
            let (listener, address) = listen::bind(address, "--redis", open_to_all, WhenIdle::Silent).await?;
            tracing::info!(%address, "Redis clients can connect");
            Some(RedisPort { listener, may_delete_all: config.redis_flushall })
        }
        None => None,
    };
    let (disk, directory) = NodeDisk::open(config, directory, failure.clone()).await?;

    let users = UserTable::open(directory.clone(), failure.clone())?;
    let gate = Gate::new(users.subscribe(), wire::calls::needs, AuditLog::in_directory(directory.path()));
    gate.belongs_to(disk.identity.cluster);
    let known = disk.replayed.view.newest().cloned().filter(|_| disk.identity.has_joined());
    let view = watch::Sender::new(known.clone().unwrap_or_else(no_view));
    let health = Health::default();
    let watched = Watched { data_dir, log: "wal", others: &["identity", "state"], manages_space: true };
    let _health = AbortOnDropHandle::new(tokio::spawn(health.watch(watched, &config.environment)?));
    let address = config.advertise.clone().unwrap_or_else(|| grpc_address.to_string());
    let met = MetViewleaders::open(directory.clone(), &address, &config.leaders);
    let mut viewleaders = ViewleaderAddresses::new(config.leaders.clone());
    viewleaders.learn(met.members());
    let _met = AbortOnDropHandle::new(tokio::spawn(met.keep(viewleaders.subscribe_to_members())));
    let layout = Arc::new(Layout::new(config));
    let disk_space = Arc::new(watch::Sender::new(DiskSpace::default()));
    let disk_monitor = DiskMonitor::begin(layout.clone(), disk_space.clone()).await?;
    let (admission, reports) = (Arc::new(Admission::closed()), Arc::new(Reports::new()));
    let known_view = KnownView {
        view: view.subscribe(),
        viewleaders: viewleaders.subscribe(),
        environment: config.environment.clone(),
        marks: disk.marks.clone(),
        address: address.clone(),
    };
    let version = env!("CARGO_PKG_VERSION");
    let routes = Routes::default();
    let examiner = Examiner::new("storaged", version, &config.data_dir, config.environment.clone());
    let examiner = examiner.with_routes(routes.clone()).with_folders(layout.folders.clone());
    let redis_port = redis.as_ref().map(RedisPort::number);
    let ports = Ports { grpc, http, host_names: config.host_names(), redis };
    let mut servers =
        Servers::start(&admission, known_view, gate.clone(), (health.clone(), examiner), ports, stop.clone())?;

    let known_servers =
        KnownServers { view: view.subscribe(), viewleaders: viewleaders.subscribe(), own_address: address.clone() };
    let detours = Detours::new(routes.clone(), config.environment.connector(), known_servers);
    let _detours = config.detours.then(|| AbortOnDropHandle::new(tokio::spawn(detours.run())));
    let description = NodeDescription {
        started_by: daemon::started_by(&config.data_dir, &address),
        flags: config.environment.flags.clone(),
        address,
        http_names: config.http_allow_hosts.clone(),
        http_address: config.advertised_http(http_address),
        zone: config.zone.clone(),
        weight: config.weight,
        preferred_primary: config.preferred_primary,
        highest_promised: disk.replayed.highest_promised(),
        has_crashed: disk.replayed.has_crashed,
        protocol_level: directory.level_to_announce(config.environment.hold_protocol_level),
    };
    tracing::info!(
        address = description.address,
        http = description.http_address,
        data_dir = %config.data_dir.display(),
        incarnation = disk.identity.incarnation.0,
        "waiting for a viewleader to accept this node"
    );
    let (events, mut event_queue) = mpsc::channel(EVENTS_LENGTH);
    let storage_report = Arc::new(StorageReport::default());
    let ((session_state_writer, session_state), fencing_tokens) =
        (SessionStateWriter::new(), Arc::new(FencingTokens::default()));
    let known_viewleaders = viewleaders.subscribe();
    let session = Session {
        description,
        viewleaders,
        certificate: NodeCertificate::new(config.environment.connector(), directory.clone())?,
        routes: routes.clone(),
        identity: disk.identity,
        inquiry: Inquiry::new(disk.history.clone()),
        clocks: ClockExchange::new(config.environment.agreed_clock()),
        view: known,
        users,
        first_numbers: FirstNumbersFile::open(directory.clone(), failure.clone())?,
        reports: reports.clone(),
        session_state: session_state_writer,
        fencing_tokens: fencing_tokens.clone(),
        storage_report: storage_report.clone(),
        disk_space,
        health: health.clone(),
        events,
        last_silence: None,
    };
    let session = AbortOnDropHandle::new(tokio::spawn(session.run()));

    let accepted = tokio::select! {
        biased;
        () = stop.cancelled() => None,
        accepted = accepted(disk.identity, &mut event_queue) => Some(accepted),
        error = servers.failed() => Some(Err(error)),
    };
    let (identity, first_view) = match accepted {
        Some(Ok(accepted)) => accepted,
        not_accepted => {
            drop(session);
            disk.close().await?;
            return not_accepted.map_or(Ok(()), |outcome| outcome.map(|_| ()));
        }
    };
    gate.belongs_to(identity.cluster);
    let joined = disk.join(&directory, &identity, first_view).await?;
    view.send_replace(joined.view.clone());
    let (first_view, viewleaders) = (joined.view.clone(), known_viewleaders.borrow().clone());
    let peers_checked =
        old_peers::check_cluster(config.environment.connector(), identity.node, &first_view, viewleaders);
    let members = view.subscribe();
    let is_member = move |node| members.borrow().nodes.contains_key(&node);
    let keeping_marks = joined.marks.clone().keep(directory.clone(), is_member, stop.clone());
    let keeping_marks = AbortOnDropHandle::new(tokio::spawn(keeping_marks));
    let mut runtime = NodeRuntime::begin(
        config,
        redis_port,
        joined,
        view,
        &admission,
        routes,
        (reports, session_state, fencing_tokens),
        storage_report,
        health,
        disk_monitor,
        failure,
        event_queue,
    )
    .await?;
    scrub.get_or_init(|| runtime.scrub.clone());
    servers.accepted().await;
    tracing::info!(
        node = %identity.node, cluster = %identity.cluster, accepted_at = %identity.accepted_at, "serving"
    );

    let outcome = tokio::select! {
        biased;
        () = stop.cancelled() => Ok(()),
        error = servers.failed() => return Err(error),
        error = runtime.failed() => return Err(error),
        Err(old) = peers_checked => {
            stop.cancel();
            Err(old.into())
        }
    };
    admission.begin_to_stop();
    runtime.finish_requests().await;
    drop(session);
    servers.finish().await;
    keeping_marks.await.map_err(|error| Error::Bug(format!("saving the marks failed: {error}")))?;
    runtime.close().await.and(outcome)
}

/// Stands for "no view yet": it belongs to no cluster.
fn no_view() -> Arc<View> {
    let partition_count = PartitionCount::new(1).expect("1 is a power of two");
    Arc::new(View::new(ClusterId::NONE, partition_count, 1))
}

/// Waits until this start is accepted and the view is known.
///
/// # Errors
/// [`Error::Refused`].
async fn accepted(
    identity: Identity,
    event_queue: &mut mpsc::Receiver<ViewleaderEvent>,
) -> Result<(AcceptedIdentity, Arc<View>), Error> {
    let mut accepted = None;
    loop {
        match (event_queue.recv().await, accepted) {
            (Some(ViewleaderEvent::Accepted { cluster, node, accepted_at }), _) => {
                let (incarnation, boot) = (identity.incarnation, types::BootId::of(identity.boot_nonce));
                accepted = Some(AcceptedIdentity { cluster, node, incarnation, accepted_at, boot });
            }
            (Some(ViewleaderEvent::View(view)), Some(accepted)) => return Ok((accepted, view)),
            (Some(ViewleaderEvent::Refused(why)), _) => return Err(Error::Refused(why)),
            (Some(_), _) => {}
            (None, _) => return Err(Error::Bug("the session with the viewleaders ended by itself".to_owned())),
        }
    }
}
