//! The files of a backup that is being made: one for each partition.
//!
//! There may be thousands of partitions, so no file stays open. Lines are collected in memory, and all of them are appended to
//! their files together.

use client::Cursor;
use daemon::Failure;
use restore::key_lines::KeyLine;
use restore::manifest::{Partition, file_of};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use types::{PartitionCount, PartitionId};

/// How much is collected before it is written.
const BUFFERED_BYTES_MAX: usize = 32 << 20;

pub(super) struct PartitionFiles {
    directory: PathBuf,
    count: PartitionCount,
    partitions: Vec<PartitionFile>,
    buffered: usize,
}

#[derive(Clone, Default)]
struct PartitionFile {
    buffer: Vec<u8>,
    bytes: u64,
    crc32c: u32,
}

impl PartitionFiles {
    /// Creates the directory with an empty file for each partition.
    pub(super) fn create(directory: &Path, count: PartitionCount) -> Result<PartitionFiles, Failure> {
        let cannot = |error| cannot_write(directory, &error);
        std::fs::create_dir_all(directory).map_err(cannot)?;
        for entry in std::fs::read_dir(directory).map_err(cannot)? {
            let name = entry.map_err(cannot)?.file_name().to_string_lossy().into_owned();
            if !archive::is_clutter(&name) {
                let why = format!("{} is not empty, but has {}", directory.display(), name.escape_debug());
                return Err(Failure::usage(format!("{why}; choose another directory")));
            }
        }
        for path in count.ids().map(|partition| directory.join(file_of(partition))) {
            // Fails if another backup has begun here in the same moment.
            File::options().write(true).create_new(true).mode(0o600).open(path).map_err(cannot)?;
        }
        Ok(PartitionFiles {
            directory: directory.to_owned(),
            count,
            partitions: vec![PartitionFile::default(); count.get() as usize],
            buffered: 0,
        })
    }

    /// Empties the partition's file and buffer, because its values are read again.
    pub(super) fn restart(&mut self, partition: PartitionId) -> Result<(), Failure> {
        let path = self.directory.join(file_of(partition));
        File::create(&path).map_err(|error| cannot_write(&path, &error))?;
        let file = &mut self.partitions[partition.0 as usize];
        self.buffered -= file.buffer.len();
        *file = PartitionFile::default();
        Ok(())
    }

    pub(super) fn add(&mut self, line: &KeyLine) -> Result<(), Failure> {
        let text = line.to_line();
        let partition = self.count.partition_of(&line.key);
        self.partitions[partition.0 as usize].buffer.extend_from_slice(text.as_bytes());
        self.buffered += text.len();
        if self.buffered > BUFFERED_BYTES_MAX {
            self.write_all(false)?;
        }
        Ok(())
    }

    fn write_all(&mut self, sync: bool) -> Result<(), Failure> {
        for (partition, file) in self.count.ids().zip(&mut self.partitions) {
            let path = self.directory.join(file_of(partition));
            file.write(&path, sync).map_err(|error| cannot_write(&path, &error))?;
        }
        self.buffered = 0;
        Ok(())
    }

    /// Makes all files durable. Returns what the manifest says about them.
    pub(super) fn finish(&mut self, positions: &Cursor) -> Result<Vec<Partition>, Failure> {
        self.write_all(true)?;
        let mut partitions = Vec::new();
        for (id, file) in self.count.ids().zip(&self.partitions) {
            let through = positions.positions.get(&id).copied().unwrap_or_default();
            partitions.push(Partition { partition: id.0, through: through.0, bytes: file.bytes, crc32c: file.crc32c });
        }
        Ok(partitions)
    }
}

impl PartitionFile {
    fn write(&mut self, path: &Path, sync: bool) -> std::io::Result<()> {
        if self.buffer.is_empty() && !sync {
            return Ok(());
        }
        let mut file = File::options().append(true).open(path)?;
        file.write_all(&self.buffer)?;
        self.bytes += self.buffer.len() as u64;
        self.crc32c = crc32c::crc32c_append(self.crc32c, &self.buffer);
        // Gives the memory back, because another partition may need it next.
        self.buffer = Vec::new();
        if sync {
            file.sync_all()?;
        }
        Ok(())
    }
}

pub(super) fn cannot_write(path: &Path, error: &std::io::Error) -> Failure {
    Failure::unavailable(format!("cannot write {}: {error}; check the path and the free space", path.display()))
}
