//! Sends messages to the other members.

use super::group_types::{GroupTypes, LogId, Vote};
use super::levels::Levels;
use super::messages::{ANY_MEMBER, Answer, AppendReply, Envelope, Hello, HelloReply, Moved, PreVote, PreVoteReply};
use super::timing::{ENTRIES_TIMEOUT, HEARTBEAT_TIMEOUT};
use crate::identity::{DirectoryId, Identity, MemberId};
use crate::member_channels::MemberChannels;
use futures::stream::BoxStream;
use futures::{StreamExt, TryFutureExt};
use openraft::RPCTypes;
use openraft::errors::{RPCError, Timeout, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status};
use types::limits::MESSAGE_BYTES_MAX;
use types::{ClusterId, ProtocolLevel};
use wire::connection::status_text;
use wire::convert::cluster_from_wire;
use wire::foreign_servers;
use wire::v1::RaftBody;
use wire::v1::raft_client::RaftClient;

/// Tells the sender that it was removed from the group. Members use this code for nothing else.
pub(super) const REMOVED: Code = Code::NotFound;

/// What has become of a message with entries.
pub(super) type Appended = Result<AppendResult<GroupTypes>, RPCError<GroupTypes>>;

/// What the member has sent back, unless the call was given up here.
type Replied = Result<Result<RaftBody, Status>, NoAnswer>;

/// Creates clients for the other members. Clones share the state.
#[derive(Clone)]
pub(super) struct PeerClients {
    pub(super) identity: Identity,
    /// openraft asks for a new client for each vote, and a vote can't wait for a TLS handshake. So all clients for one member
    /// share one connection.
    pub(super) channels: MemberChannels,
    pub(super) levels: Levels,
    /// The address of a member that says that this one was removed from the group.
    pub(super) removed_by: watch::Sender<Option<String>>,
}

/// A client for one member.
pub(super) struct PeerClient {
    clients: PeerClients,
    target: MemberId,
    address: String,
    /// Whether the last call was answered. Only changes are logged, not every failed call.
    answers: bool,
    /// The last entry that the member has confirmed to this client.
    confirmed: Option<LogId>,
}

/// Why a call got no usable answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoAnswer {
    #[error("{}", status_text(.0))]
    Status(Box<tonic::Status>),
    #[error("no answer in time")]
    Timeout,
    #[error("its address is invalid")]
    Address,
    #[error("the answer is invalid: {0}")]
    Codec(#[from] super::codec::CodecError),
    #[error("{0}")]
    Refused(String),
}

impl From<tonic::Status> for NoAnswer {
    fn from(status: tonic::Status) -> NoAnswer {
        NoAnswer::Status(Box::new(status))
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Method {
    AppendEntries,
    PreVote,
    Vote,
    InstallSnapshot,
    Hello,
    Moved,
}

impl PeerClients {
    pub(super) fn client(&self, target: MemberId, address: &str) -> PeerClient {
        PeerClient { clients: self.clone(), target, address: address.to_owned(), answers: true, confirmed: None }
    }

    /// Exchanges addresses with the member at `address`, and returns its ID.
    pub(super) async fn exchange_addresses(&self, address: &str, timeout: Duration) -> Result<MemberId, NoAnswer> {
        let own = Moved { address: self.identity.address().to_owned() };
        let mut client = self.client(ANY_MEMBER, address);
        let reply: Envelope<Moved> = client.ask(Method::Moved, own, timeout).await?;
        let member = reply.from;
        let theirs = client.check_directory(reply)?;
        self.identity.set_moved(member, theirs.address).map_err(|error| NoAnswer::Refused(error.to_string()))?;
        Ok(member)
    }
}

impl PeerClient {
    async fn ask<Q: Serialize, A: DeserializeOwned>(
        &mut self,
        method: Method,
        content: Q,
        timeout: Duration,
    ) -> Result<Envelope<A>, NoAnswer> {
        let reply = self.exchange(method, content, timeout).await;
        self.accept(reply)
    }

    /// P83 (protocol level): notes the level of an answer, and refuses one below the cluster's.
    fn accept<A: DeserializeOwned>(&self, reply: Replied) -> Result<Envelope<A>, NoAnswer> {
        let levels = &self.clients.levels;
        let (reply, level) = self.unseal(reply).inspect_err(|_| levels.did_not_answer(self.target))?;
        levels.answered(reply.from, level);
        levels.check(level).map_err(|refusal| NoAnswer::Refused(refusal.to_string()))?;
        Ok(reply)
    }

    pub(super) fn seal<Q: Serialize>(&self, content: Q) -> Result<RaftBody, NoAnswer> {
        let identity = &self.clients.identity;
        let envelope =
            Envelope { from: identity.member(), directory: identity.directory_id(), to: self.target, content };
        Ok(envelope.to_wire(identity.cluster(), self.clients.levels.own())?)
    }

    fn connect(&mut self) -> Result<RaftClient<Channel>, NoAnswer> {
        if let Some(address) = self.clients.identity.moved_to(self.target) {
            self.address = address;
        }
        let channel = self.clients.channels.channel(&self.address).map_err(|_| NoAnswer::Address)?;
        Ok(RaftClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    async fn exchange<Q: Serialize>(&mut self, method: Method, content: Q, timeout: Duration) -> Replied {
        let mut request = tonic::Request::new(self.seal(content)?);
        request.set_timeout(timeout);
        let mut client = self.connect()?;
        // The timeout in the request does not cover the connection, which may take long to resolve a name.
        let answered = tokio::time::timeout(timeout, async {
            match method {
                Method::AppendEntries => client.append_entries(request).await,
                Method::PreVote => client.pre_vote(request).await,
                Method::Vote => client.vote(request).await,
                Method::InstallSnapshot => client.install_snapshot(request).await,
                Method::Hello => client.hello(request).await,
                Method::Moved => client.moved(request).await,
            }
        });
        Ok(answered.await.map_err(|_| NoAnswer::Timeout)?.map(tonic::Response::into_inner))
    }

    fn unseal<A: DeserializeOwned>(&self, reply: Replied) -> Result<(Envelope<A>, ProtocolLevel), NoAnswer> {
        let (identity, reply) = (&self.clients.identity, reply?);
        match reply.as_ref().map_err(tonic::Status::code) {
            Err(REMOVED) => drop(self.clients.removed_by.send_replace(Some(self.address.clone()))),
            // The connection may be older than this member's certificate.
            Err(Code::PermissionDenied) => self.clients.channels.forget(&self.address),
            _ => {}
        }
        let reply = reply?;
        // P39 (an address is no identity): a foreign server may have the expected member ID.
        let (ours, theirs) = (identity.cluster(), cluster_from_wire(&reply.cluster).unwrap_or_default());
        if ours != theirs && ![ours, theirs].contains(&ClusterId::NONE) {
            return Err(foreign_servers::refusal(theirs).into());
        }
        let level = ProtocolLevel(reply.protocol_level);
        let reply: Envelope<A> = Envelope::from_wire(&reply)?;
        if ![reply.from, ANY_MEMBER].contains(&self.target) || reply.to != identity.member() {
            return Err(NoAnswer::Refused(format!("member {} answered instead of {}", reply.from, self.target)));
        }
        Ok((reply, level))
    }

    /// Asks the member who it is. Returns its data directory too.
    pub(super) async fn hello(&mut self, timeout: Duration) -> Result<(DirectoryId, HelloReply), NoAnswer> {
        let peers = self.clients.identity.founders().to_vec();
        let reply: Envelope<HelloReply> = self.ask(Method::Hello, Hello { peers }, timeout).await?;
        // The server at this address may be founding another cluster. It has no cluster ID yet, so only its directory gives it away.
        let identity = &self.clients.identity;
        if identity.has_begun() && identity.met(self.target).is_some_and(|met| met != reply.directory) {
            return Err(NoAnswer::Refused("it has another data directory".to_owned()));
        }
        Ok((reply.directory, reply.content))
    }

    /// Asks the member whether it would vote for this one.
    pub(super) async fn pre_vote(&mut self, request: PreVote, timeout: Duration) -> Result<PreVoteReply, NoAnswer> {
        let reply = self.ask(Method::PreVote, request, timeout).await?;
        self.check_directory(reply)
    }

    /// Sends a heartbeat beside those of openraft. Returns whether the member has accepted it, and so knows no newer vote.
    pub(super) async fn follows(&mut self, vote: Vote) -> bool {
        let heartbeat =
            AppendEntriesRequest::<GroupTypes> { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        let reply = self.ask::<_, Answer<AppendReply>>(Method::AppendEntries, heartbeat, HEARTBEAT_TIMEOUT).await;
        matches!(reply.and_then(|reply| self.check_directory(reply)), Ok(Ok(AppendReply::Stored)))
    }

    pub(super) async fn append(&mut self, request: AppendEntriesRequest<GroupTypes>) -> Appended {
        let timeout = if request.entries.is_empty() { HEARTBEAT_TIMEOUT } else { ENTRIES_TIMEOUT };
        let (previous, last) = (request.prev_log_id, request.last_log_id());
        let reply = self.call(Method::AppendEntries, request, timeout).await?;
        self.appended(reply, previous, last)
    }

    pub(super) fn may_stream(&self) -> bool {
        self.clients.levels.heard(self.target) >= Some(ProtocolLevel::V0_8)
    }

    /// A stream for [sealed](PeerClient::seal) entries. It opens when its replies are first polled.
    pub(super) fn open_stream(
        &mut self,
        messages: mpsc::UnboundedReceiver<RaftBody>,
    ) -> Result<BoxStream<'static, Result<RaftBody, Status>>, NoAnswer> {
        let mut client = self.connect()?;
        let messages = UnboundedReceiverStream::new(messages);
        let opening = async move { client.append_stream(messages).await.map(tonic::Response::into_inner) };
        Ok(opening.try_flatten_stream().boxed())
    }

    /// Reads a stream's reply to the entries after `previous`, up to `last`.
    pub(super) fn streamed(&mut self, reply: Replied, previous: Option<LogId>, last: Option<LogId>) -> Appended {
        let reply = self.conclude(Method::AppendEntries, self.accept(reply), ENTRIES_TIMEOUT)?;
        self.appended(reply, previous, last)
    }

    fn appended(&mut self, reply: AppendReply, previous: Option<LogId>, last: Option<LogId>) -> Appended {
        self.note_lost_entries(reply, previous, last);
        let unfit = || Unreachable::from_string(format!("the answer {reply:?} does not fit the entries")).into();
        reply.result(previous, last).ok_or_else(unfit)
    }

    /// Refuses answers of a member that has lost its data directory, and with it its earlier votes.
    fn check_directory<A>(&self, reply: Envelope<A>) -> Result<A, NoAnswer> {
        match self.clients.identity.meet(reply.from, reply.directory) {
            Ok(()) => Ok(reply.content),
            Err(error) => Err(NoAnswer::Refused(error.to_string())),
        }
    }

    /// Logs it once if the member lacks an entry that it has confirmed. openraft sends the entry again, and the operator should
    /// know that the member's disk can't be trusted.
    fn note_lost_entries(&mut self, reply: AppendReply, previous: Option<LogId>, last: Option<LogId>) {
        match reply {
            AppendReply::Stored => self.confirmed = self.confirmed.max(last),
            AppendReply::Conflict if previous.is_some() && previous <= self.confirmed => {
                self.confirmed = None;
                tracing::warn!(
                    member = self.target,
                    address = %self.address,
                    "a viewleader has lost entries that it had confirmed, and gets them again; its data directory is an old \
                     copy, or its disk loses synced writes"
                );
            }
            _ => {}
        }
    }

    pub(super) async fn call<Q: Serialize, A: DeserializeOwned>(
        &mut self,
        method: Method,
        content: Q,
        timeout: Duration,
    ) -> Result<A, RPCError<GroupTypes>> {
        let asked = self.ask(method, content, timeout).await;
        self.conclude(method, asked, timeout)
    }

    /// Turns an answer into a result for openraft, and logs when the member stops or begins to answer.
    fn conclude<A>(
        &mut self,
        method: Method,
        asked: Result<Envelope<Answer<A>>, NoAnswer>,
        timeout: Duration,
    ) -> Result<A, RPCError<GroupTypes>> {
        let answer = asked.and_then(|reply| self.check_directory(reply));
        let answered_before = std::mem::replace(&mut self.answers, answer.is_ok());
        match answer {
            Ok(content) => {
                if !answered_before {
                    tracing::info!(member = self.target, "a viewleader answers again");
                }
                content.map_err(|declined| Unreachable::new(&declined).into())
            }
            Err(error) => {
                if daemon::logging::is_starting() {
                    // The other member may be starting too. If it stays silent, the warning comes later.
                    self.answers = true;
                } else if answered_before {
                    tracing::warn!(member = self.target, ?method, %error, "a viewleader does not answer");
                }
                Err(match error {
                    NoAnswer::Timeout => {
                        let action = match method {
                            Method::Vote | Method::PreVote => RPCTypes::Vote,
                            Method::AppendEntries | Method::Hello | Method::Moved => RPCTypes::AppendEntries,
                            Method::InstallSnapshot => RPCTypes::InstallSnapshot,
                        };
                        let id = self.clients.identity.member();
                        RPCError::Timeout(Timeout { action, id, target: self.target, timeout })
                    }
                    error => Unreachable::new(&error).into(),
                })
            }
        }
    }
}
