//! The messages between members. Each names its sender, the sender's data directory, and the receiver.
//!
//! Members of different releases work in one group, so the encodings never change: see `format_tests`. They name fields and
//! variants by their position. openraft's own types are sent only where they have that encoding.

use super::codec::{self, CodecError};
use super::group_types::{GroupTypes, LogId, Membership, Meta, Vote};
use crate::identity::{DirectoryId, MemberId};
use openraft::raft::{AppendError, AppendResult, VoteRequest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use types::{ClusterId, ProtocolLevel};
use wire::convert::cluster_to_wire;
use wire::v1::RaftBody;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Envelope<T> {
    pub(super) from: MemberId,
    pub(super) directory: DirectoryId,
    pub(super) to: MemberId,
    pub(super) content: T,
}

impl<T> Envelope<T> {
    /// Separates the content from the sender and receiver, which are needed for the answer.
    pub(super) fn split(self) -> (Envelope<()>, T) {
        let Envelope { from, directory, to, content } = self;
        (Envelope { from, directory, to, content: () }, content)
    }
}

impl<T: Serialize> Envelope<T> {
    pub(super) fn to_wire(&self, cluster: ClusterId, level: ProtocolLevel) -> Result<RaftBody, CodecError> {
        let cluster = if cluster == ClusterId::NONE { bytes::Bytes::new() } else { cluster_to_wire(cluster) };
        Ok(RaftBody { cluster, body: codec::encode(self)?.into(), protocol_level: level.0 })
    }
}

impl<T: DeserializeOwned> Envelope<T> {
    pub(super) fn from_wire(body: &RaftBody) -> Result<Envelope<T>, CodecError> {
        codec::decode(&body.body)
    }
}

/// Asks a member who it is. Sent before a group begins, and for the status.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    /// The sender's `--peers`.
    pub(super) peers: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HelloReply {
    /// The answering member's `--peers`.
    pub(crate) peers: Vec<String>,
    pub(crate) name: String,
    /// Whether its log has begun.
    pub(crate) initialized: bool,
    /// The data directory of the asking member, as the answering one knows it from their first contact; `None` if this
    /// is the first contact.
    pub(crate) met_you_as: Option<DirectoryId>,
    /// `leader`, `follower` and so on.
    pub(crate) role: String,
    pub(crate) raft_term: u64,
    pub(crate) last_applied: u64,
}

/// Announces the present address of the sender. The answer has the same type.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Moved {
    pub(super) address: String,
}

/// The receiver ID of a message that is meant for whichever member answers at the address.
pub(super) const ANY_MEMBER: MemberId = 0;

/// Asks a member whether it would vote for the sender.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct PreVote {
    /// The last entry in the sender's log.
    pub(super) last_log: Option<LogId>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct PreVoteReply {
    pub(super) granted: bool,
}

/// Asks a member for its vote.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Candidacy {
    pub(super) vote: Vote,
    /// The last entry in the sender's log.
    pub(super) last_log: Option<LogId>,
}

impl From<Candidacy> for VoteRequest<GroupTypes> {
    fn from(candidacy: Candidacy) -> VoteRequest<GroupTypes> {
        VoteRequest::new(candidacy.vote, candidacy.last_log)
    }
}

/// The answer to entries, or to a heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum AppendReply {
    /// All entries are on disk.
    Stored,
    /// No release sends this. It keeps the positions of the later variants.
    Unused,
    /// The log lacks the entry before the first one.
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult<GroupTypes>> for AppendReply {
    fn from(result: AppendResult<GroupTypes>) -> AppendReply {
        match result {
            Ok(_) => AppendReply::Stored,
            Err(AppendError::Conflict { .. }) => AppendReply::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendReply::HigherVote(vote),
        }
    }
}

impl AppendReply {
    /// The result for openraft, if the request had the entries after `previous`, up to `last`. `None` if this reply can't belong
    /// to that request.
    pub(super) fn result(self, previous: Option<LogId>, last: Option<LogId>) -> Option<AppendResult<GroupTypes>> {
        match self {
            AppendReply::Stored => Some(Ok(last)),
            AppendReply::Unused => None,
            AppendReply::Conflict => previous.map(|log_id| Err(AppendError::Conflict { log_id, hint: None })),
            AppendReply::HigherVote(vote) => Some(Err(AppendError::HigherVote(vote))),
        }
    }
}

/// Says what a snapshot contains, in messages and on disk.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SnapshotLabel {
    pub(super) last_log: Option<LogId>,
    pub(super) membership: Membership,
    /// Tells the chunks of different snapshots apart.
    pub(super) id: String,
}

impl From<Meta> for SnapshotLabel {
    fn from(meta: Meta) -> SnapshotLabel {
        let (term, index) = meta.last_log_id.map_or((0, 0), |id| (id.leader_id.term, id.index));
        SnapshotLabel { last_log: meta.last_log_id, membership: meta.last_membership, id: format!("{term}-{index}") }
    }
}

impl From<SnapshotLabel> for Meta {
    fn from(label: SnapshotLabel) -> Meta {
        Meta { last_log_id: label.last_log, last_membership: label.membership }
    }
}

/// A part of a snapshot. The answer is the receiver's vote.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SnapshotChunk {
    pub(super) vote: Vote,
    pub(super) label: SnapshotLabel,
    pub(super) offset: u64,
    pub(super) data: Vec<u8>,
    pub(super) is_last: bool,
}

/// The answer to entries, a [`Candidacy`] or a [`SnapshotChunk`].
pub(super) type Answer<T> = Result<T, Declined>;

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub(super) enum Declined {
    #[error("it lacks earlier chunks of the snapshot")]
    Chunk(ChunkError),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ChunkError {
    /// The chunk does not follow the last one, so the leader begins again. Both fields have a snapshot's ID and an offset.
    OutOfOrder { expected: (String, u64), got: (String, u64) },
}
