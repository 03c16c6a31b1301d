//! Error codes sent between processes. Programs act on the code; people read the message that comes with it.

use serde::{Deserialize, Serialize};

/// The reason why a request failed. The numbers are part of the protocol: never reuse one.
///
/// P29 (honest outcomes): every code except [`ErrorCode::Unknown`] promises that this attempt had no effect and never
/// will.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[repr(u16)]
pub enum ErrorCode {
    /// The request may or may not take effect: the deadline passed, or the primary was deposed, after the request had
    /// been appended to the log.
    Unknown = 1,
    /// This node is not the partition's primary. The view names the primary.
    NotPrimary = 2,
    /// The primary has no quorum or is still taking over. Try again.
    Unavailable = 3,
    /// Too many requests are waiting on this node. Try again later.
    Overloaded = 4,
    /// The deadline passed before the request was started.
    DeadlineExceeded = 5,
    /// P28 (request IDs): the request is older than the partition's memory of answers, so it might be a retry of a
    /// request that has already been carried out.
    StampTooOld = 6,
    /// A key, a value or the request exceeds a limit. The message says which.
    Invalid = 7,
    /// The message was meant for another cluster.
    WrongCluster = 8,
    /// The node is shutting down.
    ShuttingDown = 9,
    /// The partition's data on this node is damaged and out of service.
    Damaged = 10,
    /// The cluster has no partition map yet because too few storage nodes have registered.
    NotBootstrapped = 11,
    /// The viewleader group has no leader at the moment.
    NoLeader = 12,
    /// The cluster's rules do not allow the request. The message says why.
    Refused = 13,
    /// A bug in the server. The message says where.
    Internal = 14,
    /// Another transaction is using one of the keys. Nothing was changed; try again shortly.
    Conflict = 20,
    /// Too many of the partition's replicas are on disks that are nearly full. Reads and deletes still work. Trying again
    /// only helps after somebody has made room.
    DiskFull = 21,
    /// The snapshot has ended: a partition has begun a new term, or its node had no memory for the old values. Open another one.
    SnapshotLost = 22,
}

impl ErrorCode {
    /// Every code.
    pub const ALL: [ErrorCode; 17] = [
        ErrorCode::Unknown,
        ErrorCode::NotPrimary,
        ErrorCode::Unavailable,
        ErrorCode::Overloaded,
        ErrorCode::DeadlineExceeded,
        ErrorCode::StampTooOld,
        ErrorCode::Invalid,
        ErrorCode::WrongCluster,
        ErrorCode::ShuttingDown,
        ErrorCode::Damaged,
        ErrorCode::NotBootstrapped,
        ErrorCode::NoLeader,
        ErrorCode::Refused,
        ErrorCode::Internal,
        ErrorCode::Conflict,
        ErrorCode::DiskFull,
        ErrorCode::SnapshotLost,
    ];

    /// The code's number in messages.
    pub fn number(self) -> u32 {
        self as u32
    }

    /// The code with this number. Unknown numbers, from a later version, become [`ErrorCode::Unknown`], which promises
    /// nothing.
    pub fn from_number(number: u32) -> ErrorCode {
        ErrorCode::ALL.into_iter().find(|code| code.number() == number).unwrap_or(ErrorCode::Unknown)
    }

    /// Whether the same request may succeed when it is sent again, to this node or to the primary.
    pub fn is_retryable(self) -> bool {
        use ErrorCode::{NoLeader, NotBootstrapped, NotPrimary, Overloaded, ShuttingDown, Unavailable, Unknown};
        matches!(self, Unknown | NotPrimary | Unavailable | Overloaded | ShuttingDown | NotBootstrapped | NoLeader)
            || matches!(self, ErrorCode::Damaged | ErrorCode::Conflict)
    }
}
