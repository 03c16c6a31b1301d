//! Writes and reads the parts of a snapshot, each encoded with postcard.

use serde::Serialize;
use serde::de::DeserializeOwned;
use types::ProtocolLevel;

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

/// Encodes one value after the other.
#[derive(Default)]
pub(super) struct Writer {
    pub(super) bytes: Vec<u8>,
}

impl Writer {
    pub(super) fn write(&mut self, value: &impl Serialize) -> Result<(), SnapshotError> {
        let extended = postcard::to_extend(value, std::mem::take(&mut self.bytes));
        self.bytes = extended.map_err(|error| SnapshotError::Unencodable(error.to_string()))?;
        Ok(())
    }
}

/// Decodes one value after the other.
pub(super) struct Reader<'a> {
    pub(super) rest: &'a [u8],
}

impl Reader<'_> {
    pub(super) fn read<T: DeserializeOwned>(&mut self) -> Result<T, SnapshotError> {
        let (value, rest) =
            postcard::take_from_bytes(self.rest).map_err(|error| SnapshotError::Malformed(error.to_string()))?;
        self.rest = rest;
        Ok(value)
    }

    /// Returns `None` at the end of the snapshot.
    pub(super) fn read_optional<T: DeserializeOwned>(&mut self) -> Result<Option<T>, SnapshotError> {
        if self.rest.is_empty() { Ok(None) } else { self.read().map(Some) }
    }
}
