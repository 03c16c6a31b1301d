//! Checks and reads the files of a backup.

use crate::error::Error;
use crate::key_lines::KeyLine;
use crate::manifest::{self, Manifest, Partition, file_of};
use crate::operator::{Meter, Operator, Stage};
use archive::Target;
use bytes::Bytes;
use daemon::Failure;
use futures::stream::{StreamExt, TryStreamExt};
use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use tokio::sync::mpsc;
use types::{PartitionId, Seq};

/// Partitions that are checked or restored at the same time.
pub(crate) const PARTITIONS_AT_ONCE: usize = 8;
const BUFFER_BYTES: usize = 256 << 10;
/// A file of a bucket is read in requests of this size.
const REQUEST_BYTES: u64 = 4 << 20;

/// A backup in files.
pub struct Files {
    pub manifest: Manifest,
    /// Where the files are, at least after [`Files::check`].
    pub(crate) directory: PathBuf,
    remote: Option<Remote>,
}

/// The files are in a bucket, and are copied into a temporary directory.
struct Remote {
    target: Target,
    sizes: BTreeMap<String, u64>,
    copy: TempDir,
}

impl Remote {
    async fn download(&self, name: &str, progress: impl Fn(u64)) -> Result<(), Error> {
        let failed = Error::of_archive(self.target.name());
        let no_room = |error| failed(archive::Error::Spool(format!("{}: {error}", std::env::temp_dir().display())));
        let bytes = *self.sizes.get(name).ok_or_else(|| failed(archive::Error::Missing(name.to_owned())))?;
        let mut file = File::create(self.copy.path().join(name)).map_err(no_room)?;
        for start in (0..bytes).step_by(REQUEST_BYTES as usize) {
            let part = self.target.read(name, start..bytes.min(start + REQUEST_BYTES)).await.map_err(&failed)?;
            file.write_all(&part).map_err(no_room)?;
            progress(part.len() as u64);
        }
        Ok(())
    }

    /// Makes an error name the bucket instead of the copy.
    fn reword(&self, Failure { exit, message }: Failure) -> Failure {
        Failure::new(exit, message.replace(&self.copy.path().display().to_string(), self.target.name()))
    }
}

impl Files {
    pub(crate) fn of_directory(directory: &Path) -> Result<Files, Error> {
        Ok(Files { manifest: Manifest::read(directory)?, directory: directory.to_owned(), remote: None })
    }

    /// `None` if the bucket has no backup in files.
    pub(crate) async fn of_bucket(target: Target) -> Result<Option<Files>, Error> {
        let name = target.name().to_owned();
        let failed = Error::of_archive(&name);
        let sizes = target.list().await.map_err(&failed)?;
        if !sizes.contains_key(manifest::FILE) {
            return Ok(None);
        }
        if target.is_encrypted() {
            return Err(failed(archive::Error::NotEncrypted));
        }
        let only_for_its_owner = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let copy = tempfile::Builder::new().prefix("ringleader-restore-").permissions(only_for_its_owner).tempdir();
        let remote =
            Remote { target, sizes, copy: copy.map_err(|error| failed(archive::Error::Spool(error.to_string())))? };
        remote.download(manifest::FILE, drop).await?;
        let directory = remote.copy.path().to_owned();
        let manifest = Manifest::read(&directory).map_err(|failure| remote.reword(failure))?;
        Ok(Some(Files { manifest, directory, remote: Some(remote) }))
    }

    /// Reads all files.
    ///
    /// # Errors
    /// If one is damaged or missing.
    pub async fn check(&self, operator: &dyn Operator) -> Result<(), Error> {
        let Some(remote) = &self.remote else {
            return Ok(check_files(&self.directory, &self.manifest, operator).await?);
        };
        let progress = operator.begin(Stage::Reading { bytes: self.manifest.bytes() });
        let names: Vec<String> = self.manifest.partitions.iter().map(|it| file_of(PartitionId(it.partition))).collect();
        let downloads = futures::stream::iter(&names).map(|name| remote.download(name, &*progress));
        downloads.buffer_unordered(PARTITIONS_AT_ONCE).try_collect::<()>().await?;
        drop(progress);
        Ok(check_files(&self.directory, &self.manifest, operator).await.map_err(|failure| remote.reword(failure))?)
    }
}

async fn check_files(directory: &Path, manifest: &Manifest, operator: &dyn Operator) -> Result<(), Failure> {
    let progress = operator.begin(Stage::Reading { bytes: manifest.bytes() });
    let checks = manifest.partitions.iter().map(|partition| {
        let partition = partition.clone();
        let path = partition.path(directory);
        let progress = progress.clone();
        async move {
            let check = tokio::task::spawn_blocking(move || check_file(&partition, &path, &progress));
            check.await.map_err(|error| Failure::bug(error.to_string()))?
        }
    });
    futures::stream::iter(checks).buffer_unordered(PARTITIONS_AT_ONCE).try_collect().await
}

fn check_file(partition: &Partition, path: &Path, progress: &Meter) -> Result<(), Failure> {
    let mut bytes = 0;
    let mut checksum = 0;
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut file = File::open(path).map_err(|error| damaged(path, &error.to_string()))?;
    loop {
        let length = file.read(&mut buffer).map_err(|error| damaged(path, &error.to_string()))?;
        if length == 0 {
            break;
        }
        bytes += length as u64;
        checksum = crc32c::crc32c_append(checksum, &buffer[..length]);
        progress(length as u64);
    }
    if bytes != partition.bytes || checksum != partition.crc32c {
        return Err(damaged(path, "its checksum is wrong"));
    }
    // Parse each line now. A line that this version can't read would otherwise end the restore halfway.
    for_each_line(path, Seq(partition.through), |_, _| ControlFlow::Continue(()))
}

fn damaged(path: &Path, why: &str) -> Failure {
    Failure::unavailable(format!("{} is damaged: {why}; use another backup", path.display()))
}

/// Sends each key's last line up to the position `through`, unless that line deletes the key.
pub(crate) fn read_final_lines(path: &Path, through: Seq, lines: &mpsc::Sender<KeyLine>) -> Result<(), Failure> {
    let mut last_numbers: HashMap<Bytes, u64> = HashMap::new();
    for_each_line(path, through, |number, line| {
        last_numbers.insert(line.key, number);
        ControlFlow::Continue(())
    })?;
    for_each_line(path, through, |number, line| {
        let is_last = last_numbers.get(&line.key) == Some(&number);
        if !is_last || line.value.is_none() {
            return ControlFlow::Continue(());
        }
        match lines.blocking_send(line) {
            Ok(()) => ControlFlow::Continue(()),
            // The restore has failed elsewhere, and has dropped the receiver.
            Err(_) => ControlFlow::Break(()),
        }
    })
}

/// Calls `visit` with each line and its number. Lines with a version after `through` are skipped.
fn for_each_line(
    path: &Path,
    through: Seq,
    mut visit: impl FnMut(u64, KeyLine) -> ControlFlow<()>,
) -> Result<(), Failure> {
    let file = File::open(path).map_err(|error| damaged(path, &error.to_string()))?;
    let mut file = BufReader::with_capacity(BUFFER_BYTES, file);
    let mut text = Vec::new();
    for number in 1.. {
        text.clear();
        let length = file.read_until(b'\n', &mut text).map_err(|error| damaged(path, &error.to_string()))?;
        if length == 0 {
            break;
        }
        let line = KeyLine::parse(&text).map_err(|why| damaged(path, &format!("line {number}: {why}")))?;
        if line.version.is_some_and(|version| version > through) {
            continue;
        }
        if visit(number, line).is_break() {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a key that comes back as it was before or after the instant of the backup.
    #[test]
    fn the_last_line_before_the_instant_counts() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("p0.jsonl");
        let lines = [
            r#"{"key":"a","value":"old","version":1}"#,
            r#"{"key":"b","value":"deleted later","version":2}"#,
            r#"{"key":"a","value":"new","version":3}"#,
            r#"{"key":"b","version":4}"#,
            r#"{"key":"a","value":"too new","version":5}"#,
        ];
        std::fs::write(&path, lines.join("\n") + "\n").unwrap();
        let (sender, mut received) = mpsc::channel(9);
        read_final_lines(&path, Seq(4), &sender).unwrap();
        assert_eq!(received.try_recv().unwrap().value.unwrap(), "new");
        assert!(received.try_recv().is_err());
    }
}
