//! What a namespace's log and its checkpoints consist of: changes, each after its length.
//!
//! This is a stored format. A change names what was decided, not each key that it affects, so it is never much larger than
//! its request.

use super::state::State;
use crate::api::{DeleteRangeRequest, KeyValue, LeaseGrantRequest, PutRequest};
use prost::{DecodeError, Message, Oneof};

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Change {
    /// The revision of the namespace with this change. All changes of a transaction have the same.
    #[prost(int64, tag = "1")]
    revision: i64,
    #[prost(oneof = "Kind", tags = "2, 3, 4, 5, 6, 7, 8")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum Kind {
    #[prost(message, tag = "2")]
    Put(PutRequest),
    #[prost(message, tag = "3")]
    Delete(DeleteRangeRequest),
    /// Grants or renews a lease.
    #[prost(message, tag = "4")]
    Lease(LeaseGrantRequest),
    #[prost(int64, tag = "5")]
    Revoke(i64),
    #[prost(int64, tag = "6")]
    Compact(i64),
    /// A version of a key, from a checkpoint or from another etcd.
    #[prost(message, tag = "7")]
    Version(KeyValue),
    /// History begins at this revision. Unlike a compaction, it cancels all earlier watchers at once.
    #[prost(int64, tag = "8")]
    Begin(i64),
}

impl Change {
    pub(crate) fn new(revision: i64, kind: Kind) -> Change {
        Change { revision, kind: Some(kind) }
    }

    pub(crate) fn append_to(&self, log: &mut Vec<u8>) {
        self.encode_length_delimited(log).expect("a vector grows");
    }

    pub(crate) fn apply(&self, state: &mut State, now_ms: i64) {
        state.revision = self.revision;
        match &self.kind {
            Some(Kind::Put(put)) => state.put(put),
            Some(Kind::Delete(delete)) => state.delete_range(delete),
            Some(Kind::Lease(lease)) => state.leases.start(lease.id, lease.ttl, now_ms),
            Some(Kind::Revoke(lease)) => state.revoke(*lease),
            Some(Kind::Compact(revision)) => state.keys.compact(*revision),
            Some(Kind::Version(version)) => state.restore(version),
            Some(Kind::Begin(revision)) => {
                state.keys.compact(*revision);
                state.keys.forget_events(*revision);
            }
            None => {}
        }
    }

    /// The changes that turn a new state into this one.
    pub(crate) fn checkpoint(state: &State) -> impl Iterator<Item = Change> {
        let versions = state.keys.history().map(|version| Kind::Version(KeyValue::clone(version)));
        let leases = state.leases.iter().map(|(id, lease)| Kind::Lease(LeaseGrantRequest { id, ttl: lease.ttl_s }));
        versions
            .chain(leases)
            .chain([Kind::Begin(state.keys.compacted())])
            .map(|kind| Change::new(state.revision, kind))
    }
}

/// Applies a log that arrives in pieces of any length.
#[derive(Debug)]
pub(crate) struct Replay {
    state: State,
    /// The beginning of a change.
    rest: Vec<u8>,
}

impl Replay {
    pub(crate) fn new(state: State) -> Replay {
        Replay { state, rest: Vec::new() }
    }

    pub(crate) fn feed(&mut self, piece: &[u8], now_ms: i64) -> Result<(), DecodeError> {
        self.rest.extend_from_slice(piece);
        let mut unread = &self.rest[..];
        loop {
            let mut body = unread;
            let length = prost::decode_length_delimiter(&mut body).ok();
            let Some((change, after)) = length.and_then(|length| body.split_at_checked(length)) else { break };
            Change::decode(change)?.apply(&mut self.state, now_ms);
            unread = after;
        }
        self.rest.drain(..self.rest.len() - unread.len());
        Ok(())
    }

    /// `None` if the log ends within a change.
    pub(crate) fn finish(self) -> Option<State> {
        self.rest.is_empty().then_some(self.state)
    }
}
