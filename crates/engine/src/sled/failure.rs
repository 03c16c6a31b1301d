//! Translates sled's errors.

use crate::{EngineError, Keyspace};
use std::io::ErrorKind;
use std::path::Path;
use types::RecordKind;

pub(super) fn corrupt_record(keyspace: Keyspace, (kind, name): (RecordKind, &[u8]), what: &str) -> EngineError {
    EngineError::corrupt_in(keyspace, format!("{kind:?} \"{}\": {what}", name.escape_ascii()))
}

/// What one of sled's errors means for the store.
pub(super) fn sled_error(action: &'static str, path: &Path, error: ::sled::Error) -> EngineError {
    match error {
        // The file is shorter than it must be. That is damage, not a failed read.
        ::sled::Error::Io(error) if error.kind() != ErrorKind::UnexpectedEof => {
            // Errors from sled's own threads contain the system's error as text. Their kind says it better.
            let told_twice = error.raw_os_error().is_none() && error.kind() != ErrorKind::Other;
            EngineError::io(action, path)(if told_twice { error.kind().into() } else { error })
        }
        other => EngineError::corrupt(format!("{}: {other}", path.display())),
    }
}
