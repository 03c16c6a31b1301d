//! A storage node's session with the leader. The node first registers. Then it sends heartbeats and reports, and the leader sends views.
//!
//! In an encrypted cluster, a node registers with the certificate of its host, or with the one of its node ID if it has that
//! already. During the session it gets new certificates whenever it needs them.
//!
//! A session ends with the leadership, with the connection, or when the node opens a newer session. Everything that the
//! node sends is checked before it is used. An invalid message ends the session with one line that says why.

use super::activation_batcher::ActivationBatcher;
use super::grant_questions::{self, Leftovers, TokenNews};
use super::key_leases::KeyLeases;
use super::node_messages::{self, existing};
use super::trust_generations::TrustGenerations;
use super::{LeadersService, propose_command, unexpected, view_update};
use crate::certificates::{self, Holder, Issuance, Proof};
use crate::leader_task::{LeaderHandle, LeaderInput, SessionNumber};
use crate::old_peers::is_old_node;
use crate::raft::{Group, MemberList, Vouchers};
use daemon::gate::Principal;
use daemon::{AgreedClock, KnownMarks};
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tls::Identity;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};
use types::health::Trouble;
use types::{
    Caller, ClusterId, DirectoryKey, Epoch, ErrorCode, Incarnation, LeaseId, LogMark, NodeId, PartitionId,
    ProtocolLevel, Term, View,
};
use viewcore::leader::NewStart;
use viewcore::notes::Start;
use viewcore::{ClusterState, Command, Done, Event, Refusal, Registration};
use wire::convert::{Malformed, cluster_to_wire, error, required, start_from_wire};
use wire::grant_questions::{answer_to_wire, places_from_wire, places_to_wire, question_from_wire};
use wire::health::troubles_from_wire;
use wire::old_servers::TOO_OLD;
use wire::v1;
use wire::v1::leader_message::Message as ToNode;
use wire::v1::node_message::Message as FromNode;

/// Messages that wait for one node.
const MESSAGES_WAITING_MAX: usize = 64;
/// The most reports of one node that are committed at the same time.
const PROPOSALS_MAX: usize = 64;
/// How long a node may take to send its registration.
const FIRST_MESSAGE_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long a registration may take. A new group also has to create the cluster within this time.
const REGISTRATION_WAIT_MAX: Duration = Duration::from_secs(5);

type Out = mpsc::Sender<Result<v1::LeaderMessage, Status>>;

/// Why a session ends.
#[allow(clippy::large_enum_variant, reason = "there is one for each session, for a moment")]
enum End {
    /// The node has disconnected, or does not read.
    Gone,
    /// The node gets this last message.
    Last(ToNode),
}

impl From<Malformed> for End {
    fn from(malformed: Malformed) -> End {
        End::refused(ErrorCode::Invalid, malformed.to_string())
    }
}

impl From<v1::Error> for End {
    fn from(error: v1::Error) -> End {
        match ErrorCode::from_number(error.code) {
            ErrorCode::NoLeader | ErrorCode::Unknown => End::not_leader(None),
            _ => End::Last(ToNode::Refused(error)),
        }
    }
}

impl End {
    fn refused(code: ErrorCode, message: impl Into<String>) -> End {
        End::Last(ToNode::Refused(error(code, message)))
    }

    fn not_leader(leader_address: Option<String>) -> End {
        End::Last(ToNode::NotLeader(v1::NotLeader { leader_address: leader_address.unwrap_or_default() }))
    }
}

/// What a node says when it registers.
struct Applicant {
    registration: Registration,
    key: DirectoryKey,
    started_by: Start,
    troubles: Vec<Trouble>,
    has_crashed: bool,
    level: ProtocolLevel,
}

impl LeadersService {
    /// P32 (stale copies): returns the last mark that this member knows of the node. Any member answers, because any of them may
    /// have led when the node last ran.
    pub(super) fn answer_last_mark(&self, node: NodeId) -> v1::LastMarkReply {
        let state = self.group.state().borrow().clone();
        let others = state.nodes().filter(|other| other.id != node).map(|other| other.address.clone());
        v1::LastMarkReply {
            cluster: cluster_to_wire(state.cluster()),
            mark: self.marks.of(node).map(Into::into),
            server_addresses: self.group.addresses().into_values().chain(others).collect(),
        }
    }

    pub(super) fn begin_session(
        &self,
        inbound: Streaming<v1::NodeMessage>,
        sender: (Principal, Option<Proof>),
    ) -> ReceiverStream<Result<v1::LeaderMessage, Status>> {
        let (out, messages) = mpsc::channel(MESSAGES_WAITING_MAX);
        let service = self.clone();
        tokio::spawn(async move {
            let last = match service.run_session(inbound, sender, &out).await {
                Ok(()) | Err(End::Gone) => return,
                Err(End::Last(ToNode::NotLeader(_))) => {
                    let leader_address = service.leader_address().unwrap_or_default();
                    ToNode::NotLeader(v1::NotLeader { leader_address })
                }
                Err(End::Last(last)) => last,
            };
            // The node may have disconnected meanwhile.
            let _gone = timeout(service.node_timeout, out.send(Ok(v1::LeaderMessage { message: Some(last) }))).await;
        });
        ReceiverStream::new(messages)
    }

    async fn run_session(
        &self,
        mut inbound: Streaming<v1::NodeMessage>,
        (principal, proof): (Principal, Option<Proof>),
        out: &Out,
    ) -> Result<(), End> {
        let first = match timeout(FIRST_MESSAGE_WAIT_MAX, inbound.message()).await {
            Ok(Ok(Some(message))) => message.message,
            Ok(Err(status)) => return Err(End::refused(ErrorCode::Invalid, status.message())),
            Ok(Ok(None)) => return Err(End::Gone),
            Err(_) => {
                return Err(End::refused(ErrorCode::DeadlineExceeded, "the node did not register in time; try again"));
            }
        };
        let Some(FromNode::Register(register)) = first else {
            return Err(End::refused(ErrorCode::Invalid, "the first message of a session must be a registration"));
        };
        // A node's certificate is valid only for that node. A host without one has to know the key of the data directory instead.
        if let Caller::Node(node) = principal.connection()
            && register.node != node.0
        {
            let why = format!("{node} can't register as n{}: the certificate belongs to another node", register.node);
            principal.log_denial(&why);
            return Err(End::refused(ErrorCode::Refused, why));
        }
        let key = DirectoryKey(register.directory_key);
        let public_key = register.public_key.clone();
        let hosts = [&register.address, &register.http_address].into_iter().chain(&register.http_names);
        let hosts = certificates::hosts(hosts.map(String::as_str));
        let issuance = |state, node| {
            Issuance::new(
                state,
                Holder { identity: Identity::Node(node), public_key, hosts },
                proof,
                self.environment.agreed_clock(),
            )
        };
        let (clock_question, has_crashed) = (register.clock_question, register.crashed);
        let level = ProtocolLevel(register.protocol_level);
        let troubles = troubles_from_wire(register.troubles.clone());
        let started_by = start_from_wire(register.started_by.clone().unwrap_or_default());
        let registration = node_messages::registration(register)?;
        if let Err(refusal) = registration.check() {
            metrics::counter!("viewleader_invalid_requests_total").increment(1);
            return Err(End::refused(refusal.code(), refusal.to_string()));
        }
        // P39 (an address is no identity): a node of another cluster is refused before it can be redirected to this cluster's leader.
        let (ours, theirs) = (self.group.cluster(), registration.cluster);
        if ours != theirs && ![ours, theirs].contains(&ClusterId::NONE) {
            let refusal = Refusal::WrongCluster { ours, theirs };
            return Err(End::refused(refusal.code(), refusal.to_string()));
        }
        let leader = self.leadership().await.ok_or_else(|| End::not_leader(None))?;
        let applicant = Applicant { registration, key, started_by, troubles, has_crashed, level };
        let (mut session, registered) = self.register(applicant, leader, issuance, out.clone()).await?;
        let clock_answer = self.environment.agreed_clock().answer(clock_question, &registered.member_addresses);
        let ended = match session.send(ToNode::Registered(v1::Registered { clock_answer, ..registered })).await {
            Ok(()) => session.run(&mut inbound, &self.stopping).await,
            Err(ended) => ended,
        };
        let over = LeaderInput::SessionEnded { node: session.node, session: session.number };
        // The channel is closed if the leadership has ended.
        let _ended = session.leader.inputs.send(over).await;
        Err(ended)
    }

    async fn register(
        &self,
        Applicant { registration, key, started_by, troubles, has_crashed, level }: Applicant,
        leader: LeaderHandle,
        issuance: impl FnOnce(watch::Receiver<Arc<ClusterState>>, NodeId) -> Issuance,
        out: Out,
    ) -> Result<(Session, v1::Registered), End> {
        let mut state = self.group.state();
        let created = async { state.wait_for(|state| state.view().is_some()).await.is_ok() };
        // If the cluster is not created in time, the proposal fails with a better explanation.
        let _in_time = timeout(REGISTRATION_WAIT_MAX, created).await;
        let incarnation = registration.incarnation;
        let known = registration.node.and_then(|node| state.borrow().node(node).map(|info| info.incarnation));
        let restarted = known.is_some_and(|known| known < incarnation);
        let address = registration.address.clone();
        let command = state.borrow().registering(registration.clone(), key, level);
        // The leader is asked only if the registration would succeed, so that any other reason for a refusal comes first.
        let would_succeed = || ClusterState::clone(&state.borrow()).apply(&command).is_ok();
        match registration.node.filter(|_| would_succeed()) {
            Some(node) if restarted => check_last_start_has_ended(&leader, node, &registration).await?,
            Some(node) => check_not_sick(&leader, node, troubles).await?,
            None => {}
        }
        let has_just_started = known.is_none() || restarted;
        if has_just_started && would_succeed() && is_old_node(&self.group, &address, level).await {
            tracing::warn!(%address, "did not register a storage node that is {TOO_OLD}");
            return Err(End::refused(ErrorCode::Refused, format!("it is {TOO_OLD}")));
        }
        let (node, accepted_at) = match propose_command(&self.group, command, REGISTRATION_WAIT_MAX).await {
            Ok(Ok(Done::Registered { node, accepted_at })) => (node, accepted_at),
            Ok(Ok(other)) => return Err(unexpected(&other).into()),
            Ok(Err(Refusal::LevelTooLow { level: risen, .. })) if level >= risen => {
                return Err(End::refused(ErrorCode::Unavailable, "the protocol level has just risen; try again"));
            }
            Ok(Err(refusal)) => {
                tracing::warn!(%address, %refusal, "did not register a storage node");
                if let Refusal::SawLaterEpoch { node, seen, .. } = refusal {
                    // An error means that the leadership has ended. The node will tell the next leader.
                    let _ended = leader.inputs.send(LeaderInput::Event(Event::SawLaterEpoch { node, seen })).await;
                }
                return Err(error(refusal.code(), refusal.to_string()).into());
            }
            Err(error) => {
                tracing::warn!(%address, why = error.message, "did not register a storage node");
                return Err(error.into());
            }
        };
        tracing::info!(%node, %address, %incarnation, restarted, "registered a storage node");
        let announced = LeaderInput::Event(Event::NodeLevel { node, incarnation, level });
        leader.inputs.send(announced).await.map_err(|_| End::not_leader(None))?;
        let number = self.sessions.fetch_add(1, Ordering::Relaxed);
        let superseded = CancellationToken::new();
        let began =
            LeaderInput::SessionBegan { node, restarted, started_by, session: number, superseded: superseded.clone() };
        if leader.inputs.send(began).await.is_err() {
            return Err(End::not_leader(None));
        }
        if restarted && has_crashed {
            let crashed = LeaderInput::Event(Event::Crashed(node));
            leader.inputs.send(crashed).await.map_err(|_| End::not_leader(None))?;
        }
        let (users, version_offset, view) = {
            let state = state.borrow_and_update();
            (state.users.clone(), state.version_offset, state.view().cloned())
        };
        let view = view.ok_or_else(|| End::refused(ErrorCode::NotBootstrapped, "there is no view yet"))?;
        let mut members = self.group.member_list();
        let member_addresses = members.borrow_and_update().addresses().into_values().collect();
        let registered = v1::Registered {
            cluster: cluster_to_wire(view.cluster),
            node: node.0,
            accepted_at: accepted_at.0,
            view: Some(view.as_ref().into()),
            member_addresses,
            clock_answer: None,
            last_mark: self.marks.of(node).map(Into::into),
            users: (users.changed_at() > Epoch(0)).then(|| users.as_ref().into()),
            version_offset,
        };
        let session = Session {
            key_leases: KeyLeases::default(),
            leftovers: Leftovers::new(&self.group),
            token_news: TokenNews::new(&self.group),
            vouchers: Vouchers::default(),
            node,
            incarnation,
            marks: self.marks.clone(),
            address,
            agreed_clock: self.environment.agreed_clock(),
            clock_question: 0,
            number,
            group: self.group.clone(),
            activations: self.activations.clone(),
            leader,
            superseded,
            issuance: issuance(state.clone(), node),
            generations: self.generations.clone(),
            state,
            members,
            sent: view,
            users_sent: users.changed_at(),
            version_offset_sent: version_offset,
            out,
            read_timeout: self.node_timeout,
        };
        Ok((session, registered))
    }
}

/// P37 (sick servers): refuses a node that the leader considers sick. The refusal is short, so it reaches a node that loses large packets.
async fn check_not_sick(leader: &LeaderHandle, node: NodeId, troubles: Vec<Trouble>) -> Result<(), End> {
    let (answer, judged) = oneshot::channel();
    leader.inputs.send(LeaderInput::Return { node, troubles, answer }).await.map_err(|_| End::not_leader(None))?;
    let Some(sickness) = judged.await.map_err(|_| End::not_leader(None))? else { return Ok(()) };
    Err(End::Last(ToNode::KeptOut(sickness.to_string())))
}

/// P32 (stale copies): refuses a new incarnation of a node while the previous one may still be running.
async fn check_last_start_has_ended(leader: &LeaderHandle, node: NodeId, new: &Registration) -> Result<(), End> {
    let (answer, judged) = oneshot::channel();
    leader
        .inputs
        .send(LeaderInput::NewStart { node, nonce: new.nonce, answer })
        .await
        .map_err(|_| End::not_leader(None))?;
    match judged.await.map_err(|_| End::not_leader(None))? {
        NewStart::Register => Ok(()),
        NewStart::Wait => Err(End::refused(ErrorCode::Unavailable, format!("the last start of {node} is still heard"))),
        NewStart::Refuse => {
            tracing::warn!(%node, address = new.address, "refused a copy of a storage node that is running");
            let why = format!(
                "the data directory is a stale copy of node {node}, which is still running; start with an empty --data-dir \
                 to join as a new node"
            );
            Err(End::refused(ErrorCode::Refused, why))
        }
    }
}

struct Session {
    key_leases: KeyLeases,
    leftovers: Leftovers,
    token_news: TokenNews,
    vouchers: Vouchers,
    node: NodeId,
    incarnation: Incarnation,
    marks: KnownMarks,
    address: String,
    agreed_clock: AgreedClock,
    /// P30 (agreed time): the number of the last clock question that was sent to the node.
    clock_question: u64,
    number: SessionNumber,
    group: Group,
    activations: ActivationBatcher,
    leader: LeaderHandle,
    superseded: CancellationToken,
    /// The node's certificates.
    issuance: Issuance,
    generations: TrustGenerations,
    state: watch::Receiver<Arc<ClusterState>>,
    /// The viewleaders. A change since the last message to the node shows as a change of this receiver.
    members: watch::Receiver<Arc<MemberList>>,
    /// The last view that the node was sent.
    sent: Arc<View>,
    /// The epoch of the users that the node was sent.
    users_sent: Epoch,
    version_offset_sent: u64,
    out: Out,
    read_timeout: Duration,
}

/// A report that is being committed, and the answer that the node gets; `None` if it gets none.
type Reply = BoxFuture<'static, Option<ToNode>>;

impl Session {
    async fn run(&mut self, inbound: &mut Streaming<v1::NodeMessage>, stopping: &CancellationToken) -> End {
        let mut proposals: FuturesUnordered<Reply> = FuturesUnordered::new();
        // A node may have one or two reports per partition at once. They wait here, so that heartbeats don't wait
        // behind them.
        let mut waiting: VecDeque<Reply> = VecDeque::new();
        let waiting_max = 2 * self.sent.partition_count.get() as usize + PROPOSALS_MAX;
        loop {
            while proposals.len() < PROPOSALS_MAX
                && let Some(proposal) = waiting.pop_front()
            {
                proposals.push(proposal);
            }
            let done = tokio::select! {
                () = self.leader.ended.cancelled() => Err(End::not_leader(None)),
                () = stopping.cancelled() => Err(End::refused(ErrorCode::ShuttingDown, "this viewleader is stopping")),
                () = self.superseded.cancelled() => {
                    Err(End::refused(ErrorCode::Refused, "this node has opened a newer session"))
                }
                changed = self.state.changed() => match changed {
                    Ok(()) => self.push_changes().await,
                    Err(_) => Err(End::Gone),
                },
                Ok(()) = self.leftovers.changes.changed() => self.send_leftovers().await,
                tokens = self.token_news.next(&self.group) => self.send(ToNode::FencingTokens(tokens)).await,
                issued = self.issuance.next() => self.send(ToNode::Credentials(certificates::to_wire(&issued))).await,
                Some(reply) = proposals.next(), if !proposals.is_empty() => match reply {
                    Some(reply) => self.send(reply).await,
                    None => Ok(()),
                },
                message = inbound.message() => match message {
                    Ok(Some(_)) if waiting.len() > waiting_max => {
                        Err(End::refused(ErrorCode::Overloaded, "the node sends more reports than it has partitions"))
                    }
                    Ok(Some(message)) => self.handle(message).await.map(|proposal| waiting.extend(proposal)),
                    Ok(None) => Err(End::Gone),
                    Err(status) => Err(End::refused(ErrorCode::Invalid, status.message())),
                },
            };
            if let Err(end) = done {
                return end;
            }
        }
    }

    /// Sends the version offset and the users if they have changed, and the difference to the last view, which may contain
    /// several changes. The view comes last: a node that reports an epoch knows the rest of that epoch.
    async fn push_changes(&mut self) -> Result<(), End> {
        let (users, version_offset, view) = {
            let state = self.state.borrow_and_update();
            (state.users.clone(), state.version_offset, state.view().cloned())
        };
        if std::mem::replace(&mut self.version_offset_sent, version_offset) < version_offset {
            self.send(ToNode::VersionOffset(version_offset)).await?;
        }
        if users.changed_at() > self.users_sent {
            self.send(ToNode::Users(users.as_ref().into())).await?;
            self.users_sent = users.changed_at();
        }
        if let Some(view) = view.filter(|view| view.epoch > self.sent.epoch) {
            self.send(ToNode::View(view_update(Some(&self.sent), &view))).await?;
            self.sent = view;
        }
        Ok(())
    }

    /// P89 (keys of leases).
    async fn send_leftovers(&mut self) -> Result<(), End> {
        let places = self.leftovers.take(&self.group, &self.sent, self.node);
        if places.is_empty() { Ok(()) } else { self.send(ToNode::DeleteLeaseKeys(places_to_wire(places))).await }
    }

    async fn send(&self, message: ToNode) -> Result<(), End> {
        let message = v1::LeaderMessage { message: Some(message) };
        match timeout(self.read_timeout, self.out.send(Ok(message))).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(End::Gone),
        }
    }

    async fn send_event(&self, event: Event) -> Result<(), End> {
        self.leader.inputs.send(LeaderInput::Event(event)).await.map_err(|_| End::not_leader(None))
    }

    /// Handles a message. Returns the report that has to be committed, if it contains one.
    async fn handle(&mut self, message: v1::NodeMessage) -> Result<Option<Reply>, End> {
        let count = self.sent.partition_count;
        match required(message.message, "the message's content")? {
            FromNode::Register(_) => {
                return Err(End::refused(ErrorCode::Invalid, "the node has already registered in this session"));
            }
            FromNode::Heartbeat(mut heartbeat) => {
                self.generations.note(self.node, heartbeat.trust_generation, heartbeat.certificate_expires_s);
                self.marks.note(self.node, LogMark { start: self.incarnation, position: heartbeat.synced });
                let leases = std::mem::take(&mut heartbeat.leases).into_iter().map(LeaseId);
                if let Some(ended) = self.key_leases.check(&self.group, leases).await {
                    self.send(ToNode::LeasesEnded(ended)).await?;
                }
                self.leftovers.send_again();
                self.send_leftovers().await?;
                if heartbeat.wants_ended_grants {
                    let ended = self.group.lock_table().read().locks().ended_grants().at_level(self.sent.level);
                    self.send(ToNode::GrantsEnded((&ended).into())).await?;
                }
                let clock_answer = self.compare_clocks(&heartbeat);
                let (token_question, unknown_token) = (heartbeat.token_question, heartbeat.unknown_token);
                let heartbeat = node_messages::heartbeat(heartbeat, count)?;
                self.send_event(Event::Heartbeat(self.node, heartbeat)).await?;
                // The node needs the members' addresses to find the next leader.
                let members_changed = self.members.has_changed().unwrap_or(false);
                let member_addresses = match members_changed {
                    true => self.members.borrow_and_update().addresses().into_values().collect(),
                    false => Vec::new(),
                };
                // A later leader may have issued a fencing token that this member doesn't know.
                let is_known = unknown_token <= self.group.lock_table().read().locks().tokens_issued().0;
                let is_settled = is_known || self.group.read_barrier().await.is_ok();
                let (tokens_issued, tokens_retired) = {
                    let table = self.group.lock_table().read();
                    (table.locks().tokens_issued().0, table.locks().retired_tokens().0)
                };
                let (low_space, sickness, may_compact) = {
                    let findings = self.leader.findings.borrow();
                    (
                        findings.low_space.iter().map(|node| node.0).collect(),
                        findings.sick.get(&self.node).filter(|it| it.concerns_clients()).map(ToString::to_string),
                        findings.may_compact == Some(self.node),
                    )
                };
                let clock_question = self.agreed_clock.ask_again(&mut self.clock_question);
                let reply = v1::HeartbeatReply {
                    member_addresses,
                    tokens_issued,
                    low_space,
                    tokens_retired,
                    token_answer: if is_settled { token_question } else { 0 },
                    clock_question,
                    clock_answer,
                    sickness: sickness.unwrap_or_default(),
                    may_compact,
                };
                self.send(ToNode::Heartbeat(reply)).await?;
            }
            FromNode::Activated(v1::Activated { partition, term }) => {
                let id = existing(partition, count)?;
                self.check_leads(id, Term(term))?;
                let activations = self.activations.clone();
                return Ok(Some(Box::pin(async move {
                    let accepted = activations.activate(id, Term(term)).await?;
                    Some(ToNode::Activated(v1::ActivatedReply { partition, term, accepted }))
                })));
            }
            FromNode::Stuck(stuck) => {
                let partition = existing(stuck.partition, count)?;
                let unreachable = node_messages::nodes(stuck.unreachable)?;
                tracing::info!(node = %self.node, %partition, term = stuck.term, ?unreachable, "a primary is stuck");
                let holder = (stuck.holder != 0).then_some(NodeId(stuck.holder));
                let term = Term(stuck.term);
                let waited_ms = (stuck.waited_ms != 0).then_some(stuck.waited_ms.into());
                self.send_event(Event::Stuck { node: self.node, partition, term, unreachable, holder, waited_ms })
                    .await?;
            }
            FromNode::Damaged(v1::Damaged { partition, term }) => {
                let command =
                    Command::NoteDamage { node: self.node, partition: existing(partition, count)?, term: Term(term) };
                tracing::error!(node = %self.node, partition, "a replica is damaged and out of service");
                let group = self.group.clone();
                return Ok(Some(Box::pin(async move {
                    // If the leadership was lost, there is no answer: the session ends.
                    Some(match group.propose(command).await.ok()? {
                        Ok(Done::DamageNoted(epoch)) => {
                            ToNode::DamageNoted(v1::DamageNoted { partition, epoch: epoch.0 })
                        }
                        Ok(other) => ToNode::Refused(unexpected(&other)),
                        // The node reports again once it has the newer view, if the replica is still damaged then.
                        Err(Refusal::StaleTerm { .. }) => return None,
                        Err(refusal) => ToNode::Refused(error(refusal.code(), refusal.to_string())),
                    })
                })));
            }
            FromNode::GrantQuestion(question) => {
                let ((number, question), group) = (question_from_wire(question), self.group.clone());
                question.leases.iter().try_for_each(|(_, partition)| existing(partition.0, count).map(drop))?;
                // P83 (protocol level): the answer may need a command that members of 0.7 can't read.
                if self.state.borrow().level() < ProtocolLevel::V0_8 {
                    return Err(End::refused(ErrorCode::Invalid, "a question about grants needs protocol level 0.8"));
                }
                let vouchers = self.vouchers.clone();
                return Ok(Some(Box::pin(async move {
                    let answer = grant_questions::answer(&group, &vouchers, number, &question).await;
                    Some(ToNode::GrantAnswer(answer_to_wire(number, answer)))
                })));
            }
            FromNode::LeaderVoucher(v1::LeaderVoucher { question, body }) => {
                self.token_news.on_voucher();
                self.group.note_voucher(&self.vouchers, question, &required(body, "the voucher")?);
            }
            FromNode::LeaseKeysGone(keys) => {
                let group = self.group.clone();
                return Ok(Some(Box::pin(async move {
                    grant_questions::note_keys_gone(&group, places_from_wire(&keys)).await;
                    None
                })));
            }
            FromNode::Suspect(v1::Suspect { node }) => self.send_event(Event::Suspect(NodeId(node))).await?,
        }
        Ok(None)
    }

    /// P30 (agreed time): records the node's clock, and returns the clocks of the viewleaders if the node has asked for them.
    fn compare_clocks(&self, heartbeat: &v1::Heartbeat) -> Option<v1::ClockAnswer> {
        if let Some(answer) = &heartbeat.clock_answer {
            self.agreed_clock.hear(&self.address, answer);
        }
        if heartbeat.clock_question == 0 {
            return None;
        }
        let members: Vec<String> = self.group.addresses().into_values().collect();
        self.agreed_clock.answer(heartbeat.clock_question, &members)
    }

    /// P16 (starting a term): only a term's primary knows whether it holds everything that the prior members committed. If
    /// another node could activate the term, the prior members would delete writes that no other node has.
    fn check_leads(&self, partition: PartitionId, term: Term) -> Result<(), Malformed> {
        let state = self.state.borrow();
        match state.view().and_then(|view| view.configuration(partition)) {
            Some(now) if now.term == term && now.primary() != Some(self.node) => {
                Err(Malformed(format!("{} does not lead {partition} in term {term}", self.node)))
            }
            _ => Ok(()),
        }
    }
}
