//! The last snapshot: a small file, and its content in memory, ready to be sent to other members.
//!
//! # Invariants
//!
//! - The file is replaced atomically. After a crash, there is either the old snapshot or the new one.
//! - An older snapshot never replaces a newer one.
//! - A damaged file is an error. It must not count as a missing snapshot, because the log before it is purged.

use super::codec::{self, CodecError};
use super::group_types::{Meta, Snapshot};
use super::messages::SnapshotLabel;
use crate::Error;
use crate::identity::MemberId;
use daemon::DataDirectory;
use daemon::data_directory::sync_directory;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};
use types::access::Users;
use types::placement::GroupSize;
use types::{DirectoryKey, FencingToken, LeaseId, NodeId, ProtocolLevel};
use viewcore::coordination::lease_ages::NO_LEASE;
use viewcore::coordination::{KeyPlaces, LeaseAges};
use viewcore::{ClusterState, Coordination, Security};

const FILE: &str = "snapshot";
/// The name of the file while it is being written.
const NEW_FILE: &str = "snapshot.new";
/// P83 (protocol level): from level 0.8 on, the content begins with this byte and the level, as four bytes in big-endian order.
/// Content without a level begins with the version of the [`codec`].
const LEVEL_FOLLOWS: u8 = 2;

/// Splits encoded content into its protocol level and the rest.
fn split_level(data: &[u8]) -> (ProtocolLevel, &[u8]) {
    match data.strip_prefix(&[LEVEL_FOLLOWS]).and_then(<[u8]>::split_first_chunk) {
        Some((level, rest)) => (ProtocolLevel(u32::from_be_bytes(*level)), rest),
        None => (ProtocolLevel::V0_7, data),
    }
}

/// The content of the file.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Stored {
    pub(super) label: SnapshotLabel,
    /// An encoded [`SnapshotContent`]. The same bytes are sent to other members.
    pub(super) data: Vec<u8>,
}

impl Stored {
    fn index(&self) -> Option<u64> {
        self.label.last_log.map(|id| id.index)
    }
}

/// The applied state. Its encoding names fields by their position: append new ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct SnapshotContent {
    pub(super) state: ClusterState,
    pub(super) highest_member_id: MemberId,
    pub(super) coordination: Coordination,
    pub(super) directory_keys: BTreeMap<NodeId, DirectoryKey>,
    pub(super) security: Security,
    pub(super) users: Arc<Users>,
    /// Also holds the ages of the leases, as JSON under the key [`NO_LEASE`]. Members of version 0.2 would refuse another field.
    pub(super) lease_owners: BTreeMap<LeaseId, String>,
    pub(super) retired_tokens: FencingToken,
    /// Encoded after the other fields, and only if it is not 0 or there is a group size. So members of version 0.2 can read all
    /// other snapshots.
    #[serde(skip)]
    pub(super) version_offset: u64,
    /// Encoded after the offset, if an operator has set a group size. Members of version 0.5 refuse such a snapshot.
    #[serde(skip)]
    pub(super) group_size: Option<GroupSize>,
    /// From protocol level 0.8 on, the offset and the group size are always encoded, and this field and the next follow.
    #[serde(skip)]
    pub(super) key_places: KeyPlaces,
    #[serde(skip)]
    pub(super) is_replication_chosen: bool,
}

/// The format of versions before backups.
#[derive(Deserialize)]
struct WithoutBackups {
    state: ClusterState,
    highest_member_id: MemberId,
    coordination: Coordination,
    directory_keys: BTreeMap<NodeId, DirectoryKey>,
    security: Security,
    users: Arc<Users>,
    lease_owners: BTreeMap<LeaseId, String>,
}

/// The format of versions before encryption and users.
#[derive(Deserialize)]
struct WithoutSecurity {
    state: ClusterState,
    highest_member_id: MemberId,
    coordination: Coordination,
    directory_keys: BTreeMap<NodeId, DirectoryKey>,
}

/// The format of versions before data directories had keys.
#[derive(Deserialize)]
struct WithoutKeys {
    state: ClusterState,
    highest_member_id: MemberId,
    coordination: Coordination,
}

/// The format of versions before leases existed.
#[derive(Deserialize)]
struct WithoutCoordination {
    state: ClusterState,
    highest_member_id: MemberId,
}

impl SnapshotContent {
    pub(super) fn new(
        state: &ClusterState,
        highest_member_id: MemberId,
        coordination: &Coordination,
    ) -> SnapshotContent {
        let mut lease_owners = coordination.lease_owners().clone();
        let ages = Some(coordination.leases().ages()).filter(|ages| **ages != LeaseAges::default());
        lease_owners.extend(ages.and_then(|ages| serde_json::to_string(ages).ok()).map(|ages| (NO_LEASE, ages)));
        SnapshotContent {
            state: state.clone(),
            highest_member_id,
            coordination: coordination.clone(),
            directory_keys: state.directory_keys.clone(),
            security: state.security.clone(),
            users: state.users.clone(),
            lease_owners,
            retired_tokens: coordination.retired_tokens(),
            version_offset: state.version_offset,
            group_size: state.chosen_group_size,
            is_replication_chosen: state.is_replication_chosen,
            key_places: coordination.key_places().clone(),
        }
    }

    pub(super) fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let level = self.state.level();
        if level > ProtocolLevel::V0_7 {
            let content = codec::encode(&(
                self,
                self.version_offset,
                self.group_size,
                &self.key_places,
                self.is_replication_chosen,
            ))?;
            return Ok([&[LEVEL_FOLLOWS][..], &level.0.to_be_bytes(), &content].concat());
        }
        match (self.version_offset, self.group_size) {
            (0, None) => codec::encode(self),
            (offset, None) => codec::encode(&(self, offset)),
            (offset, Some(group_size)) => codec::encode(&(self, offset, group_size)),
        }
    }

    /// Returns the cluster state, the highest member ID and the coordination state, with the separately stored fields put back into them.
    pub(super) fn restore(self) -> (ClusterState, MemberId, Coordination) {
        let SnapshotContent {
            mut state,
            highest_member_id,
            mut coordination,
            directory_keys,
            security,
            users,
            mut lease_owners,
            retired_tokens,
            version_offset,
            group_size,
            is_replication_chosen,
            key_places,
        } = self;
        coordination.set_key_places(key_places);
        state.is_replication_chosen = is_replication_chosen;
        (state.version_offset, state.chosen_group_size) = (version_offset, group_size);
        // If the ages are missing, leases just last longer.
        let ages = lease_owners.remove(&NO_LEASE).and_then(|ages| serde_json::from_str(&ages).ok());
        coordination.set_lease_ages(ages.unwrap_or_default());
        (state.directory_keys, state.security, state.users) = (directory_keys, security, users);
        coordination.set_lease_owners(lease_owners);
        coordination.set_retired_tokens(retired_tokens);
        (state, highest_member_id, coordination)
    }

    /// Decodes a snapshot, also one of an earlier version.
    pub(super) fn decode(data: &[u8]) -> Result<SnapshotContent, CodecError> {
        let (level, data) = split_level(data);
        if level > ProtocolLevel::NEWEST {
            return Err(CodecError::Malformed(format!("a newer version has written it, at protocol level {level}")));
        }
        let mut content = if level == ProtocolLevel::V0_7 {
            SnapshotContent::decode_without_level(data)?
        } else {
            let (content, version_offset, group_size, key_places, is_replication_chosen) = codec::decode(data)?;
            SnapshotContent { version_offset, group_size, key_places, is_replication_chosen, ..content }
        };
        content.state.restore_level(level);
        let checked = content.state.check().and_then(|()| content.coordination.check());
        let checked = checked.and_then(|()| content.security.check());
        checked.map_err(|what| CodecError::Malformed(what.to_owned()))?;
        Ok(content)
    }

    /// The first versions stored only the cluster state. Their groups could not change their members yet, so the membership contains
    /// the highest member ID.
    fn decode_without_level(data: &[u8]) -> Result<SnapshotContent, CodecError> {
        let with_offset = |_: CodecError| {
            let (content, version_offset) = codec::decode(data)?;
            Ok(SnapshotContent { version_offset, ..content })
        };
        let with_group_size = |_: CodecError| {
            let (content, version_offset, group_size) = codec::decode(data)?;
            Ok(SnapshotContent { version_offset, group_size: Some(group_size), ..content })
        };
        let without_backups = |_: CodecError| {
            let older: WithoutBackups = codec::decode(data)?;
            Ok(SnapshotContent {
                state: older.state,
                highest_member_id: older.highest_member_id,
                coordination: older.coordination,
                directory_keys: older.directory_keys,
                security: older.security,
                users: older.users,
                lease_owners: older.lease_owners,
                ..SnapshotContent::default()
            })
        };
        let without_security = |_: CodecError| {
            let WithoutSecurity { state, highest_member_id, coordination, directory_keys } = codec::decode(data)?;
            Ok(SnapshotContent { state, highest_member_id, coordination, directory_keys, ..SnapshotContent::default() })
        };
        let without_keys = |_: CodecError| {
            let WithoutKeys { state, highest_member_id, coordination } = codec::decode(data)?;
            Ok(SnapshotContent { state, highest_member_id, coordination, ..SnapshotContent::default() })
        };
        let without_coordination = |_: CodecError| {
            let WithoutCoordination { state, highest_member_id } = codec::decode(data)?;
            Ok(SnapshotContent { state, highest_member_id, ..SnapshotContent::default() })
        };
        let state_only =
            |_: CodecError| Ok(SnapshotContent { state: codec::decode(data)?, ..SnapshotContent::default() });
        codec::decode(data)
            .or_else(with_offset)
            .or_else(with_group_size)
            .or_else(without_backups)
            .or_else(without_security)
            .or_else(without_keys)
            .or_else(without_coordination)
            .or_else(state_only)
    }
}

/// The index of the last entry in the snapshot on disk, or why a newer one could not be written.
#[derive(Clone)]
pub(super) struct DurableSnapshot(pub(super) watch::Receiver<Result<Option<u64>, String>>);

impl DurableSnapshot {
    pub(super) fn index(&self) -> Option<u64> {
        self.0.borrow().clone().unwrap_or_default()
    }

    /// Waits until the snapshot on disk contains the entry at `index`.
    pub(super) async fn wait_for(&mut self, index: u64) -> io::Result<()> {
        match self.0.wait_for(|stored| !stored.as_ref().is_ok_and(|stored| *stored < Some(index))).await {
            Ok(stored) => stored.clone().map(drop).map_err(io::Error::other),
            Err(stopped) => Err(io::Error::other(stopped)),
        }
    }
}

/// The last snapshot of one member. Clones share it.
#[derive(Clone)]
pub(super) struct SnapshotStore {
    directory: Arc<DataDirectory>,
    /// Locked while writing, because openraft may build a snapshot and install another one at the same time.
    last: Arc<Mutex<Option<Stored>>>,
    durable: watch::Sender<Result<Option<u64>, String>>,
}

impl SnapshotStore {
    /// Reads the last snapshot.
    pub(super) fn open(
        directory: Arc<DataDirectory>,
    ) -> Result<(SnapshotStore, Option<(Meta, SnapshotContent)>), Error> {
        finish_writing(&directory)?;
        let damaged =
            |error: CodecError| Error::Snapshot { path: directory.path().join(FILE), reason: error.to_string() };
        let stored: Option<Stored> = match directory.read_small(FILE) {
            Ok(None) => None,
            Ok(Some(bytes)) => Some(codec::decode(&bytes).map_err(damaged)?),
            Err(daemon::Error::Corrupt { path, reason }) => {
                return Err(Error::Snapshot { path, reason: reason.into() });
            }
            Err(error) => return Err(error.into()),
        };
        let content = match &stored {
            None => None,
            Some(stored) => {
                Some((stored.label.clone().into(), SnapshotContent::decode(&stored.data).map_err(damaged)?))
            }
        };
        let durable = watch::Sender::new(Ok(stored.as_ref().and_then(Stored::index)));
        Ok((SnapshotStore { directory, last: Arc::new(Mutex::new(stored)), durable }, content))
    }

    /// Returns a handle that follows which snapshot is on disk.
    pub(super) fn durable(&self) -> DurableSnapshot {
        DurableSnapshot(self.durable.subscribe())
    }

    /// The error for a snapshot that is missing or too old.
    pub(super) fn unusable(&self, reason: String) -> Error {
        Error::Snapshot { path: self.directory.path().join(FILE), reason }
    }

    /// Stores a snapshot durably, unless there is a newer one.
    pub(super) async fn store(&self, meta: Meta, data: Vec<u8>) -> io::Result<()> {
        let failed = |why: String| {
            self.durable.send_modify(|durable| *durable = Err(why.clone()));
            io::Error::other(why)
        };
        let mut last = self.last.lock().await;
        if last.as_ref().is_some_and(|last| last.label.last_log > meta.last_log_id) {
            return Ok(());
        }
        let (level, _) = split_level(&data);
        let stored = Stored { label: meta.into(), data };
        let bytes = match codec::encode(&stored) {
            Ok(bytes) => bytes,
            Err(error) => return Err(failed(error.to_string())),
        };
        let directory = self.directory.clone();
        let write = move || directory.raise_level(level).and_then(|()| directory.write_small(FILE, &bytes));
        match tokio::task::spawn_blocking(write).await {
            Ok(Ok(())) => {
                self.durable.send_modify(|durable| *durable = Ok(stored.index()));
                *last = Some(stored);
                Ok(())
            }
            Ok(Err(error)) => Err(failed(error.to_string())),
            Err(error) => Err(failed(error.to_string())),
        }
    }

    /// The last snapshot in openraft's format.
    pub(super) async fn last(&self) -> Option<Snapshot> {
        let last = self.last.lock().await;
        last.as_ref().map(|last| Snapshot { meta: last.label.clone().into(), snapshot: last.data.clone() })
    }
}

/// Puts a snapshot in place that was written completely before a crash: version 0.2 may have purged the log for it.
///
/// Also syncs the directory. A killed process may have renamed a file without syncing, and a power cut must not bring the older
/// file back once this process relies on the newer one.
fn finish_writing(directory: &DataDirectory) -> Result<(), daemon::Error> {
    // An incomplete file has a wrong checksum.
    if let Ok(Some(_)) = directory.read_small(NEW_FILE) {
        let (new, path) = (directory.path().join(NEW_FILE), directory.path().join(FILE));
        let replaced =
            std::fs::File::open(&new).and_then(|file| file.sync_all()).and_then(|()| std::fs::rename(&new, &path));
        replaced.map_err(|source| daemon::Error::Io { action: "replace", path, source })?;
    }
    sync_directory(directory.path())
}
