//! Records: the items that a partition's state consists of. Clients see their own keys; the other records are
//! bookkeeping.

use crate::ids::Seq;
use bytes::Bytes;

/// The namespace of a record. Clients can only reach [`RecordKind::User`]. The numbers are stored on disk: never reuse
/// one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum RecordKind {
    /// A client's key.
    User = 0,
    /// P28 (request IDs): answers to recent requests. One record holds many.
    Requests = 1,
    /// P25 (prepare and vote): the locks and staged writes of one transaction attempt.
    Prepared = 8,
    /// P26 (the decision): a committed transaction that some participants have not applied yet.
    Decision = 9,
    /// The newest fencing token seen for the lock of this name. The record without a name holds the
    /// [`EndedGrants`](crate::EndedGrants) whose records are deleted.
    Fence = 16,
    /// The lifetime of the key of this name, as an [`Expiry`](crate::Expiry).
    Expiry = 24,
    /// P84 (cursors know their history): the boot IDs of the last two primaries, in one record without a name.
    Boot = 32,
}

impl RecordKind {
    /// Every kind, in ascending order.
    pub const ALL: [RecordKind; 7] = [
        RecordKind::User,
        RecordKind::Requests,
        RecordKind::Prepared,
        RecordKind::Decision,
        RecordKind::Fence,
        RecordKind::Expiry,
        RecordKind::Boot,
    ];

    /// The kind with this number, if there is one.
    pub fn from_number(number: u8) -> Option<RecordKind> {
        RecordKind::ALL.into_iter().find(|kind| *kind as u8 == number)
    }
}

/// The full name of a record within its partition.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RecordKey {
    /// The record's namespace.
    pub kind: RecordKind,
    /// The name within the namespace; for a user's record this is the key.
    pub name: Bytes,
}

impl RecordKey {
    /// The record that holds a client's key.
    pub fn user(key: Bytes) -> RecordKey {
        RecordKey { kind: RecordKind::User, name: key }
    }
}

/// A stored value with its version.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Record {
    /// The seq of the entry that wrote the value. Clients know it as the key's version.
    pub seq: Seq,
    /// The bytes as the client wrote them.
    pub value: Bytes,
}
