//! Reads the data directories of nodes that are not running, and changes nothing in them.
//!
//! [`StoppedNode`] has what a new group of viewleaders needs to know. [`keys`] reads the keys of several such nodes.

pub(crate) mod keys;
mod partition_reader;

use crate::basics::error::Error;
use crate::basics::identity::Identity;
use crate::control::first_numbers::FirstNumbers;
use crate::control::user_table;
use crate::store::disk::recovery::ReplayedLog;
use crate::store::disk::{self, own_history};
use daemon::DataDirectory;
use replcore::Membership;
use std::path::Path;
use std::sync::Arc;
use types::access::Users;
use types::{DirectoryKey, EntryId, Epoch, FencingToken, Incarnation, NodeId, PartitionId, View};

/// The data directory of a storage node. The node can't start as long as this value lives.
pub struct StoppedNode {
    pub node: NodeId,
    pub last_start: Incarnation,
    pub key: DirectoryKey,
    /// The newest view on its disk.
    pub view: Arc<View>,
    /// P32 (stale copies): whether a server has proved that this directory lacks changes.
    pub is_stale: bool,
    pub is_encrypted: bool,
    directory: DataDirectory,
    replayed: ReplayedLog,
}

/// What the log says about a replica.
#[derive(Clone, Copy, Debug)]
pub struct StoppedReplica {
    pub partition: PartitionId,
    pub last: EntryId,
    /// P3 (damage): `Some` if it is out of service, with the epoch of the viewleaders' note.
    pub damage: Option<Option<Epoch>>,
}

impl StoppedNode {
    /// Reads the identity and the write-ahead log.
    ///
    /// # Errors
    /// [`Error`] if the node is running, or the directory is damaged or is not that of a storage node.
    pub fn open(path: &Path) -> Result<StoppedNode, Error> {
        let shown = path.display();
        let wrong = || Error::BadSetting(format!("{shown} is not the data directory of a storage node that has run"));
        if !path.join("wal").is_dir() {
            return Err(wrong());
        }
        let directory = DataDirectory::open_to_read(path).map_err(|error| match error {
            daemon::Error::DirectoryInUse { .. } => {
                Error::BadSetting(format!("the node of {shown} is running; stop it first"))
            }
            error => error.into(),
        })?;
        let identity = Identity::next(&directory).map_err(|error| unreadable(path, &error))?;
        let mut replayed = ReplayedLog::default();
        let read = wal::read(&path.join("wal"), &mut |segment, record| replayed.take(segment, record));
        read.map_err(|error| unreadable(path, &error))?;
        disk::check(path, &identity, &replayed).map_err(|error| unreadable(path, &error))?;
        if let Some(why) = replayed.view.gap() {
            return Err(unreadable(path, &format!("its newest view is damaged: {why}")));
        }
        Ok(StoppedNode {
            node: identity.node,
            last_start: Incarnation(identity.incarnation.0 - 1),
            key: identity.key,
            view: replayed.view.newest().filter(|_| identity.has_joined()).cloned().ok_or_else(wrong)?,
            is_stale: own_history::is_known_as_stale(&directory)?,
            is_encrypted: daemon::security::has_credentials(&directory),
            directory,
            replayed,
        })
    }

    /// The replicas that the node has.
    pub fn replicas(&self) -> impl Iterator<Item = StoppedReplica> {
        self.replayed.log_ends().filter_map(|(partition, meta, last)| match meta.membership {
            Membership::None => None,
            Membership::Member => Some(StoppedReplica { partition, last, damage: None }),
            Membership::OutOfService(noted) => Some(StoppedReplica { partition, last, damage: Some(noted) }),
        })
    }

    /// The node's copy of the users.
    ///
    /// # Errors
    /// [`Error::Unreadable`].
    pub fn users(&self) -> Result<Users, Error> {
        user_table::read(&self.directory).map_err(|error| unreadable(self.directory.path(), &error))
    }

    /// The cluster's version offset, and its last retired fencing token.
    ///
    /// # Errors
    /// [`Error::Unreadable`].
    pub fn first_numbers(&self) -> Result<(u64, FencingToken), Error> {
        let numbers = FirstNumbers::read(&self.directory).map_err(|error| unreadable(self.directory.path(), &error))?;
        Ok((numbers.version_offset, FencingToken(numbers.tokens_retired)))
    }
}

/// Wraps an error as [`Error::Unreadable`], without the advice after its first semicolon. That advice is meant for a node in a
/// healthy cluster, and may be to start with an empty directory.
fn unreadable(path: &Path, error: &dyn std::fmt::Display) -> Error {
    let reason = error.to_string().split("; ").next().unwrap_or_default().to_owned();
    Error::Unreadable { path: path.to_owned(), reason }
}
