//! P33 (a new group): writes the data directory of the first new viewleader, for a cluster that has lost all its viewleaders.
//!
//! The directory looks like that of a member that has joined, received a snapshot, and seen all others leave.

use super::group_types::{Members, Membership, Meta, Vote, log_id};
use super::log_store::LogStore;
use super::member_list::MemberNode;
use super::snapshot_store::SnapshotStore;
use super::storage::LOG_DIRECTORY;
use crate::Error;
use crate::certificates::authority_keys;
use crate::identity::{Candidate, MemberId};
use daemon::DataDirectory;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use tls::Authority;
use viewcore::{Command, Refounding, SecurityOrder, Snapshot};

/// Each new group skips this many member IDs. The IDs of the lost members then count as removed, so none of them can take part if
/// it turns up again.
const MEMBER_IDS_LOST_MAX: MemberId = 100;

/// An empty, locked data directory.
pub struct NewGroup {
    directory: Arc<DataDirectory>,
    address: String,
}

impl NewGroup {
    /// Locks the empty directory. Others will reach the new viewleader at `address`.
    ///
    /// # Errors
    /// [`Error`] if the directory is in use or not empty, or the address is invalid.
    pub fn prepare(data_dir: &Path, address: &str) -> Result<NewGroup, Error> {
        wire::connection::check_address(address).map_err(|why| Error::Setting(format!("--advertise: {why}")))?;
        let directory = DataDirectory::open(data_dir)?;
        if !directory.is_empty()? {
            return Err(Error::Setting(format!(
                "{} is not empty; if a viewleader of the cluster has survived in it, use --last-viewleader; otherwise name an \
                 empty directory",
                data_dir.display()
            )));
        }
        Ok(NewGroup { directory: Arc::new(directory), address: address.to_owned() })
    }

    /// Writes the directory, and returns the member's ID. `authority` encrypts the cluster.
    ///
    /// # Errors
    /// [`Error`] if the disk fails.
    pub async fn found(self, refounding: Refounding, authority: Option<&Authority>) -> Result<u64, Error> {
        let NewGroup { directory, address } = self;
        let member = refounding.jumps() * MEMBER_IDS_LOST_MAX + 1;
        let Refounding { mut state, coordination, .. } = refounding;
        if let Some(authority) = authority {
            let begin = SecurityOrder::Begin { authority: authority_keys(authority), accepts_plain: false };
            state.apply(&Command::Secure(begin)).map_err(|refusal| Error::Setting(refusal.to_string()))?;
        }
        let candidate = Candidate::new(directory.clone(), &address)?;
        let node = MemberNode { address: address.clone(), directory: Some(candidate.directory_id()) };
        let alone = Members::from(BTreeMap::from([(member, node)]));
        // The log begins after this entry, so that members that join later get the snapshot.
        let last = Some(log_id(1, member, 1));
        let meta = Meta { last_log_id: last, last_membership: Membership::new(last, alone) };
        let (cluster, level) = (state.cluster(), state.level());
        let content = Snapshot { state, highest_member_id: member, coordination }.encode();

        let (snapshots, _) = SnapshotStore::open(directory.clone())?;
        let log_path = directory.path().join(LOG_DIRECTORY);
        let log = LogStore::open(Arc::new(wal::RealFiles), &log_path, false, snapshots.durable(), |_| {})?;
        log.commit_alone(Vote::new(1, member), Vec::new()).await?;
        let content = content.map_err(|error| Error::Raft(error.to_string()))?;
        snapshots.store(meta, level, content).await.map_err(|error| Error::LogFailed(error.to_string()))?;
        candidate.admitted(member, cluster, BTreeMap::from([(member, address)]))?.set_begun()?;
        Ok(member)
    }
}
