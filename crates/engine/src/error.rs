//! What can go wrong in an engine, and what its owner does about it.

use crate::{EngineKind, Keyspace, NAME_BYTES_MAX, VALUE_BYTES_MAX};
use std::io;
use std::path::PathBuf;
use types::EntryId;

/// Why an engine rejected a call or failed.
///
/// A *deterministic* error happens on every replica that makes the same calls. The others belong to this node.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// Stored data can't be trusted. With a keyspace, only that partition goes out of service (P3, damage). Without
    /// one, the whole store does: [`quarantine`](crate::quarantine) it and rebuild it from other replicas. After that,
    /// the engine answers every call with this error. Not deterministic.
    #[error("the store{} is corrupt: {what}; it won't be used; quarantine it, and its data is rebuilt from other replicas", of(.keyspace))]
    Corrupt {
        /// The affected keyspace, if known.
        keyspace: Option<Keyspace>,
        /// What was found, and where.
        what: String,
    },
    /// A read, write or fsync failed, or the disk is full. The changes being applied may or may not be there. The
    /// process must exit, because an fsync is never retried (P2, durable before answered). Not deterministic.
    #[error("can't {action} {}: {source}; check the disk and start again", .path.display())]
    Io {
        /// A verb, such as "write".
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The directory is used by another process, or by another engine of this one. Not deterministic.
    #[error("{} is in use by another process; stop that one, or choose another directory", .directory.display())]
    InUse {
        /// The store's directory.
        directory: PathBuf,
    },
    /// The store belongs to another engine. Nothing was changed. Not deterministic.
    #[error(
        "{} was written by the engine {stored}; start with --engine {stored}, or with an empty --data-dir to join as a new node",
        .directory.display()
    )]
    OtherEngine {
        /// The store's directory.
        directory: PathBuf,
        /// The engine that has written it.
        stored: EngineKind,
    },
    /// The store was written in a format that this program doesn't know. Nothing was changed. Not deterministic.
    #[error("{} has format {found:?}, but this program knows {known:?}; start the version that wrote it", .path.display())]
    Version {
        /// The file that contains the format's name.
        path: PathBuf,
        /// The format in that file.
        found: String,
        /// The format that this program knows.
        known: &'static str,
    },
    /// A batch would move `applied` backwards (P1, committed state only). This is a bug in the caller. Deterministic.
    #[error("{keyspace} is at {applied:?}; a batch can't move it back to {through:?}")]
    Backwards {
        /// The batch's keyspace.
        keyspace: Keyspace,
        /// The last entry that is applied.
        applied: EntryId,
        /// The last entry of the batch.
        through: EntryId,
    },
    /// A batch for a generation that is being deleted. This is a bug in the caller. Not deterministic.
    #[error("{keyspace} is being deleted; use a new generation")]
    Deleting {
        /// The batch's keyspace.
        keyspace: Keyspace,
    },
    /// A name or value is too long for an engine. This is a bug in the caller, because limits are checked when a
    /// request arrives. Deterministic.
    #[error(
        "{keyspace}: a record has {name_bytes} + {value_bytes} bytes; at most {NAME_BYTES_MAX} + {VALUE_BYTES_MAX} are allowed"
    )]
    TooLarge {
        /// The batch's keyspace.
        keyspace: Keyspace,
        /// Length of the name.
        name_bytes: usize,
        /// Length of the value.
        value_bytes: usize,
    },
}

fn of(keyspace: &Option<Keyspace>) -> String {
    keyspace.map_or(String::new(), |keyspace| format!(" of {keyspace}"))
}

impl EngineError {
    /// Whether stored data is wrong or missing, or the disk can't read it.
    pub fn is_damage(&self) -> bool {
        match self {
            EngineError::Corrupt { .. } => true,
            EngineError::Io { action: "read" | "open", source, .. } => {
                source.kind() == io::ErrorKind::NotFound
                    || source.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
            }
            _ => false,
        }
    }

    /// What is damaged, and where. `None` unless this [is damage](EngineError::is_damage).
    pub fn damage(&self) -> Option<String> {
        match self {
            EngineError::Corrupt { what, .. } => Some(what.clone()),
            EngineError::Io { path, source, .. } if self.is_damage() => Some(format!("{}: {source}", path.display())),
            _ => None,
        }
    }

    pub(crate) fn corrupt(what: impl Into<String>) -> EngineError {
        EngineError::Corrupt { keyspace: None, what: what.into() }
    }

    pub(crate) fn corrupt_in(keyspace: Keyspace, what: impl Into<String>) -> EngineError {
        EngineError::Corrupt { keyspace: Some(keyspace), what: what.into() }
    }

    /// For `map_err` on file operations.
    pub(crate) fn io(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> EngineError {
        let path = path.into();
        move |source| EngineError::Io { action, path, source }
    }
}
