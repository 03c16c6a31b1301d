//! Why a storage node does not start, or ends: one line each, for the person who runs it.

use daemon::{Exit, Failure};
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Daemon(#[from] daemon::Error),
    /// The write-ahead log is damaged or failed. P2 (durable before answered): it is never retried.
    #[error(transparent)]
    Wal(#[from] wal::WalError),
    #[error(transparent)]
    Engine(#[from] engine::EngineError),
    #[error("{flag}: invalid address `{address}`; write it as HOST:PORT")]
    BadAddress { flag: &'static str, address: String },
    #[error("{0}")]
    BadSetting(String),
    /// The identity file or the file `first-numbers` is damaged.
    #[error("cannot use {}: {reason}; start with an empty --data-dir to join as a new node", path.display())]
    Identity { path: PathBuf, reason: String },
    /// The file with the cluster's users is damaged.
    #[error("cannot use {}: {reason}; delete it while a viewleader runs, which then sends the users again", path.display())]
    Users { path: PathBuf, reason: String },
    /// The data directory holds parts of different nodes, or of different times.
    #[error("cannot use the data directory {}: {reason}; keep it for inspection, and start with an empty --data-dir to join as a new node", path.display())]
    MixedDirectory { path: PathBuf, reason: String },
    /// The directory of a stopped node can't be read.
    #[error("cannot read {}: {reason}; nothing was changed; leave this directory out", path.display())]
    Unreadable { path: PathBuf, reason: String },
    /// The viewleaders refuse this node for good.
    #[error("the viewleaders refuse this node: {0}")]
    Refused(String),
    #[error(transparent)]
    OldServer(#[from] wire::old_servers::OldServer),
    /// P32 (stale copies).
    #[error("the data directory {path} is a stale copy: it lacks changes that this node had confirmed to the server at {server}; use the newest directory, or start with an empty --data-dir to join as a new node; only if nothing newer exists, run `dhtctl recover --stale-copy {path}`", path = path.display())]
    StaleCopy { path: PathBuf, server: String },
    #[error("{0} was removed from the cluster; start with an empty --data-dir to join as a new node")]
    Removed(types::NodeId),
    /// The operating system refused something.
    #[error("cannot {action}: {reason}; check the limits of this account")]
    System { action: &'static str, reason: String },
    #[error("cannot serve on {address}: {reason}; check the network of this machine")]
    Serve { address: String, reason: String },
    /// Something happened that should be impossible.
    #[error("a bug: {0}; please report it")]
    Bug(String),
}

impl Error {
    /// The exit code of a process that ends with this error.
    pub fn exit(&self) -> Exit {
        match self {
            Error::Daemon(error) => error.exit(),
            Error::BadAddress { .. } | Error::BadSetting(_) => Exit::Usage,
            Error::Refused(_) | Error::OldServer(_) | Error::StaleCopy { .. } | Error::Removed(_) => Exit::Denied,
            Error::Bug(_) => Exit::Bug,
            Error::Wal(_)
            | Error::Engine(_)
            | Error::Identity { .. }
            | Error::Users { .. }
            | Error::Unreadable { .. }
            | Error::MixedDirectory { .. }
            | Error::System { .. }
            | Error::Serve { .. } => Exit::Unavailable,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::new(error.exit(), error.to_string())
    }
}
