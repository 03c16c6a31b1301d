//! The file behind `--cursor`: where a watch continues.

use client::Cursor;
use daemon::Failure;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use types::{PartitionId, Seq};

/// Reads a cursor: a JSON object with a position for each partition. Returns `None` if the file does not exist.
pub(super) fn read(path: &Path) -> Result<Option<Cursor>, Failure> {
    const BYTES_MAX: usize = 4 << 20;
    let text = match daemon::input::read_text(path, BYTES_MAX) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => {
            return Err(Failure::usage(format!("can't read {}: {error}; check --cursor", path.display())));
        }
    };
    let positions: BTreeMap<u32, u64> = serde_json::from_str(&text).map_err(|error| {
        Failure::usage(format!("{} is not a cursor file: {error}; delete it to start over", path.display()))
    })?;
    let positions = positions.into_iter().map(|(partition, seq)| (PartitionId(partition), Seq(seq)));
    Ok(Some(Cursor { positions: positions.collect() }))
}

/// Replaces the file in one step, so that it is never incomplete.
pub(super) fn write(path: &Path, cursor: &Cursor) -> Result<(), Failure> {
    let positions: BTreeMap<String, Value> =
        cursor.positions.iter().map(|(partition, seq)| (partition.0.to_string(), seq.0.into())).collect();
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    let written = std::fs::write(&new, json!(positions).to_string()).and_then(|()| std::fs::rename(&new, path));
    written.map_err(|error| Failure::unavailable(format!("can't write {}: {error}; check --cursor", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_read_as_it_was_written() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cursor");
        assert_eq!(read(&path).unwrap(), None);
        let cursor = Cursor { positions: BTreeMap::from([(PartitionId(3), Seq(7)), (PartitionId(200), Seq(0))]) };
        write(&path, &cursor).unwrap();
        assert_eq!(read(&path).unwrap(), Some(cursor));
        std::fs::write(&path, "[").unwrap();
        assert!(read(&path).is_err());
    }
}
