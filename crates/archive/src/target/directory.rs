//! Objects as the files of one directory.
//!
//! The caller's thread allocates and frees all large buffers. If another thread frees one, the allocator keeps it until its own thread
//! has allocated a hundred more. With a pool of threads, that adds up to gigabytes.

use super::Objects;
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
    /// Only its owner can read it.
    pub(super) fn create(&self) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        if let Err(error) = fs::set_permissions(&self.0, Permissions::from_mode(0o700)) {
            tracing::warn!(%error, "others may be able to read the backup's directory");
        }
        // The new directories must outlast a power cut. Some of their parents may not be ours to open.
        for parent in self.0.ancestors().skip(1).filter_map(|parent| File::open(parent).ok()) {
            let _not_on_every_file_system = parent.sync_all();
        }
        Ok(())
    }

    pub(super) fn delete_unfinished(&self) {
        for file in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let age = file.metadata().and_then(|it| it.modified()).ok().and_then(|at| at.elapsed().ok());
            if is_unfinished(&file.file_name().to_string_lossy()) && age.is_some_and(|age| age > UNFINISHED_MAX) {
                let _next_time = fs::remove_file(file.path());
            }
        }
    }
}

fn is_unfinished(name: &str) -> bool {
    let is_ours = |name: &str| name.ends_with(crate::pack::SUFFIX) || name == crate::pack::RESERVE;
    name.rsplit_once(UNFINISHED).is_some_and(|(name, _)| is_ours(name))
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
    for entry in unless_missing(fs::read_dir(directory))?.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if let Some(file) =
            unless_missing(fs::metadata(entry.path()))?.filter(|it| it.is_file() && !is_unfinished(&name))
        {
            sizes.insert(name, file.len());
        }
    }
    Ok(sizes)
}

fn write(directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let unfinished = directory.join(format!("{name}{UNFINISHED}{:x}", u32::from_le_bytes(crate::error::random())));
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&unfinished)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    if let Err(error) = written.and_then(|()| fs::rename(&unfinished, directory.join(name))) {
        // On a full disk, it would take the last room.
        let _until_it_is_old = fs::remove_file(&unfinished);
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
        let (directory, name) = (self.0.clone(), name.to_owned());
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
