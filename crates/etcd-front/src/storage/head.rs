//! The one key of a namespace that changes. It is stored as JSON.

use super::ages::Ages;
use super::error::Error;
use super::name::Name;
use crate::machine::{NUMBER_MAX, State};
use bytes::Bytes;
use client::Found;
use serde::{Deserialize, Serialize};

/// Heads of format 1 are read too. They lack credentials, compaction by age and rate limits, and their logs have no users or roles.
const FORMAT: u64 = 2;
/// Stands for the time that is left if there is no lease.
const NO_LEASE_S: u64 = u32::MAX as u64;
/// Reading a slot takes as long as this many bytes of a checkpoint.
const SLOT_COST_BYTES: u64 = 4096;
/// A log of this size is not worth a checkpoint.
const SMALL_LOG_BYTES: u64 = 8 << 20;

/// What operators choose for a namespace.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Settings {
    /// How much memory its keys and their history may take in a front.
    pub quota_bytes: u64,
    /// Fronts compact all history but this many revisions. With 0, that is left to the clients.
    pub keep_revisions: u64,
    /// Fronts compact the history that is older than this. 0 switches that off. `None`: no value was chosen yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_for_s: Option<u64>,
    /// At each front. 0: without a limit.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub requests_per_second: u64,
    /// Of requests, answers and events at each front. 0: without a limit.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub bytes_per_second: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A client certificate that opens a namespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Credential {
    /// The first 16 digits of its SHA-256.
    pub id: String,
    /// Its common name.
    pub user: String,
    /// Seconds since 1970.
    pub expires_s: u64,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            quota_bytes: 1 << 30,
            keep_revisions: 0,
            keep_for_s: None,
            requests_per_second: 0,
            bytes_per_second: 0,
        }
    }
}

/// A place in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) slot: u64,
    /// The CRC of all slots up to here. It tells whether two fronts have seen the same history.
    pub(super) checksum: u32,
    pub(super) bytes: u64,
}

impl Position {
    pub(crate) fn bytes_after(self, earlier: Position) -> u64 {
        self.bytes.saturating_sub(earlier.bytes)
    }

    /// A position that no writer reaches while a checkpoint is written. No slots lead to it, so fronts have to load
    /// the checkpoint that is stored there.
    pub(super) fn far_after(self) -> Position {
        Position { slot: self.slot + (1 << 32), ..self }
    }

    pub(crate) fn after(self, piece: &[u8]) -> Position {
        let checksum = crc32c::crc32c_append(self.checksum, piece);
        Position { slot: self.slot + 1, checksum, bytes: self.bytes + piece.len() as u64 }
    }
}

/// The state at a place in the log. The default is the empty state at its beginning.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    pub(crate) at: Position,
    /// Two fronts may write a checkpoint at the same place.
    pub(super) nonce: u64,
    /// The end of its own chunks.
    pub(super) end: Position,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Head {
    format: u64,
    /// Random. A namespace that is removed and created again has another one. Clients see it as the cluster ID.
    pub(crate) id: u64,
    /// The cluster that has issued its revisions. A restore empties it.
    pub(crate) cluster: String,
    pub(crate) settings: Settings,
    pub(crate) end: Position,
    pub(crate) checkpoint: Checkpoint,
    /// The revision of the state at `end`. After a restore, the highest revision that the name is known to have had.
    pub(crate) revision: i64,
    pub(crate) used_bytes: u64,
    /// The head outlives its namespace until all other keys are deleted, and the name is among the used ones.
    pub(crate) is_removed: bool,
    /// P40 (tenants): the certificates that are not revoked. `None` if the namespace has never had any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) credentials: Option<Vec<Credential>>,
    #[serde(default, skip_serializing_if = "Ages::is_empty")]
    ages: Ages,
    /// How long the first lease had left. It only tells fronts when to load an idle namespace.
    #[serde(default)]
    lease_left_s: u64,
    /// P50 (leases): a lease may have had less time left than `lease_left_s`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_lease_left_vague: bool,
    /// P48 (owners): the ID of the namespace that this one continues, after it was removed and restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) continues: Option<u64>,
    /// P112 (chains of commits): random, and new with each commit of a front's writer. Release 0.7 drops it, which does no harm.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) nonce: u64,
    /// The key as it was read or written.
    #[serde(skip)]
    pub(super) stored: Option<Found>,
    /// `checkpoint` differs from that of the stored head.
    #[serde(skip)]
    pub(super) has_new_checkpoint: bool,
}

impl Head {
    pub(super) fn new(id: u64, cluster: String, settings: Settings) -> Head {
        Head {
            format: FORMAT,
            id,
            cluster,
            settings,
            end: Position::default(),
            checkpoint: Checkpoint::default(),
            revision: 1,
            used_bytes: 0,
            is_removed: false,
            credentials: None,
            ages: Ages::default(),
            lease_left_s: NO_LEASE_S,
            is_lease_left_vague: false,
            continues: None,
            nonce: 0,
            stored: None,
            has_new_checkpoint: false,
        }
    }

    pub(crate) fn decode(name: &Name, stored: Found) -> Result<Head, Error> {
        #[derive(Deserialize)]
        struct AnyFormat {
            format: u64,
        }
        let damaged = |_| Error::Damaged(name.clone(), "its head can't be read");
        let AnyFormat { format } = serde_json::from_slice(&stored.value).map_err(damaged)?;
        if format > FORMAT {
            return Err(Error::NewerFormat(name.clone()));
        }
        let head: Head = serde_json::from_slice(&stored.value).map_err(damaged)?;
        if !head.is_plausible() {
            return Err(Error::Damaged(name.clone(), "its head has impossible numbers"));
        }
        Ok(Head { format: FORMAT, stored: Some(stored), ..head })
    }

    fn is_plausible(&self) -> bool {
        let Checkpoint { at, end: chunks, .. } = self.checkpoint;
        let counters = [self.end.slot, self.end.bytes, chunks.slot, chunks.bytes, self.used_bytes];
        counters.iter().all(|counter| *counter <= NUMBER_MAX.cast_unsigned())
            && (1..=NUMBER_MAX).contains(&self.revision)
            && at.slot <= self.end.slot
            && at.bytes <= self.end.bytes
    }

    /// Updates the fields that summarise the state. `now_ms` is read from the clock of the leases.
    pub(crate) fn describe(&mut self, state: &State, now_ms: i64) {
        self.revision = state.revision;
        self.used_bytes = state.bytes();
        let left_s = |deadline_ms: i64| ((deadline_ms - now_ms).max(0) / 1000).cast_unsigned().min(NO_LEASE_S - 1);
        self.lease_left_s = state.next_deadline_ms().map_or(NO_LEASE_S, left_s);
    }

    pub(crate) fn name_checkpoint(&mut self, checkpoint: Checkpoint) {
        self.checkpoint = checkpoint;
        self.has_new_checkpoint = true;
    }

    /// `None` if the namespace has no lease.
    pub(crate) fn lease_left_ms(&self) -> Option<i64> {
        (self.lease_left_s < NO_LEASE_S).then(|| self.lease_left_s.cast_signed() * 1000)
    }

    /// An ID that is the same for all namespaces that one tenant has had under this name.
    pub(super) fn owner(&self) -> u64 {
        self.continues.unwrap_or(self.id)
    }

    /// Updates the ages. Call it just before storing the head.
    pub(super) fn complete(&mut self, now_s: u64) {
        self.ages.note(self.revision, now_s, self.settings.keep_for_s.unwrap_or(0));
    }

    /// The compactions by age that `state` lacks: when each is due, in seconds since 1970, and its revision.
    pub(crate) fn compactions(&self, state: &State) -> impl Iterator<Item = (u64, i64)> {
        let lacking = state.keys.compacted().max(1) + 1..=state.revision;
        let schedule = self.ages.schedule(self.settings.keep_for_s.unwrap_or(0));
        schedule.filter(move |(_, revision)| lacking.contains(revision))
    }

    pub(crate) fn credential(&self, id: &str) -> Option<&Credential> {
        if self.is_removed {
            return None;
        }
        self.credentials.iter().flatten().find(|credential| credential.id == id)
    }

    pub(super) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("a head has only numbers and text").into()
    }

    pub(crate) fn stored(&self) -> Option<&Found> {
        self.stored.as_ref()
    }

    /// The store's version of the key. P49 (revoked): it is only a hint, because a store that has lost writes uses versions again.
    pub(crate) fn version(&self) -> u64 {
        self.stored.as_ref().map_or(0, |stored| stored.version.0)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.used_bytes >= self.settings.quota_bytes
    }

    /// How many times the checkpoint and the log after it have outgrown the state. Above 0, a new checkpoint pays.
    pub(crate) fn excess(&self) -> u64 {
        let Checkpoint { at, end: chunks, .. } = self.checkpoint;
        let slots = self.end.slot - at.slot;
        let cost = (chunks.bytes + (self.end.bytes - at.bytes)).saturating_add(slots.saturating_mul(SLOT_COST_BYTES));
        if slots == 0 { 0 } else { cost / (2 * self.used_bytes + SMALL_LOG_BYTES) }
    }
}
