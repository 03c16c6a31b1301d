//! Objects as the files of one directory.
//!
//! The caller's thread allocates and frees all large buffers. If one thread allocates a buffer and another frees it, the allocator
//! keeps the memory until the first thread has allocated a hundred more. With a pool of threads, that adds up to gigabytes.

use super::objects::Objects;
use async_trait::async_trait;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A file has this in its name until it is complete.
const UNFINISHED: char = '#';
/// A file that is still unfinished after this time was left by a crash.
const UNFINISHED_MAX: Duration = Duration::from_secs(3600);

#[derive(Clone)]
pub(super) struct Directory(pub(super) PathBuf);

impl Directory {
    /// Creates the directory, so that only its owner can read it.
    pub(super) fn create(&self) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        if let Err(error) = fs::set_permissions(&self.0, Permissions::from_mode(0o700)) {
            tracing::warn!(%error, "others may be able to read the backup's directory");
        }
        // The new directories must outlast a power cut. Errors are ignored: this process may not be allowed to open every parent,
        // and some file systems can't sync a directory.
        for parent in self.0.ancestors().skip(1) {
            if let Ok(parent) = File::open(parent) {
                let _ = parent.sync_all();
            }
        }
        Ok(())
    }

    /// Errors are ignored, because the next upkeep tries again.
    pub(super) fn delete_unfinished(&self) {
        let Ok(files) = fs::read_dir(&self.0) else { return };
        for file in files.flatten() {
            let is_old = age_of(&file).is_some_and(|age| age > UNFINISHED_MAX);
            if is_old && is_unfinished(&file.file_name().to_string_lossy()) {
                let _ = fs::remove_file(file.path());
            }
        }
    }
}

fn age_of(file: &fs::DirEntry) -> Option<Duration> {
    let metadata = file.metadata().ok()?;
    let modified_at = metadata.modified().ok()?;
    modified_at.elapsed().ok()
}

fn is_unfinished(name: &str) -> bool {
    let Some((final_name, _)) = name.rsplit_once(UNFINISHED) else { return false };
    final_name.ends_with(crate::pack::SUFFIX) || final_name == crate::pack::RESERVE
}

async fn on_another_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let outcome = tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into()));
    outcome.map_err(|error| error.to_string())
}

fn unless_missing<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

fn list(directory: &Path) -> io::Result<BTreeMap<String, u64>> {
    let mut sizes = BTreeMap::new();
    let Some(entries) = unless_missing(fs::read_dir(directory))? else { return Ok(sizes) };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if super::clutter::is_clutter(&name) {
            continue;
        }
        let Some(metadata) = unless_missing(fs::metadata(entry.path()))? else { continue };
        if metadata.is_file() && !is_unfinished(&name) {
            sizes.insert(name, metadata.len());
        }
    }
    Ok(sizes)
}

fn write(directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let random = u32::from_le_bytes(crate::error::random());
    let unfinished = directory.join(format!("{name}{UNFINISHED}{random:x}"));
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&unfinished)?;
    let mut write_and_rename = || {
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&unfinished, directory.join(name))
    };
    if let Err(error) = write_and_rename() {
        // On a full disk, the partial file would take the last room. If this fails too, `delete_unfinished` removes it later.
        let _ = fs::remove_file(&unfinished);
        return Err(error);
    }
    File::open(directory)?.sync_all()
}

#[async_trait]
impl Objects for Directory {
    async fn list(&self) -> Result<BTreeMap<String, u64>, String> {
        let directory = self.0.clone();
        on_another_thread(move || list(&directory)).await
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Option<Vec<u8>>, String> {
        let path = self.0.join(name);
        let length = range.end - range.start;
        let mut bytes = Vec::with_capacity(length as usize);
        on_another_thread(move || {
            let Some(mut file) = unless_missing(File::open(path))? else { return Ok(None) };
            file.seek(SeekFrom::Start(range.start))?;
            file.take(length).read_to_end(&mut bytes)?;
            Ok(Some(bytes))
        })
        .await
    }

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), String> {
        let directory = self.0.clone();
        let name = name.to_owned();
        on_another_thread(move || write(&directory, &name, &bytes)).await
    }

    async fn delete(&self, name: &str) -> Result<(), String> {
        let path = self.0.join(name);
        on_another_thread(move || unless_missing(fs::remove_file(path)).map(drop)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against an archive that begins anew on the disk below its unmounted volume, and against files that others can read.
    #[tokio::test]
    async fn only_a_new_archive_creates_its_directory() {
        let parent = tempfile::tempdir().unwrap();
        let directory = Directory(parent.path().join("volume/archive"));
        assert!(directory.write("a.pack", "secret".into()).await.is_err());
        assert!(directory.list().await.unwrap().is_empty() && !parent.path().join("volume").exists());

        directory.create().unwrap();
        directory.write("a.pack", "secret".into()).await.unwrap();
        fs::write(directory.0.join("b.pack#1"), "half").unwrap();
        assert_eq!(directory.list().await.unwrap(), [("a.pack".to_owned(), 6)].into());
        assert_eq!(fs::metadata(directory.0.join("a.pack")).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
