//! The file of an export that is not complete yet.
//!
//! It is called `NAME.partial`, and gets its name when it is complete. So the last complete export stays until there is a
//! newer one. `NAME.partial.source` names the cluster and the prefix: continuing with other ones would leave out keys.

use bytes::Bytes;
use daemon::{Exit, Failure};
use restore::key_lines::{KeyLine, LINE_BYTES_MAX};
use std::fs::{File, TryLockError};
use std::io::{BufWriter, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// After a longer pause, an export starts again. Otherwise, tonight's export would contain last night's values.
const PAUSE_MAX: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub(super) struct PartialFile {
    name: PathBuf,
    pub(super) path: PathBuf,
    file: BufWriter<File>,
    /// The export continues after this key.
    pub(super) last_key: Option<Bytes>,
}

impl PartialFile {
    /// Opens or creates the partial file for `name`, and removes what follows its last complete line.
    pub(super) fn open(name: &Path, source: &str) -> Result<PartialFile, Failure> {
        // Renaming would replace a device or a link such as /dev/stdout.
        if name.symlink_metadata().is_ok_and(|found| !found.is_file()) {
            let why = "is not a regular file; name one, or none for standard output";
            return Err(Failure::usage(format!("{} {why}", name.display())));
        }
        let path = name.with_added_extension("partial");
        let cannot = |error| cannot_write(&path, &error);
        let unusable = |why: &str| Failure::usage(format!("{} {why}; delete it to start again", path.display()));
        let file = File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(&path);
        let mut file = file.map_err(cannot)?;
        if let Err(TryLockError::WouldBlock) = file.try_lock() {
            let why = format!("another export is writing {}; wait for it, or choose another file", path.display());
            return Err(Failure::new(Exit::Denied, why));
        }
        let (end, last_line) = last_line(&mut file).map_err(cannot)?;
        let last_line = last_line.map(|line| KeyLine::parse(&line)).transpose();
        let last_line = last_line.map_err(|why| unusable(&format!("is not a partial export: {why}")))?;
        let source_path = path.with_added_extension("source");
        if last_line.is_none() {
            std::fs::write(&source_path, source).map_err(cannot)?;
        } else if !std::fs::read_to_string(&source_path).is_ok_and(|begun| begun == source) {
            return Err(unusable("was begun with another --prefix, --from-dir or cluster"));
        }
        let modified = file.metadata().and_then(|file| file.modified()).map_err(cannot)?;
        let is_recent = modified.elapsed().unwrap_or_default() < PAUSE_MAX;
        let (end, last_key) = if is_recent { (end, last_line.map(|line| line.key)) } else { (0, None) };
        file.set_len(end).and_then(|()| file.seek(SeekFrom::End(0))).map_err(cannot)?;
        Ok(PartialFile { name: name.to_owned(), path, file: BufWriter::with_capacity(256 << 10, file), last_key })
    }

    /// Drops all lines.
    pub(super) fn start_again(&mut self) -> Result<(), Failure> {
        self.last_key = None;
        self.file
            .rewind()
            .and_then(|()| self.file.get_ref().set_len(0))
            .map_err(|error| cannot_write(&self.path, &error))
    }

    pub(super) fn add(&mut self, line: &str) -> Result<(), Failure> {
        self.file.write_all(line.as_bytes()).map_err(|error| cannot_write(&self.path, &error))
    }

    /// Makes the file durable under its final name.
    pub(super) fn complete(mut self) -> Result<(), Failure> {
        let cannot = |error| cannot_write(&self.name, &error);
        self.file.flush().and_then(|()| self.file.get_ref().sync_all()).map_err(cannot)?;
        std::fs::remove_file(self.path.with_added_extension("source")).map_err(cannot)?;
        // Typing `export` for `import` at a new cluster must not destroy the only copy.
        let has_keys = |path: &Path| path.metadata().is_ok_and(|file| file.len() > 0);
        if has_keys(&self.name) && !has_keys(&self.path) {
            std::fs::remove_file(&self.path).map_err(cannot)?;
            let why = format!("found no keys, so {} was not replaced", self.name.display());
            return Err(Failure::new(Exit::Denied, format!("{why}; check --leaders and --prefix, or delete the file")));
        }
        std::fs::rename(&self.path, &self.name).map_err(cannot)?;
        File::open(self.name.with_file_name(".")).and_then(|directory| directory.sync_all()).map_err(cannot)
    }
}

fn cannot_write(path: &Path, error: &std::io::Error) -> Failure {
    Failure::unavailable(format!("cannot write {}: {error}; check the path and the free space", path.display()))
}

/// The end of the last complete line, and that line.
fn last_line(file: &mut (impl Read + Seek)) -> std::io::Result<(u64, Option<Vec<u8>>)> {
    let length = file.seek(SeekFrom::End(0))?;
    // The last line may be incomplete, and the one before it is wanted.
    let from = length.saturating_sub(2 * LINE_BYTES_MAX as u64);
    file.seek(SeekFrom::Start(from))?;
    let mut tail = Vec::new();
    file.read_to_end(&mut tail)?;
    let is_end = |byte: &u8| *byte == b'\n';
    let Some(end) = tail.iter().rposition(is_end) else { return Ok((0, None)) };
    let begin = tail[..end].iter().rposition(is_end).map_or(0, |before| before + 1);
    Ok((from + end as u64 + 1, Some(tail[begin..end].to_vec())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Cursor;

    /// Guards against a continued export with half a line in its middle, or without its last key.
    #[test]
    fn an_export_continues_after_its_last_complete_line() {
        let last = |text: &str| last_line(&mut Cursor::new(text)).unwrap();
        assert_eq!(last(""), (0, None));
        assert_eq!(last("{\"key\":\"a"), (0, None));
        assert_eq!(last("one\n"), (4, Some(b"one".to_vec())));
        assert_eq!(last("one\ntwo\nthr"), (8, Some(b"two".to_vec())));
    }

    const LINE: &str = "{\"key\":\"a\",\"value\":\"1\"}\n";

    /// Guards against an export that looks complete, but lacks keys or has old values.
    #[test]
    fn only_the_same_recent_export_is_continued() {
        let directory = tempfile::tempdir().unwrap();
        let name = directory.path().join("keys");
        let mut first = PartialFile::open(&name, "some keys").unwrap();
        first.add(LINE).unwrap();
        first.file.flush().unwrap();
        assert_eq!(PartialFile::open(&name, "some keys").unwrap_err().exit, Exit::Denied);
        first.file.get_ref().unlock().unwrap();
        let second = PartialFile::open(&name, "some keys").unwrap();
        assert_eq!(second.last_key, Some("a".into()));
        second.file.get_ref().set_modified(std::time::UNIX_EPOCH).unwrap();
        second.file.get_ref().unlock().unwrap();
        assert_eq!(PartialFile::open(&name, "some keys").unwrap().last_key, None);
        assert_eq!(std::fs::read(&first.path).unwrap(), b"");
    }

    /// Guards against the loss of an export through a wrong command, address or prefix.
    #[test]
    fn an_empty_export_replaces_no_keys() {
        let directory = tempfile::tempdir().unwrap();
        let name = directory.path().join("keys");
        std::fs::write(&name, LINE).unwrap();
        assert_eq!(PartialFile::open(&name, "").unwrap().complete().unwrap_err().exit, Exit::Denied);
        assert_eq!(std::fs::read_to_string(&name).unwrap(), LINE);
    }
}
