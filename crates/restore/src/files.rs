//! Checks and reads the files of a backup.

use crate::key_lines::KeyLine;
use crate::manifest::{Manifest, Partition};
use crate::operator::{Meter, Operator, Stage};
use bytes::Bytes;
use daemon::Failure;
use futures::stream::{StreamExt, TryStreamExt};
use std::collections::HashMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use tokio::sync::mpsc;
use types::Seq;

/// Partitions that are checked or restored at the same time.
pub(crate) const PARTITIONS_AT_ONCE: usize = 8;

/// # Errors
/// If a file is damaged or missing.
pub async fn check_files(directory: &Path, manifest: &Manifest, operator: &dyn Operator) -> Result<(), Failure> {
    let progress = operator.begin(Stage::Reading { bytes: manifest.bytes() });
    let checks = manifest.partitions.iter().map(|partition| {
        let (partition, path, progress) = (partition.clone(), partition.path(directory), progress.clone());
        async move {
            let check = tokio::task::spawn_blocking(move || check_file(&partition, &path, &progress));
            check.await.map_err(|error| Failure::bug(error.to_string()))?
        }
    });
    futures::stream::iter(checks).buffer_unordered(PARTITIONS_AT_ONCE).try_collect().await
}

fn check_file(partition: &Partition, path: &Path, progress: &Meter) -> Result<(), Failure> {
    let (mut bytes, mut checksum, mut buffer) = (0, 0, vec![0; 256 << 10]);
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
    match (bytes, checksum) == (partition.bytes, partition.crc32c) {
        // A line that this version can't read would end the restore halfway.
        true => for_each_line(path, Seq(partition.through), |_, _| true),
        false => Err(damaged(path, "its checksum is wrong")),
    }
}

fn damaged(path: &Path, why: &str) -> Failure {
    Failure::unavailable(format!("{} is damaged: {why}; use another backup", path.display()))
}

/// Sends the last line of each key that counts, unless the key was deleted.
pub(crate) fn read_final_lines(path: &Path, through: Seq, lines: &mpsc::Sender<KeyLine>) -> Result<(), Failure> {
    let mut last: HashMap<Bytes, u64> = HashMap::new();
    for_each_line(path, through, |number, line| {
        last.insert(line.key, number);
        true
    })?;
    for_each_line(path, through, |number, line| {
        // Fails if the restore has failed elsewhere.
        line.value.is_none() || last.get(&line.key) != Some(&number) || lines.blocking_send(line).is_ok()
    })
}

/// Calls `with` for each line up to a position, until it returns false.
fn for_each_line(path: &Path, through: Seq, mut with: impl FnMut(u64, KeyLine) -> bool) -> Result<(), Failure> {
    let mut file =
        BufReader::with_capacity(256 << 10, File::open(path).map_err(|error| damaged(path, &error.to_string()))?);
    let mut text = Vec::new();
    for number in 1.. {
        text.clear();
        if file.read_until(b'\n', &mut text).map_err(|error| damaged(path, &error.to_string()))? == 0 {
            break;
        }
        let line = KeyLine::parse(&text).map_err(|why| damaged(path, &format!("line {number}: {why}")))?;
        if line.version.is_none_or(|version| version <= through) && !with(number, line) {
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
