//! Lets the last member of a group continue alone, after a majority has lost its disks for good.
//!
//! Every change of the members needs a majority, so a running group can't do this. Instead, the last member is stopped, and two
//! entries are added to its log as if the group had committed them. The first makes it the only member. The second skips the
//! numbers of leases and locks that the lost members may have issued.
//!
//! The whole log counts as committed, because the lost members may have committed the end of it. Entries that only they had are
//! lost. If those entries changed the view, storage nodes notice it. Then the viewleader makes no changes until an operator
//! accepts the loss: P20 (node registration).

use super::group_types::{Entry, LogId, Vote, log_id};
use super::log_store::LogStore;
use super::member_list::MemberNode;
use super::storage;
use crate::Error;
use crate::identity::{self, Identity};
use daemon::DataDirectory;
use openraft::storage::RaftLogReader;
use openraft::{EntryPayload, Membership};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use types::{ClusterId, Epoch};
use viewcore::{Command, coordination};

/// How many numbers are skipped after a loss: more than the lost entries can have used for leases and locks.
pub(crate) const NUMBERS_LOST_MAX: u32 = 1 << 20;

/// What the last member knows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Remains {
    pub member: u64,
    pub address: String,
    /// The other members. They can't return.
    pub lost: BTreeMap<u64, String>,
    pub cluster: ClusterId,
    pub epoch: Epoch,
    pub storage_nodes: usize,
    pub leases: usize,
    pub locks: usize,
}

/// The last member of a group, while its process is stopped.
pub struct LastMember {
    identity: Identity,
    log: LogStore,
    node: MemberNode,
    last_entry: LogId,
    remains: Remains,
}

impl LastMember {
    /// Reads what is left in the data directory, and keeps it locked.
    ///
    /// # Errors
    /// [`Error`] if the process still runs, or the directory can't be used.
    pub async fn examine(data_dir: &Path) -> Result<LastMember, Error> {
        if !data_dir.is_dir() {
            return Err(Error::Setting(format!("there is no directory {}; check the path", data_dir.display())));
        }
        let directory = Arc::new(DataDirectory::open(data_dir)?);
        let identity = identity::of_stopped(directory.clone())?;
        let member = identity.member();
        let path = directory.path().join(storage::LOG_DIRECTORY);
        let (mut log, mut machine) =
            storage::open(directory, &identity, Arc::new(wal::RealFiles), false, |_| {}).await?;
        let Some(last_entry) = log.last_id() else { return Err(Error::LogLost { path, member }) };
        let next = machine.applied().map_or(0, |id| id.index + 1);
        let entries = log.try_get_log_entries(next..).await.map_err(|error| Error::Raft(error.to_string()))?;
        machine.apply_entries(entries);

        let members = machine.watch_members().borrow().clone();
        let state = machine.watch().borrow().clone();
        let Some(node) = members.members.get(&member).cloned() else {
            return Err(Error::Removed { member, reporter: "its own log".into() });
        };
        let mut lost = members.addresses();
        lost.remove(&member);
        let table = machine.lock_table();
        let (leases, locks) = (table.read().leases().len(), table.read().locks().iter().count());
        let remains = Remains {
            member,
            address: node.address.clone(),
            lost,
            cluster: state.cluster(),
            epoch: state.epoch(),
            storage_nodes: state.view().map_or(0, |view| view.nodes.len()),
            leases,
            locks,
        };
        Ok(LastMember { identity, log, node, last_entry, remains })
    }

    pub fn remains(&self) -> &Remains {
        &self.remains
    }

    /// Makes this member the only one in the group. It continues when its process is started again.
    ///
    /// # Errors
    /// [`Error`]; nothing has changed then, unless the disk failed.
    pub async fn continue_alone(mut self) -> Result<(), Error> {
        let member = self.identity.member();
        let vote = self.log.read_vote().await.map_err(|error| Error::Raft(error.to_string()))?;
        let voted = vote.map_or(0, |vote| vote.leader_id.term);
        // The new term is later than every term in which this member has ever answered.
        let term = voted.max(self.last_entry.leader_id.term) + 1;
        let alone = Membership::from(BTreeMap::from([(member, self.node)]));
        let skip = coordination::Request::SkipNumbers(NUMBERS_LOST_MAX);
        let payloads = [EntryPayload::Membership(alone), EntryPayload::Normal(Command::Coordinate(vec![skip]).into())];
        let entries = (self.last_entry.index + 1..)
            .zip(payloads)
            .map(|(index, payload)| Entry { log_id: log_id(term, member, index), payload });
        self.log.commit_alone(Vote::new(term, member), entries.collect()).await?;
        self.identity.set_members(BTreeMap::from([(member, self.remains.address)]))
    }
}
