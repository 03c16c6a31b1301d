//! A snapshot of the replicated state, as viewleaders store it and send it to each other.
//!
//! A snapshot begins with the number of its format. P83 (protocol level): that is the [format](ProtocolLevel::format) of the view's
//! level, so all members can read it.
//!
//! | Format | Level | What follows the number |
//! | --- | --- | --- |
//! | 1 | 0.7 | the parts in `format_1.rs` |
//! | 2 | 0.8 | [`Snapshot`], encoded with postcard |
//!
//! postcard names fields by their position. So a new field in any type of the state needs a new level, and a module like `format_1.rs`
//! that keeps the layout before it. `tests/all/snapshots.rs` has the bytes of each format.

mod format_1;

use crate::cluster_state::ClusterState;
use crate::coordination::Coordination;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use types::ProtocolLevel;

/// Everything that a member has applied.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Snapshot {
    pub state: ClusterState,
    /// The highest ID that a member of the group has ever had. IDs are never reused.
    pub highest_member_id: u64,
    pub coordination: Coordination,
}

/// Why a snapshot can't be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("it has format {0}, but this program only knows formats 1 to {newest}", newest = ProtocolLevel::NEWEST.format())]
    UnknownFormat(u32),
    #[error("it can't be decoded: {0}")]
    Malformed(String),
    #[error("it can't be encoded: {0}")]
    Unencodable(String),
}

impl Snapshot {
    /// Encodes the snapshot in the format of its view's level.
    ///
    /// # Errors
    /// [`SnapshotError::Unencodable`]. No type of the state causes it.
    pub fn encode(&self) -> Result<Vec<u8>, SnapshotError> {
        let level = self.state.level();
        let mut writer = Writer::default();
        writer.write(&level.format())?;
        match level {
            ProtocolLevel::V0_7 => format_1::write(self, &mut writer)?,
            _ => writer.write(self)?,
        }
        Ok(writer.bytes)
    }

    /// Decodes a snapshot of any format, and checks that a member can continue from it. Never panics, whatever the input.
    ///
    /// # Errors
    /// [`SnapshotError`], also if there are additional bytes after the end.
    pub fn decode(bytes: &[u8]) -> Result<Snapshot, SnapshotError> {
        let mut reader = Reader { rest: bytes };
        let format = reader.read()?;
        let mut snapshot = match format {
            1 => format_1::read(&mut reader)?,
            2 => reader.read()?,
            _ => return Err(SnapshotError::UnknownFormat(format)),
        };
        if !reader.rest.is_empty() {
            return Err(SnapshotError::Malformed("there are additional bytes after the end".into()));
        }
        snapshot.state.restore_level(ProtocolLevel::of_format(format));
        snapshot.check().map_err(|what| SnapshotError::Malformed(what.into()))?;
        Ok(snapshot)
    }

    fn check(&self) -> Result<(), &'static str> {
        self.state.check()?;
        self.state.security.check()?;
        self.coordination.check()
    }
}

/// Encodes one value after the other.
#[derive(Default)]
struct Writer {
    bytes: Vec<u8>,
}

impl Writer {
    fn write(&mut self, value: &impl Serialize) -> Result<(), SnapshotError> {
        let extended = postcard::to_extend(value, std::mem::take(&mut self.bytes));
        self.bytes = extended.map_err(|error| SnapshotError::Unencodable(error.to_string()))?;
        Ok(())
    }
}

/// Decodes one value after the other.
struct Reader<'a> {
    rest: &'a [u8],
}

impl Reader<'_> {
    fn read<T: DeserializeOwned>(&mut self) -> Result<T, SnapshotError> {
        let (value, rest) =
            postcard::take_from_bytes(self.rest).map_err(|error| SnapshotError::Malformed(error.to_string()))?;
        self.rest = rest;
        Ok(value)
    }

    /// Returns `None` at the end of the snapshot.
    fn read_optional<T: DeserializeOwned>(&mut self) -> Result<Option<T>, SnapshotError> {
        if self.rest.is_empty() { Ok(None) } else { self.read().map(Some) }
    }
}
