//! This member of the group, as the rest of the crate uses it: propose commands, read, and watch the applied state.

use super::confirmations::{self, Barriers, Unconfirmed};
use super::group_types::Proposal;
use super::leadership::{self, Leadership, NewerLeader, NotLeading};
use super::levels::Levels;
use super::lock_table::LockTable;
use super::log_store::LogStore;
use super::member_list::MemberList;
use super::messages::HelloReply;
use super::peer_client::PeerClients;
use super::peer_service::PeerService;
use super::snapshot_assembly::SnapshotAssembly;
use super::state_machine::Raft;
use super::timing::{LEADER_HEARD, VOTE_TIMEOUT};
use super::{codec, proposals, storage};
use crate::identity::{Identity, MemberId};
use crate::member_channels::MemberChannels;
use crate::{Error, Network};
use daemon::DataDirectory;
use daemon::health::Health;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{Config, SnapshotPolicy, StepDownPolicy};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::{Mutex, oneshot, watch};
use tokio::task::JoinSet;
use types::access::Users;
use types::limits::MESSAGE_BYTES_MAX;
use types::{ClusterId, ProtocolLevel};
use viewcore::dialling::Standing;
use viewcore::{ClusterState, Command, Outcome};
use wire::MemberRole;

/// The longest encoded command. The largest partition map takes a quarter of this, and a message to another member can hold twice as much.
const COMMAND_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 2;
/// How long a member may take to answer for the status.
const HELLO_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct GroupOptions {
    pub(crate) directory: Arc<DataDirectory>,
    pub(crate) identity: Identity,
    pub(crate) name: String,
    pub(crate) log_files: Arc<dyn wal::Files>,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) health: Health,
    pub(crate) hold_protocol_level: Option<ProtocolLevel>,
}

/// Why this member did not carry out a proposal or a read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum NotDone {
    #[error("this member does not lead the group")]
    NotLeader,
    /// P29 (honest outcomes): the next leader may have the entry, and commit it.
    #[error("the viewleader lost its leadership, and the request may still take effect")]
    Deposed,
    #[error("this member is stopping: {0}")]
    Stopped(String),
    #[error("the request takes {0} bytes in the group's log, but only {COMMAND_BYTES_MAX} are allowed")]
    TooLong(usize),
}

impl From<NotLeading> for NotDone {
    fn from(why: NotLeading) -> NotDone {
        match why {
            NotLeading::AtStart => NotDone::NotLeader,
            NotLeading::AnyMore => NotDone::Deposed,
        }
    }
}

pub(crate) struct MemberStatus {
    pub(crate) member: MemberId,
    pub(crate) address: String,
    /// `None` if the member does not answer.
    pub(crate) hello: Option<HelloReply>,
}

/// This member of the group. Clones share it.
#[derive(Clone)]
pub(crate) struct Group {
    pub(super) raft: Raft,
    pub(super) identity: Identity,
    pub(super) peer_clients: PeerClients,
    /// Whether this member may vote. False until enough others have confirmed that they don't remember another data
    /// directory for it.
    pub(super) may_vote: Arc<AtomicBool>,
    /// Held from the decision to start an election until openraft has been told to start it, and while a vote is cast.
    pub(super) voting: Arc<Mutex<()>>,
    pub(super) member_list: watch::Receiver<Arc<MemberList>>,
    /// Held while the members are being changed.
    pub(super) changing_members: Arc<Mutex<()>>,
    pub(super) log: LogStore,
    snapshot: Arc<Mutex<SnapshotAssembly>>,
    name: Arc<str>,
    state: watch::Receiver<Arc<ClusterState>>,
    users: watch::Receiver<Arc<Users>>,
    lock_table: LockTable,
    pub(super) leadership: watch::Receiver<Leadership>,
    health: Health,
    newer_leader: NewerLeader,
    standing: watch::Sender<Standing>,
    barriers: Barriers,
    log_failure: watch::Receiver<Option<String>>,
}

impl Group {
    /// Opens the log and the last snapshot, and starts openraft.
    pub(super) async fn open(options: GroupOptions) -> Result<Group, Error> {
        let GroupOptions { directory, identity, name, log_files, network, health, hold_protocol_level } = options;
        let (failed, log_failure) = watch::channel(None);
        let on_failure = move |error: wal::WalError| drop(failed.send_replace(Some(error.to_string())));
        let (log, state_machine) =
            storage::open(directory.clone(), &identity, log_files, network.log_has_thread(), on_failure).await?;
        let (state, users) = (state_machine.watch(), state_machine.watch_users());
        let lock_table = state_machine.lock_table();
        let member_list = state_machine.watch_members();
        let snapshot_interval = network.snapshot_interval();
        let channels = MemberChannels::new(network);
        let levels = Levels::new(directory, hold_protocol_level, state.clone());
        let peer_clients =
            PeerClients { identity: identity.clone(), channels, levels, removed_by: watch::Sender::new(None) };
        let config = config(snapshot_interval).validate().map_err(|error| Error::Raft(error.to_string()))?;
        let raft = Raft::new(identity.member(), Arc::new(config), peer_clients.clone(), log.clone(), state_machine)
            .await
            .map_err(|error| Error::Raft(error.to_string()))?;
        let newer_leader = NewerLeader::default();
        let (standing, stands) = watch::channel(Standing::default());
        let leadership = leadership::follow(&raft, identity.clone(), health.clone(), newer_leader.clone(), stands);
        let barriers = confirmations::start(raft.clone(), peer_clients.clone(), leadership.clone());
        // A member that joined later has a new ID from the group, so no other directory can be known for it.
        let may_vote = Arc::new(AtomicBool::new(identity.founders().is_empty()));
        Ok(Group {
            raft,
            identity,
            peer_clients,
            may_vote,
            voting: Arc::default(),
            member_list,
            changing_members: Arc::default(),
            name: name.into(),
            log,
            snapshot: Arc::default(),
            state,
            users,
            lock_table,
            leadership,
            health,
            newer_leader,
            standing,
            barriers,
            log_failure,
        })
    }

    /// This member's address.
    pub(crate) fn address(&self) -> &str {
        self.identity.address()
    }

    pub(crate) fn network(&self) -> &Arc<dyn Network> {
        self.peer_clients.channels.network()
    }

    /// The newest state that this member has applied.
    pub(crate) fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.state.clone()
    }

    /// The newest users that this member has applied.
    pub(crate) fn users(&self) -> watch::Receiver<Arc<Users>> {
        self.users.clone()
    }

    /// The leases and locks that this member has applied.
    pub(crate) fn lock_table(&self) -> &LockTable {
        &self.lock_table
    }

    pub(crate) fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    pub(crate) fn health(&self) -> &Health {
        &self.health
    }

    /// P37 (sick servers): fails if this member is disabled. It then takes no part in the group.
    pub(super) fn check_works(&self) -> Result<(), NotDone> {
        if self.health.disabling().is_some() { Err(NotDone::NotLeader) } else { Ok(()) }
    }

    pub(crate) fn member(&self) -> MemberId {
        self.identity.member()
    }

    /// P110 (dialling): whether this member should leave the lead to others.
    pub(super) fn standing(&self) -> Standing {
        *self.standing.borrow()
    }

    pub(crate) fn set_standing(&self, standing: Standing) {
        let has_changed = self.standing.send_if_modified(|before| std::mem::replace(before, standing) != standing);
        if has_changed && standing == Standing::GivingWay {
            tracing::warn!("no other viewleader can open a new connection to this one: giving way to another leader");
        }
    }

    /// The cluster's ID; [`ClusterId::NONE`] until it is known.
    pub(crate) fn cluster(&self) -> ClusterId {
        self.identity.cluster()
    }

    /// The gRPC service for the other members.
    pub(crate) fn service(&self) -> PeerService {
        PeerService {
            identity: self.identity.clone(),
            name: self.name.clone(),
            raft: self.raft.clone(),
            log: self.log.clone(),
            member_list: self.member_list.clone(),
            may_vote: self.may_vote.clone(),
            voting: self.voting.clone(),
            snapshot: self.snapshot.clone(),
            health: self.health.clone(),
            newer_leader: self.newer_leader.clone(),
            levels: self.peer_clients.levels.clone(),
        }
    }

    /// Commits a command and returns its outcome. The published state contains the effect when this returns.
    ///
    /// # Errors
    /// [`NotDone`], at the latest when the leadership ends. After [`NotDone::Deposed`], the command may still take effect.
    pub(crate) async fn propose(&self, command: Command) -> Result<Outcome, NotDone> {
        self.check_works()?;
        // An entry that the other members can't receive would stop the group for good.
        let encoded_bytes = codec::encoded_bytes(&command).map_err(|error| NotDone::Stopped(error.to_string()))?;
        if encoded_bytes > COMMAND_BYTES_MAX {
            metrics::counter!("viewleader_invalid_requests_total").increment(1);
            return Err(NotDone::TooLong(encoded_bytes));
        }
        let proposal = Proposal::from(command);
        match proposals::commit(&self.leadership, || self.raft.client_write(proposal.clone())).await? {
            Ok(written) => written.data.ok_or_else(|| NotDone::Stopped("the command has no outcome".into())),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Err(NotDone::NotLeader),
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => Err(NotDone::Deposed),
            Err(error) => Err(NotDone::Stopped(error.to_string())),
        }
    }

    /// Returns once everything that was committed before the call is applied here, and a majority has confirmed that
    /// this member leads. Simultaneous calls share one round of messages.
    ///
    /// # Errors
    /// [`NotDone`], at the latest when the leadership ends.
    pub(crate) async fn read_barrier(&self) -> Result<(), NotDone> {
        self.check_works()?;
        let (answer, answered) = oneshot::channel();
        let stopped = || NotDone::Stopped("reads are not possible any more".into());
        self.barriers.send(answer).await.map_err(|_| stopped())?;
        answered.await.map_err(|_| stopped())?.map_err(|why| match why {
            Unconfirmed::NotLeader => NotDone::NotLeader,
            Unconfirmed::Stopped(why) => NotDone::Stopped(why),
        })
    }

    /// The addresses of all members, as far as this one knows.
    pub(crate) fn addresses(&self) -> BTreeMap<MemberId, String> {
        let known = leadership::addresses(&self.raft.metrics().borrow_watched().membership_config, &self.identity);
        if known.is_empty() { self.identity.members() } else { known }
    }

    /// P83 (protocol level): all members, learners included, each with its level if it is heard now. Only the leader hears them all.
    pub(crate) fn member_levels(&self) -> BTreeMap<MemberId, Option<ProtocolLevel>> {
        let levels = &self.peer_clients.levels;
        let level = |member| if member == self.identity.member() { Some(levels.own()) } else { levels.heard(member) };
        self.addresses().into_keys().map(|member| (member, level(member))).collect()
    }

    /// The members after the last applied change.
    pub(crate) fn member_list(&self) -> watch::Receiver<Arc<MemberList>> {
        self.member_list.clone()
    }

    /// This member's name, role and progress.
    pub(crate) fn describe_itself(&self) -> HelloReply {
        self.service().hello_reply(None, true)
    }

    /// Asks all members for their status. While the members change, only those that vote before and after the change
    /// count as voters. The others are shown as learners.
    pub(crate) async fn members(&self) -> Vec<MemberStatus> {
        let mut asking = JoinSet::new();
        let own = self.identity.member();
        let list = self.member_list.borrow().clone();
        let known = if list.members.is_empty() { self.addresses() } else { list.addresses() };
        let (itself, others): (Vec<_>, Vec<_>) = known.into_iter().partition(|(member, _)| *member == own);
        for (member, address) in others {
            let mut client = self.peer_clients.client(member, &address);
            asking.spawn(async move {
                MemberStatus { member, address, hello: client.hello(HELLO_TIMEOUT).await.ok().map(|(_, hello)| hello) }
            });
        }
        let mut members = asking.join_all().await;
        members.extend(itself.into_iter().map(|(member, address)| {
            let hello = Some(self.describe_itself());
            MemberStatus { member, address, hello }
        }));
        members.sort_by_key(|status| status.member);
        let is_learner = |member: &MemberId| list.members.contains_key(member) && !list.steady_voters.contains(member);
        for status in members.iter_mut().filter(|status| is_learner(&status.member)) {
            if let Some(hello) = status.hello.as_mut().filter(|hello| !MemberRole::from_name(&hello.role).is_leader()) {
                hello.role = MemberRole::Learner.name().into();
            }
        }
        members
    }

    /// Resolves when a write or fsync of the log has failed. P2 (durable before answered).
    pub(super) async fn log_failed(&self) -> Error {
        let mut failure = self.log_failure.clone();
        let line = failure.wait_for(Option::is_some).await.ok().and_then(|line| line.clone());
        match line {
            Some(line) => Error::LogFailed(line),
            None => std::future::pending().await,
        }
    }

    /// Resolves when openraft has stopped.
    pub(super) async fn raft_stopped(&self) -> Error {
        let mut metrics = self.raft.metrics();
        let why = loop {
            if let Err(error) = &metrics.borrow_and_update().running_state {
                break error.to_string();
            }
            if metrics.changed().await.is_err() {
                break "it ended without an error".into();
            }
        };
        // A failed log also stops openraft, and explains it better.
        match self.log_failure.borrow().clone() {
            Some(line) => Error::LogFailed(line),
            None => Error::Raft(why),
        }
    }

    /// Stops openraft and closes the log.
    pub(crate) async fn shutdown(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "openraft did not stop properly");
        }
        if let Err(error) = self.log.close() {
            tracing::warn!(%error, "the log was not closed properly");
        }
    }
}

fn config(snapshot_interval: u64) -> Config {
    Config {
        cluster_name: "viewleaders".into(),
        // `heartbeats` sends all heartbeats.
        enable_heartbeat: false,
        // `elections` starts all elections, also for a member that led before its restart.
        enable_elect: false,
        enable_leader_restore: Some(false),
        election_timeout_min: VOTE_TIMEOUT.as_millis() as u64,
        // The time for which votes are refused after hearing from a leader.
        election_timeout_max: LEADER_HEARD.as_millis() as u64,
        // A leader that has removed itself ends its process, and the others elect the next one.
        removed_leader_step_down: StepDownPolicy::Never,
        // P56 (all right): a follower that has lost entries gets them again. Otherwise the leader would send it nothing more, while
        // the follower would still vote with its short log.
        allow_log_reversion: Some(true),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(snapshot_interval),
        // Entries that are kept after a snapshot, for members that are slightly behind.
        max_in_snapshot_log_to_keep: snapshot_interval / 5,
        ..Config::default()
    }
}
