//! `backup.json`: what belongs to a backup. It is written last, so a directory without it is no complete backup.

use crate::setup::Setup;
use daemon::Failure;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use types::{ClusterId, FencingToken, PartitionId};

pub const FILE: &str = "backup.json";
/// Increased when older programs would misunderstand a backup.
const FORMAT: u32 = 1;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    format: u32,
    /// The ID of the cluster.
    pub cluster: String,
    /// The newest fencing token.
    pub tokens_issued: u64,
    pub partitions: Vec<Partition>,
    /// The checksum of all fields before this one.
    crc32c: u32,
    /// Backups of version 0.2 have none.
    #[serde(default)]
    pub setup: Option<Setup>,
}

#[derive(Deserialize)]
struct Format {
    format: u32,
}

/// The file of a partition. It has its keys in the order of their changes, so the last line about a key counts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Partition {
    pub partition: u32,
    /// Lines with a later version don't count.
    pub through: u64,
    pub bytes: u64,
    pub crc32c: u32,
}

/// The name of a partition's file.
pub fn file_of(partition: PartitionId) -> String {
    format!("{partition}.jsonl")
}

impl Partition {
    pub fn path(&self, directory: &Path) -> PathBuf {
        directory.join(file_of(PartitionId(self.partition)))
    }
}

impl Manifest {
    pub fn new(cluster: ClusterId, tokens_issued: FencingToken, partitions: Vec<Partition>, setup: Setup) -> Manifest {
        let mut manifest = Manifest {
            format: FORMAT,
            cluster: cluster.to_string(),
            tokens_issued: tokens_issued.0,
            partitions,
            crc32c: 0,
            setup: Some(setup),
        };
        manifest.crc32c = manifest.checksum();
        manifest
    }

    fn checksum(&self) -> u32 {
        let content = (self.format, &self.cluster, self.tokens_issued, &self.partitions);
        let text = serde_json::to_string(&content).unwrap_or_default();
        crc32c::crc32c(text.as_bytes())
    }

    /// Tells this backup from all others.
    pub(crate) fn id(&self) -> String {
        format!("{}-{:08x}", self.cluster, self.crc32c)
    }

    /// `None` for backups of early versions, which don't store their time.
    pub fn time_ms(&self) -> Option<u64> {
        self.setup.as_ref()?.time_ms
    }

    /// The size of all files.
    pub fn bytes(&self) -> u64 {
        self.partitions.iter().map(|partition| partition.bytes).sum()
    }

    pub fn write(&self, directory: &Path) -> Result<(), Failure> {
        let path = directory.join(FILE);
        let new = directory.join("backup.json.new");
        let write = || {
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(&new)?;
            file.write_all(&serde_json::to_vec_pretty(self)?)?;
            file.sync_all()?;
            std::fs::rename(&new, &path)?;
            File::open(directory)?.sync_all()
        };
        write().map_err(|error: std::io::Error| {
            Failure::unavailable(format!("cannot write {}: {error}; check the free space", path.display()))
        })
    }

    pub fn read(directory: &Path) -> Result<Manifest, Failure> {
        let path = directory.join(FILE);
        let text = std::fs::read(&path).map_err(|error| {
            let why = format!("{} is not a complete backup: cannot read {FILE}: {error}", directory.display());
            Failure::usage(format!("{why}; use another backup"))
        })?;
        let damaged =
            |why: String| Failure::unavailable(format!("{} is damaged: {why}; use another backup", path.display()));
        // The format is read first, because the other fields of a newer backup may not parse.
        if let Ok(Format { format }) = serde_json::from_slice(&text)
            && format > FORMAT
        {
            return Err(Failure::usage(format!("{} was written by a newer dhtctl; use that one", path.display())));
        }
        let manifest: Manifest = serde_json::from_slice(&text).map_err(|error| damaged(error.to_string()))?;
        if manifest.checksum() != manifest.crc32c {
            return Err(damaged("its checksum is wrong".to_owned()));
        }
        if let Some(setup) = &manifest.setup {
            setup.users().map_err(damaged)?;
        }
        Ok(manifest)
    }
}
