//! Answers messages from the other members.

use super::codec::CodecError;
use super::group_types::GroupTypes;
use super::leadership::NewerLeader;
use super::levels::Levels;
use super::log_store::LogStore;
use super::member_list::{MemberList, MemberNode};
use super::message_checks::{Known, commit_within};
use super::messages::{
    ANY_MEMBER, Answer, AppendReply, Candidacy, Declined, Envelope, Hello, HelloReply, Moved, PreVote, PreVoteReply,
    SnapshotChunk,
};
use super::peer_client::REMOVED;
use super::pre_vote::PreVoteState;
use super::snapshot_assembly::{ChunkRefused, SnapshotAssembly};
use super::state_machine::Raft;
use crate::Error;
use crate::identity::{DirectoryId, Identity, MemberId};
use crate::raft::timing::BLOCKED_AFTER;
use daemon::gate::Principal;
use daemon::health::Health;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{Mutex, watch};
use tonic::{Request, Response, Status, Streaming};
use types::{Caller, ClusterId, ProtocolLevel};
use wire::MemberRole;
use wire::connection::check_address;
use wire::convert::cluster_from_wire;
use wire::v1::raft_server::Raft as RaftMethods;
use wire::v1::{LeaderVoucherRequest, RaftBody};

/// How many messages of a stream may wait for the disk together.
const STORING_MAX: usize = 64;

/// Entries that have passed the checks, and where to send the answer.
type Checked = (Envelope<()>, AppendEntriesRequest<GroupTypes>);

#[derive(Clone)]
pub(crate) struct PeerService {
    pub(super) identity: Identity,
    pub(super) name: Arc<str>,
    pub(super) raft: Raft,
    pub(super) log: LogStore,
    pub(super) member_list: watch::Receiver<Arc<MemberList>>,
    pub(super) may_vote: Arc<AtomicBool>,
    pub(super) voting: Arc<Mutex<()>>,
    /// The snapshot that is arriving.
    pub(super) snapshot: Arc<Mutex<SnapshotAssembly>>,
    pub(super) health: Health,
    pub(super) newer_leader: NewerLeader,
    pub(super) levels: Levels,
}

impl PeerService {
    pub(super) fn hello_reply(&self, met_you_as: Option<DirectoryId>, initialized: bool) -> HelloReply {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let role = match metrics.state {
            ServerState::Leader => MemberRole::Leader,
            ServerState::Follower => MemberRole::Follower,
            ServerState::Candidate => MemberRole::Candidate,
            ServerState::Learner => MemberRole::Learner,
            ServerState::Shutdown => MemberRole::Shutdown,
        };
        HelloReply {
            peers: self.identity.founders().to_vec(),
            name: self.name.to_string(),
            initialized,
            met_you_as,
            role: role.name().to_owned(),
            raft_term: metrics.current_term,
            last_applied: metrics.last_applied.map_or(0, |id| id.index),
        }
    }

    /// Checks that a message is for this member, and that another member of this group has sent it.
    fn check<T>(&self, body: &RaftBody, envelope: &Envelope<T>) -> Result<(), Status> {
        let theirs = cluster_from_wire(&body.cluster).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let ours = self.identity.cluster();
        if theirs != ours && theirs != ClusterId::NONE && ours != ClusterId::NONE {
            return Err(Status::failed_precondition(format!(
                "this member belongs to cluster {ours}, not to {theirs}; check the addresses in --peers and --join"
            )));
        }
        if envelope.to != self.identity.member() {
            return Err(Status::failed_precondition(format!(
                "this is member {}, not {}; check that every member has the same --peers",
                self.identity.member(),
                envelope.to
            )));
        }
        // Only applied removals count. One that is not committed yet may still be undone.
        if self.member_list.borrow().was_removed(envelope.from) {
            return Err(Status::new(REMOVED, format!("member {} was removed from this group", envelope.from)));
        }
        let admitted = self.levels.check(ProtocolLevel(body.protocol_level));
        admitted.map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
        let is_founder = self.identity.other_founders().any(|(member, _)| member == envelope.from);
        // A sender that this member does not know yet may have been admitted by the others. Without the sender's vote, or without
        // this member's vote for the sender, the group could be left without a leader.
        let is_same_group = theirs == ours && ours != ClusterId::NONE;
        if envelope.from == self.identity.member() || !(is_founder || is_same_group) {
            return Err(Status::failed_precondition(format!("this group has no other member {}", envelope.from)));
        }
        match self.member_node(envelope.from).and_then(|node| node.directory) {
            Some(admitted) if admitted != envelope.directory => {
                Err(Status::failed_precondition(Error::UnknownDirectory { member: envelope.from }.to_string()))
            }
            _ => Ok(()),
        }
    }

    fn member_node(&self, member: MemberId) -> Option<MemberNode> {
        self.raft.metrics().borrow_watched().membership_config.membership().get_node(&member).cloned()
    }

    fn check_takes_part(&self) -> Result<(), Status> {
        if !self.may_vote.load(Ordering::Acquire) {
            return Err(Status::unavailable("this member is still asking the others whether it may take part"));
        }
        // P37 (sick servers): a disabled member may forget at a restart what it confirms now, or its disk hangs and messages would pile up.
        if let Some(why) = self.health.disabling() {
            return Err(Status::unavailable(why));
        }
        Ok(())
    }

    /// Decodes and checks a message whose answer counts in elections and commits.
    fn open<T: DeserializeOwned>(&self, request: &Request<RaftBody>) -> Result<(Envelope<()>, T), Status> {
        self.check_takes_part()?;
        let body = request.get_ref();
        let (envelope, content) = Envelope::from_wire(body).map_err(|error| malformed(&error))?.split();
        check_caller(request, envelope.from)?;
        self.check(body, &envelope)?;
        // Members that were admitted later have their directory in the list of members. If such a member is not in the list yet,
        // any sender could claim its ID, so the directory is not recorded.
        let is_founder = self.identity.other_founders().any(|(member, _)| member == envelope.from);
        let is_listed = || self.member_node(envelope.from).is_some_and(|node| node.directory.is_none());
        if is_founder || is_listed() {
            let met = self.identity.meet(envelope.from, envelope.directory);
            met.map_err(|error| Status::failed_precondition(error.to_string()))?;
        }
        Ok((envelope, content))
    }

    /// What openraft knows now, to check a message against it.
    async fn known(&self) -> Result<Known, Status> {
        let state = self.raft.with_raft_state(|state| (*state.vote_ref(), state.local_committed().copied())).await;
        let (vote, committed) = state.map_err(stopped)?;
        Ok(Known { vote, committed, last_log: self.log.last_id() })
    }

    async fn check_entries(&self, request: Request<RaftBody>) -> Result<Checked, Status> {
        let (envelope, mut content): (_, AppendEntriesRequest<GroupTypes>) = self.open(&request)?;
        let mut known = std::pin::pin!(self.known());
        let known = match tokio::time::timeout(BLOCKED_AFTER, &mut known).await {
            Ok(known) => known,
            Err(_) => {
                self.newer_leader.send_replace(Some((content.vote.leader_id.term, envelope.from)));
                known.await
            }
        };
        known?.check_append(envelope.from, &content).map_err(|error| refused(&error))?;
        content.leader_commit = commit_within(&content, |index| self.log.id_at(index));
        Ok((envelope, content))
    }

    async fn store_entries(&self, (envelope, content): Checked) -> Result<Response<RaftBody>, Status> {
        let answer = self.raft.append_entries(content).await.map_err(stopped)?;
        self.note_begun()?;
        self.reply(&envelope, Answer::Ok(AppendReply::from(answer)))
    }

    /// Records durably that this member has a log, before others rely on it. If the log is lost later, the member
    /// notices.
    fn note_begun(&self) -> Result<(), Status> {
        if self.identity.has_begun() || self.log.is_new() {
            return Ok(());
        }
        self.identity.set_begun().map_err(|error| Status::internal(error.to_string()))
    }

    fn reply<A: Serialize>(&self, to: &Envelope<()>, content: A) -> Result<Response<RaftBody>, Status> {
        self.reply_as(self.identity.member(), to, content)
    }

    fn reply_as<A: Serialize>(
        &self,
        member: MemberId,
        to: &Envelope<()>,
        content: A,
    ) -> Result<Response<RaftBody>, Status> {
        let envelope = Envelope { from: member, directory: self.identity.directory_id(), to: to.from, content };
        let body = envelope.to_wire(self.identity.cluster(), self.levels.own());
        body.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }
}

/// In an encrypted cluster, a member can only speak for itself.
fn check_caller(request: &Request<RaftBody>, from: MemberId) -> Result<(), Status> {
    let Some(principal) = request.extensions().get::<Principal>() else { return Ok(()) };
    match principal.connection() {
        Caller::Unsecured => Ok(()),
        Caller::Viewleader(member) if *member == from => Ok(()),
        caller => {
            let why = format!("{caller} can't speak for viewleader {from}");
            principal.log_denial(&why);
            Err(Status::permission_denied(why))
        }
    }
}

/// openraft has stopped, so this member is about to end.
fn stopped(why: impl std::error::Error) -> Status {
    Status::unavailable(why.to_string())
}

fn malformed(error: &CodecError) -> Status {
    refused(&format!("invalid message from a member: {error}"))
}

/// Counts and refuses an invalid message, which then does not reach openraft.
fn refused(why: &impl ToString) -> Status {
    metrics::counter!("viewleader_invalid_messages_total").increment(1);
    Status::invalid_argument(why.to_string())
}

#[tonic::async_trait]
impl RaftMethods for PeerService {
    type AppendStreamStream = BoxStream<'static, Result<RaftBody, Status>>;

    async fn append_entries(&self, request: Request<RaftBody>) -> Result<Response<RaftBody>, Status> {
        self.store_entries(self.check_entries(request).await?).await
    }

    /// The messages are checked and handed to openraft in order. None waits until the one before is on disk.
    async fn append_stream(
        &self,
        request: Request<Streaming<RaftBody>>,
    ) -> Result<Response<Self::AppendStreamStream>, Status> {
        let (_, extensions, messages) = request.into_parts();
        let (service, mut role) = (Arc::new(self.clone()), self.raft.server_metrics());
        // An open stream would hold up the end of the server.
        let raft_stopped = async move { while role.changed().await.is_ok() {} };
        let storing = messages.take_until(raft_stopped).then(move |message| {
            let request = message.map(|body| Request::from_parts(Default::default(), extensions.clone(), body));
            let service = service.clone();
            let checking = async move { Ok::<_, Status>((service.check_entries(request?).await?, service)) };
            checking.map(|checked| async {
                let (checked, service) = checked?;
                service.store_entries(checked).await.map(Response::into_inner)
            })
        });
        Ok(Response::new(storing.buffered(STORING_MAX).boxed()))
    }

    async fn vouch(&self, _: Request<LeaderVoucherRequest>) -> Result<Response<RaftBody>, Status> {
        self.check_takes_part()?;
        let to_any =
            Envelope { from: ANY_MEMBER, directory: self.identity.directory_id(), to: ANY_MEMBER, content: () };
        self.reply(&to_any, self.known().await?.vote)
    }

    async fn pre_vote(&self, request: Request<RaftBody>) -> Result<Response<RaftBody>, Status> {
        let (envelope, PreVote { last_log }) = self.open(&request)?;
        let state = PreVoteState::now(&self.raft, &self.log).await.map_err(Status::unavailable)?;
        self.reply(&envelope, PreVoteReply { granted: state.would_vote_for(last_log) })
    }

    async fn vote(&self, request: Request<RaftBody>) -> Result<Response<RaftBody>, Status> {
        let (envelope, content): (_, Candidacy) = self.open(&request)?;
        self.known().await?.check_vote(envelope.from, &content).map_err(|error| refused(&error))?;
        let _voting = self.voting.lock().await;
        let answer = self.raft.vote(content.into()).await.map_err(stopped)?;
        self.note_begun()?;
        self.reply(&envelope, Answer::Ok(answer))
    }

    async fn install_snapshot(&self, request: Request<RaftBody>) -> Result<Response<RaftBody>, Status> {
        let (envelope, content): (_, SnapshotChunk) = self.open(&request)?;
        let known = self.known().await?;
        known.check_snapshot(envelope.from, &content).map_err(|error| refused(&error))?;
        let vote = content.vote;
        // Installing an outdated snapshot has no effect, but the answer contains the present vote.
        let assembled = if vote < known.vote { Ok(None) } else { self.snapshot.lock().await.add(content) };
        let answer = match assembled {
            Ok(None) => Ok(known.vote),
            Ok(Some(snapshot)) => Ok(self.raft.install_full_snapshot(vote, snapshot).await.map_err(stopped)?.vote),
            Err(ChunkRefused::Mismatch(mismatch)) => Err(Declined::Chunk(mismatch)),
            Err(invalid @ ChunkRefused::Invalid(_)) => return Err(refused(&invalid)),
        };
        self.note_begun()?;
        self.reply(&envelope, answer)
    }

    async fn moved(&self, request: Request<RaftBody>) -> Result<Response<RaftBody>, Status> {
        let body = request.get_ref();
        let (envelope, moved) = Envelope::<Moved>::from_wire(body).map_err(|error| malformed(&error))?.split();
        let envelope = Envelope { to: self.identity.member(), ..envelope };
        check_caller(&request, envelope.from)?;
        self.check(body, &envelope)?;
        check_address(&moved.address).map_err(|why| refused(&why))?;
        if cluster_from_wire(&body.cluster).ok() != Some(self.identity.cluster()) || !self.identity.has_begun() {
            return Err(Status::failed_precondition("this member does not belong to the sender's cluster yet"));
        }
        let noted = self.identity.meet(envelope.from, envelope.directory);
        let noted = noted.and_then(|()| self.identity.set_moved(envelope.from, moved.address));
        noted.map_err(|error| Status::failed_precondition(error.to_string()))?;
        self.reply(&envelope, Moved { address: self.identity.address().to_owned() })
    }

    async fn hello(&self, request: Request<RaftBody>) -> Result<Response<RaftBody>, Status> {
        let body = request.get_ref();
        let (envelope, hello) = Envelope::<Hello>::from_wire(body).map_err(|error| malformed(&error))?.split();
        check_caller(&request, envelope.from)?;
        let initialized = self.raft.is_initialized().await;
        let initialized = initialized.map_err(stopped)?;
        let theirs = cluster_from_wire(&body.cluster).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let is_same_group = theirs == self.identity.cluster() && theirs != ClusterId::NONE;
        if !is_same_group && self.identity.founders().is_empty() {
            return Err(Status::failed_precondition(format!(
                "this is member {} of the running cluster {}; start with --join to enter it",
                self.identity.member(),
                self.identity.cluster()
            )));
        }
        if !is_same_group && hello.peers != self.identity.founders() {
            // With different lists, the member IDs differ too. Answer under the expected ID, so that the asking member
            // can compare the lists and report the difference.
            return self.reply_as(envelope.to, &envelope, self.hello_reply(None, initialized));
        }
        self.check(body, &envelope)?;
        let met_you_as = self.identity.met(envelope.from);
        if met_you_as.is_none() {
            let met = self.identity.meet(envelope.from, envelope.directory);
            met.map_err(|error| Status::internal(error.to_string()))?;
        }
        self.reply(&envelope, self.hello_reply(met_you_as, initialized))
    }
}
