//! The one key of a namespace that changes. It is stored as JSON.

use super::error::Error;
use super::name::Name;
use crate::machine::NUMBER_MAX;
use bytes::Bytes;
use client::Found;
use serde::{Deserialize, Serialize};

/// Earlier versions drop the fields that they don't know when they rewrite a head, and skip changes that they don't know. So a
/// namespace gets a higher format when it first uses one of those, and not before: fronts of both versions serve it until then.
const FORMAT: u64 = 1;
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
}

impl Default for Settings {
    fn default() -> Settings {
        Settings { quota_bytes: 1 << 30, keep_revisions: 0 }
    }
}

/// A place in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) slot: u64,
    /// Of all slots up to here. It tells whether two fronts have seen the same history.
    pub(super) checksum: u32,
    pub(super) bytes: u64,
}

impl Position {
    pub(crate) fn bytes_after(self, earlier: Position) -> u64 {
        self.bytes.saturating_sub(earlier.bytes)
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
    /// Of the state at `end`. After a restore, the highest revision that the name is known to have had.
    pub(crate) revision: i64,
    pub(crate) used_bytes: u64,
    /// The head outlives its namespace, to tell that the name has been used.
    pub(super) is_removed: bool,
    /// The key as it was read or written.
    #[serde(skip)]
    pub(super) stored: Option<Found>,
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
            stored: None,
        }
    }

    pub(super) fn decode(name: &Name, stored: Found) -> Result<Head, Error> {
        #[derive(Deserialize)]
        struct AnyFormat {
            format: u64,
        }
        let damaged = |_| Error::Damaged(name.clone(), "its head can't be read");
        if serde_json::from_slice::<AnyFormat>(&stored.value).map_err(damaged)?.format > FORMAT {
            return Err(Error::NewerFormat(name.clone()));
        }
        let head: Head = serde_json::from_slice(&stored.value).map_err(damaged)?;
        if !head.is_plausible() {
            return Err(Error::Damaged(name.clone(), "its head has impossible numbers"));
        }
        Ok(Head { stored: Some(stored), ..head })
    }

    fn is_plausible(&self) -> bool {
        let Checkpoint { at, end: chunks, .. } = self.checkpoint;
        let counters = [self.end.slot, self.end.bytes, chunks.slot, chunks.bytes, self.used_bytes];
        counters.iter().all(|counter| *counter <= NUMBER_MAX.cast_unsigned())
            && (1..=NUMBER_MAX).contains(&self.revision)
            && at.slot <= self.end.slot
            && at.bytes <= self.end.bytes
    }

    pub(super) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("a head has only numbers and text").into()
    }

    /// The store's version of the key. It grows with every change.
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
