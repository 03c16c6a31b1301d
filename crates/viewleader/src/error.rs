//! Why a viewleader could not start, or had to end. Each error is one line for the person who started it: what failed,
//! where, and what to do next.

use daemon::Exit;
use std::path::PathBuf;
use types::ClusterId;

/// The advice for a member with damaged files. Restoring an older copy of them is no option: it would lack votes and entries.
const REJOIN: &str = "remove this member (dhtctl leaders remove) and start it with --join and an empty --data-dir";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Setting(String),
    #[error(transparent)]
    Daemon(#[from] daemon::Error),
    #[error(transparent)]
    Log(#[from] wal::WalError),
    /// The data directory has been used, but its log is missing.
    #[error(
        "the log in {} is missing. It contains the votes of member {member}, which can't take part without them: check \
         the mount, or remove the member (dhtctl leaders remove {member}) and start with --join and an empty --data-dir",
        path.display()
    )]
    LogLost { path: PathBuf, member: u64 },
    #[error("the log in {} {what}; {REJOIN}", path.display())]
    LogIncomplete { path: PathBuf, what: String },
    /// P2 (durable before answered): a write or fsync of the log failed while the member was running.
    #[error("{0}")]
    LogFailed(String),
    /// The identity file is damaged, or was written by a newer version.
    #[error("cannot read {}: {reason}; start the version that wrote it, or {REJOIN}", path.display())]
    Identity { path: PathBuf, reason: String },
    /// The data directory was created with other `--peers`, or for another member of that list.
    #[error(
        "the data directory {} belongs to member {member} of --peers {stored}; start without --peers, with the original --peers \
         and --advertise, or with --addresses-changed if the members have moved",
        path.display()
    )]
    PeersChanged { path: PathBuf, stored: String, member: u64 },
    /// The other members know this one at another address.
    #[error(
        "the data directory {} belongs to member {member} at {address}, not at {advertise}; start with --advertise {address}, \
         or with --addresses-changed if the member has moved",
        path.display()
    )]
    AddressChanged { path: PathBuf, member: u64, address: String, advertise: String },
    /// The members in `--join` belong to another cluster than the data directory.
    #[error(
        "the data directory {} belongs to cluster {ours}, but {address} belongs to cluster {theirs}; start without --join to \
         continue in the directory's own cluster, or with an empty --data-dir to join the other one",
        path.display()
    )]
    OtherGroup { path: PathBuf, ours: ClusterId, address: String, theirs: ClusterId },
    #[error(
        "this viewleader would found an encrypted cluster, but its identity directory has no authority.json; for a new cluster, copy \
         that file to every viewleader in --peers, or make new certificates (dhtctl cert init, or delete the chart's secret \
         ringleader-identity); to enter a running cluster, start with --join"
    )]
    NoAuthority,
    #[error("the group does not admit this member: {0}")]
    JoinRefused(String),
    #[error(transparent)]
    OldServer(#[from] wire::old_servers::OldServer),
    /// The group has removed this member.
    #[error(
        "member {member} was removed from this group, according to {reporter}. Its data directory can't be used any more: to \
         return, start with --join and an empty --data-dir"
    )]
    Removed { member: u64, reporter: String },
    /// Another member was started with other `--peers`.
    #[error(
        "{peer} was started with --peers {theirs}, but this member with {ours}; start every member with the same list"
    )]
    PeersDiffer { peer: String, theirs: String, ours: String },
    /// This member has lost its data directory, and another member remembers it.
    #[error(
        "member {member} has another data directory than before, according to {reporter}. With a new one, it could vote a second \
         time: check --data-dir and its mount, or remove the member (dhtctl leaders remove {member}) and start with --join instead \
         of --peers"
    )]
    DirectoryReplaced { member: u64, reporter: String },
    /// Another member has lost its data directory.
    #[error(
        "member {member} has another data directory than before. It has lost its votes and can't take part: check its \
         --data-dir and the mount, or remove the member (dhtctl leaders remove {member})"
    )]
    UnknownDirectory { member: u64 },
    #[error("cannot use the snapshot {}: {reason}; {REJOIN}", path.display())]
    Snapshot { path: PathBuf, reason: String },
    #[error("the system provides no random numbers: {0}")]
    Random(String),
    #[error("this viewleader has no certificate: {0}")]
    Certificate(#[from] tls::Error),
    #[error("the gRPC server failed: {0}")]
    Server(#[from] tonic::transport::Error),
    /// openraft has stopped, because of a failed disk or a bug.
    #[error("the viewleader's Raft core has stopped: {0}; start the process again")]
    Raft(String),
}

impl Error {
    /// The exit code of a process that ends with this error.
    pub fn exit(&self) -> Exit {
        match self {
            Error::Daemon(error) => error.exit(),
            Error::Setting(_)
            | Error::NoAuthority
            | Error::PeersChanged { .. }
            | Error::PeersDiffer { .. }
            | Error::AddressChanged { .. }
            | Error::OtherGroup { .. } => Exit::Usage,
            Error::DirectoryReplaced { .. }
            | Error::UnknownDirectory { .. }
            | Error::LogLost { .. }
            | Error::JoinRefused(_)
            | Error::OldServer(_)
            | Error::Removed { .. } => Exit::Denied,
            Error::Log(_)
            | Error::LogIncomplete { .. }
            | Error::LogFailed(_)
            | Error::Identity { .. }
            | Error::Snapshot { .. }
            | Error::Random(_)
            | Error::Certificate(_)
            | Error::Server(_)
            | Error::Raft(_) => Exit::Unavailable,
        }
    }
}
