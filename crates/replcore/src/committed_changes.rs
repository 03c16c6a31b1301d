//! What watchers are shown: the committed entries of the log, from any seq on.
//!
//! Seqs continue through all terms, and the log of every serving primary contains all committed entries. So a watcher
//! needs to remember only one seq: the next primary can continue there, without gaps or repetitions. A deposed primary
//! can't do harm either, because what it knows to be committed stays committed.
//!
//! If entries that a watcher needs are gone, it is told so. To make that rare, trimmed entries stay in memory for a
//! while (`history.rs`). After a restart or a snapshot there are
//! none.

use crate::boots;
use crate::replica::{Replica, Role};
use bytes::Bytes;
use rustc_hash::FxHashMap;
use types::{Batch, BootId, Change, ErrorCode, Expiry, KeyRange, Lifetime, ProtocolLevel, RecordKind, Seq};

/// A change of a client's key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangedKey {
    /// The entry that changed the key. If the key has a value, this is its version.
    pub seq: Seq,
    pub key: Bytes,
    /// The new value, or `None` if the key was deleted.
    pub value: Option<Bytes>,
    /// When the value expires, if it does.
    pub lifetime: Option<Lifetime>,
    /// The time of day at which it does. Unlike `lifetime`, a driver doesn't turn it into what is left.
    pub expires_at_ms: Option<u64>,
    /// The key was deleted because its lifetime has ended.
    pub expired: bool,
}

/// Changes from consecutive entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommittedChanges {
    /// The changes of clients' keys, in the order of the log.
    pub changes: Vec<ChangedKey>,
    /// The last of these entries. Continue after it.
    pub through: Seq,
}

/// Why there are no changes to show.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangesError {
    /// The replica does not serve clients.
    Refused(ErrorCode),
    /// A change that the watcher needs may be gone. From this entry on, none is.
    Compacted(Seq),
    /// The watcher claims to have seen more than is committed. Contains the last committed entry.
    Beyond(Seq),
    /// The watcher's position is of [another history](Replica::continues). Contains this primary's boot ID.
    Diverged(BootId),
}

/// The changes of clients' keys among those of an entry.
fn changed_keys(seq: Seq, mut changes: Vec<Change>) -> impl Iterator<Item = ChangedKey> {
    // A lifetime is a hidden record of the same entry.
    let expiries = changes.extract_if(.., |change| change.key.kind == RecordKind::Expiry);
    let expiries: FxHashMap<Bytes, Option<Bytes>> = expiries.map(|change| (change.key.name, change.value)).collect();
    let of_clients = changes.into_iter().filter(|change| change.key.kind == RecordKind::User);
    of_clients.map(move |change| {
        let hidden = expiries.get(&change.key.name);
        let lifetime = hidden.and_then(|hidden| Some(Expiry::decode(hidden.as_ref()?).ok()?.lifetime));
        // P94 (no orphans): a client's delete leaves the hidden record to a later entry.
        let expired = hidden.is_some_and(Option::is_none);
        let expires_at_ms = if let Some(Lifetime::Until(time_ms)) = lifetime { Some(time_ms) } else { None };
        ChangedKey { seq, key: change.key.name, value: change.value, lifetime, expires_at_ms, expired }
    })
}

impl Replica {
    /// The changes committed after entry `after`: as many entries as fit into `bytes_max`, but at least one if there is
    /// one. Changes outside `range` may be missing.
    ///
    /// # Errors
    /// [`ChangesError`] says why there is nothing to show.
    pub fn committed_after(
        &self,
        after: Seq,
        range: &KeyRange,
        bytes_max: usize,
    ) -> Result<CommittedChanges, ChangesError> {
        let end = self.serves_through().ok_or_else(|| ChangesError::Refused(self.refusal()))?;
        // P103 (early answers): the watcher may have this version from its own write.
        if after > end && matches!(&self.role, Role::Primary(primary) if after <= primary.answered_early()) {
            return Err(ChangesError::Refused(ErrorCode::Unavailable));
        }
        if after > end {
            return Err(ChangesError::Beyond(end));
        }
        let entries = self.local.data.log.following(after, end, range).map_err(ChangesError::Compacted)?;
        let mut found = CommittedChanges { changes: Vec::new(), through: after };
        let mut bytes = 0;
        for entry in entries {
            bytes += entry.payload.len();
            if bytes > bytes_max && found.through > after {
                return Ok(found);
            }
            let seq = entry.id.seq;
            let batch = Batch::decode(&entry.payload).expect("an entry is decoded before it is appended");
            found.changes.extend(changed_keys(seq, batch.changes));
            found.through = seq;
        }
        Ok(CommittedChanges { through: end, ..found })
    }

    /// Tells the boot ID of this start of the node, and the level of the view that follows. Terms record it once all replicas can
    /// read the record. All replicas need this call when the level rises.
    pub fn set_boot(&mut self, boot: BootId, level: ProtocolLevel) {
        self.local.own_boot = (level >= ProtocolLevel::V0_8).then_some(boot);
        self.local.level = level;
    }

    /// If this is the primary: the boot ID that goes with its positions.
    pub fn boot(&self) -> BootId {
        self.local.data.boot
    }

    /// P84 (cursors know their history): whether this primary's log continues a position that came with this boot ID.
    pub fn continues(&self, position: Seq, boot: BootId) -> bool {
        boots::continues(&self.local.data, position, boot)
    }

    /// The last committed entry, if this replica serves clients.
    pub fn serves_through(&self) -> Option<Seq> {
        matches!(&self.role, Role::Primary(primary) if primary.is_serving()).then_some(self.local.data.committed)
    }
}
