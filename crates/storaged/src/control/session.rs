//! The node's session with the viewleader: registration first, then heartbeats and reports up, views and answers down.
//!
//! When a session breaks, the next address is tried at once. [`Reports`] keeps what replicas need to report until a
//! viewleader hears it. Nothing that is served waits for a session: with every viewleader gone, reads and writes go on.
//!
//! P37 (sick servers): a node that can't work says so in its heartbeats. The viewleader then counts it as dead.

use crate::basics::identity::Identity;
use crate::basics::node_metrics;
use crate::control::ViewleaderEvent;
use crate::control::addresses::ViewleaderAddresses;
use crate::control::clock_exchange::ClockExchange;
use crate::control::first_numbers::{FirstNumbers, FirstNumbersFile};
use crate::control::inquiry::{self, Hindrance, Inquiry};
use crate::control::node_certificate::NodeCertificate;
use crate::control::silence::Silence;
use crate::control::storage_report::StorageReport;
use crate::control::user_table::UserTable;
use crate::messaging::fencing_tokens::FencingTokens;
use crate::messaging::reports::Reports;
use crate::messaging::standing::StandingWriter;
use crate::store::disk_space::{DiskSpace, Room};
use daemon::health::Health;
use daemon::logging::is_starting;
use replcore::{Event, VersionOffset};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use types::access::Users;
use types::limits::{HEARTBEAT_EVERY, MESSAGE_BYTES_MAX};
use types::{ClusterId, Epoch, ErrorCode, FencingToken, LeaseId, NodeId, PartitionId, StartedBy, Term, View};
use wire::convert::{apply_view_update, cluster_from_wire, cluster_to_wire, nodes_to_wire, required};
use wire::foreign_servers::Majority;
use wire::health::troubles_to_wire;
use wire::routes::Routes;
use wire::timing::{PATIENT_SESSION_SILENCE_MAX, SESSION_SILENCE_MAX};
use wire::v1;
use wire::v1::leader_message::Message as Down;
use wire::v1::leaders_client::LeadersClient;
use wire::v1::node_message::Message as Up;
use wire::{Connector, connection};

/// For this long after a session has ended in silence, the next ones are patient: the whole machine may be slow.
const PATIENT_FOR: Duration = Duration::from_secs(10);
/// How long a connection may take before the next address is tried, unless every address has failed.
const CONNECT_MAX: Duration = Duration::from_millis(500);
/// How long a registration may take: the viewleaders must agree on it. The second value holds once every address failed.
const REGISTRATION_MAX: Duration = Duration::from_millis(700);
const PATIENT_REGISTRATION_MAX: Duration = Duration::from_secs(3);
/// The pause after every address has failed.
const BACKOFF: Duration = Duration::from_millis(100);
/// The pause after the viewleader has said that this node is sick.
const KEPT_OUT_PAUSE: Duration = Duration::from_millis(300);
/// How often the viewleader is asked which grants of locks have ended, at most.
const ENDED_GRANTS_EVERY: Duration = Duration::from_secs(2);
/// Messages that may wait on their way up.
const QUEUE_LENGTH: usize = 256;

/// What a node tells the viewleaders when it registers.
#[derive(Clone, Debug)]
pub(crate) struct NodeDescription {
    /// Where others reach this node.
    pub(crate) address: String,
    pub(crate) http_address: String,
    /// `--http-allow-host`.
    pub(crate) http_names: Vec<String>,
    pub(crate) zone: String,
    pub(crate) weight: u32,
    pub(crate) preferred_primary: bool,
    /// The highest term that any replica on disk has promised.
    pub(crate) highest_promised: Term,
    /// The last start has not closed its log.
    pub(crate) has_crashed: bool,
    pub(crate) started_by: StartedBy,
    pub(crate) flags: Vec<String>,
}

/// The task that keeps a session.
pub(crate) struct Session {
    pub(crate) description: NodeDescription,
    pub(crate) viewleaders: ViewleaderAddresses,
    pub(crate) certificate: NodeCertificate,
    pub(crate) routes: Routes,
    pub(crate) identity: Identity,
    pub(crate) inquiry: Inquiry,
    pub(crate) clocks: ClockExchange,
    /// The newest view that the node has heard of.
    pub(crate) view: Option<Arc<View>>,
    pub(crate) users: UserTable,
    pub(crate) first_numbers: FirstNumbersFile,
    pub(crate) reports: Arc<Reports>,
    pub(crate) standing: StandingWriter,
    pub(crate) fencing_tokens: Arc<FencingTokens>,
    pub(crate) storage_report: Arc<StorageReport>,
    /// This node tells how much room it has, and hears which other nodes have little.
    pub(crate) disk_space: Arc<watch::Sender<DiskSpace>>,
    pub(crate) health: Health,
    pub(crate) events: mpsc::Sender<ViewleaderEvent>,
    /// When a session last ended because the viewleader was silent.
    pub(crate) last_silence: Option<Instant>,
}

/// Why a session ended.
enum SessionEnd {
    /// Try another viewleader.
    Broken(String),
    /// The cluster refuses this node, or the node is ending.
    ForGood,
}

impl From<String> for SessionEnd {
    fn from(why: String) -> SessionEnd {
        SessionEnd::Broken(why)
    }
}

impl Session {
    /// Keeps a session until the node ends or is refused.
    pub(crate) async fn run(mut self) {
        // Since a viewleader last accepted the node.
        let mut failed_attempts = 0;
        let mut has_warned = false;
        while !self.events.is_closed() {
            self.viewleaders.forget_silence(|address| self.routes.relay_to(address).is_some());
            let address = self.viewleaders.next();
            let relay = self.routes.relay_to(&address);
            let failed_before = failed_attempts;
            failed_attempts += 1;
            let Err(end) = self.hold(&address, &mut failed_attempts).await;
            self.standing.set_has_session(false);
            if self.routes.relay_to(&address) != relay {
                // Only the way to it has changed.
                self.viewleaders.set_leader(&address);
            }
            node_metrics::show_session(false);
            let count = self.viewleaders.count();
            match end {
                SessionEnd::ForGood => return,
                SessionEnd::Broken(why) if failed_attempts == 0 => {
                    tracing::warn!(address, why, "the session with the viewleader ended; the node goes on serving");
                    has_warned = false;
                }
                SessionEnd::Broken(why) if failed_before == count && is_starting() => {
                    tracing::info!(address, why, "waiting for the viewleaders");
                }
                SessionEnd::Broken(why) if failed_before >= count && !has_warned && !is_starting() => {
                    has_warned = true;
                    tracing::warn!(address, why, "no viewleader accepts this node; it keeps trying");
                }
                SessionEnd::Broken(why) => tracing::debug!(address, why, "no session with this viewleader"),
            }
            // A hint where the leader is is followed at once, unless two members keep naming each other.
            if failed_attempts > 0 && (failed_attempts % count == 0 || failed_attempts > 2 * count) {
                tokio::time::sleep(BACKOFF).await;
            }
        }
    }

    /// P39 (an address is no identity): a new node joins the cluster that most of its addresses belong to.
    async fn choose_cluster(&mut self, connector: &Connector) -> Result<(), String> {
        let given = self.viewleaders.given();
        // In an encrypted cluster, the handshake tells.
        if self.identity.has_joined() || given.len() < 2 || connector.credentials.are_installed() {
            return Ok(());
        }
        self.identity.cluster = match inquiry::majority(connector, given).await {
            Majority::Of(cluster) => cluster,
            Majority::Unknown => ClusterId::NONE,
            Majority::Split => return Err("no cluster has most of the addresses in --leaders".to_owned()),
        };
        Ok(())
    }

    /// One session at one address. Sets `failed_attempts` to 0 once the node is accepted.
    async fn hold(&mut self, address: &str, failed_attempts: &mut usize) -> Result<Infallible, SessionEnd> {
        let endpoint = connection::endpoint(address)?;
        let connector = self.certificate.connector.following(self.routes.clone()).expecting_viewleader();
        let all_failed = *failed_attempts > self.viewleaders.count();
        let connect_max = if all_failed { Duration::MAX } else { CONNECT_MAX };
        let channel = tokio::time::timeout(connect_max, connector.connect(&endpoint))
            .await
            .map_err(|_| "no connection in time".to_owned())?
            .map_err(|error| connection::root_cause(&error))?;
        let to_any_server = self.certificate.connector.following(self.routes.clone());
        self.choose_cluster(&to_any_server).await?;
        let asked = self.inquiry.ask(&to_any_server, self.identity, address, self.view.as_deref());
        asked.await.map_err(|hindrance| match hindrance {
            Hindrance::Stale => SessionEnd::ForGood,
            Hindrance::Unanswered(why) => SessionEnd::Broken(why),
        })?;
        let mut client = LeadersClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let (up, outbound) = mpsc::channel(QUEUE_LENGTH);
        send(&up, Up::Register(self.registration()))?;
        let registering = async {
            let answer = client.session(ReceiverStream::new(outbound)).await;
            let mut down = answer.map_err(|status| connection::status_text(&status))?.into_inner();
            let first = next_message(&mut down).await?;
            Ok::<_, String>((down, first))
        };
        let registration_max = if all_failed { PATIENT_REGISTRATION_MAX } else { REGISTRATION_MAX };
        let Ok(registered) = tokio::time::timeout(registration_max, registering).await else {
            self.viewleaders.is_silent(address);
            return Err(SessionEnd::Broken("no answer to the registration in time".to_owned()));
        };
        let (mut down, first) = registered?;
        match first {
            Down::Registered(registered)
                if !self.inquiry.history.check(registered.last_mark.map(Into::into), address) =>
            {
                return Err(SessionEnd::ForGood);
            }
            Down::Registered(registered) => self.on_registered(registered).await?,
            Down::Refused(error) => return Err(self.on_refused(error, address).await),
            Down::NotLeader(not_leader) => return Err(self.on_not_leader(&not_leader, address)),
            Down::KeptOut(why) => {
                self.standing.set_sickness(why.clone());
                self.viewleaders.set_leader(address);
                tokio::time::sleep(KEPT_OUT_PAUSE).await;
                return Err(SessionEnd::Broken(why));
            }
            _ => return Err(SessionEnd::Broken("the first answer does not answer the registration".to_owned())),
        }
        *failed_attempts = 0;
        self.inquiry.on_registered();
        tracing::info!(address, "a viewleader has accepted this node");
        node_metrics::show_session(true);
        self.standing.set_has_session(true);
        self.reports.send_again();
        self.talk(address, &up, &mut down).await
    }

    /// Heartbeats and reports up, views and answers down, until the session ends.
    async fn talk(
        &mut self,
        address: &str,
        up: &mpsc::Sender<v1::NodeMessage>,
        down: &mut Streaming<v1::LeaderMessage>,
    ) -> Result<Infallible, SessionEnd> {
        let mut heartbeats = tokio::time::interval(HEARTBEAT_EVERY);
        heartbeats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let reports = self.reports.clone();
        let mut round_trip_us = 0;
        let mut silence = Silence::begin(Instant::now());
        let mut asked: Option<Instant> = None;
        let mut asked_for_grants: Option<Instant> = None;
        loop {
            tokio::select! {
                message = next_message(down) => {
                    silence = Silence::begin(Instant::now());
                    let message = message?;
                    if matches!(message, Down::Heartbeat(_)) && let Some(asked) = asked.take() {
                        round_trip_us = u32::try_from(asked.elapsed().as_micros()).unwrap_or(u32::MAX);
                    }
                    self.on_message(message, address).await?;
                    continue;
                }
                _ = heartbeats.tick() => {}
                () = reports.hurry.notified() => {}
            }
            let is_patient = self.last_silence.is_some_and(|at| at.elapsed() < PATIENT_FOR);
            let silent_for = silence.length(Instant::now());
            if silent_for > if is_patient { PATIENT_SESSION_SILENCE_MAX } else { SESSION_SILENCE_MAX } {
                self.last_silence = Some(Instant::now());
                self.viewleaders.is_silent(address);
                return Err(SessionEnd::Broken("the viewleader is silent".to_owned()));
            }
            // Reports that find no room now go with the next heartbeat.
            for message in self.reports.incidents.take(up.capacity().saturating_sub(1)) {
                send(up, message)?;
            }
            let mut heartbeat = self.heartbeat(round_trip_us);
            self.clocks.add_to(&mut heartbeat);
            let unanswered = asked.get_or_insert_with(Instant::now).elapsed().min(silent_for);
            if unanswered > HEARTBEAT_EVERY * 3 / 4 {
                self.routes.suspect(address);
            }
            heartbeat.unanswered_ms = unanswered.as_millis().try_into().unwrap_or(u32::MAX);
            if self.fencing_tokens.wants_ended_grants()
                && asked_for_grants.is_none_or(|asked| asked.elapsed() > ENDED_GRANTS_EVERY)
            {
                heartbeat.wants_ended_grants = true;
                asked_for_grants = Some(Instant::now());
            }
            send(up, Up::Heartbeat(heartbeat))?;
        }
    }

    fn registration(&self) -> v1::Register {
        let NodeDescription {
            address,
            http_address,
            http_names,
            zone,
            weight,
            highest_promised,
            started_by,
            flags,
            ..
        } = self.description.clone();
        v1::Register {
            cluster: match self.identity.cluster {
                ClusterId::NONE => bytes::Bytes::new(),
                cluster => cluster_to_wire(cluster),
            },
            node: self.identity.node.0,
            incarnation: self.identity.incarnation.0,
            boot_nonce: self.identity.boot_nonce.0,
            address,
            http_address,
            http_names,
            zone,
            weight,
            highest_epoch: self.epoch().0,
            highest_promised: highest_promised.0,
            directory_key: self.identity.key.0,
            started_by: Some(v1::StartedBy { flags, ..started_by.into() }),
            public_key: self.certificate.public_key(),
            clock_question: self.clocks.ask(),
            troubles: troubles_to_wire(self.health.troubles()),
            crashed: self.description.has_crashed,
        }
    }

    fn epoch(&self) -> Epoch {
        self.view.as_ref().map_or(Epoch(0), |view| view.epoch)
    }

    fn heartbeat(&self, round_trip_us: u32) -> v1::Heartbeat {
        let storage = self.storage_report.take();
        let compaction = self.storage_report.compactor.last();
        let (token_question, unknown_token) = self.fencing_tokens.open_question().unwrap_or_default();
        v1::Heartbeat {
            token_question,
            unknown_token,
            epoch: self.epoch().0,
            serving: self.reports.serving.take(),
            round_trip_us,
            filled_bytes: storage.sent_bytes,
            verified_at_ms: storage.verified_at_ms,
            damaged: storage.is_damaged,
            wants_compaction: compaction.is_wanted,
            compacting: compaction.is_running,
            write_ms: self.reports.write_ms.load(Relaxed),
            starting: !storage.has_caught_up,
            surplus: storage.surplus,
            surplus_at: storage.surplus_at.0,
            sizes: storage.sizes,
            doubts: self.reports.doubts.some(),
            leases: self.reports.leases.take(),
            low_space: self.disk_space.borrow().here != Room::Enough,
            room_bytes: Some(self.disk_space.borrow().volumes.room_for_replicas()),
            reusable_bytes: self.disk_space.borrow().reusable_bytes,
            preferred_primary: self.description.preferred_primary,
            served_for_ms: self.reports.serving.served_for_ms(),
            traffic: self.reports.requests.take(),
            silent_peers: nodes_to_wire(&*self.reports.silent_peers.borrow()),
            trust_generation: self.certificate.generation(),
            certificate_expires_s: self.certificate.expires_s(),
            synced: self.inquiry.history.position.get(),
            troubles: troubles_to_wire(self.health.troubles()),
            unreachable_peers: nodes_to_wire(&*self.reports.unreachable_peers.borrow()),
            stuck_followers: nodes_to_wire(&self.reports.serving.stuck_followers(Instant::now())),
            ..Default::default()
        }
    }

    async fn on_registered(&mut self, registered: v1::Registered) -> Result<(), SessionEnd> {
        let malformed = |error: wire::Malformed| format!("a malformed registration: {error}");
        let cluster = cluster_from_wire(&registered.cluster).map_err(malformed)?;
        let node = NodeId(registered.node);
        if cluster == ClusterId::NONE || node == NodeId(0) {
            return Err(SessionEnd::Broken("a registration without cluster or node id".to_owned()));
        }
        if self.identity.has_joined() && (cluster, node) != (self.identity.cluster, self.identity.node) {
            let why = format!(
                "this directory belongs to {} of cluster {}, but they registered it as {node} of {cluster}",
                self.identity.node, self.identity.cluster
            );
            self.tell(ViewleaderEvent::Refused(why)).await?;
            return Err(SessionEnd::ForGood);
        }
        self.identity = Identity { cluster, node, ..self.identity };
        let view = View::try_from(required(registered.view, "the view").map_err(malformed)?).map_err(malformed)?;
        if view.cluster != cluster {
            return Err(SessionEnd::Broken("a registration with the view of another cluster".to_owned()));
        }
        self.viewleaders.learn(&registered.member_addresses);
        self.clocks.hear(0, registered.clock_answer);
        if let Some(users) = registered.users {
            self.learn_users(users).await?;
        }
        self.learn_version_offset(registered.version_offset).await;
        let accepted_at = Epoch(registered.accepted_at);
        self.tell(ViewleaderEvent::Accepted { cluster, node, accepted_at }).await?;
        self.learn(view).await
    }

    /// Before the view of the same epoch: the viewleaders take this node's epoch as a sign that it knows the users.
    async fn learn_users(&self, users: v1::Users) -> Result<(), SessionEnd> {
        let users = Users::try_from(users).map_err(|error| format!("malformed users: {error}"))?;
        self.users.learn(users).await;
        Ok(())
    }

    /// P34 (versions after a restore): before the node answers anybody, or reports the epoch of a new offset.
    async fn learn_version_offset(&mut self, version_offset: u64) {
        self.first_numbers.learn(FirstNumbers { version_offset, ..FirstNumbers::default() }).await;
        self.standing.set_version_offset(VersionOffset(self.first_numbers.known.version_offset));
    }

    /// P5 (views move forward): an older view changes nothing.
    async fn learn(&mut self, view: View) -> Result<(), SessionEnd> {
        if self.view.as_ref().is_some_and(|known| known.epoch > view.epoch) {
            return Ok(());
        }
        self.clocks.follow(self.identity.node, &view);
        let view = Arc::new(view);
        self.view = Some(view.clone());
        self.tell(ViewleaderEvent::View(view)).await
    }

    async fn on_message(&mut self, message: Down, address: &str) -> Result<(), SessionEnd> {
        match message {
            Down::View(update) => {
                // If a delta does not fit, a new session begins with the whole view.
                let view = apply_view_update(self.view.as_deref(), update)
                    .map_err(|error| format!("a malformed view: {error}"))?;
                if Some(view.cluster) != self.view.as_ref().map(|known| known.cluster) {
                    return Err(SessionEnd::Broken("the view of another cluster".to_owned()));
                }
                self.learn(view).await
            }
            Down::Users(users) => self.learn_users(users).await,
            Down::VersionOffset(offset) => {
                self.learn_version_offset(offset).await;
                Ok(())
            }
            Down::Activated(v1::ActivatedReply { partition, term, accepted }) => {
                self.tell_replica(partition, Event::ActivationAnswered { term: Term(term), accepted }).await
            }
            Down::DamageNoted(v1::DamageNoted { partition, epoch }) => {
                self.tell_replica(partition, Event::DamageNoted { epoch: Epoch(epoch) }).await
            }
            Down::LeasesEnded(ended) => {
                self.tell(ViewleaderEvent::LeasesEnded(ended.leases.into_iter().map(LeaseId).collect())).await
            }
            Down::GrantsEnded(ended) => {
                // First, so that a partition which asks from now on is not forgotten.
                self.fencing_tokens.set_wants_ended_grants(false);
                self.tell(ViewleaderEvent::GrantsEnded(ended.into())).await
            }
            Down::Heartbeat(reply) => {
                self.viewleaders.learn(&reply.member_addresses);
                self.standing.set_sickness(reply.sickness);
                if reply.may_compact {
                    self.storage_report.compactor.permit();
                }
                self.clocks.hear(reply.clock_question, reply.clock_answer);
                let low = reply.low_space.into_iter().map(NodeId).collect();
                self.disk_space
                    .send_if_modified(|space| std::mem::replace(&mut space.low_elsewhere, low) != space.low_elsewhere);
                let (retired, newest) = (FencingToken(reply.tokens_retired), FencingToken(reply.tokens_issued));
                self.first_numbers.learn(FirstNumbers { tokens_retired: retired.0, ..FirstNumbers::default() }).await;
                if self.fencing_tokens.learn(retired, newest, reply.token_answer) {
                    self.tell(ViewleaderEvent::FencingTokensIssued).await?;
                }
                Ok(())
            }
            Down::Credentials(credentials) => {
                let replaced = self.certificate.replace(credentials);
                replaced.map_err(|why| SessionEnd::Broken(format!("unusable credentials: {why}")))
            }
            // The next registration will tell whether it is for good.
            Down::Refused(error) => Err(SessionEnd::Broken(error.message)),
            Down::NotLeader(not_leader) => Err(self.on_not_leader(&not_leader, address)),
            Down::Registered(_) | Down::KeptOut(_) => Err(SessionEnd::Broken("a second registration".to_owned())),
        }
    }

    fn on_not_leader(&mut self, not_leader: &v1::NotLeader, address: &str) -> SessionEnd {
        // A leader that has lost its majority names itself.
        if not_leader.leader_address != address {
            self.viewleaders.set_leader(&not_leader.leader_address);
        }
        SessionEnd::Broken(match not_leader.leader_address.as_str() {
            "" => "it does not lead, and knows no leader".to_owned(),
            leader => format!("it does not lead; the leader may be at {leader}"),
        })
    }

    /// A registration was refused: for now, or for good.
    async fn on_refused(&mut self, error: v1::Error, address: &str) -> SessionEnd {
        match ErrorCode::from_number(error.code) {
            // P39 (an address is no identity): only a start with the wrong --leaders ends.
            ErrorCode::WrongCluster
                if !self.viewleaders.note_foreign_server(address)
                    || self.inquiry.is_registered()
                    || !self.identity.has_joined() =>
            {
                SessionEnd::Broken(error.message)
            }
            ErrorCode::WrongCluster | ErrorCode::Refused | ErrorCode::Invalid => {
                // The receiver ends the node. Without one, the node is ending already.
                let _ended = self.tell(ViewleaderEvent::Refused(error.message)).await;
                SessionEnd::ForGood
            }
            _ => SessionEnd::Broken(error.message),
        }
    }

    async fn tell_replica(&self, partition: u32, event: Event) -> Result<(), SessionEnd> {
        self.tell(ViewleaderEvent::ForReplica(PartitionId(partition), Box::new(event))).await
    }

    async fn tell(&self, event: ViewleaderEvent) -> Result<(), SessionEnd> {
        self.events.send(event).await.map_err(|_| SessionEnd::ForGood)
    }
}

/// Never waits: a session whose messages don't leave is over.
fn send(up: &mpsc::Sender<v1::NodeMessage>, message: Up) -> Result<(), SessionEnd> {
    let message = v1::NodeMessage { message: Some(message) };
    up.try_send(message).map_err(|_| SessionEnd::Broken("the stream takes no more messages".to_owned()))
}

/// The next message. Unknown ones, from a later version, are skipped.
async fn next_message(down: &mut Streaming<v1::LeaderMessage>) -> Result<Down, String> {
    loop {
        match down.message().await {
            Ok(Some(v1::LeaderMessage { message: Some(message) })) => return Ok(message),
            Ok(Some(_)) => {}
            Ok(None) => return Err("the viewleader ended the stream".to_owned()),
            Err(status) => return Err(connection::status_text(&status)),
        }
    }
}
