//! The gRPC services for storage nodes, clients and operators. Any member answers any request.
//!
//! - [`leaders_calls`]: passes each call to one of the following.
//! - [`node_session`]: a storage node's session with the leader. The node registers, sends heartbeats and reports, and gets views.
//! - [`grant_questions`], [`key_leases`]: what that session tells the node about locks and leases.
//! - [`views`]: the view and its changes.
//! - [`status`]: the state of the cluster, for operators.
//! - [`overview`]: the same for the web console. [`facts`] and [`alarms`] collect what is wrong for both.
//! - [`operations`]: operators' orders about storage nodes, and the progress of moves.
//! - [`reports`]: what etcd fronts, archivers and restores are working on.
//! - [`members`]: adding and removing viewleaders.
//! - [`certificates`]: join tokens, certificates and the authority. [`trust_steps`] replaces the authority while the cluster serves.
//! - [`users`]: listing the cluster's users. They are changed like everything else that operators change.
//! - [`coordination`]: leases, locks and elections for clients.
//!
//! If only the leader can answer, [`forward_to_leader`] passes the request on.
//!
//! Slow receivers can't exhaust the memory. A watcher gets the difference between its view and the newest one, however
//! many changes there were. A session whose node does not read ends.

mod activation_batcher;
mod alarms;
mod certificates;
mod cluster_metrics;
mod coordination;
mod facts;
mod forward_to_leader;
mod grant_questions;
mod key_leases;
mod leaders_calls;
mod members;
mod node_messages;
mod node_session;
mod operations;
mod order;
mod overview;
mod partition_sizes;
mod raised_gauges;
mod reports;
mod status;
mod trust_generations;
mod trust_steps;
mod users;
mod views;

pub(crate) use cluster_metrics::show_metrics;
pub(crate) use coordination::CoordinationService;
pub(crate) use overview::Overview;
pub(crate) use status::known_members;

use crate::history_keeper::HistoryKeeper;
use crate::introductions::Introductions;
use crate::leader_task::{LeaderHandle, LeaderInput, LeaderMemory};
use crate::member_channels::MemberChannels;
use crate::raft::{Group, NotDone};
use crate::recent_views::RecentViews;
use crate::{Config, Error};
use activation_batcher::ActivationBatcher;
use daemon::gate::Gate;
use daemon::relay::RelayService;
use daemon::{Environment, Examiner, KnownMarks};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status};
use trust_generations::TrustGenerations;
use types::{ErrorCode, View};
use viewcore::{ClusterState, Command, Done, OrderTickets, Outcome};
use wire::convert::error;
use wire::tunnel::Passenger;
use wire::v1;
use wire::v1::relay_server::RelayServer;

/// How long a request waits until a member that has just been elected starts to lead.
const LEADERSHIP_WAIT_MAX: Duration = Duration::from_secs(2);

/// The service of one member. Clones share it.
#[derive(Clone)]
pub(crate) struct LeadersService {
    group: Group,
    leader: watch::Receiver<Option<LeaderHandle>>,
    channels: MemberChannels,
    node_channels: partition_sizes::NodeChannels,
    activations: ActivationBatcher,
    recent_views: RecentViews,
    /// P41 (continuous backup): identifies this start of the process. It is random, so that no other start has the same number,
    /// not even one from a copy of the directory.
    process: u64,
    tickets: Arc<Mutex<OrderTickets>>,
    /// Held while an operator's order is carried out.
    order_lock: Arc<tokio::sync::Mutex<()>>,
    /// The number of the next session.
    sessions: Arc<AtomicU64>,
    /// A session ends if its node does not read for this long.
    node_timeout: Duration,
    environment: Environment,
    history: HistoryKeeper,
    introductions: Introductions,
    generations: TrustGenerations,
    marks: KnownMarks,
    gate: Gate,
    examiner: Examiner,
    raised: raised_gauges::Raised,
    stopping: CancellationToken,
}

impl LeadersService {
    pub(crate) fn new(
        group: Group,
        leader: watch::Receiver<Option<LeaderHandle>>,
        history: HistoryKeeper,
        introductions: Introductions,
        config: &Config,
        (gate, marks): (Gate, KnownMarks),
        stopping: CancellationToken,
    ) -> Result<LeadersService, Error> {
        Ok(LeadersService {
            process: group.network().random()?.max(1),
            tickets: Arc::new(Mutex::new(OrderTickets::new(group.network().random()?))),
            order_lock: Arc::default(),
            activations: ActivationBatcher::start(group.clone()),
            recent_views: RecentViews::begin(&group),
            channels: introductions.channels().clone(),
            node_channels: partition_sizes::NodeChannels::default(),
            group,
            leader,
            sessions: Arc::default(),
            node_timeout: config.node_timeout,
            environment: config.environment.clone(),
            examiner: Examiner::new(
                "viewleader",
                env!("CARGO_PKG_VERSION"),
                &config.data_dir,
                config.environment.clone(),
            )
            .with_folders([config.data_dir.join(crate::raft::LOG_DIRECTORY)]),
            history,
            introductions,
            generations: TrustGenerations::default(),
            marks,
            raised: raised_gauges::Raised::default(),
            gate,
            stopping,
        })
    }

    /// The newest state that this member has applied, and each change.
    pub(crate) fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.group.state()
    }

    /// This member as a client of its own cluster.
    pub(crate) fn as_client(&self) -> Result<client::Leaders, client::Error> {
        client::Leaders::through(self.environment.connector(), &[self.group.address().to_owned()])
    }

    pub(crate) fn introductions(&self) -> &Introductions {
        &self.introductions
    }

    pub(crate) fn relay(&self) -> RelayServer<RelayService> {
        let (group, gate) = (self.group.clone(), self.gate.clone());
        let targets = move |passenger| {
            let state = group.state().borrow().clone();
            // Clients' keys and values must not keep a viewleader from its work.
            let nodes = state.nodes().filter(|_| passenger == Passenger::Node);
            nodes.map(|node| node.address.clone()).chain(group.addresses().into_values()).collect()
        };
        RelayService::server(&self.environment, move || gate.cluster(), targets)
    }

    pub(crate) fn examiner(&self) -> &Examiner {
        &self.examiner
    }

    pub(crate) fn gate(&self) -> &Gate {
        &self.gate
    }

    fn leader_address(&self) -> Option<String> {
        self.group.leadership().borrow().leader_address.clone()
    }

    /// The present leadership of this member. If the member has just been elected, this waits until the leadership
    /// begins.
    async fn leadership(&self) -> Option<LeaderHandle> {
        let mut leader = self.leader.clone();
        let mut leadership = self.group.leadership();
        let begun = async { leader.wait_for(Option::is_some).await.ok().and_then(|leader| leader.clone()) };
        let lost = async { leadership.wait_for(|now| !now.leads).await.is_ok() };
        tokio::select! {
            biased;
            leader = timeout(LEADERSHIP_WAIT_MAX, begun) => leader.ok().flatten(),
            _ = lost => None,
        }
    }

    /// A copy of what only the leader knows; `None` if this member does not lead.
    async fn leader_memory(&self) -> Option<LeaderMemory> {
        copy_memory(&self.leadership().await?).await
    }

    /// Like [`LeadersService::leader_memory`], but does not wait for a leadership that is about to begin.
    async fn leader_memory_now(&self) -> Option<LeaderMemory> {
        let leader = self.leader.borrow().clone();
        copy_memory(&leader?).await
    }
}

async fn copy_memory(leader: &LeaderHandle) -> Option<LeaderMemory> {
    let (ask, answer) = oneshot::channel();
    leader.inputs.send(LeaderInput::Ask(ask)).await.ok()?;
    answer.await.ok()
}

/// Proposes a command and waits for its outcome, at most `wait_max`.
async fn propose(group: &Group, command: Command, wait_max: Duration) -> Result<Done, v1::Error> {
    propose_command(group, command, wait_max).await?.map_err(|refusal| error(refusal.code(), refusal.to_string()))
}

/// Like [`propose`], for callers that handle refusals themselves.
async fn propose_command(group: &Group, command: Command, wait_max: Duration) -> Result<Outcome, v1::Error> {
    match timeout(wait_max, group.propose(command)).await {
        Ok(Ok(outcome)) => Ok(outcome),
        Ok(Err(NotDone::NotLeader)) => Err(no_leader()),
        Ok(Err(why @ NotDone::Deposed)) => {
            Err(error(ErrorCode::Unknown, format!("{why}; repeat it, which is harmless")))
        }
        Ok(Err(why @ NotDone::TooLong(_))) => Err(error(ErrorCode::Invalid, why.to_string())),
        Ok(Err(NotDone::Stopped(why))) => Err(error(ErrorCode::ShuttingDown, why)),
        Err(_) => Err(error(
            ErrorCode::Unknown,
            "the viewleaders have no majority at the moment, and the request may still take effect; repeat it, which is \
             harmless",
        )),
    }
}

/// The error for an outcome that doesn't belong to the command.
fn unexpected(done: &Done) -> v1::Error {
    error(ErrorCode::Internal, format!("unexpected outcome {done:?}; please report this as a bug"))
}

/// Runs a command in a task of its own, so that a client can't keep it out of the audit log by disconnecting.
async fn run_to_end<T: Send + 'static>(
    command: impl Future<Output = T> + Send + 'static,
) -> Result<Response<T>, Status> {
    let reply = tokio::spawn(command).await;
    reply.map(Response::new).map_err(|error| Status::unavailable(format!("the command was interrupted: {error}")))
}

/// Converts the error of a reply to the outcome for the audit log.
fn outcome(error: Option<&v1::Error>) -> Result<(), &str> {
    error.map_or(Ok(()), |error| Err(error.message.as_str()))
}

fn no_leader() -> v1::Error {
    error(
        ErrorCode::NoLeader,
        "the viewleaders have no leader at the moment; try again, and check that a majority of them is running",
    )
}

/// The newest view: as the difference to the view that the receiver has, or completely.
fn view_update(have: Option<&View>, view: &View) -> v1::ViewUpdate {
    let update = match have {
        Some(have) => v1::view_update::Update::Delta((&view.delta_from(have)).into()),
        None => v1::view_update::Update::Whole(view.into()),
    };
    v1::ViewUpdate { update: Some(update) }
}
