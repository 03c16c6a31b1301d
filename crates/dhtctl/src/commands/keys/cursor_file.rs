//! The file behind `--cursor`: where a watch continues.

use client::Cursor;
use daemon::Failure;
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::Path;

/// `None` if the file does not exist.
pub(super) fn read(path: &Path) -> Result<Option<Cursor>, Failure> {
    const BYTES_MAX: usize = 4 << 20;
    let text = match daemon::input::read_text(path, BYTES_MAX) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => {
            return Err(Failure::usage(format!("can't read {}: {error}; check --cursor", path.display())));
        }
    };
    let not_a_cursor = |_| Failure::usage(format!("{} is not a cursor file; delete it to start over", path.display()));
    text.parse().map(Some).map_err(not_a_cursor)
}

/// Replaces the file in one step, so that it is never incomplete.
pub(super) fn write(path: &Path, cursor: &Cursor) -> Result<(), Failure> {
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    let replace = |mut file: File| {
        file.write_all(format!("{cursor}\n").as_bytes())?;
        file.sync_data()?;
        std::fs::rename(&new, path)
    };
    let written = File::create(&new).and_then(replace);
    written.map_err(|error| Failure::unavailable(format!("can't write {}: {error}; check --cursor", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{PartitionId, Seq};

    #[test]
    fn a_cursor_is_read_as_it_was_written() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cursor");
        assert_eq!(read(&path).unwrap(), None);
        let cursor = Cursor::at([(PartitionId(3), Seq(7)), (PartitionId(200), Seq(0))]);
        write(&path, &cursor).unwrap();
        assert_eq!(read(&path).unwrap().unwrap().positions, cursor.positions);
        std::fs::write(&path, "[").unwrap();
        assert!(read(&path).is_err());
    }
}
