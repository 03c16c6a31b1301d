//! The messages between members. Each names its sender, the sender's data directory, and the receiver.

use super::codec::{self, CodecError};
use super::group_types::LogId;
use crate::identity::{DirectoryId, MemberId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use types::ClusterId;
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
    pub(super) fn to_wire(&self, cluster: ClusterId) -> Result<RaftBody, CodecError> {
        let cluster = if cluster == ClusterId::NONE { bytes::Bytes::new() } else { cluster_to_wire(cluster) };
        Ok(RaftBody { cluster, body: codec::encode(self)?.into() })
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

/// The present address of the sender. It is also the answer.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Moved {
    pub(super) address: String,
}

/// The receiver of a message to whichever member has an address.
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
