//! The state machine: applies committed commands, and publishes the state after every step.
//!
//! The state is kept in memory. After a restart it is rebuilt from the last snapshot and the log after it.

use super::group_types::{Entry, GroupTypes, LogId, Membership, Meta, Snapshot};
use super::lock_table::LockTable;
use super::member_list::MemberList;
use super::snapshot_store::{DurableSnapshot, SnapshotStore};
use crate::Error;
use crate::identity::MemberId;
use daemon::DataDirectory;
use futures::{Stream, TryStreamExt};
use openraft::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use std::io;
use std::sync::Arc;
use tokio::sync::watch;
use types::access::Users;
use viewcore::{ClusterState, Command, Outcome};

pub(super) type Raft = openraft::Raft<GroupTypes, StateMachine>;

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
        let (meta, viewcore::Snapshot { state, highest_member_id, coordination }) = last.unwrap_or_default();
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

    /// Returns a handle that follows which snapshot is on disk.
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

    /// Applies committed entries, publishes the state, and returns an outcome for each entry.
    pub(super) fn apply_entries(&mut self, entries: impl IntoIterator<Item = Entry>) -> Vec<Option<Outcome>> {
        let outcomes = entries.into_iter().map(|entry| self.apply_entry(entry)).collect();
        self.publish();
        outcomes
    }

    fn apply_entry(&mut self, entry: Entry) -> Option<Outcome> {
        self.applied = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(proposal) => Some(match &*proposal.0 {
                Command::Coordinate(requests) => self.lock_table.apply(&self.state, requests),
                command => self.state.apply(command),
            }),
            EntryPayload::Membership(members) => {
                self.set_membership(Membership::new(Some(entry.log_id), members), self.highest_member_id());
                None
            }
        }
    }

    fn set_membership(&mut self, membership: Membership, highest_id: MemberId) {
        // P39 (an address is no identity): the state is published first. A task that sees the members' new addresses must not
        // read a view from before the move.
        self.publish();
        self.member_list.send_replace(Arc::new(MemberList::new(&membership, highest_id)));
        self.membership = membership;
    }

    fn highest_member_id(&self) -> MemberId {
        self.member_list.borrow().highest_id
    }

    fn publish(&self) {
        metrics::gauge!("viewleader_epoch").set(self.state.epoch().0 as f64);
        metrics::gauge!("viewleader_protocol_level").set(self.state.level().0);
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
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<GroupTypes>>> + Unpin + Send,
    {
        let (entries, proposers): (Vec<_>, Vec<_>) = entries.try_collect().await?;
        // The proposers get their outcomes last, so that they find the effects in the published state.
        for (outcome, proposer) in self.apply_entries(entries).into_iter().zip(proposers) {
            if let Some(proposer) = proposer {
                proposer.send(outcome);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let meta = Meta { last_log_id: self.applied, last_membership: self.membership.clone() };
        let content = viewcore::Snapshot {
            state: self.state.clone(),
            highest_member_id: self.highest_member_id(),
            coordination: self.lock_table.read().clone(),
        };
        Builder { meta, content, snapshots: self.snapshots.clone() }
    }

    async fn install_snapshot(&mut self, meta: &Meta, data: Vec<u8>) -> io::Result<()> {
        let viewcore::Snapshot { state, highest_member_id, coordination } =
            viewcore::Snapshot::decode(&data).map_err(io::Error::other)?;
        self.snapshots.store(meta.clone(), state.level(), data).await?;
        self.state = state;
        self.applied = meta.last_log_id;
        self.lock_table.replace(coordination);
        self.set_membership(meta.last_membership.clone(), highest_member_id);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshots.last().await)
    }
}

/// Writes a snapshot of the state at one moment, while the state machine continues.
pub(super) struct Builder {
    meta: Meta,
    content: viewcore::Snapshot,
    snapshots: SnapshotStore,
}

impl RaftSnapshotBuilder<GroupTypes> for Builder {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let data = self.content.encode().map_err(io::Error::other)?;
        self.snapshots.store(self.meta.clone(), self.content.state.level(), data.clone()).await?;
        Ok(Snapshot { meta: self.meta.clone(), snapshot: data })
    }
}
