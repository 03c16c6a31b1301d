//! Errors: why a request was not done, or why its outcome is unknown.

use types::{ErrorCode, FencingToken};

/// Why a call has no result. Each message is one line for people.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// No viewleader can be reached.
    #[error("no viewleader answers at {addresses}: {why}; start one or check --leaders")]
    NoViewleader {
        /// All addresses that were tried.
        addresses: String,
        /// Why one of them failed.
        why: String,
    },
    /// Something else listens at a given address.
    #[error("{address} is not the gRPC address of a viewleader or storage node; check --leaders")]
    NotAServer {
        /// `HOST:PORT`.
        address: String,
    },
    /// Viewleaders answer, but none can do what was asked, for example because they have no leader.
    #[error("the viewleaders at {addresses} can't help: {why}; see dhtctl status")]
    ViewleaderUnavailable {
        /// All addresses that were tried.
        addresses: String,
        /// What one of them answered.
        why: String,
    },
    /// Partitions have not been assigned yet, because storage nodes are missing.
    #[error("the cluster is not ready: {registered} of {expected} storage nodes have registered; start the others")]
    NotBootstrapped {
        /// How many have registered.
        registered: u32,
        /// How many must register first.
        expected: u32,
    },
    /// The request exceeds a limit. It was not sent.
    #[error("{0}")]
    Invalid(String),
    /// The request had no effect and never will. It can be sent again.
    #[error("not done: {message}")]
    NotDone {
        /// The reason, for programs.
        code: ErrorCode,
        /// The reason, for people.
        message: String,
    },
    /// The request may have taken effect, or may still do so (P29, honest outcomes).
    #[error("outcome unknown: {message}; read the key to find out")]
    Unknown {
        /// Why it is unknown.
        message: String,
    },
    /// A watch can't continue exactly: the changes that it needs are no longer kept, or its cursor is of another cluster or of a
    /// history that the cluster has lost. Read the keys again.
    #[error("{message}")]
    Compacted {
        /// Why, and what to do.
        message: String,
    },
    /// The fencing token is outdated: the client does not hold the lock any more. Nothing was changed.
    #[error("denied: the lock is no longer held with fencing token {}; the newest known token is {}", token.0, newest.0)]
    Fenced {
        /// The token of the request.
        token: FencingToken,
        /// The newest token that the partition knows of.
        newest: FencingToken,
    },
    /// A change of a lease or lock, or an operator's order, may have taken effect, or may still do so. It is safe to repeat.
    #[error("outcome unknown: {message}")]
    CoordinationUnknown {
        /// Why it is unknown, and how to find out.
        message: String,
    },
    /// Another client holds the lock.
    #[error("held by {holder}")]
    Held {
        /// The name of that client.
        holder: String,
    },
    /// The lease has ended, or could not be renewed in time.
    #[error("{message}")]
    LeaseGone {
        /// Which lease, and what follows.
        message: String,
    },
    /// An option is invalid, for example an address.
    #[error("{0}")]
    Usage(String),
}

impl Error {
    /// The error for a request that one of the checks of its limits has refused.
    pub(crate) fn invalid(why: impl std::fmt::Display) -> Error {
        Error::Invalid(why.to_string())
    }

    /// Whether the same call can be made again without the risk that it takes effect twice.
    pub fn is_safe_to_retry(&self) -> bool {
        !matches!(self, Error::Unknown { .. })
    }
}

/// What happened to a request that got no answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UnansweredCause {
    /// The connection could not be established.
    Refused,
    /// The connection ended while the request was waiting.
    Broken,
    /// The deadline has passed.
    TimedOut,
    /// A new view names another primary for the partition.
    Moved,
}

/// A request that was given to a node's stream and got no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{address}: {why}")]
pub struct Unanswered {
    /// The node's address.
    pub address: String,
    /// The reason, for programs.
    pub cause: UnansweredCause,
    /// Whether the node may have received the request. If not, the request has no effect and never will.
    pub may_have_arrived: bool,
    /// The reason, for people.
    pub why: String,
}
