//! Why a call fails. Clients recognise etcd's errors by their code and their exact text.

use tonic::Code;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    #[error("etcdserver: key not found")]
    KeyNotFound,
    #[error("etcdserver: value is provided")]
    ValueProvided,
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    #[error("etcdserver: too many operations in txn request")]
    TooManyOperations,
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    #[error("etcdserver: invalid sort option")]
    InvalidSort,
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    #[error("etcdserver: too large lease TTL")]
    TtlTooLarge,
    #[error("etcdserver: request is too large")]
    RequestTooLarge,
    #[error("grpc: received message larger than max ({bytes} vs. {bytes_max})")]
    MessageTooLarge { bytes: usize, bytes_max: usize },
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    AuthenticationFailed,
    #[error("etcdserver: authentication is not enabled")]
    AuthenticationOff,
    #[error("etcdserver: invalid auth token")]
    InvalidAuthToken,
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    #[error("etcdserver: root user does not exist")]
    NoRootUser,
    #[error("etcdserver: root user does not have root role")]
    NoRootRole,
    #[error("etcdserver: user name already exists")]
    UserExists,
    #[error("etcdserver: user name not found")]
    UserNotFound,
    #[error("etcdserver: role name already exists")]
    RoleExists,
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    #[error("etcdserver: role name is empty")]
    RoleEmpty,
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    #[error("etcdserver: invalid auth management")]
    InvalidManagement,
    #[error("etcdserver: no leader")]
    NoLeader,
    /// A write may or may not take effect.
    #[error("etcdserver: request timed out")]
    Timeout,
    /// [`Refusal::LeaseNotFound`], with the code that the Lock and Election services give it.
    #[error("etcdserver: requested lease not found")]
    SessionNotFound,
    #[error("mutex: session is expired")]
    PlaceLost,
    #[error("election: not leader")]
    NotElected,
    #[error("election: no leader")]
    NobodyElected,
    #[error("\"leader\" field must be provided")]
    LeaderMissing,
    #[error("unknown service")]
    UnknownService,

    #[error("the transaction reads the same keys too often; split it")]
    TooMuchWork,
    #[error(
        "the front has no memory left for this namespace; compact it, delete keys, or give the fronts more --memory"
    )]
    NoMemory,
    #[error(
        "the storage nodes have no disk space left, so nothing can be written; an operator sees why in: dhtctl status"
    )]
    StoreFull,
    #[error("this namespace has too many connections at this front; close some, or use another front")]
    TooManyConnections,
    #[error("{0}; an operator issues certificates with: dhtctl namespace credentials")]
    Uncertified(&'static str),
    #[error("the request is malformed: {0}")]
    Malformed(String),
    #[error("Ringleader's etcd front does not support {0}; see docs/build/etcd.md")]
    Unimplemented(String),
    /// An operator has to act.
    #[error("{0}")]
    Unusable(String),
}

impl Refusal {
    pub(crate) fn malformed(why: impl std::fmt::Display) -> Refusal {
        Refusal::Malformed(format!("{:.200}", why.to_string()))
    }

    /// Whether the same request may succeed a little later.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, Refusal::Timeout | Refusal::NoLeader | Refusal::TooManyRequests | Refusal::StoreFull)
    }

    pub fn code(&self) -> Code {
        use Refusal::*;
        match self {
            EmptyKey | KeyNotFound | ValueProvided | LeaseProvided | TooManyOperations | DuplicateKey | InvalidSort
            | RequestTooLarge | UserEmpty | AuthenticationFailed | RoleEmpty | PermissionNotGiven
            | InvalidManagement | Malformed(_) => Code::InvalidArgument,
            Compacted | FutureRevision | TtlTooLarge => Code::OutOfRange,
            NoSpace
            | StoreFull
            | NoMemory
            | MessageTooLarge { .. }
            | TooManyRequests
            | TooManyConnections
            | TooMuchWork => Code::ResourceExhausted,
            LeaseNotFound | UnknownService => Code::NotFound,
            SessionNotFound | PlaceLost | NotElected | NobodyElected | LeaderMissing => Code::Unknown,
            NoRootUser | NoRootRole | UserExists | UserNotFound | RoleExists | RoleNotFound | RoleNotGranted
            | PermissionNotGranted | LeaseExists | AuthenticationOff | Unusable(_) => Code::FailedPrecondition,
            InvalidAuthToken => Code::Unauthenticated,
            PermissionDenied | Uncertified(_) => Code::PermissionDenied,
            NoLeader | Timeout => Code::Unavailable,
            Unimplemented(_) => Code::Unimplemented,
        }
    }
}
