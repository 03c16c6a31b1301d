//! Requests that read or change a single key, and their answers.

use crate::expiry::Lifetime;
use crate::ids::{FencingToken, Seq};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::fmt;

/// P28 (request IDs): identifies a write. A retry carries the same ID and gets the first answer instead of writing
/// again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId {
    /// A random number, drawn once per client process.
    pub client: u64,
    /// The client's own count of its requests.
    pub counter: u64,
}

impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}/{}", self.client, self.counter)
    }
}

/// The time at which a client made a request, in milliseconds since 1970. P28 (request IDs): it is only compared with
/// the partition's `forgotten_before`, so wrong clocks cannot break consistency.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Stamp(pub u64);

impl fmt::Debug for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms", self.0)
    }
}

/// A condition that must hold for a write to happen.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub enum Condition {
    /// Always holds.
    #[default]
    None,
    /// The key does not exist.
    Absent,
    /// The key exists.
    Present,
    /// The key exists with this version.
    Version(Seq),
    /// The key exists with exactly this value.
    Value(Bytes),
}

impl Condition {
    /// The size of the value that it compares with.
    pub fn value_bytes(&self) -> usize {
        match self {
            Condition::Value(value) => value.len(),
            _ => 0,
        }
    }
}

/// A write of one key.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Mutation {
    /// The key, 1 to 1,024 bytes.
    pub key: Bytes,
    /// The new value, or a deletion.
    pub kind: MutationKind,
    /// The write only happens if this condition holds.
    pub condition: Condition,
    /// The lock that the client believes it holds. The write is refused if that grant has ended.
    pub fence: Option<Fence>,
}

/// A lock's name and the fencing token of one of its grants.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Fence {
    /// The lock's name, 1 to 255 bytes.
    pub name: Bytes,
    /// The token; never 0.
    pub token: FencingToken,
    /// The tokens of other locks that the client holds too. The request is also refused if one of these grants has ended.
    pub others: Vec<FencingToken>,
}

impl Fence {
    /// The fence of one grant.
    pub fn new(name: impl Into<Bytes>, token: FencingToken) -> Fence {
        Fence { name: name.into(), token, others: Vec::new() }
    }

    /// A fence that holds only while the grants of both do.
    #[must_use]
    pub fn and(mut self, other: &Fence) -> Fence {
        self.others.extend(other.tokens().filter(|token| *token != self.token));
        self.others.sort_unstable();
        self.others.dedup();
        self
    }

    /// The tokens of all its grants.
    pub fn tokens(&self) -> impl Iterator<Item = FencingToken> + '_ {
        std::iter::once(self.token).chain(self.others.iter().copied())
    }
}

/// What a write does to its key.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum MutationKind {
    /// Sets the value.
    Put(Bytes),
    /// Sets a value that is deleted when its lifetime ends, unless the key has been written again by then.
    PutExpiring {
        /// The new value.
        value: Bytes,
        /// When the value expires.
        lifetime: Lifetime,
    },
    /// Deletes the key. If it does not exist, nothing changes and the answer says so.
    Delete,
}

impl MutationKind {
    /// The lifetime of the new value begins now.
    pub fn begin_lifetime(&mut self, now_ms: u64) {
        if let MutationKind::PutExpiring { lifetime, .. } = self {
            lifetime.begin(now_ms);
        }
    }

    /// The lifetime of the new value, if it has one.
    pub fn lifetime(&self) -> Option<Lifetime> {
        if let MutationKind::PutExpiring { lifetime, .. } = self { Some(*lifetime) } else { None }
    }

    /// The new value, or `None` for a deletion.
    pub fn value(&self) -> Option<&Bytes> {
        match self {
            MutationKind::Put(value) | MutationKind::PutExpiring { value, .. } => Some(value),
            MutationKind::Delete => None,
        }
    }
}

/// The answer to a successful write. A retry gets the same answer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct WriteOutcome {
    /// The key's new version. For a deletion, the seq of the deletion.
    pub version: Seq,
    /// Whether the key existed before.
    pub replaced: bool,
}
