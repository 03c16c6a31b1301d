//! P32 (stale copies): lets a node start on a stale copy of its data directory, because an operator has nothing newer.

use crate::basics::error::Error;
use crate::basics::identity::Identity;
use crate::store::disk::shared_log::push_partition;
use crate::store::disk::{own_history, recovery};
use daemon::{DataDirectory, Environment};
use replcore::{Membership, PersistRecord, ReplicaMeta};
use std::path::Path;
use std::sync::Arc;
use types::{ClusterId, Incarnation, NodeId, PartitionId};
use wal::{Records, WalOptions};

/// The locked data directory of a storage node that is not running.
pub struct StaleCopy {
    directory: Arc<DataDirectory>,
    identity: Identity,
}

impl StaleCopy {
    /// Locks the directory and reads its identity. Changes nothing.
    ///
    /// # Errors
    /// [`Error`] if the directory is in use, or is not that of a storage node.
    pub fn open(path: &Path) -> Result<StaleCopy, Error> {
        let wrong = || {
            let path = path.display();
            Error::BadSetting(format!("{path} is not the data directory of a storage node; name the node's --data-dir"))
        };
        if !path.join("state").is_dir() {
            return Err(wrong());
        }
        let directory = Arc::new(DataDirectory::open(path)?);
        let identity = Some(Identity::next(&directory)?).filter(Identity::has_joined).ok_or_else(wrong)?;
        Ok(StaleCopy { directory, identity })
    }

    /// The node whose directory this is.
    pub fn owner(&self) -> (ClusterId, NodeId) {
        (self.identity.cluster, self.identity.node)
    }

    /// Makes the directory the node's newest one. `last_start` is the latest incarnation that the viewleaders know. The
    /// replicas of `outdated` go out of service (P3, damage), so that they are rebuilt from newer ones and never vote.
    ///
    /// # Errors
    /// [`Error`] if the directory can't be written. It then still counts as a stale copy.
    pub fn accept(self, last_start: Incarnation, outdated: &[PartitionId]) -> Result<(), Error> {
        let files = Environment::default().log_files;
        let (replayed, log) = recovery::open_log(files, &self.directory, WalOptions::default(), Arc::default())?;
        let mut records = Records::new();
        for partition in outdated {
            let meta = ReplicaMeta { membership: Membership::OutOfService(None), ..replayed.meta(*partition) };
            push_partition(&mut records, *partition, &PersistRecord::Meta(meta));
        }
        if !records.is_empty() {
            log.submit(records, |_| {});
        }
        log.shutdown()?;
        let incarnation = self.identity.incarnation.max(last_start).after_stale_copy();
        own_history::accept_losses_before(&self.directory, incarnation)?;
        Identity { incarnation, ..self.identity }.write(&self.directory)
    }
}
