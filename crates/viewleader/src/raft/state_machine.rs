//! The state machine: applies committed commands, and publishes the state after every step.
//!
//! The state is kept in memory. After a restart it is rebuilt from the last snapshot and the log after it.

use super::group_types::{Entry, GroupTypes, LogId, Membership, StorageError};
use super::lock_table::LockTable;
use super::member_list::MemberList;
use super::snapshot_store::{DurableSnapshot, Meta, SnapshotContent, SnapshotStore};
use crate::Error;
use crate::identity::MemberId;
use daemon::DataDirectory;
use openraft::storage::{RaftSnapshotBuilder, RaftStateMachine, Snapshot};
use openraft::{AnyError, EntryPayload, StorageIOError, StoredMembership};
use std::io::Cursor;
use std::sync::Arc;
use tokio::sync::watch;
use types::access::Users;
use viewcore::{ClusterState, Command, Outcome};

pub(super) struct StateMachine {
    state: ClusterState,
    applied: Option<LogId>,
    membership: Membership,
    published: watch::Sender<Arc<ClusterState>>,
    users: watch::Sender<Arc<Users>>,
    member_list: watch::Sender<Arc<MemberList>>,
    lock_table: LockTable,
    snapshots: SnapshotStore,
}

impl StateMachine {
    /// Starts with the snapshot in `directory`; without one, the state is empty.
    pub(super) fn open(directory: Arc<DataDirectory>) -> Result<StateMachine, Error> {
        let (snapshots, last) = SnapshotStore::open(directory)?;
        let (meta, content) = last.unwrap_or_default();
        let (state, highest_member_id, coordination) = content.restore();
        Ok(StateMachine {
            published: watch::Sender::new(Arc::new(state.clone())),
            users: watch::Sender::new(state.users.clone()),
            member_list: watch::Sender::new(Arc::new(MemberList::new(&meta.last_membership, highest_member_id))),
            lock_table: LockTable::new(coordination),
            state,
            applied: meta.last_log_id,
            membership: meta.last_membership,
            snapshots,
        })
    }

    /// Checks that the log continues where the snapshot ends.
    ///
    /// # Errors
    /// [`Error::Snapshot`] if entries were purged that the snapshot does not contain.
    pub(super) fn check_continues(&self, purged_index: Option<u64>) -> Result<(), Error> {
        if purged_index <= self.applied.map(|id| id.index) {
            return Ok(());
        }
        let reason = format!(
            "it is missing or too old, because the log only begins after entry {}",
            purged_index.unwrap_or_default()
        );
        Err(self.snapshots.unusable(reason))
    }

    /// The last entry that was applied.
    pub(super) fn applied(&self) -> Option<LogId> {
        self.applied
    }

    /// Follows the snapshot on disk.
    pub(super) fn durable_snapshot(&self) -> DurableSnapshot {
        self.snapshots.durable()
    }

    /// The newest state. Slow receivers skip older ones.
    pub(super) fn watch(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.published.subscribe()
    }

    /// The newest users.
    pub(super) fn watch_users(&self) -> watch::Receiver<Arc<Users>> {
        self.users.subscribe()
    }

    /// The applied leases and locks.
    pub(super) fn lock_table(&self) -> LockTable {
        self.lock_table.clone()
    }

    /// The newest members.
    pub(super) fn watch_members(&self) -> watch::Receiver<Arc<MemberList>> {
        self.member_list.subscribe()
    }

    fn set_membership(&mut self, membership: Membership, highest_id: MemberId) {
        self.member_list.send_replace(Arc::new(MemberList::new(&membership, highest_id)));
        self.membership = membership;
    }

    fn highest_member_id(&self) -> MemberId {
        self.member_list.borrow().highest_id
    }

    fn publish(&self) {
        metrics::gauge!("viewleader_epoch").set(self.state.epoch().0 as f64);
        self.users.send_if_modified(|users| {
            let changed = !Arc::ptr_eq(users, &self.state.users);
            users.clone_from(&self.state.users);
            changed
        });
        self.published.send_if_modified(|published| {
            let changed = **published != self.state;
            if changed {
                *published = Arc::new(self.state.clone());
            }
            changed
        });
    }
}

impl RaftStateMachine<GroupTypes> for StateMachine {
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), StorageError> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Option<Outcome>>, StorageError>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut outcomes = Vec::new();
        for entry in entries {
            self.applied = Some(entry.log_id);
            outcomes.push(match entry.payload {
                EntryPayload::Blank => None,
                EntryPayload::Normal(Command::Coordinate(requests)) => {
                    Some(self.lock_table.apply(&self.state, &requests))
                }
                EntryPayload::Normal(command) => Some(self.state.apply(&command)),
                EntryPayload::Membership(membership) => {
                    self.set_membership(
                        StoredMembership::new(Some(entry.log_id), membership),
                        self.highest_member_id(),
                    );
                    None
                }
            });
        }
        // This comes before the proposers get their outcomes, so that they find the effects in the published state.
        self.publish();
        Ok(outcomes)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let (term, index) = self.applied.map_or((0, 0), |id| (id.leader_id.term, id.index));
        let meta = Meta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
            snapshot_id: format!("{term}-{index}"),
        };
        let content = SnapshotContent::new(&self.state, self.highest_member_id(), &self.lock_table.read());
        Builder { meta, content, snapshots: self.snapshots.clone() }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError> {
        Ok(Box::new(Cursor::new(Vec::new())))
    }

    async fn install_snapshot(&mut self, meta: &Meta, snapshot: Box<Cursor<Vec<u8>>>) -> Result<(), StorageError> {
        let data = snapshot.into_inner();
        let content = SnapshotContent::decode(&data).map_err(|error| {
            StorageError::from(StorageIOError::read_snapshot(Some(meta.signature()), AnyError::new(&error)))
        })?;
        self.snapshots.store(meta.clone(), data).await?;
        let (state, highest_member_id, coordination) = content.restore();
        self.state = state;
        self.applied = meta.last_log_id;
        self.set_membership(meta.last_membership.clone(), highest_member_id);
        self.lock_table.replace(coordination);
        self.publish();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<GroupTypes>>, StorageError> {
        Ok(self.snapshots.last().await)
    }
}

/// Writes a snapshot of the state at one moment, while the state machine continues.
pub(super) struct Builder {
    meta: Meta,
    content: SnapshotContent,
    snapshots: SnapshotStore,
}

impl RaftSnapshotBuilder<GroupTypes> for Builder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<GroupTypes>, StorageError> {
        let data = self.content.encode().map_err(|error| {
            StorageError::from(StorageIOError::write_snapshot(Some(self.meta.signature()), AnyError::new(&error)))
        })?;
        self.snapshots.store(self.meta.clone(), data.clone()).await?;
        Ok(Snapshot { meta: self.meta.clone(), snapshot: Box::new(Cursor::new(data)) })
    }
}
