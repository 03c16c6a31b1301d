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

mod content;
mod encoding;
mod format_1;

pub use content::Snapshot;
pub use encoding::SnapshotError;

use encoding::{Reader, Writer};
use types::ProtocolLevel;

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
}
